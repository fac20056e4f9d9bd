//! Writes the list of the pins that a name shares, and publishes it if it has changed.

use std::collections::HashSet;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::content::inventory;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::names::{current, holding_name};
use pinfold_common::pin::{PinMode, known_size};
use pinfold_common::pin_filter::Condition;
use pinfold_common::workers::Run;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::types::{Name, Pin, PublishName};

use super::format::{Entry, Writer};
use super::pinset::pins;
use crate::auth::User;
use crate::operations::Operations;
use crate::operations::add::AddContext;
use crate::operations::add::version::{self, Piece};

/// Maximum number of blocks of the current list that are remembered, so that they are not sent again.
const MAX_KNOWN_BLOCKS: usize = 1 << 20;

/// Returns whether the list has changed.
pub async fn update(operations: &Operations, name: &Name, all: &[Name], run: &Run) -> Result<bool> {
    let filters = name.sharing.iter().flat_map(|sharing| &sharing.filters);
    let filters: Vec<Condition> =
        filters.map(|filter| filter.parse().map_err(Error::invalid)).collect::<Result<_>>()?;
    // A list that listed itself would never stop changing.
    let lists: HashSet<&str> =
        all.iter().filter(|name| name.sharing.is_some()).map(|name| name.name.as_str()).collect();
    let is_list =
        |pin: &Pin| pin.owners.iter().any(|owner| holding_name(owner).is_some_and(|name| lists.contains(name)));
    let entry = |pin: Pin| {
        let size_bytes =
            known_size(&pin).filter(|_| !is_list(&pin) && filters.iter().all(|filter| filter.matches(&pin)))?;
        Some(Entry {
            cid: cid_from_bytes(&pin.cid).ok()?,
            size_bytes,
            is_direct: PinMode::of_depth(pin.max_depth) == PinMode::Direct,
        })
    };
    // If a version is stuck, it may lack one of these blocks.
    let known = match cid_from_bytes(current(name)).ok().filter(|_| name.pending.is_none()) {
        Some(root) => inventory(&operations.blocks(&User::Anyone, ReaderMemory::default())?, root, MAX_KNOWN_BLOCKS)
            .await
            .unwrap_or_default(),
        None => HashSet::new(),
    };
    let mut writer = Some(Writer::new());
    let write = |pin: Option<Pin>| {
        let mut blocks = Vec::new();
        let mut root = None;
        match (pin, &mut writer) {
            (Some(pin), Some(writer)) => {
                entry(pin).inspect(|_| run.count(1)).into_iter().for_each(|entry| writer.push(&entry, &mut blocks))
            }
            (_, writer) => root = writer.take().map(|writer| Piece::Root(writer.finish(&mut blocks))),
        }
        blocks.retain(|block| !known.contains(&block.cid.to_bytes()));
        stream::iter(blocks.into_iter().map(Piece::Block).chain(root).map(Ok))
    };
    let pieces =
        pins(operations).await?.map_ok(Some).chain(stream::iter([Ok(None)])).map_ok(write).try_flatten().boxed();
    let cluster = &operations.cluster;
    let root = version::store(&AddContext::new(cluster.clone()), &version::params(cluster, name).await?, pieces)
        .await?
        .to_bytes();
    if root == current(name) && name.pending.is_none() {
        return Ok(false);
    }
    let publish = PublishName { name: name.name.clone(), cid: root, if_current: None };
    cluster.change_name(None, Change::PublishList(publish)).await.map(|_| true)
}
