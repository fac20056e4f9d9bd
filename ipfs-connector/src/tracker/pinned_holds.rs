//! Ends the holds of uploads once their pins keep the blocks.

use ipfs_node::{Hold, Release, Stage};
use pinfold_proto::ids::CidBytes;

use super::plan::item::Operation;
use super::store::Store;
use crate::error::Result;
use crate::hold_table::{Table, parse_cids};

/// Ends the holds whose pins have taken over their blocks, or have been removed again.
pub async fn end_pinned(table: &Table, tracker: &Store) -> Result<()> {
    let position = *tracker.position().borrow();
    let mut pages = table.pages(Stage::Pinned);
    while let Some(mut page) = pages.next().await? {
        page.retain(|hold| hold.number <= position);
        end_unless_pending(table, tracker, page).await?;
    }
    Ok(())
}

pub async fn end_unless_pending(table: &Table, tracker: &Store, holds: Vec<Hold>) -> Result<()> {
    let ended = without_pending(tracker, holds).await?;
    table.end(&Vec::from_iter(ended.iter().map(|hold| hold.id)), Release::Unpinned).await
}

/// Leaves out the holds of pins that the node has not finished. They must stay, because a power failure can make the
/// tracker's table lose its latest rows.
pub async fn without_pending(tracker: &Store, holds: Vec<Hold>) -> Result<Vec<Hold>> {
    let roots: Vec<Vec<CidBytes>> = holds.iter().map(|hold| CidBytes::from_parsed(&parse_cids(&hold.note))).collect();
    let items = tracker.get(&roots.concat()).await?;
    let is_pending =
        |root| items.get(root).is_some_and(|item| item.pending == Some(Operation::Pin) && !item.is_over_quota());
    Ok(holds.into_iter().zip(&roots).filter(|(_, roots)| !roots.iter().any(is_pending)).map(|(hold, _)| hold).collect())
}
