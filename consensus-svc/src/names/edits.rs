//! Commits edits on the leader. Gateways take turns, so that a near one cannot starve a far one. Only the comparison in
//! [`super::bursts::commit`] decides which edit applies.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::ids::{cid_from_bytes, peers_from_bytes};
use pinfold_common::model::factors::Factors;
use pinfold_common::model::names::{EDITS_VERSION, holder};
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::requests::Requests;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::{CommitEdit, UnpinCall};
use pinfold_proto::types::{Name, Overlap, ReleasedVersion, Upload};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Registry, pin_options};
use crate::cluster::{Origin, unreadable};
use crate::pinset::tally::counted_copies;
use crate::pinset::{privacy, versions};
use crate::space::charges::Books;
use crate::store::Facts;

/// A turn that its gateway does not end lasts this long.
const TURN_TIME: Duration = Duration::from_secs(3);
/// Maximum time for which a gateway waits for its turn. It then tries without one.
const MAX_WAIT: Duration = Duration::from_secs(4);

#[derive(Default)]
pub struct Turns(Mutex<HashMap<String, Turn>>);

#[derive(Default)]
struct Turn {
    queue: Weak<tokio::sync::Mutex<()>>,
    /// Dropping it ends the present turn.
    end: Option<oneshot::Sender<()>>,
}

impl Turns {
    pub async fn begin(&self, label: &str) {
        let queue = {
            let mut turns = self.0.lock();
            turns.retain(|_, turn| turn.queue.strong_count() > 0);
            let turn = turns.entry(label.to_owned()).or_default();
            let queue = turn.queue.upgrade().unwrap_or_default();
            turn.queue = Arc::downgrade(&queue);
            queue
        };
        let Ok(guard) = timeout(MAX_WAIT, queue.lock_owned()).await else { return };
        let (end, ended) = oneshot::channel();
        self.0.lock().entry(label.to_owned()).or_default().end = Some(end);
        tokio::spawn(async move {
            let _ = timeout(TURN_TIME, ended).await;
            drop(guard);
        });
    }

    pub fn end(&self, label: &str) {
        if let Some(turn) = self.0.lock().get_mut(label) {
            turn.end = None;
        }
    }
}

/// Fails unless all members can take part in edits.
pub fn check_members(facts: &Facts) -> Result<()> {
    let refuse = |error: Error| error.context("names cannot be edited");
    versions::check_members(&facts.settings, &facts.peers, EDITS_VERSION).map_err(refuse)?;
    let Some(peer) = privacy::member_with_kubo(&facts.settings, &facts.peers) else { return Ok(()) };
    let why = format!("{peer} stores its blocks in Kubo; all peers need ipfs.backend embedded");
    Err(refuse(Error::new(Code::Incompatible, why)))
}

impl Registry {
    /// Pins the result of an edit on the holders of its predecessor, and completes the name for its commit.
    pub(super) async fn pin_edit(&self, edit: &CommitEdit, after: &mut Name) -> Result<()> {
        let facts = self.cluster.state.facts();
        let defaults = self.cluster.config.factors;
        let copies = Factors::new(after.replication_factor_min, after.replication_factor_max, defaults)?.max;
        if !edit.only_removes {
            let books = Books::of(&self.cluster, &facts);
            let with_copies = |bytes: u64| bytes.saturating_mul(counted_copies(copies, books.storing));
            let needed = with_copies(edit.linked_bytes.saturating_add(edit.written_bytes));
            let mut charge = books.charge(&after.owner);
            // What is linked has usually been uploaded without a pin.
            charge.give_way(with_copies(edit.linked_bytes), needed);
            charge.room_beside(needed)?;
        }

        let predecessor = self.cluster.state.get(&edit.edited).await.map_err(unreadable)?.unwrap_or_default();
        if let [newest, previous, ..] = &mut after.versions[..]
            && previous.cid == edit.edited
        {
            // A version may have become current before its size was known.
            if previous.size_bytes == 0 {
                previous.size_bytes = predecessor.size_bytes;
                newest.size_bytes = newest.size_bytes.saturating_add(predecessor.size_bytes);
            }
            let requests = Requests::without_labels(&predecessor);
            let own = requests.of_owner(&holder(after).user).map(|own| own.needs.copies.max_factor());
            let copies = own.map(|own| fewer_copies(own, copies));
            let bytes = after.versions[1].size_bytes;
            after.versions[1].overlap = copies.map(|copies| Overlap { cid: edit.cid.clone(), bytes, copies });
        }

        let mut holders =
            if predecessor.allocations.is_empty() { edit.complete.clone() } else { predecessor.allocations };
        holders.sort_by_key(|peer| !edit.complete.contains(peer));
        let upload = Upload {
            receivers: edit.complete.clone(),
            complete: true,
            size_bytes: after.versions.first().map_or(0, |newest| newest.size_bytes),
            is_admitted: true,
            ..Upload::default()
        };
        let request = PinRequest {
            options: pin_options(after),
            requester: Some(holder(after)),
            allocations: peers_from_bytes(&holders)?,
            upload: Some(upload),
            ..PinRequest::new(cid_from_bytes(&edit.cid)?)
        };
        self.coordinator.pin_together(vec![request]).await?;
        self.forget_unpinned(after).await
    }

    /// Shortens the list of released versions without a log entry of its own.
    async fn forget_unpinned(&self, name: &mut Name) -> Result<()> {
        let owner = holder(name).user;
        for released in std::mem::take(&mut name.released) {
            let is_pinned = !released.is_passing || {
                let pin = self.cluster.state.get(&released.cid).await.map_err(unreadable)?;
                pin.is_some_and(|pin| Requests::without_labels(&pin).of_owner(&owner).is_some())
            };
            if is_pinned {
                name.released.push(released);
            }
        }
        Ok(())
    }

    /// Unpins the roots within a burst. If that fails, the upkeep repeats it.
    pub(super) async fn unpin_passing(&self, name: &Name) {
        for passing in name.released.iter().filter(|released| released.is_passing) {
            if let Err(error) = self.unpin(name, passing).await {
                tracing::debug!(%error, name = name.name, "cannot unpin the predecessor of an edit yet");
            }
        }
    }

    pub(super) async fn unpin(&self, name: &Name, released: &ReleasedVersion) -> Result<()> {
        let call = UnpinCall {
            cid: released.cid.clone(),
            requester: Some(holder(name)),
            is_passing: released.is_passing,
            ..UnpinCall::default()
        };
        match self.coordinator.unpin(call, Origin::Forwarded).await {
            Err(error) if !matches!(error.code, Code::NotFound | Code::PermissionDenied) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// The smaller of two maximum replication factors.
pub fn fewer_copies(one: i32, other: i32) -> i32 {
    if one < 0 || other < 0 { one.max(other) } else { one.min(other) }
}
