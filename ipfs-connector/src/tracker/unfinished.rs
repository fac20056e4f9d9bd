//! Lists the incomplete copies with their pins, for gateways before 0.6.0.

use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_proto::connector::UnfinishedPin;
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::{Pin, PinOptions};
use prost::Message as _;

use super::running::{Attempt, RunningAttempts};
use super::{PAGE, info};
use crate::error::Result;
use crate::tracker::plan::item::{Item, Operation};
use crate::tracker::store::Store;

/// Maximum number of pins in the list.
const MAX_PINS: usize = 10_000;
/// Maximum size of the list, which must fit into one message.
const MAX_BYTES: usize = MAX_MESSAGE_BYTES - 64 * 1024;

/// Returns `None` if the list exceeds [`MAX_PINS`] or [`MAX_BYTES`].
pub async fn list(store: &Store, running: &RunningAttempts) -> Result<Option<Vec<UnfinishedPin>>> {
    let cids: Vec<CidBytes> = store.incomplete(MAX_PINS + 1).await?.into_iter().map(|row| row.cid).collect();
    if cids.len() > MAX_PINS {
        return Ok(None);
    }
    let mut pins = Vec::new();
    // Read the pins in parts, because their options can be large.
    for cids in cids.chunks(PAGE) {
        let items = store.get(cids).await?;
        for (cid, attempt) in cids.iter().zip(running.get(cids.iter())) {
            let item = items.get(cid).filter(|item| item.pending == Some(Operation::Pin));
            pins.extend(item.map(|item| unfinished_pin(item, attempt.as_ref())));
        }
    }
    let bytes: usize = pins.iter().map(UnfinishedPin::encoded_len).sum();
    Ok((bytes <= MAX_BYTES).then_some(pins))
}

fn unfinished_pin(item: &Item, running: Option<&Attempt>) -> UnfinishedPin {
    // If the stored pin cannot be decoded, the peers are left empty.
    let Pin { allocations, leaving, options, .. } = Pin::decode(item.pin.as_slice()).unwrap_or_default();
    let replication_factor_min = options.map_or(0, |options| options.replication_factor_min);
    let options = Some(PinOptions { replication_factor_min, ..PinOptions::default() });
    let pin = Pin { cid: item.cid.to_vec(), revision: item.revision, allocations, leaving, options, ..Pin::default() };
    UnfinishedPin {
        pin: Some(pin),
        status: info::status(item, running).to_proto().into(),
        will_retry: item.next_try_ms.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::model::status::TrackerStatus;
    use pinfold_common::shutdown::Shutdown;

    use super::*;
    use crate::tracker::plan::item::PinsetEntry;
    use crate::tracker::store::{Change, ChangeOrigin, Policy, RowUpdate};

    const OWN: &[u8] = b"own";

    fn put(cids: std::ops::Range<u32>, revision: u64) -> Vec<Change> {
        let pin = |cid: u32| {
            let (cid, allocations) = (cid.to_be_bytes().to_vec(), vec![OWN.to_vec()]);
            Change::Put(PinsetEntry::of(&Pin { cid, allocations, revision, ..Pin::default() }, &OWN.into()))
        };
        cids.map(pin).collect()
    }

    fn number(cid: &[u8]) -> u32 {
        u32::from_be_bytes(cid.try_into().unwrap())
    }

    #[tokio::test]
    async fn the_list_follows_every_change_of_the_table() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path(), Policy::UNLIMITED, Shutdown::new()).await.unwrap();
        let running = RunningAttempts::new(store.status_changes().clone());
        // The status of each unfinished pin, or `None` if there are too many.
        let listed = async || {
            let list = list(&store, &running).await.unwrap()?;
            let status = |pin: &UnfinishedPin| TrackerStatus::from_proto(pin.status);
            let mut statuses: Vec<(u32, TrackerStatus)> =
                list.iter().map(|pin| (number(&pin.pin.as_ref().unwrap().cid), status(pin))).collect();
            statuses.sort_by_key(|(number, _)| *number);
            Some(statuses)
        };
        use TrackerStatus::{PinQueued, Pinning};
        assert!(listed().await.unwrap().is_empty());
        store.follow(put(0..3, 1), None, ChangeOrigin::Log).await.unwrap();
        let _stop = running.add(1_u32.to_be_bytes().to_vec().into(), Operation::Pin);
        assert_eq!(listed().await.unwrap(), [(0, PinQueued), (1, Pinning), (2, PinQueued)]);

        let first = 0_u32.to_be_bytes().to_vec();
        let before =
            store.get(std::slice::from_ref(CidBytes::of(&first))).await.unwrap().remove(CidBytes::of(&first)).unwrap();
        let pinned = Item { pending: None, next_try_ms: None, status: TrackerStatus::Pinned, ..before.clone() };
        store.update(vec![RowUpdate::new(&before, pinned)]).await.unwrap();
        running.remove(&1_u32.to_be_bytes().to_vec().into());
        store
            .follow(
                vec![Change::Removed { cid: 2_u32.to_be_bytes().to_vec().into(), index: 2 }],
                None,
                ChangeOrigin::Log,
            )
            .await
            .unwrap();
        assert_eq!(listed().await.unwrap(), [(1, PinQueued)]);

        store.follow(put(10..10 + MAX_PINS as u32, 3), None, ChangeOrigin::Log).await.unwrap();
        assert_eq!(listed().await, None);
        store.close().await;
    }

    /// Gateways could not read a larger reply, and would treat this peer as one that does not respond.
    #[tokio::test]
    async fn a_list_that_does_not_fit_into_one_message_is_withheld() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path(), Policy::UNLIMITED, Shutdown::new()).await.unwrap();
        let running = RunningAttempts::new(store.status_changes().clone());
        let follow = async |cids: std::ops::Range<u32>| {
            let pin = |cid: u32| {
                let allocations = vec![OWN.to_vec(), vec![0; MAX_MESSAGE_BYTES / 4]];
                Pin { cid: cid.to_be_bytes().to_vec(), allocations, revision: 1, ..Pin::default() }
            };
            let changes = cids.map(|cid| Change::Put(PinsetEntry::of(&pin(cid), &OWN.into()))).collect();
            store.follow(changes, None, ChangeOrigin::Log).await.unwrap();
            list(&store, &running).await.unwrap().map(|pins| pins.len())
        };
        assert_eq!(follow(0..3).await, Some(3));
        assert_eq!(follow(3..4).await, None);
        store.close().await;
    }
}
