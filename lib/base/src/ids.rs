//! Parsing and encoding of CIDs and peer IDs.

pub use cid::Cid;
// The type of `libp2p-identity`. This path needs none of the code for keys.
pub use multiaddr::PeerId;

use crate::{Error, Result};

/// Maximum length of a CID in text form. Enough for the largest binary CID in base32.
pub const MAX_CID_TEXT_BYTES: usize = 512;
/// Maximum length of a binary CID. The type [`Cid`] limits the digest to 64 bytes, even in identity CIDs.
pub const MAX_CID_BYTES: usize = 160;

/// Maximum length of an IPFS path and of a path in an upload. The same as `PATH_MAX` on Linux.
pub const MAX_PATH_BYTES: usize = 4096;

/// Multihash code of the identity hash, whose digest is the data itself.
pub const IDENTITY: u64 = 0x00;
/// Minimum length of a digest, the same as in Kubo. Does not apply to the identity hash.
pub const MIN_DIGEST_BYTES: usize = 20;
/// Maximum codec and hash code. Larger numbers need more than the 9 bytes that the
/// [specification](https://github.com/multiformats/unsigned-varint) allows, and the `cid` crate would decode some of them
/// wrongly.
const MAX_CODE: u64 = u64::MAX >> 1;
/// Length of a CIDv0 in text form.
const V0_TEXT_BYTES: usize = 46;

/// Parses a CID from text, with the same rules as the Go library: CIDv0 in base58, or any CID in any multibase
/// encoding.
pub fn parse_cid(text: &str) -> Result<Cid> {
    let bad = |why: &dyn std::fmt::Display| Error::invalid(format!("error decoding Cid: {why}"));
    if text.is_empty() {
        return Err(bad(&"cid too short"));
    }
    if text.len() > MAX_CID_TEXT_BYTES {
        return Err(bad(&format!("longer than {MAX_CID_TEXT_BYTES} characters")));
    }
    let decoded = if text.len() == V0_TEXT_BYTES && text.starts_with("Qm") {
        multibase::Base::Base58Btc.decode(text)
    } else {
        multibase::decode(fold_case(text)).map(|(_, bytes)| bytes)
    };
    let bytes = decoded.map_err(|error| match error {
        multibase::Error::UnknownBase(_) => bad(&"this is no CID; most CIDs begin with baf or Qm"),
        error @ multibase::Error::InvalidBaseString => bad(&error),
    })?;
    let cid = Cid::try_from(bytes.as_slice()).map_err(|error| bad(&error))?;
    if cid.encoded_len() != bytes.len() {
        return Err(bad(&"trailing bytes"));
    }
    check_cid(cid)
}

/// Converts text in base16, base32 or base36 to upper or lower case, as its prefix requires. Go accepts both cases, but
/// the `cid` crate does not.
fn fold_case(text: &str) -> std::borrow::Cow<'_, str> {
    match text.as_bytes().first() {
        Some(b'b' | b'f' | b'k') => text.to_ascii_lowercase().into(),
        Some(b'B' | b'F' | b'K') => text.to_ascii_uppercase().into(),
        Some(_) | None => text.into(),
    }
}

/// Parses a binary CID. Trailing bytes are an error.
pub fn cid_from_bytes(bytes: &[u8]) -> Result<Cid> {
    if bytes.len() > MAX_CID_BYTES {
        return Err(Error::invalid(format!("cid: longer than {MAX_CID_BYTES} bytes")));
    }
    let cid = Cid::try_from(bytes).map_err(|error| Error::invalid(format!("cid: {error}")))?;
    if cid.encoded_len() != bytes.len() {
        return Err(Error::invalid("cid: trailing bytes"));
    }
    check_cid(cid)
}

fn check_cid(cid: Cid) -> Result<Cid> {
    if cid.codec() > MAX_CODE || cid.hash().code() > MAX_CODE {
        return Err(Error::invalid("error decoding Cid: the codec or the hash code is too large"));
    }
    let digest = cid.hash().digest();
    if cid.hash().code() != IDENTITY && digest.len() < MIN_DIGEST_BYTES {
        return Err(Error::invalid(format!(
            "error decoding Cid: digest of {} bytes, at least {MIN_DIGEST_BYTES} required",
            digest.len()
        )));
    }
    Ok(cid)
}

/// Parses an optional binary CID. Empty input means `None`.
pub fn optional_cid(bytes: &[u8]) -> Result<Option<Cid>> {
    if bytes.is_empty() { Ok(None) } else { cid_from_bytes(bytes).map(Some) }
}

