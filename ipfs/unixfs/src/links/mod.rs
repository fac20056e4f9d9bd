//! Extracts the links of a block, depending on its codec. Unknown codecs are refused, because a DAG with unknown links
//! can never be verified as complete. Documents are only scanned, so neither their size nor their nesting is limited.

mod cbor;
mod git;
mod json;

use bytes::Bytes;

use pinfold_base::Cid;
use pinfold_base::ids::IDENTITY;

use super::codec;
use super::link::{Add, Target, parse_target};
use super::node::dag_pb_targets;
use super::verified::InvalidBlock;

/// Whether blocks with the codec of this CID never contain links. Such blocks need not be read to follow a DAG.
pub fn is_leaf(cid: &Cid) -> bool {
    matches!(cid.codec(), codec::RAW | codec::CBOR | codec::JSON)
}

/// All links in the order of their appearance, including duplicates. An identity CID that is too long for a [`Cid`] is
/// replaced by the links in its data.
pub fn links(cid: &Cid, data: &Bytes) -> Result<Vec<Cid>, InvalidBlock> {
    find(cid, data, Inline::Keep)
}

/// Like [`links`], but replaces every identity CID, so that only blocks remain that have to be stored.
pub fn stored_links(cid: &Cid, data: &Bytes) -> Result<Vec<Cid>, InvalidBlock> {
    find(cid, data, Inline::Replace)
}

/// What to do with a link that contains its block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Inline {
    Keep,
    Replace,
}

fn find(cid: &Cid, data: &Bytes, inline: Inline) -> Result<Vec<Cid>, InvalidBlock> {
    let mut found = Vec::new();
    collect(cid.codec(), data, inline, &mut found).map_err(|reason| InvalidBlock::new(cid, reason))?;
    Ok(found)
}

/// The recursion ends, because the data in an identity CID is shorter than the block that contains it.
fn collect(codec: u64, data: &Bytes, inline: Inline, found: &mut Vec<Cid>) -> Result<(), String> {
    let mut add = |target: Target| {
        let is_inline = target.hash().code() == IDENTITY;
        let is_replaced = is_inline && inline == Inline::Replace;
        if !is_replaced && let Ok(hash) = target.hash().resize::<64>() {
            found.push(Cid::new(target.version(), target.codec(), hash).map_err(|error| error.to_string())?);
            Ok(())
        } else if is_inline {
            collect(target.codec(), &Bytes::copy_from_slice(target.hash().digest()), inline, found)
        } else {
            Err("link: the digest has more than 64 bytes".to_owned())
        }
    };

    let (name, scanned) = match codec {
        codec::RAW | codec::CBOR | codec::JSON => return Ok(()),
        codec::DAG_PB => ("dag-pb", dag_pb_targets(data, &mut add)),
        codec::DAG_CBOR => ("dag-cbor", cbor::scan(data, &mut add)),
        codec::DAG_JOSE => ("dag-jose", cbor::scan_jose(data, &mut add)),
        codec::DAG_JSON => ("dag-json", json::scan(data, &mut add)),
        codec::GIT_RAW => ("git-raw", git::scan(data, &mut add)),
        other => return Err(unknown_codec(other)),
    };
    scanned.map_err(|reason| format!("invalid {name}: {reason}"))
}

/// Refuses codecs that [`links`] does not support. Call this before a block is fetched.
pub fn check_codec_known(cid: &Cid) -> Result<(), InvalidBlock> {
    if is_leaf(cid) {
        return Ok(());
    }
    match cid.codec() {
        codec::DAG_PB | codec::DAG_CBOR | codec::DAG_JSON | codec::DAG_JOSE | codec::GIT_RAW => Ok(()),
        other => Err(InvalidBlock::new(cid, unknown_codec(other))),
    }
}

fn unknown_codec(codec: u64) -> String {
    format!("unknown codec 0x{codec:x}, cannot follow its links")
}

#[cfg(test)]
mod tests {
    use ipld_core::ipld;
    use multihash_codetable::{Code, MultihashDigest as _};

    use super::super::CidFormat;
    use super::super::dag::{Links, UnixFs, UnixFsKind};
    use super::*;

    fn cid(codec: u64, data: &[u8]) -> Cid {
        Cid::new_v1(codec, Code::Sha2_256.digest(data))
    }

    #[test]
    fn links_of_every_codec_are_found() {
        let leaf = cid(codec::RAW, b"leaf");
        for codec in [codec::RAW, codec::CBOR, codec::JSON] {
            assert_eq!(links(&cid(codec, b"leaf"), &Bytes::from_static(b"leaf")).unwrap(), []);
        }

        let format = CidFormat::V1;
        let mut node = Links::default();
        node.push(b"a", &leaf.to_bytes(), 4);
        node.push(b"b", &leaf.to_bytes(), 4);
        let (node, _) = node.close(format, &UnixFs::new(UnixFsKind::Directory), 0);
        assert_eq!(links(&node.cid, &node.data).unwrap(), [leaf, leaf]);

        let node = Bytes::from(serde_ipld_dagcbor::to_vec(&ipld!({"a": [1, {"b": leaf}], "c": "d"})).unwrap());
        assert_eq!(links(&cid(codec::DAG_CBOR, &node), &node).unwrap(), [leaf]);

        let node = Bytes::from(format!("{{\"a\":[{{\"/\":\"{leaf}\"}}],\"b\":{{\"/\":{{\"bytes\":\"AA\"}}}}}}"));
        assert_eq!(links(&cid(codec::DAG_JSON, &node), &node).unwrap(), [leaf]);

        for (codec, name) in [(codec::DAG_PB, "dag-pb"), (codec::DAG_CBOR, "dag-cbor"), (codec::DAG_JSON, "dag-json")] {
            let error = links(&cid(codec, b"x"), &Bytes::from_static(b"\xff\xffx")).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
        }
        let error = links(&cid(0x90, b""), &Bytes::new()).unwrap_err();
        assert!(error.to_string().contains("unknown codec 0x90"), "{error}");
    }

