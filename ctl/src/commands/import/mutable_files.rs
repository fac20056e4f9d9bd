//! Looks at the mutable files of a Kubo node. Kubo may have only parts of them, because its `files cp` fetches nothing.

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

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    objects: Vec<Object>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    links: Vec<Link>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Link {
    name: String,
    hash: String,
}

pub async fn root(kubo: &Kubo) -> Outcome<Cid> {
    let root: Stat = kubo.json("files/stat?arg=/").await.map_err(unreadable)?;
    parse_cid(&root.hash).map_err(unreadable)
}

pub async fn stat(kubo: &Kubo, cid: &Cid) -> Outcome<Stat> {
    kubo.json(&format!("files/stat?arg=/ipfs/{cid}&with-local=true&offline=true")).await.map_err(unreadable)
}

/// The names and CIDs in a folder.
pub async fn entries(kubo: &Kubo, folder: &Cid) -> Outcome<Vec<(String, Cid)>> {
    let call = format!("ls?arg={folder}&resolve-type=false&size=false&offline=true");
    let listing: Listing = kubo.json(&call).await.map_err(unreadable)?;
    let links = listing.objects.into_iter().flat_map(|object| object.links);
    links.map(|Link { name, hash }| Ok((name, parse_cid(&hash).map_err(unreadable)?))).collect()
}

fn unreadable(error: impl ToString) -> Failure {
    Failure::local("reading the mutable files of Kubo", error)
}
