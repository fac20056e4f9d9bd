//! Parses CIDs, peer IDs, multiaddresses and invitations, as text and as bytes. Accepted values must not change when
//! they are encoded and decoded again.

#![no_main]

use multiaddr::Multiaddr;
use pinfold_common::address::parse_multiaddr;
use pinfold_common::ids::{cid_from_bytes, parse_cid, parse_peer_id, peer_from_bytes, peer_id_base36};
use pinfold_common::security::invitation::Invitation;
use pinfold_fuzz::fuzz_target;
use pinfold_proto::types;
use prost::Message as _;

fuzz_target!(|data: &[u8]| {
    if let Ok(cid) = cid_from_bytes(data) {
        assert_eq!(cid.to_bytes(), data);
        assert_eq!(parse_cid(&cid.to_string()).expect("a CID"), cid);
    }
    if let Ok(peer) = peer_from_bytes(data) {
        assert_eq!(parse_peer_id(&peer.to_string()).expect("a peer ID"), peer);
        assert_eq!(parse_peer_id(&peer_id_base36(&peer)).expect("a peer ID"), peer);
    }
    // Decode invitations from bytes. Their text form has a checksum, which the fuzzer would never guess.
    let invitation = types::Invitation::decode(data).ok().and_then(|message| Invitation::try_from(message).ok());
    if let Some(invitation) = invitation {
        assert_eq!(invitation.to_string().parse(), Ok(invitation));
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(cid) = parse_cid(text) {
        assert_eq!(cid_from_bytes(&cid.to_bytes()).expect("a CID"), cid);
    }
    if let Ok(peer) = parse_peer_id(text) {
        assert_eq!(peer_from_bytes(&peer.to_bytes()).expect("a peer ID"), peer);
    }
    if let Ok(address) = parse_multiaddr(text) {
        assert_eq!(Multiaddr::try_from(address.to_vec()).expect("a multiaddress"), address);
    }
});