    #[test]
    fn nesting_without_an_end_is_refused() {
        let cbor = Bytes::from(vec![0x81; 1024 * 1024]);
        assert!(links(&cid(codec::DAG_CBOR, &cbor), &cbor).is_err());
        let json = Bytes::from(vec![b'['; 1024 * 1024]);
        assert!(links(&cid(codec::DAG_JSON, &json), &json).is_err());
    }

    fn found(codec: u64, data: impl Into<Bytes>) -> Vec<Cid> {
        let data = data.into();
        links(&cid(codec, &data), &data).unwrap()
    }

    #[test]
    fn links_are_found_in_documents_that_cannot_be_decoded() {
        let leaf = cid(codec::RAW, b"leaf");
        let link = serde_ipld_dagcbor::to_vec(&leaf).unwrap();
        assert_eq!(found(codec::DAG_CBOR, [&vec![0x81; 100_000], &link[..]].concat()), [leaf]);
        // A list with text that is not UTF-8, as Filecoin has it, and a list of indefinite length.
        assert_eq!(found(codec::DAG_CBOR, [b"\x82\x62\xff\xfe\x9f", &link[..], b"\xff"].concat()), [leaf]);
        assert!(links(&cid(codec::DAG_CBOR, b""), &[b"\x82", &link[..]].concat().into()).is_err(), "cut off");

        let link = format!("{{ \"\\/\" : \"{leaf}\" }}");
        assert_eq!(found(codec::DAG_JSON, format!("{}{link}{}", "[".repeat(200), "]".repeat(200))), [leaf]);
        assert_eq!(found(codec::DAG_JSON, format!("[{}{link}]", "{\"a\":1},".repeat(200_000))), [leaf]);
        let no_links = serde_json::json!([link, {"/": leaf.to_string(), "b": 1}, {"a\\": {"/": {"bytes": "AA"}}}]);
        assert_eq!(found(codec::DAG_JSON, no_links.to_string()), []);
    }

    #[test]
    fn a_signature_links_to_its_payload() {
        let leaf = cid(codec::RAW, b"leaf");
        let signed = |payload: Vec<u8>| {
            let payload = ipld_core::ipld::Ipld::Bytes(payload);
            serde_ipld_dagcbor::to_vec(&ipld!({"a": [{"payload": 1}], "payload": payload, "signatures": []})).unwrap()
        };
        assert_eq!(found(codec::DAG_JOSE, signed(leaf.to_bytes())), [leaf]);
        assert_eq!(found(codec::DAG_JOSE, signed(b"{}".to_vec())), []);
    }

    #[test]
    fn objects_of_git_link_to_trees_parents_and_entries() {
        let object = |byte| Cid::new_v1(codec::GIT_RAW, multihash::Multihash::wrap(0x11, &[byte; 20]).unwrap());
        let (one, two) = ("11".repeat(20), "22".repeat(20));
        let commit = format!("commit 9\0tree {one}\nparent {two}\nauthor x\n\nparent {one}\n");
        assert_eq!(found(codec::GIT_RAW, commit), [object(0x11), object(0x22)]);
        let tree = [&b"tree 9\x00100644 a b\0"[..], &[0; 20], b"160000 submodule\0", &[7; 20]].concat();
        assert_eq!(found(codec::GIT_RAW, tree), [object(0)]);
        assert_eq!(found(codec::GIT_RAW, format!("blob 9\0tree {one}\n")), []);
    }

    #[test]
    fn a_long_identity_cid_is_replaced_by_its_links() {
        let leaf = cid(codec::RAW, b"leaf");
        let inline = |padding: usize| {
            let data = serde_ipld_dagcbor::to_vec(&ipld!([leaf, "x".repeat(padding)])).unwrap();
            let mut node = Links::default();
            let target = Target::new_v1(codec::DAG_CBOR, multihash::Multihash::wrap(IDENTITY, &data).unwrap());
            node.push(b"a", &target.to_bytes(), 0);
            node.close(CidFormat::V1, &UnixFs::new(UnixFsKind::Directory), 0).0
        };
        let (short, long) = (inline(0), inline(80));
        assert_eq!(links(&long.cid, &long.data).unwrap(), [leaf]);
        assert_eq!(links(&short.cid, &short.data).unwrap()[0].hash().code(), IDENTITY);
        assert_eq!(stored_links(&short.cid, &short.data).unwrap(), [leaf]);
    }
}
