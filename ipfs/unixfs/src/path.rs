//! Follows a path through one block: to an entry of a directory, or through the maps and lists of a dag-cbor or dag-json
//! block up to a link.

use ipld_core::ipld::Ipld;
use pinfold_base::ids::shorten;
use pinfold_base::{Cid, Error};

use super::codec;
use super::convert::{convert, encode, to_values};
use super::link::Link;
use super::node::{Entity, EntityKind};
use super::shard::Child;
use super::verified::{InvalidBlock, Verified};

/// How a path continues after a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Continuation {
    /// The path continues at another block, after this number of segments.
    Link { cid: Cid, segments: usize },
    /// The path continues at another node of the same sharded directory.
    Shard(Cid),
    /// The path ends inside this block, at a value that is not a link.
    Inside,
    /// The block has no such entry.
    Missing,
}

/// Follows `path`, which must not be empty. `depth` is the number of shards above this block in the same directory.
pub fn follow(block: &Verified, path: &[impl AsRef<[u8]>], depth: u32) -> Result<Continuation, InvalidBlock> {
    let Some(name) = path.first().map(AsRef::as_ref) else { return Ok(Continuation::Inside) };
    if matches!(block.cid().codec(), codec::DAG_CBOR | codec::DAG_JSON | codec::DAG_JOSE) {
        return follow_value(decode_value(block)?, path);
    }

    let link_to = |links: Vec<Link>| match links.iter().find(|link| link.name == name) {
        Some(link) => Continuation::Link { cid: link.cid, segments: 1 },
        None => Continuation::Missing,
    };
    Ok(match Entity::decode(block.cid(), block.data())?.kind {
        EntityKind::Directory(links) | EntityKind::Other(links) => link_to(links),
        EntityKind::Shard(shard) => match shard.find(name, depth) {
            Some(Child::Entry(link)) => Continuation::Link { cid: link.cid, segments: 1 },
            Some(Child::Shard(cid)) => Continuation::Shard(cid),
            None => Continuation::Missing,
        },
        EntityKind::File(_) | EntityKind::Symlink { .. } => Continuation::Missing,
    })
}

/// Decodes a document.
pub fn decode_value(block: &Verified) -> Result<Ipld, InvalidBlock> {
    to_values(block.data(), block.cid().codec()).map_err(|error| InvalidBlock::new(block.cid(), error.message))
}

/// Returns the value at a path that does not leave its document.
fn value_at(value: Ipld, path: &[String]) -> Option<Ipld> {
    path.iter().try_fold(value, |value, segment| child(value, segment))
}

pub(crate) fn follow_value(mut value: Ipld, path: &[impl AsRef<[u8]>]) -> Result<Continuation, InvalidBlock> {
    for (at, segment) in path.iter().enumerate() {
        match std::str::from_utf8(segment.as_ref()).ok().and_then(|segment| child(value, segment)) {
            None => return Ok(Continuation::Missing),
            Some(Ipld::Link(cid)) => return Ok(Continuation::Link { cid, segments: at + 1 }),
            Some(inner) => value = inner,
        }
    }
    Ok(Continuation::Inside)
}

fn child(value: Ipld, segment: &str) -> Option<Ipld> {
    match value {
        Ipld::Map(mut map) => map.remove(segment),
        Ipld::List(list) => list.into_iter().nth(segment.parse().ok()?),
        Ipld::Link(_)
        | Ipld::Null
        | Ipld::Bool(_)
        | Ipld::Integer(_)
        | Ipld::Float(_)
        | Ipld::String(_)
        | Ipld::Bytes(_) => None,
    }
}

/// Encodes the value at a path within a block.
pub fn encode_value(block: &Verified, path: &[String], codec: u64) -> pinfold_base::Result<Vec<u8>> {
    if path.is_empty() {
        return convert(block.data(), block.cid().codec(), codec);
    }
    let missing = || Error::not_found(format!("no value named {:?} in {}", shorten(&path.join("/")), block.cid()));
    let document = decode_value(block)?;
    let value = value_at(document, path).ok_or_else(missing)?;
    encode(&value, codec)
}

#[cfg(test)]
mod tests {
    use ipld_core::ipld;
    use multihash_codetable::{Code, MultihashDigest as _};

    use super::*;

    #[test]
    fn a_path_ends_at_a_link_at_a_value_or_nowhere() {
        let target = Cid::new_v1(codec::RAW, Code::Sha2_256.digest(b"target"));
        let value = ipld!({"a": [0, {"link": target}], "text": "b"});
        let encodings = [
            (codec::DAG_CBOR, serde_ipld_dagcbor::to_vec(&value).unwrap()),
            (codec::DAG_JSON, serde_ipld_dagjson::to_vec(&value).unwrap()),
        ];
        for (codec, data) in encodings {
            let block = Verified::check(Cid::new_v1(codec, Code::Sha2_256.digest(&data)), data.into()).unwrap();
            let follow = |path: &str| {
                let path: Vec<String> = path.split('/').map(str::to_owned).collect();
                follow(&block, &path, 0).unwrap()
            };
            assert_eq!(follow("a/1/link/more"), Continuation::Link { cid: target, segments: 3 });
            assert_eq!(follow("a/1"), Continuation::Inside);
            for missing in ["a/2", "a/x", "b", "text/b"] {
                assert_eq!(follow(missing), Continuation::Missing, "{missing}");
            }
        }
    }
}
