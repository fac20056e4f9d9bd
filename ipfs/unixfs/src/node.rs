//! Decodes dag-pb nodes and the UnixFS data in them.

use bstr::BString;
use bytes::Bytes;
use pinfold_base::Cid;
use prost::Message as _;

use super::dag::{UnixFs, UnixFsKind};
use super::file_node::{FileNode, Part};
use super::link::Link;
use super::link::{Add, parse_target};
use super::shard::Shard;
use super::verified::InvalidBlock;
use super::{Attributes, Mtime, codec};

#[derive(Clone, PartialEq, prost::Message)]
struct PbNode {
    #[prost(bytes = "bytes", optional, tag = "1")]
    data: Option<Bytes>,
    #[prost(message, repeated, tag = "2")]
    links: Vec<PbLink>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PbLink {
    #[prost(bytes = "bytes", tag = "1")]
    hash: Bytes,
    /// The name is UTF-8 in valid nodes. It is decoded as bytes, so that one invalid name does not make a whole
    /// directory unreadable.
    #[prost(bytes = "bytes", tag = "2")]
    name: Bytes,
    #[prost(uint64, tag = "3")]
    dag_bytes: u64,
}

/// The decoded content of a block, with everything that readers of files and directories need.
#[derive(Clone, Debug)]
pub struct Entity {
    pub kind: EntityKind,
    pub attributes: Attributes,
}

#[derive(Clone, Debug)]
pub enum EntityKind {
    /// A file, or a part of one.
    File(FileNode),
    Directory(Vec<Link>),
    /// A node of a sharded directory.
    Shard(Shard),
    Symlink {
        target: BString,
    },
    /// Not UnixFS: a dag-pb node with other data, or a block with another codec.
    Other(Vec<Link>),
}

/// Returns the links of a dag-pb node.
pub fn dag_pb_links(cid: &Cid, data: &Bytes) -> Result<Vec<Link>, InvalidBlock> {
    convert_links(cid, decode_node(cid, data)?.links)
}

/// Reports the targets of a dag-pb node's links, even those that [`dag_pb_links`] cannot return.
pub(crate) fn dag_pb_targets(data: &Bytes, add: Add<'_>) -> Result<(), String> {
    let node = PbNode::decode(data.clone()).map_err(|error| error.to_string())?;
    node.links.iter().try_for_each(|link| add(parse_target(&link.hash)?))
}

fn decode_node(cid: &Cid, data: &Bytes) -> Result<PbNode, InvalidBlock> {
    PbNode::decode(data.clone()).map_err(|error| InvalidBlock::new(cid, format!("invalid dag-pb: {error}")))
}

fn convert_links(cid: &Cid, links: Vec<PbLink>) -> Result<Vec<Link>, InvalidBlock> {
    let convert = |link: PbLink| {
        let target = Cid::try_from(link.hash.as_ref()).map_err(|error| match parse_target(&link.hash) {
            Ok(_) => InvalidBlock::new(cid, "a link has more than 64 bytes of data; export the content as a CAR file"),
            Err(_) => InvalidBlock::new(cid, format!("link: {error}")),
        })?;
        Ok(Link { name: link.name, cid: target, dag_bytes: link.dag_bytes })
    };
    links.into_iter().map(convert).collect()
}

impl Entity {
    /// Decodes a block whose data has been verified.
    pub fn decode(cid: &Cid, data: &Bytes) -> Result<Entity, InvalidBlock> {
        let plain = |kind| Ok(Entity { kind, attributes: Attributes::default() });
        match cid.codec() {
            codec::RAW => return plain(EntityKind::File(FileNode::leaf(data.clone()))),
            codec::DAG_PB => {}
            _ => return plain(EntityKind::Other(Vec::new())),
        }

        let node = decode_node(cid, data)?;
        let links = convert_links(cid, node.links)?;
        let Some(unixfs) = node.data.and_then(|data| UnixFs::decode(data).ok()) else {
            return plain(EntityKind::Other(links));
        };

        let attributes = attributes(&unixfs);
        let kind = match unixfs.kind.and_then(UnixFsKind::from_number) {
            Some(UnixFsKind::File | UnixFsKind::Raw) => {
                if unixfs.block_sizes.len() != links.len() {
                    let reason = format!("the node has {} links, but {} sizes", links.len(), unixfs.block_sizes.len());
                    return Err(InvalidBlock::new(cid, reason));
                }
                let sized = links.into_iter().zip(unixfs.block_sizes);
                let parts = sized.map(|(link, bytes)| Part { cid: link.cid, bytes }).collect();
                EntityKind::File(FileNode::new(cid, unixfs.data.unwrap_or_default(), parts)?)
            }
            Some(UnixFsKind::Directory) => EntityKind::Directory(links),
            Some(UnixFsKind::HamtShard) => EntityKind::Shard(Shard::new(cid, links, unixfs.fanout, unixfs.hash_type)?),
            Some(UnixFsKind::Symlink) => {
                EntityKind::Symlink { target: unixfs.data.unwrap_or_default().to_vec().into() }
            }
            None => EntityKind::Other(links),
        };
        Ok(Entity { kind, attributes })
    }
}

fn attributes(unixfs: &UnixFs) -> Attributes {
    let mtime = unixfs
        .mtime
        .as_ref()
        .map(|time| Mtime { seconds: time.seconds, nanoseconds: time.nanoseconds.unwrap_or_default() });
    Attributes { mode: unixfs.mode, mtime }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_without_a_type_is_no_file() {
        let cid = pinfold_base::ids::parse_cid("bafybeiaqfni3s5s2k2r6rgpxz4hohdsskh44ka5tk6ztbjerqpvxwfkwaq").unwrap();
        let kind = |data: &'static [u8]| Entity::decode(&cid, &Bytes::from_static(data)).unwrap().kind;
        assert!(matches!(kind(b"\x0a\x00"), EntityKind::Other(_)));
        assert!(matches!(kind(b"\x0a\x03\x12\x01x"), EntityKind::Other(_)));
        assert!(matches!(kind(b"\x0a\x02\x08\x00"), EntityKind::File(_)), "the type 0 is a raw file");
    }
}
