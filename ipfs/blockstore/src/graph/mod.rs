//! The links between blocks, and from pins and holds to blocks, and the counts that follow from them.
//!
//! A [`Writing`] reads the rows that it needs, changes them in memory, and writes each of them once. Lists are passed to
//! and from SQLite as JSON, so that one prepared statement serves every length. Each call is a trip to another thread,
//! so some have several statements. These must take their parameters in order, without numbers.

mod links;
mod rows;
mod settling;
mod writing;

use bytes::Bytes;
use ipfs_unixfs::{codec, inline_data, is_leaf, stored_links};
use pinfold_base::{Cid, PinMode};
use serde::de::DeserializeOwned;
use serde_json::json;
use sqlx::SqliteConnection;

pub use self::rows::{BlockRow, Damage, Parsed, Totals};
pub use self::writing::{Summary, Writing};
use crate::key::Key;

/// The codecs by their numbers in the IDs of nodes. `RAW` stands for all codecs without links, and the last one for all
/// unknown codecs.
const CODECS: [u64; 8] =
    [codec::RAW, codec::DAG_PB, codec::DAG_CBOR, codec::DAG_JSON, codec::DAG_JOSE, codec::GIT_RAW, 0, 0];
/// The ID of a node is the ID of its block times this number, plus the number of its codec. The SQL statements contain
/// it as a literal.
pub const NODES_PER_BLOCK: i64 = CODECS.len() as i64;
/// Number of entries at the start of [`CODECS`] that are in use.
const KNOWN_CODECS: usize = 6;
const LEAF_CODEC: i64 = 0;
const UNKNOWN_CODEC: i64 = NODES_PER_BLOCK - 1;
/// The value of `released_at` for purged blocks.
pub const PURGED_AT: i64 = -1;
/// The value of `released_at` for blocks that a rebuild has found, until a pin has needed and released them.
pub const RESCUED_AT: i64 = 1;

/// A block as one codec reads it. The same bytes have different links in different codecs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub key: Key,
    pub codec: i64,
}

impl Node {
    pub fn of(cid: &Cid) -> Node {
        let codec = if is_leaf(cid) {
            LEAF_CODEC
        } else {
            let known = CODECS[..KNOWN_CODECS].iter().position(|codec| *codec == cid.codec());
            known.map_or(UNKNOWN_CODEC, |number| number as i64)
        };
        Node { key: Key::of(cid), codec }
    }

    /// The same block, read as if it had no links.
    pub fn without_links(&self) -> Node {
        Node { key: self.key.clone(), codec: LEAF_CODEC }
    }

    /// Returns a CID for the node with this ID and hash.
    pub fn cid(id: i64, hash: Vec<u8>) -> Option<Cid> {
        let codec = CODECS[(id % NODES_PER_BLOCK) as usize];
        let raw = Key::from_bytes(hash).to_cid()?;
        Some(Cid::new_v1(codec, *raw.hash()))
    }

    /// The nodes that a pin of this CID needs directly.
    pub fn roots(cid: &Cid, mode: PinMode) -> Vec<Node> {
        match (inline_data(cid), mode) {
            (None, PinMode::Recursive) => vec![Node::of(cid)],
            (None, PinMode::Direct) => vec![Node { key: Key::of(cid), codec: LEAF_CODEC }],
            (Some(data), PinMode::Recursive) => Node::children(cid, &Bytes::copy_from_slice(data)).unwrap_or_default(),
            (Some(_), PinMode::Direct) => Vec::new(),
        }
    }

    /// Returns `None` if the links of the block cannot be read.
    pub fn children(cid: &Cid, data: &Bytes) -> Option<Vec<Node>> {
        Some(stored_links(cid, data).ok()?.iter().map(Node::of).collect())
    }
}

/// Why a pin or a hold no longer keeps its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Nobody will want the blocks back, and strangers do not get them.
    Unwanted,
    /// The same, and from now on they count as left from private content.
    Hidden,
    /// They stay for the retention time, and strangers still get them.
    Expired,
    /// The same, but strangers do not get them.
    Unpinned,
    /// The same for a hold of public content that has been made private only as a precaution.
    UnpinnedInPublic,
    Purged,
}

pub fn list(ids: &[i64]) -> String {
    to_json(&ids)
}

/// A list for `unhex(value)`.
pub fn hex_list<T: AsRef<[u8]>>(values: impl IntoIterator<Item = T>) -> String {
    json!(values.into_iter().map(hex::encode).collect::<Vec<_>>()).to_string()
}

/// Runs a statement whose only parameter is a list. Returns the number of changed rows.
pub async fn for_list(connection: &mut SqliteConnection, statement: &'static str, list: &str) -> sqlx::Result<u64> {
    Ok(sqlx::query(statement).bind(list).execute(connection).await?.rows_affected())
}

/// The text of a list, without the detour through a [`serde_json::Value`].
pub fn to_json(list: &impl serde::Serialize) -> String {
    serde_json::to_string(list).unwrap_or_default()
}

/// Values of the wrong type show that the index is damaged.
pub fn from_json<T: DeserializeOwned>(text: &str) -> sqlx::Result<T> {
    serde_json::from_str(text).map_err(|error| sqlx::Error::Decode(error.into()))
}
