//! Creates reproducible test content, and CIDs that need no network. Also reads files from the blocks of a single peer.

use cid::Cid;
use futures::StreamExt as _;
use multihash::Multihash;
use pinfold_proto::connector::{GetBlocks, blocks_client::BlocksClient};
use prost::Message;
use tonic::transport::Channel;

const RAW: u64 = 0x55;
const DAG_PB: u64 = 0x70;
const IDENTITY: u64 = 0x00;
const SHA2_256: u64 = 0x12;

/// Returns pseudorandom bytes that depend only on the seed (SplitMix64).
pub fn bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed;
    let mut out = Vec::with_capacity(length + 8);
    while out.len() < length {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = state;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        out.extend_from_slice(&(word ^ (word >> 31)).to_le_bytes());
    }
    out.truncate(length);
    out
}

/// Returns a CID that contains its own content, so that no node has to fetch anything.
pub fn identity_cid(text: &str) -> Cid {
    Cid::new_v1(RAW, Multihash::wrap(IDENTITY, text.as_bytes()).expect("at most 64 bytes"))
}

/// A CID whose content does not exist anywhere.
pub fn absent_cid(number: u64) -> Cid {
    Cid::new_v1(RAW, Multihash::wrap(SHA2_256, &bytes(number, 32)).expect("32 bytes"))
}

/// The fields of a UnixFS node that are needed to read a file.
#[derive(Clone, PartialEq, Message)]
struct UnixFs {
    #[prost(int32, required, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", optional, tag = "2")]
    data: Option<Vec<u8>>,
}

/// Reads a file from the blocks that a single peer has. If a block is missing, the error contains its CID.
pub async fn read_file(blocks: &mut BlocksClient<Channel>, root: &Cid) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    let mut todo = vec![*root];
    while let Some(cid) = todo.pop() {
        let block = get_block(blocks, &cid).await?;
        match cid.codec() {
            RAW => out.extend_from_slice(&block),
            DAG_PB => {
                let node = ipld_dagpb::PbNode::from_bytes(block.into()).map_err(|error| format!("{cid}: {error}"))?;
                out.extend_from_slice(&data_of(&node)?);
                let links: Vec<Cid> = node.links.iter().map(|link| link.cid).collect();
                todo.extend(links.into_iter().rev());
            }
            codec => return Err(format!("{cid}: codec {codec:#x}")),
        }
    }
    Ok(out)
}

fn data_of(node: &ipld_dagpb::PbNode) -> Result<Vec<u8>, String> {
    let data = node.data.as_ref().ok_or("a node without UnixFS data")?;
    let unixfs = UnixFs::decode(data.as_ref()).map_err(|error| error.to_string())?;
    Ok(unixfs.data.unwrap_or_default())
}

pub async fn get_block(blocks: &mut BlocksClient<Channel>, cid: &Cid) -> Result<Vec<u8>, String> {
    let request = futures::stream::iter([GetBlocks { cids: vec![cid.to_bytes()], ..GetBlocks::default() }]);
    let replies = blocks.get(request).await.map_err(|status| status.to_string())?.into_inner();
    let mut replies = Box::pin(replies);
    match replies.next().await {
        Some(Ok(reply)) if reply.found => Ok(reply.data.to_vec()),
        Some(Ok(_)) => Err(format!("{cid} is missing")),
        Some(Err(status)) => Err(status.to_string()),
        None => Err(format!("{cid}: no answer")),
    }
}
