//! The pins that no peer has completed yet. Their only blocks may be on this peer, whoever is to hold them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ipfs_node::{Hold, Release, Remainder, Stage};
use parking_lot::Mutex;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::phrases::count;
use pinfold_common::model::pin::PinMode;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::reservation::as_raw;
use pinfold_common::model::status::TrackerStatus;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Cid, Error};
use pinfold_proto::connector::LacksCall;
use pinfold_proto::connector::holdings_client::HoldingsClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::{Consistency, Cursor, ListCall};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;
use prost::Message as _;
use tokio::time::{Instant, timeout};

use super::{Collector, NOT_ASKED};
use crate::error::Result;
use crate::tracker::plan::item::{Assignment, PinsetEntry, UNFINISHED};
use crate::tracker::{PAGE, Tracker};

/// An automatic collection uses a list for this many times as long as making it has taken.
const REUSE_FACTOR: u32 = 20;
const ASK_DEADLINE: Duration = Duration::from_secs(3);

pub struct UnstoredPin {
    /// Has no links if the pin is direct.
    pub root: Cid,
    pub is_remote: bool,
    /// A quota may stop it.
    pub is_metered: bool,
    users: Vec<String>,
}

struct List {
    pins: Arc<[UnstoredPin]>,
    cursor: Option<Cursor>,
    reuse_until: Instant,
}

/// All clones share the last list.
#[derive(Clone, Default)]
pub struct UnstoredPins(Arc<Mutex<Option<List>>>);

impl UnstoredPin {
    fn of(pin: &Pin, tracker: &Tracker) -> Result<UnstoredPin> {
        let cid = cid_from_bytes(&pin.cid)?;
        Ok(UnstoredPin {
            root: if PinMode::of_depth(pin.max_depth) == PinMode::Direct { as_raw(&cid) } else { cid },
            is_remote: PinsetEntry::of(pin, &tracker.own.to_vec().into()).assignment == Assignment::Remote,
            is_metered: pin.metered,
            users: Requests::without_labels(pin).0.iter().map(|one| one.owner.payer().to_owned()).collect(),
        })
    }
}

impl UnstoredPins {
    /// With `may_be_old`, a large pinset is not read again for each change.
    pub async fn list(&self, tracker: &Tracker, may_be_old: bool) -> Result<Arc<[UnstoredPin]>> {
        let began = Instant::now();
        let cursor = tracker.store.cursor();
        let is_usable = |list: &&List| list.cursor == cursor || (may_be_old && began < list.reuse_until);
        if let Some(list) = self.0.lock().as_ref().filter(is_usable) {
            return Ok(list.pins.clone());
        }

        let Ok(pins) = read_pinset(tracker).await else { return Ok(read_table(tracker).await?.into()) };
        let pins: Arc<[UnstoredPin]> = pins.into();
        *self.0.lock() = Some(List { pins: pins.clone(), cursor, reuse_until: began + began.elapsed() * REUSE_FACTOR });
        Ok(pins)
    }
}

async fn read_pinset(tracker: &Tracker) -> Result<Vec<UnstoredPin>> {
    let mut pinset = PinsClient::new(tracker.consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let request = ListCall { consistency: Consistency::Local.into(), ..ListCall::default() };
    let mut replies = call("list the pinset", ASK_DEADLINE, pinset.list(request)).await?;
    let broken = || Error::unavailable("list the pinset: the list has broken off");
    let mut pins = Vec::new();
    while let Some(reply) =
        timeout(ASK_DEADLINE, replies.message()).await.map_err(|_| broken())?.map_err(|_| broken())?
    {
        for pin in &reply.pins {
            let pin = Pin::decode(&pin[..]).map_err(|_| broken())?;
            if !pin.stored {
                pins.push(UnstoredPin::of(&pin, tracker)?);
            }
        }
    }
    Ok(pins)
}

/// The tracker's table does not say which pins are stored, so this returns all that this peer has not completed.
async fn read_table(tracker: &Tracker) -> Result<Vec<UnstoredPin>> {
    let mut pins = Vec::new();
    let mut after = CidBytes::default();
    while let items = tracker.store.page(&after, UNFINISHED | TrackerStatus::Remote.bit(), PAGE).await?
        && let Some(last) = items.last()
    {
        after.clone_from(&last.cid);
        for pin in items.iter().filter_map(|item| Pin::decode(item.pin.as_slice()).ok()) {
            pins.push(UnstoredPin::of(&pin, tracker)?);
        }
    }
    Ok(pins)
}

impl Collector {
    /// Ends the kept uploads, except those that an unfinished pin may need in a way that this peer cannot see. Returns
    /// a note about these.
    pub(super) async fn release_kept(&self) -> Result<String> {
        let table = &self.holds.table;
        let mut notes = Vec::from_iter(self.holds.learn_expiries().await.err().map(|_| NOT_ASKED.to_owned()));
        let mut spared = None;
        let mut staying = 0;
        for stage in Stage::UNPINNED {
            let mut pages = table.pages(stage);
            while let Some(mut page) = pages.next().await? {
                page.retain(|hold| hold.is_kept);
                if spared.is_none() && !page.is_empty() {
                    spared = Some(self.users_with_unseen_links().await?);
                }
                let is_spared = |hold: &mut Hold| spared.as_ref().is_none_or(|spared| spared.contains(&hold.user));
                staying += page.extract_if(.., is_spared).count();
                table.end(&page.iter().map(|hold| hold.id).collect::<Vec<_>>(), Release::Unpinned).await?;
            }
        }
        if staying > 0 {
            let uploads = count(staying, "upload");
            notes.push(format!(
                "spared {uploads} without a pin, because unfinished pins of the same users may need the blocks; \
                 see `ctl status --filter error,queued,pinning`"
            ));
        }
        Ok(notes.join("; "))
    }

    /// The users of the pins of which this peer lacks blocks, while another one may have their roots.
    async fn users_with_unseen_links(&self) -> Result<BTreeSet<String>> {
        let mut users = BTreeSet::new();
        let Some(node) = self.holds.table.embedded() else { return Ok(users) };
        let view = self.peers.subscribe().borrow().clone();
        for pins in self.unstored.list(&self.tracker, false).await?.chunks(PAGE) {
            let request = LacksCall { cids: pins.iter().map(|pin| pin.root.to_bytes()).collect() };
            let others = view.peerset.storing().filter(|peer| peer.peer_id != self.channels.own());
            let asked = others.map(|peer| {
                let channel = self.channels.to(ServiceKind::Connector, &peer.peer_id, &peer.addresses.connector);
                let request = request.clone();
                async move { call("look for roots", ASK_DEADLINE, HoldingsClient::new(channel).lacks(request)).await }
            });
            let replies = join_all(asked).await;
            for (at, pin) in pins.iter().enumerate() {
                let all_lack =
                    replies.iter().all(|reply| reply.as_ref().is_ok_and(|reply| reply.lacks.get(at) == Some(&true)));
                if !all_lack && node.remainder(&pin.root, PinMode::Recursive).await? != Remainder::All {
                    users.extend(pin.users.iter().cloned());
                }
            }
        }
        Ok(users)
    }
}
