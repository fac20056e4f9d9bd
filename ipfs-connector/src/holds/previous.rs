//! Uploads without a pin as 0.5.0 makes them: they have no records, and one reservation covers all that a user has on
//! this peer. This goes on while a member has that release. Then each of them gets a record.
//!
//! The number of such a hold is 1 if it counts against a quota.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipfs_blockstore::{ReadablePages, StoreError};
use ipfs_node::{EmbeddedNode, Hold, Holding, Release, Stage};
use pinfold_common::Cid;
use pinfold_common::Error;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::reservation::{MAX_RECORDED_ROOTS, UNPINNED_SECONDS, hash_of_dags};
use pinfold_common::rpc::channel::call;
use pinfold_common::time::Timestamp;
use pinfold_proto::consensus::{ReserveBlocksCall, ReserveReply};
use pinfold_proto::types::{Reservation, ReservationsCall};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::unpinned::{Unpinned, link_from_directory};
use super::{CALL_DEADLINE, Holds};
use crate::error::Result;
use crate::hold_table::with_record;
use crate::tracker::owned;

/// The kept uploads, for a rebuild of the store's index.
const LIST_FILE: &str = "unpinned.jsonl";
/// An upload waits for the election of a leader.
const GROW_DEADLINE: Duration = Duration::from_secs(20);

pub struct Charges {
    list_file: Option<PathBuf>,
    /// By user. It is locked while the leader is asked. `None` until the holds have been added up.
    charges: Mutex<Option<BTreeMap<String, Charge>>>,
}

#[derive(Clone, Copy, Default)]
struct Charge {
    used_bytes: u64,
    allowed_bytes: u64,
}

#[derive(Deserialize, Serialize)]
struct Line {
    user: String,
    is_charged: bool,
    bytes: u64,
    tops: Vec<String>,
}

impl Charges {
    pub fn new(store_folder: Option<&Path>) -> Charges {
        Charges { list_file: store_folder.map(|folder| folder.join(LIST_FILE)), charges: Mutex::default() }
    }

    pub async fn list(&self, hold: &Hold, tops: &[Cid]) -> Result<()> {
        let tops = tops.iter().map(Cid::to_string).collect();
        let line = Line { user: hold.user.clone(), is_charged: hold.number == 1, bytes: hold.bytes, tops };
        let text = format!("{}\n", serde_json::to_string(&line).unwrap_or_default());
        self.with_list(move |path| {
            let mut file = File::options().create(true).append(true).open(path)?;
            file.write_all(text.as_bytes())?;
            file.sync_data()
        })
        .await
    }

    /// Returns the default if the file does not exist.
    async fn with_list<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let Some(path) = self.list_file.clone() else { return Ok(T::default()) };
        match tokio::task::spawn_blocking(move || work(path)).await.unwrap_or_else(|error| Err(error.into())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
            done => Ok(done.map_err(|error| StoreError::of_disk(LIST_FILE, &error))?),
        }
    }
}

impl Holds {
    /// Fails if the upload exceeds the quota of its user.
    pub(super) async fn begin_unrecorded(&self, hold: Hold, unpinned: &Unpinned) -> Result<Hold> {
        let payer = unpinned.terms.payer.as_ref();
        if let Some(user) = payer
            && self.admit(user, unpinned).await.is_err()
        {
            // The user may have pinned earlier blocks a moment ago.
            self.compare_unrecorded().await?;
            self.admit(user, unpinned).await?;
        }
        Ok(Hold {
            stage: Stage::Unrecorded,
            is_kept: unpinned.kept_for.is_some(),
            user: payer.or(unpinned.kept_for.as_ref()).cloned().unwrap_or_default(),
            bytes: unpinned.bytes,
            number: payer.is_some().into(),
            ..hold
        })
    }

    async fn admit(&self, user: &str, unpinned: &Unpinned) -> Result<()> {
        let try_again = || Error::unavailable("the reservation for the blocks is not known; try again");
        let mut charges = self.previous.charges.lock().await;
        let charge = charges.as_mut().ok_or_else(try_again)?.entry(user.to_owned()).or_default();
        let bytes = charge.used_bytes + unpinned.bytes;
        if bytes > charge.allowed_bytes {
            let request =
                ReserveBlocksCall { bytes, grows: true, upload: unpinned.terms.reservation, ..Default::default() };
            charge.allowed_bytes = self.reserve(user, request, GROW_DEADLINE).await?.allowed_bytes;
        }
        if bytes > charge.allowed_bytes {
            return Err(try_again().into());
        }
        charge.used_bytes = bytes;
        Ok(())
    }

    /// Only a cancellation ends holds. A leader with 0.5.0 may allow less than the peer has.
    async fn reserve(&self, user: &str, request: ReserveBlocksCall, deadline: Duration) -> Result<ReserveReply> {
        let request = ReserveBlocksCall { user: user.to_owned(), peer_id: self.own.to_bytes(), ..request };
        let reply = call("check the quota", deadline, self.space().reserve_blocks(request)).await?;
        let mut pages = self.table.pages(Stage::Unrecorded);
        while reply.has_ended
            && let Some(page) = pages.next().await?
        {
            let cancelled = page.iter().filter(|hold| hold.user == user && hold.number == 1).map(|hold| hold.id);
            self.table.end(&cancelled.collect::<Vec<_>>(), Release::Unpinned).await?;
        }
        Ok(reply)
    }

