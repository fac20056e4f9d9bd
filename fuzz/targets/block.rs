//! Decodes blocks: reads their links and UnixFS data, follows paths through them, and converts them to other codecs.
//! The first byte selects the codec.

#![no_main]

use bytes::Bytes;
use ipfs_unixfs::car::unixfs_size;
use ipfs_unixfs::path::follow;
use ipfs_unixfs::{Block, Entity, EntityKind, Verified, codec, convert, is_identity, links, stored_links};
use multihash_codetable::{Code, MultihashDigest as _};
use pinfold_common::Cid;
use pinfold_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((choice, data)) = data.split_first() else { return };
    let codecs = [codec::RAW, codec::DAG_PB, codec::DAG_CBOR, codec::DAG_JSON];
    let Some(codec) = codecs.get(usize::from(*choice)) else { return };
    let data = Bytes::copy_from_slice(data);
    let cid = Cid::new_v1(*codec, Code::Sha2_256.digest(&data));
    for to in codecs {
        let _ = convert(&data, *codec, to);
    }
    let direct = links(&cid, &data);
    let block = Block { cid, data: data.clone() };
    unixfs_size(&block);
    // Both functions must find the same number of links. This is not checked for blocks that link to identity CIDs,
    // because `stored_links` replaces such a CID with the links of its inline block.
    if let (Ok(direct), Ok(stored)) = (direct, stored_links(&cid, &data))
        && !direct.iter().any(is_identity)
    {
        assert_eq!(stored.len(), direct.len());
    }
    if let Ok(EntityKind::File(node)) = Entity::decode(&cid, &data).map(|entity| entity.kind) {
        let size = node.size_bytes();
        node.select(&(size / 3..size));
    }
    if let Ok(block) = Verified::check(cid, data) {
        for path in [["a", "b"], ["0", "x"]] {
            let _ = follow(&block, &path.map(str::to_owned), 0);
        }
    }
});
