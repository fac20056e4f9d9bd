//! Looks at the mutable files of a Kubo node. Kubo may have only parts of them, because its `files cp` fetches nothing.

use futures::TryStreamExt as _;
use ipfs_unixfs::content::{list, load};
use ipfs_unixfs::{Attributes, Entity, Link};
use pinfold_common::Cid;
use pinfold_common::ids::parse_cid;
use serde::Deserialize;

use super::kubo::Kubo;
use crate::client::{Failure, Outcome};

/// Why a file is left out.
pub const INCOMPLETE: &str = "Kubo has only a part of this file; `ipfs pin add` makes it fetch the rest";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Stat {
    hash: String,
    r#type: String,
    pub cumulative_size: u64,
    /// Whether Kubo has all blocks.
    #[serde(default)]
    pub local: bool,
}

impl Stat {
    pub fn is_folder(&self) -> bool {
        self.r#type == "directory"
    }
}

pub struct Folder {
    pub entries: Vec<Link>,
    pub attributes: Attributes,
}

pub async fn root(kubo: &Kubo) -> Outcome<Cid> {
    let root: Stat = kubo.rpc.json("files/stat?arg=/").await.map_err(unreadable)?;
    parse_cid(&root.hash).map_err(unreadable)
}

pub async fn stat(kubo: &Kubo, cid: &Cid) -> Outcome<Stat> {
    kubo.rpc.json(&format!("files/stat?arg=/ipfs/{cid}&with-local=true&offline=true")).await.map_err(unreadable)
}

/// Reads the blocks of a folder, because Kubo's `ls` replaces the bytes in names that are not UTF-8.
pub async fn folder(kubo: &Kubo, cid: &Cid) -> Outcome<Folder> {
    let Entity { kind, attributes, .. } = load(&kubo.rpc, cid).await.map_err(unreadable)?;
    let entries = list(kubo.rpc.clone(), kind).try_collect().await.map_err(unreadable)?;
    Ok(Folder { entries, attributes })
}

fn unreadable(error: impl ToString) -> Failure {
    Failure::local("reading the mutable files of Kubo", error)
}