/// Parses a peer ID: base58 (`12D3KooW…`, `Qm…`) or a CIDv1 with the codec libp2p-key (`k51…`, `bafz…`).
pub fn parse_peer_id(text: &str) -> Result<PeerId> {
    let bad = |why: String| Error::invalid(format!("error decoding Peer ID: {why}"));
    // Check the length first, because the time to decode base58 grows with the square of the length.
    if text.len() > MAX_CID_TEXT_BYTES {
        return Err(bad(format!("longer than {MAX_CID_TEXT_BYTES} characters")));
    }
    if let Ok(peer) = text.parse::<PeerId>() {
        return Ok(peer);
    }
    let cid = Cid::try_from(text).ok().filter(|cid| cid.codec() == LIBP2P_KEY);
    cid.and_then(|cid| PeerId::from_bytes(&cid.hash().to_bytes()).ok())
        .ok_or_else(|| bad(format!("{:?} is not a peer ID", shorten(text))))
}

pub fn peer_from_bytes(bytes: &[u8]) -> Result<PeerId> {
    PeerId::from_bytes(bytes).map_err(|error| Error::invalid(format!("peer ID: {error}")))
}

pub fn peers_from_bytes<B: AsRef<[u8]>>(list: &[B]) -> Result<Vec<PeerId>> {
    list.iter().map(|bytes| peer_from_bytes(bytes.as_ref())).collect()
}

pub fn peers_to_bytes<'a>(list: impl IntoIterator<Item = &'a PeerId>) -> Vec<Vec<u8>> {
    list.into_iter().map(|peer| peer.to_bytes()).collect()
}

/// Multicodec of libp2p public keys.
const LIBP2P_KEY: u64 = 0x72;

/// Encodes a peer ID as a CIDv1 in base36. This form fits into a DNS label.
pub fn peer_id_base36(peer: &PeerId) -> String {
    let multihash = multihash::Multihash::<64>::from_bytes(&peer.to_bytes());
    match multihash {
        Ok(hash) => multibase::encode(multibase::Base::Base36Lower, Cid::new_v1(LIBP2P_KEY, hash).to_bytes()),
        Err(_) => unreachable!("a peer ID is a multihash of at most 64 bytes"),
    }
}

/// Truncates untrusted text to 64 characters, for use in messages.
pub fn shorten(text: &str) -> String {
    match text.char_indices().nth(64) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ED25519: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";

    #[test]
    fn a_cid_has_only_one_binary_form() {
        let with_codec = |last: u8| [&[1], &[0xb9; 8][..], &[0xff, last, 0, 0]].concat();
        for last in [0x01, 0x54, 0x55] {
            assert!(cid_from_bytes(&with_codec(last)).is_err(), "{last:#x}");
        }
    }

    #[test]
    fn a_peer_id_in_base36_parses_back_and_fits_a_dns_label() {
        let peer = parse_peer_id(ED25519).unwrap();
        let label = peer_id_base36(&peer);
        assert!(label.len() <= 63, "{label}");
        assert_eq!(parse_peer_id(&label).unwrap(), peer);
        assert!(parse_peer_id("12D3KooW").is_err());
    }

    #[test]
    fn a_long_text_is_not_decoded_as_a_peer_id() {
        let error = parse_peer_id(&"z".repeat(MAX_CID_TEXT_BYTES + 1)).unwrap_err();
        assert!(error.message.contains("longer than"), "{error}");
    }

    #[test]
    fn cids_keep_their_version_and_have_no_trailing_bytes() {
        let v0 = parse_cid("QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG").unwrap();
        let v1 = parse_cid("bafybeie5745rpv2m6tjyuugywy4d5ewrqgqqhfnf445he3omzpjbx5xqxe").unwrap();
        assert_ne!(v0.to_bytes(), v1.to_bytes());
        assert_eq!(cid_from_bytes(&v0.to_bytes()).unwrap(), v0);
        let mut long = v1.to_bytes();
        long.push(0);
        assert!(cid_from_bytes(&long).is_err());
        assert_eq!(parse_cid("zQmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG").unwrap(), v0);
        assert_eq!(parse_cid("bafybeie5745rpv2m6tjyuuGYWY4d5ewrqgqqhfnf445he3omzpjbx5xqxe").unwrap(), v1);
        let with_path = format!("Qm{}/ipfs/bafkqaaa", "x".repeat(30));
        assert_eq!(with_path.len(), V0_TEXT_BYTES);
        let too_long = multibase::encode(multibase::Base::Base32Lower, long);
        for bad in ["", "Q", "b", "notacid", &"Q".repeat(10_000), &too_long, &with_path] {
            assert!(parse_cid(bad).is_err(), "{bad}");
        }
    }
}
