//! Reads the pins that have changed since a position in the log, for a copy of the pinset that lags behind.

use std::collections::HashMap;
use std::time::Duration;

use pinfold_common::rpc::channel::{call, explain};
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::follow_reply::Message;
use pinfold_proto::consensus::{Cursor, FollowCall, StatusCall, change};
use pinfold_proto::types::Pin;

use super::{Cluster, READ_DEADLINE};

const WHAT: &str = "read the latest changes of the pinset";
/// Maximum number of pins that are read. Each request reads them anew, so more would slow down a busy peer further.
const MAX_PINS: usize = 10_000;
/// Maximum time for reading, which includes waiting for the changes that were made through this gateway.
const DEADLINE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct ChangedPins {
    /// The latest version of each changed pin, by CID. `None` if it was removed or is not wanted.
    pub pins: HashMap<Vec<u8>, Option<Pin>>,
    /// The whole pinset was read, so pins that are not listed here do not exist.
    pub is_whole_pinset: bool,
    /// False if there were too many changes, or if this peer may lack some.
    pub is_complete: bool,
}

impl Cluster {
    /// Without a cursor, all pins count as changed. The result includes all writes made through this gateway, unless it
    /// is incomplete.
    pub async fn changed_pins(&self, since: Option<Cursor>, is_wanted: impl Fn(&Pin) -> bool) -> Result<ChangedPins> {
        let status = call(WHAT, READ_DEADLINE, self.peerset().status(StatusCall::default())).await?;
        let last = status.applied_index.max(self.min_index());
        let expected_pins = match &since {
            Some(since) if since.lineage == status.lineage => last.saturating_sub(since.index),
            Some(_) | None => status.pins,
        };

        let mut changed = ChangedPins::default();
        if expected_pins > MAX_PINS as u64 {
            return Ok(changed);
        }
        match tokio::time::timeout(DEADLINE, self.read_changes(since, last, is_wanted, &mut changed)).await {
            Ok(Err(error)) => Err(error),
            Ok(Ok(())) | Err(_) => Ok(changed),
        }
    }

    /// Adds the changes up to the log index `last` to `changed`.
    async fn read_changes(
        &self,
        since: Option<Cursor>,
        last: u64,
        is_wanted: impl Fn(&Pin) -> bool,
        changed: &mut ChangedPins,
    ) -> Result<()> {
        let mut replies = call(WHAT, READ_DEADLINE, self.pins().follow(FollowCall { cursor: since })).await?;
        let put = |pin: Pin| (pin.cid.clone(), Some(pin).filter(&is_wanted));
        let mut count = 0;
        while count <= MAX_PINS {
            let reply = replies.message().await.map_err(|status| explain(status).context(WHAT))?;
            match reply.ok_or_else(|| Error::unavailable("consensus-svc ended the stream").context(WHAT))?.message {
                Some(Message::Behind(_) | Message::Resume(_)) | None => {}
                Some(Message::Compare(_)) => *changed = ChangedPins::default(),
                Some(Message::Page(page)) => {
                    count += page.pins.len();
                    changed.pins.extend(page.pins.into_iter().map(put));
                    changed.is_whole_pinset = page.end;
                }
                Some(Message::Changes(message)) => {
                    count += message.changes.len();
                    let changes = message.changes.into_iter().filter_map(|entry| entry.change);
                    changed.pins.extend(changes.map(|change| match change {
                        change::Change::Put(pin) => put(pin),
                        change::Change::Removed(cid) => (cid, None),
                    }));
                    if message.cursor.is_some_and(|cursor| cursor.index >= last) {
                        // A message is not caught up either if there are changes after `last`, which do not matter.
                        changed.is_complete = message.caught_up || self.view().ready;
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}
