//! Follows the pinset through this peer's consensus-svc.

use futures::{FutureExt as _, StreamExt as _};
use pinfold_common::backoff::Backoff;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call, explain};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::follow_reply::Message;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::{Changes, Cursor, FollowCall, Page, change};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;

use super::BACKOFF;
use super::{OPEN_DEADLINE, PAUSE};
use crate::index::FollowedServices;
use crate::index::store::{PinsetChange, Range, Store, Update};

/// Number of pins at which a batch of messages is written to the index.
const PINS_AT_ONCE: usize = 2_000;

/// Follows the pinset until the caller drops this future.
pub async fn follow(store: &Store, services: &FollowedServices) {
    let mut backoff = BACKOFF;
    loop {
        if let Err(error) = session(store, services, &mut backoff).await {
            tracing::debug!(%error, "the search index lost the connection to consensus-svc; reconnecting");
        }
        store.set_caught_up(false);
        tokio::time::sleep(backoff.random_pause()).await;
    }
}

async fn session(store: &Store, services: &FollowedServices, backoff: &mut Backoff) -> Result<()> {
    let channel = services.channels.to(ServiceKind::Consensus, &services.channels.own(), &services.consensus);
    let mut client = PinsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let request = FollowCall { cursor: store.pinset_cursor() };
    let stream = call("follow the pinset", OPEN_DEADLINE, client.follow(request)).await?;
    let mut messages = stream.fuse();
    let mut batch = Batch::default();
    while let Some(first) = messages.next().await {
        let mut caught_up = None;
        let mut next = Some(first);
        while let Some(reply) = next {
            let reply = reply.map_err(|status| explain(status).context("follow the pinset"))?;
            backoff.reset();
            match reply.message {
                Some(Message::Behind(_)) => caught_up = Some(false),
                Some(Message::Resume(_)) | None => {}
                Some(Message::Compare(_)) => {
                    caught_up = Some(false);
                    batch.write(store).await?;
                    batch = Batch::Pages { pins: Vec::new(), range: Range::default(), cursor: None };
                }
                Some(Message::Page(page)) => batch.add_page(page)?,
                Some(Message::Changes(changes)) => {
                    caught_up = Some(changes.caught_up);
                    if !matches!(batch, Batch::Changes { .. }) {
                        batch.write(store).await?;
                        batch = Batch::default();
                    }
                    batch.add_changes(changes);
                }
            }
            // Add the messages that have already arrived.
            next = if batch.pins() < PINS_AT_ONCE { messages.next().now_or_never().flatten() } else { None };
        }
        let is_full = batch.pins() >= PINS_AT_ONCE;
        batch.write(store).await?;
        if let Some(caught_up) = caught_up {
            store.set_caught_up(caught_up);
        }
        if caught_up == Some(true) && !is_full {
            store.pause(PAUSE).await;
        }
    }
    Err(Error::unavailable("consensus-svc ended the stream"))
}

/// Messages that are combined into one update of the index.
enum Batch {
    Changes {
        changes: Vec<PinsetChange>,
        cursor: Option<Cursor>,
    },
    /// Consecutive parts of the whole pinset.
    Pages {
        pins: Vec<Pin>,
        range: Range,
        cursor: Option<Cursor>,
    },
}

impl Default for Batch {
    fn default() -> Batch {
        Batch::Changes { changes: Vec::new(), cursor: None }
    }
}

impl Batch {
    /// Number of pins in the batch.
    fn pins(&self) -> usize {
        match self {
            Batch::Changes { changes, .. } => changes.len(),
            Batch::Pages { pins, .. } => pins.len(),
        }
    }

    fn add_changes(&mut self, message: Changes) {
        let Batch::Changes { changes, cursor } = self else { return };
        changes.extend(message.changes.into_iter().filter_map(|entry| match entry.change? {
            change::Change::Put(pin) => Some(PinsetChange::Put(pin.into())),
            change::Change::Removed(cid) => Some(PinsetChange::Removed { cid: cid.into(), index: entry.index }),
        }));
        *cursor = message.cursor.or(cursor.take());
    }

    fn add_page(&mut self, page: Page) -> Result<()> {
        let Batch::Pages { pins, range, cursor } = self else {
            return Err(Error::internal("consensus-svc sent an unexpected page of the pinset"));
        };
        pins.extend(page.pins);
        range.last = page.last.into();
        *cursor = page.cursor.filter(|_| page.end);
        Ok(())
    }

    /// Writes the batch to the index, and empties it.
    async fn write(&mut self, store: &Store) -> Result<()> {
        match self {
            Batch::Changes { changes, cursor } => {
                let changes = std::mem::take(changes);
                let cursor = cursor.take();
                if changes.is_empty() && cursor == store.pinset_cursor() || cursor.is_none() {
                    return Ok(());
                }
                store.update(Update::Pinset { changes, cursor }).await
            }
            Batch::Pages { pins, range, cursor } => {
                if pins.is_empty() && cursor.is_none() {
                    return Ok(());
                }
                let next = Range { after: range.last.clone(), last: CidBytes::default() };
                let update = Update::WholePinset {
                    pins: std::mem::take(pins),
                    range: std::mem::replace(range, next),
                    cursor: cursor.take(),
                };
                store.update(update).await
            }
        }
    }
}
