//! Continues the link of an imported key or a restored share. Its list may be the only record of an archive, so the name
//! first points to that list. The cluster writes its own only when this would have every pin of the old one.

use futures::TryStreamExt as _;
use pinfold_common::content_address::to_cid;
use pinfold_common::formats::shared_list::hash;
use pinfold_common::model::names::{current, text};
use pinfold_common::model::phrases::count;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Code, Result};
use pinfold_proto::connector::ResolveCall;
use pinfold_proto::consensus::TakeOver;
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::types::Name;

use super::Progress;
use super::pinset::pins;
use super::reading::read_list;
use super::share::Selection;
use crate::cluster::RESOLVE_DEADLINE;
use crate::operations::Operations;

const FETCHING: &str = "the cluster is fetching it";

pub async fn update(operations: &Operations, name: &Name, all: &[Name]) -> Result<Progress> {
    let mut report = TakeOver { name: name.name.clone(), id: name.id.clone(), ..TakeOver::default() };
    if let Err(error) = examine(operations, name, all, &mut report).await {
        report.problem = error.message;
    }
    let is_open = !report.problem.is_empty();
    if !is_open
        || name.sharing.as_ref().is_none_or(|sharing| sharing.problem != report.problem)
        || !report.list.is_empty()
    {
        operations.cluster.change_name_as_read(name, Change::TakeOver(report)).await?;
        return Ok(Progress::Advanced);
    }
    Ok(Progress::Waiting)
}

async fn examine(operations: &Operations, name: &Name, all: &[Name], report: &mut TakeOver) -> Result<()> {
    if name.pending.is_some() {
        FETCHING.clone_into(&mut report.problem);
        return Ok(());
    }
    if name.versions.is_empty() {
        // Mirrors that cannot be reached now would drop what the new list lacks.
        let list = list_of_link(operations, name).await?;
        if list.is_some() { FETCHING } else { "no list has been found for it" }.clone_into(&mut report.problem);
        report.list = list.unwrap_or_default();
        return Ok(());
    }

    let selection = Selection::new(name, all)?;
    let mut shared: Vec<u64> = Vec::new();
    let mut pins = pins(operations).await?;
    while let Some(pin) = pins.try_next().await? {
        if selection.entry(&pin).is_some() {
            shared.push(hash(&[&pin.cid]));
        }
    }
    shared.sort_unstable();

    let (_, mut entries) = read_list(operations, current(name)).await?;
    let mut lacking: u64 = 0;
    while let Some(entry) = entries.try_next().await? {
        lacking += u64::from(shared.binary_search(&hash(&[&entry.cid.to_bytes()])).is_err());
    }
    if lacking > 0 {
        report.problem = format!("the new one would lack {} of it", count(lacking, "pin"));
    }
    Ok(())
}

/// Returns the CID to which the link points on the IPFS network, or `None` if it has no record.
async fn list_of_link(operations: &Operations, name: &Name) -> Result<Option<Vec<u8>>> {
    let request = ResolveCall { path: text::link(name).unwrap_or_default() };
    match call("look up the link", RESOLVE_DEADLINE, operations.cluster.node().look_up(request)).await {
        Ok(found) => Ok(Some(to_cid(&found.path)?.to_bytes())),
        Err(error) if error.code == Code::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
