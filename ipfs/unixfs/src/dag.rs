//! Encodes blocks and computes their CIDs. Canonical dag-pb puts the links before the data, contrary to the order of
//! the field numbers. Nodes are therefore encoded by hand.

use bytes::{Bytes, BytesMut};
use pinfold_base::ids::{Cid, IDENTITY};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use super::codec::{DAG_PB, RAW};
use super::{Attributes, CidFormat};

/// Whether the CID contains the data of its block.
pub fn is_identity(cid: &Cid) -> bool {
    cid.hash().code() == IDENTITY
}

/// A block whose data matches its CID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub cid: Cid,
    pub data: Bytes,
}

/// A complete subtree of a DAG.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub cid: Cid,
    /// Size of the file content in the subtree. 0 for directories and symlinks.
    pub content_bytes: u64,
    /// Total size of all blocks in the subtree. Blocks that are linked several times count several times.
    pub dag_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnixFsKind {
    Raw,
    Directory,
    File,
    Symlink,
    HamtShard,
}

impl UnixFsKind {
    const fn number(self) -> i32 {
        match self {
            UnixFsKind::Raw => 0,
            UnixFsKind::Directory => 1,
            UnixFsKind::File => 2,
            UnixFsKind::Symlink => 4,
            UnixFsKind::HamtShard => 5,
        }
    }

    pub fn from_number(number: i32) -> Option<UnixFsKind> {
        [UnixFsKind::Raw, UnixFsKind::Directory, UnixFsKind::File, UnixFsKind::Symlink, UnixFsKind::HamtShard]
            .into_iter()
            .find(|kind| kind.number() == number)
    }
}

/// The UnixFS `Data` message. Most fields are optional, because a missing field and an empty one lead to different
/// CIDs.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UnixFs {
    /// The field is required, but the decoder would read a missing one as 0.
    #[prost(int32, optional, tag = "1")]
    pub kind: Option<i32>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub data: Option<Bytes>,
    #[prost(uint64, optional, tag = "3")]
    pub file_size: Option<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "4")]
    pub block_sizes: Vec<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub hash_type: Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    pub fanout: Option<u64>,
    /// Unix permissions, at most 0o7777.
    #[prost(uint32, optional, tag = "7")]
    pub mode: Option<u32>,
    #[prost(message, optional, tag = "8")]
    pub mtime: Option<UnixTime>,
}

/// A time in UnixFS. Nanoseconds are omitted if they are 0.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UnixTime {
    #[prost(int64, required, tag = "1")]
    pub seconds: i64,
    #[prost(fixed32, optional, tag = "2")]
    pub nanoseconds: Option<u32>,
}

impl UnixFs {
    pub fn new(kind: UnixFsKind) -> UnixFs {
        UnixFs { kind: Some(kind.number()), ..UnixFs::default() }
    }

    pub fn with(self, attributes: Attributes) -> UnixFs {
        let mtime = attributes.mtime.map(|time| UnixTime {
            seconds: time.seconds,
            nanoseconds: Some(time.nanoseconds).filter(|nanoseconds| *nanoseconds > 0),
        });
        UnixFs { mode: attributes.mode, mtime, ..self }
    }
}

const NODE_DATA: u32 = 1;
const NODE_LINKS: u32 = 2;
const LINK_HASH: u32 = 1;
const LINK_NAME: u32 = 2;
const LINK_TSIZE: u32 = 3;

/// The links of a dag-pb node that is being built. They are kept in their encoded form, which takes the least memory.
#[derive(Debug, Default)]
pub struct Links {
    encoded: BytesMut,
    /// Total size of all blocks in the linked subtrees.
    dag_bytes: u64,
}

impl Links {
    /// Adds a link. The links of a directory must be sorted by name; in a file, names are empty. `cid` is binary.
    pub fn push(&mut self, name: &[u8], cid: &[u8], dag_bytes: u64) {
        let link_len = field_len(LINK_HASH, cid.len())
            + field_len(LINK_NAME, name.len())
            + key_len(LINK_TSIZE)
            + encoded_len_varint(dag_bytes);
        begin_field(NODE_LINKS, link_len, &mut self.encoded);
        put_field(LINK_HASH, cid, &mut self.encoded);
        put_field(LINK_NAME, name, &mut self.encoded);
        encode_key(LINK_TSIZE, WireType::Varint, &mut self.encoded);
        encode_varint(dag_bytes, &mut self.encoded);
        self.dag_bytes = self.dag_bytes.saturating_add(dag_bytes);
    }

    /// Size of the block that [`close`](Links::close) would create.
    pub fn block_bytes(&self, unixfs: &UnixFs) -> usize {
        self.encoded.len() + field_len(NODE_DATA, unixfs.encoded_len())
    }

    /// Creates the block of the node, and a description of the subtree with this node as its root.
    pub fn close(self, format: CidFormat, unixfs: &UnixFs, content_bytes: u64) -> (Block, Node) {
        let mut encoded = self.encoded;
        let data_len = unixfs.encoded_len();
        encoded.reserve(field_len(NODE_DATA, data_len));
        begin_field(NODE_DATA, data_len, &mut encoded);
        unixfs.encode_raw(&mut encoded);
        let block = block(format, DAG_PB, encoded.freeze());
        let dag_bytes = self.dag_bytes.saturating_add(block.data.len() as u64);
        let node = Node { cid: block.cid, content_bytes, dag_bytes };
        (block, node)
    }
}

/// Creates a raw block. Its CID always has version 1, because version 0 supports only dag-pb.
pub fn raw_block(format: CidFormat, data: Bytes) -> Block {
    block(CidFormat { version: cid::Version::V1, ..format }, RAW, data)
}

fn block(format: CidFormat, codec: u64, data: Bytes) -> Block {
    let hash = format.hash.digest(&data);
    let cid = match format.version {
        cid::Version::V0 => match Cid::new_v0(hash) {
            Ok(cid) => cid,
            Err(_) => unreachable!("CID version 0 is only used with SHA2-256"),
        },
        cid::Version::V1 => Cid::new_v1(codec, hash),
    };
    Block { cid, data }
}

fn field_len(tag: u32, len: usize) -> usize {
    key_len(tag) + encoded_len_varint(len as u64) + len
}

fn begin_field(tag: u32, len: usize, buffer: &mut BytesMut) {
    encode_key(tag, WireType::LengthDelimited, buffer);
    encode_varint(len as u64, buffer);
}

fn put_field(tag: u32, bytes: &[u8], buffer: &mut BytesMut) {
    begin_field(tag, bytes.len(), buffer);
    buffer.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_file_and_an_empty_directory_have_their_well_known_cids() {
        let format = CidFormat::V0;
        let empty_file = UnixFs { file_size: Some(0), ..UnixFs::new(UnixFsKind::File) };
        assert_eq!(
            Links::default().close(format, &empty_file, 0).0.cid.to_string(),
            "QmbFMke1KXqnYyBBWxB74N4c5SBnJMVAiMNRcGu6x1AwQH"
        );
        assert_eq!(
            Links::default().close(format, &UnixFs::new(UnixFsKind::Directory), 0).0.cid.to_string(),
            "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn"
        );
    }
}
