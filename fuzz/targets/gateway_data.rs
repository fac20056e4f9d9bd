//! Parses untrusted data that the IPFS gateway reads: redirect rules of websites, denylists, IPNS records, and answers
//! of delegated routers. When the input is parsed as redirect rules, its first line is the requested path.

#![no_main]

use std::sync::LazyLock;

use ipfs_gateway::DenylistRules;
use ipfs_network::ipns::Record as IpnsRecord;
use ipfs_network::routers::{Layout, Records, gateway_url};
use ipfs_site::redirects::{Dialect, Matching, Redirects};
use libp2p_identity::Keypair;
use pinfold_common::Cid;
use pinfold_common::ids::parse_cid;
use pinfold_common::time::Timestamp;
use pinfold_fuzz::fuzz_target;
use prost::encoding::encode_varint;

static KEY: LazyLock<Keypair> = LazyLock::new(Keypair::generate_ed25519);
static CID: LazyLock<Cid> = LazyLock::new(|| parse_cid("bafkqaaa").expect("a CID"));

/// Creates an IPNS record with this data and a valid signature, so that the fuzzer also reaches the code behind the
/// signature check.
fn signed(data: &[u8]) -> Vec<u8> {
    let signature = KEY.sign(&[&b"ipns-signature:"[..], data].concat()).expect("a signature");
    let mut record = Vec::new();
    // The keys of the protobuf fields `signatureV2` and `data`.
    for (key, value) in [(0x42, signature.as_slice()), (0x4a, data)] {
        record.push(key);
        encode_varint(value.len() as u64, &mut record);
        record.extend(value);
    }
    record
}

fuzz_target!(|data: &[u8]| {
    for record in [data.to_vec(), signed(data)] {
        let _ = IpnsRecord::verify(&KEY.public().to_peer_id(), record, Timestamp::from_seconds(1_800_000_000));
    }
    let mut rules = DenylistRules::default();
    if rules.read(data).is_ok() {
        rules.sort();
        rules.blocks_cid(&CID);
    }
    for layout in [Layout::Document, Layout::Lines] {
        let records = Records::new(layout).read(data).into_iter();
        records.filter_map(|record| record.addresses).flatten().for_each(|address| drop(gateway_url(&address)));
    }
    if let Some((path, rules)) = std::str::from_utf8(data).ok().and_then(|text| text.split_once('\n')) {
        let _ = Redirects::parse(rules, Dialect::Kubo).find_widely("a", path, Some("a=b"), Matching::Netlify);
    }
});
