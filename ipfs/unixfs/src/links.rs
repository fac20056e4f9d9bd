//! Extracts the links of a block, depending on its codec. Unknown codecs are refused, because a DAG with unknown links
//! can never be verified as complete.

use bytes::Bytes;
use ipld_core::codec::Links as _;
use pinfold_base::Cid;
use serde_ipld_dagcbor::codec::DagCborCodec;

use super::codec;
use super::document::parse_json;
use super::node::dag_pb_links;
use super::verified::InvalidBlock;

/// Whether blocks with the codec of this CID never contain links. Such blocks need not be read to follow a DAG.
pub fn is_leaf(cid: &Cid) -> bool {
    matches!(cid.codec(), codec::RAW | codec::CBOR | codec::JSON)
}

/// All links in the order of their appearance, including duplicates.
pub fn links(cid: &Cid, data: &Bytes) -> Result<Vec<Cid>, InvalidBlock> {
    match cid.codec() {
        codec::RAW | codec::CBOR | codec::JSON => Ok(Vec::new()),
        codec::DAG_PB => Ok(dag_pb_links(cid, data)?.into_iter().map(|link| link.cid).collect()),
        codec::DAG_CBOR => match DagCborCodec::links(data) {
            Ok(links) => Ok(links.collect()),
            Err(error) => Err(InvalidBlock::new(cid, format!("invalid dag-cbor: {error}"))),
        },
        codec::DAG_JSON => {
            let invalid = |reason: String| InvalidBlock::new(cid, format!("invalid dag-json: {reason}"));
            let mut found = Vec::new();
            json_links(&parse_json(data).map_err(invalid)?, &mut found).map_err(invalid)?;
            Ok(found)
        }
        other => Err(unknown_codec(cid, other)),
    }
}

/// Refuses codecs that [`links`] does not support. Call this before a block is fetched.
pub fn check_codec_known(cid: &Cid) -> Result<(), InvalidBlock> {
    match cid.codec() {
        codec::RAW | codec::CBOR | codec::JSON | codec::DAG_PB | codec::DAG_CBOR | codec::DAG_JSON => Ok(()),
        other => Err(unknown_codec(cid, other)),
    }
}

fn unknown_codec(cid: &Cid, codec: u64) -> InvalidBlock {
    InvalidBlock::new(cid, format!("unknown codec 0x{codec:x}, cannot follow its links"))
}

/// Adds the links in a DAG-JSON value to `found`. A link is `{"/": "<cid>"}`, whereas `{"/": {"bytes": …}}` is binary
/// data. The JSON parser limits the depth of recursion.
fn json_links(value: &serde_json::Value, found: &mut Vec<Cid>) -> Result<(), String> {
    match value {
        serde_json::Value::Object(map) => match map.get("/").filter(|_| map.len() == 1) {
            Some(serde_json::Value::String(text)) => {
                found.push(text.parse().map_err(|error| format!("link: {error}"))?);
                Ok(())
            }
            Some(_) | None => map.values().try_for_each(|value| json_links(value, found)),
        },
        serde_json::Value::Array(list) => list.iter().try_for_each(|value| json_links(value, found)),
        serde_json::Value::Null
        | serde_json::Value::Bool(_)
        | serde_json::Value::Number(_)
        | serde_json::Value::String(_) => Ok(()),
    }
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

        let format = CidFormat { version: cid::Version::V1, hash: Code::Sha2_256, raw_leaves: true };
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
        let error = links(&cid(0x78, b""), &Bytes::new()).unwrap_err();
        assert!(error.to_string().contains("unknown codec 0x78"), "{error}");
    }

    #[test]
    fn excessive_nesting_is_refused() {
        let cbor = Bytes::from(vec![0x81; 1024 * 1024]);
        assert!(links(&cid(codec::DAG_CBOR, &cbor), &cbor).is_err());
        let json = Bytes::from(vec![b'['; 1024 * 1024]);
        assert!(links(&cid(codec::DAG_JSON, &json), &json).is_err());
    }
}