    /// Ends the holds whose hour is over or that their user has pinned, and renews the reservations of the others.
    pub(super) async fn compare_unrecorded(&self) -> Result<()> {
        let mut charges = self.previous.charges.lock().await;
        let mut used: BTreeMap<String, u64> = charges.iter().flatten().map(|(user, _)| (user.clone(), 0)).collect();
        let mut pages = self.table.pages(Stage::Unrecorded);
        while let Some(page) = pages.next().await? {
            for hold in page {
                let is_over = !hold.is_kept && self.table.age(&hold) >= UNPINNED_SECONDS;
                if is_over || self.is_pinned(&hold).await? {
                    let why = if is_over && hold.number == 0 { Release::Expired } else { Release::Unpinned };
                    self.table.end(&[hold.id], why).await?;
                } else if hold.number == 1 {
                    *used.entry(hold.user).or_default() += hold.bytes;
                }
            }
        }

        let charges = charges.insert(BTreeMap::new());
        charges
            .extend(used.iter().map(|(user, bytes)| (user.clone(), Charge { used_bytes: *bytes, allowed_bytes: 0 })));
        for (user, bytes) in used {
            let reply = self.reserve(&user, ReserveBlocksCall { bytes, ..Default::default() }, CALL_DEADLINE).await?;
            if bytes == 0 || reply.has_ended {
                charges.remove(&user);
            }
        }
        Ok(())
    }

    async fn is_pinned(&self, hold: &Hold) -> Result<bool> {
        let Some(node) = self.table.embedded() else { return Ok(false) };
        let tops = self.table.tops(hold.id).await?;
        Ok(owned::are_pinned_by(&self.tracker, node, &tops, Some(&hold.user)).await?.into_iter().all(|is| is))
    }

    /// Gives the holds what they need to claim their records. The leader finds their accounts.
    pub(super) async fn take_over(&self) -> Result<()> {
        let listed = call("list the uploads", CALL_DEADLINE, self.space().reservations(ReservationsCall {})).await?;
        for cancelled in listed.reservations.iter().filter(|one| one.cancelled && one.peer_id == self.own.to_bytes()) {
            self.reserve(&cancelled.owner, ReserveBlocksCall::default(), CALL_DEADLINE).await?;
        }

        let mut pages = self.table.pages(Stage::Unrecorded);
        while let Some(page) = pages.next().await? {
            let mut described = Vec::new();
            for mut hold in page {
                let tops = self.table.tops(hold.id).await?;
                if let Some(node) = self.table.embedded().filter(|_| !hold.is_closed) {
                    hold.is_closed = node.store().become_whole(&tops).await?;
                }
                let started_seconds = Timestamp::now().seconds - self.table.age(&hold).max(0);
                let mut record = Reservation {
                    owner: hold.user.clone(),
                    key: hash_of_dags(&tops),
                    started_seconds,
                    expire_at_seconds: if hold.is_kept { 0 } else { started_seconds + UNPINNED_SECONDS },
                    roots: tops.iter().take(MAX_RECORDED_ROOTS).map(Cid::to_bytes).collect(),
                    has_more_roots: tops.len() > MAX_RECORDED_ROOTS,
                    copies: vec![self.own_copy(&[])],
                    size_bytes: hold.bytes,
                    is_closed: hold.is_closed,
                    ..Reservation::default()
                };
                let Some(node) = self.table.embedded().filter(|_| record.has_more_roots) else {
                    described.push(with_record(hold, &record, Stage::Unconfirmed));
                    continue;
                };
                let upload = node.upload(&[], 0, Holding::Dags).await?;
                let parts = link_from_directory(&upload, &tops).await?;
                record.copies = vec![self.own_copy(&parts)];
                upload.finish(with_record(hold, &record, Stage::Unconfirmed), &parts, Privacy::Public).await?;
            }
            self.table.update(described).await?;
        }
        Ok(())
    }

    /// Moves the leases of an embedded node into its store.
    pub(super) async fn import_leases(&self) -> Result<()> {
        let Some(node) = self.table.embedded() else { return Ok(()) };
        for (lease, roots) in self.table.leases.all() {
            // A lease that has not heard of a pin usually belongs to an upload without one.
            let stage = if lease.stage == Stage::Waiting { Stage::Unrecorded } else { lease.stage };
            let since = self.table.now() - (self.table.leases.now() - lease.since);
            let hold = Hold { id: 0, stage, since, ..lease };
            node.store().save_hold(hold, &roots, Privacy::Public, None).await?;
            self.table.leases.end(&[lease.id]).await;
        }
        Ok(())
    }

    /// Keeps the uploads of the list again. The rebuild must have found all blocks.
    pub(super) async fn restore_from_list(&self, node: &EmbeddedNode) -> Result<()> {
        let read = |path| {
            let mut content = Vec::new();
            ReadablePages::of(File::open(path)?, LIST_FILE)?.read_to_end(&mut content).map(|_| content)
        };
        // Zeros stand for a bad sector.
        for text in
            self.previous.with_list(read).await?.split(|byte| matches!(byte, b'\n' | 0)).filter(|text| !text.is_empty())
        {
            let Ok(Line { user, is_charged, bytes, tops }) = serde_json::from_slice(text) else {
                tracing::error!("a line of {LIST_FILE} is damaged, so an upload without a pin becomes garbage");
                continue;
            };
            let tops: Vec<Cid> = tops.iter().filter_map(|top| top.parse().ok()).collect();
            // The list also has the uploads that have ended since.
            if let Some(top) = tops.first()
                && node.get_block_local(top).await?.is_some()
            {
                let hold = Hold { stage: Stage::Unrecorded, is_kept: true, user, bytes, ..Hold::default() };
                let hold = Hold { since: self.table.now(), number: is_charged.into(), ..hold };
                node.store().save_hold(hold, &tops, Privacy::Public, None).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn delete_list(&self) -> Result<()> {
        self.previous.with_list(fs::remove_file).await
    }
}
