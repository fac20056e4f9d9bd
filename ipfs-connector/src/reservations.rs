//! Keeps what this peer holds for users without a pin within their reservations in the replicated state: it reserves
//! space for blocks without a pin, and gives up the blocks and the uploads that no reservation pays for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ipfs_node::{Unpinned, Upload};
use parking_lot::Mutex;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call};
use pinfold_common::{Cid, Error, PeerId};
use pinfold_proto::consensus::space_client::SpaceClient;
use pinfold_proto::consensus::{ReserveBlocksCall, ReserveReply};
use pinfold_proto::types::ReservationsCall;
use tonic::transport::Channel;

use crate::error::Result;
use crate::leases::{Charge, Lease, Leases};
use crate::offers;
use crate::tracker::Tracker;
use crate::unpinned::Keeper;

/// An upload waits for the election of a leader, but the regular check does not.
const GROW_DEADLINE: Duration = Duration::from_secs(20);
const CHECK_DEADLINE: Duration = Duration::from_secs(3);

/// All clones share their state.
#[derive(Clone)]
pub struct Reservations {
    tracker: Tracker,
    leases: Leases,
    consensus: Channel,
    own: PeerId,
    /// What the leader has last allowed each user. It is locked while the leader is asked.
    allowed: Arc<tokio::sync::Mutex<BTreeMap<String, u64>>>,
    /// The charges that are allowed, but have no lease yet, by the ID of their lease.
    admitted: Arc<Mutex<HashMap<u64, Charge>>>,
}

/// Counts a charge until it is dropped.
struct Admission<'a> {
    reservations: &'a Reservations,
    lease: u64,
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.reservations.admitted.lock().remove(&self.lease);
    }
}

impl Reservations {
    pub fn new(tracker: Tracker, leases: Leases, consensus: Channel, own: PeerId) -> Reservations {
        Reservations { tracker, leases, consensus, own, allowed: Arc::default(), admitted: Arc::default() }
    }

    /// Begins a lease for blocks without a pin, unless they exceed the quota. `upload` is the ID of their upload's
    /// reservation.
    pub async fn lease(&self, id: u64, roots: &[Cid], charge: Charge, upload: u64) -> Result<()> {
        let _admission = self.admit(id, &charge, upload).await?;
        Ok(self.leases.add(id, roots.iter().map(Cid::to_bytes).collect(), Some(charge)).await?)
    }

    /// Like [`lease`](Reservations::lease), for blocks that the embedded node keeps without a time limit.
    pub async fn keep(&self, blocks: Upload, charge: Charge, upload: u64) -> Result<()> {
        let mut allowed = self.allowed.lock().await;
        self.make_room(&mut allowed, &charge, upload).await?;
        Ok(blocks.keep(Unpinned { user: charge.user, is_charged: true, bytes: charge.bytes }).await?)
    }

    async fn admit(&self, lease: u64, charge: &Charge, upload: u64) -> Result<Admission<'_>> {
        let mut allowed = self.allowed.lock().await;
        self.make_room(&mut allowed, charge, upload).await?;
        self.admitted.lock().insert(lease, charge.clone());
        Ok(Admission { reservations: self, lease })
    }

    async fn make_room(&self, allowed: &mut BTreeMap<String, u64>, charge: &Charge, upload: u64) -> Result<()> {
        let Charge { user, bytes } = charge;
        let allowed = allowed.entry(user.clone()).or_default();
        // The first answer may say that the earlier blocks have been cancelled.
        for _ in 0..2 {
            if self.used(user) + bytes <= *allowed {
                break;
            }
            let request =
                || ReserveBlocksCall { bytes: self.used(user) + bytes, grows: true, upload, ..self.call(user) };
            *allowed = match self.reserve(request(), GROW_DEADLINE).await {
                // The user may have pinned earlier blocks a moment ago.
                Err(_) if self.release_all_pinned(user).await? => self.reserve(request(), GROW_DEADLINE).await?,
                reserved => reserved?,
            };
        }
        if self.used(user) + bytes > *allowed {
            return Err(Error::unavailable("the reservation for the blocks has been cancelled; try again").into());
        }
        Ok(())
    }

    /// Returns whether this has freed something.
    async fn release_all_pinned(&self, user: &str) -> Result<bool> {
        let before = self.used(user);
        self.end_pinned(user).await?;
        if let Some(keeper) = Keeper::new(&self.tracker, &self.leases) {
            keeper.release_pinned(Some(user)).await?;
        }
        Ok(self.used(user) < before)
    }

    /// What the embedded node keeps for each user without a time limit.
    fn kept(&self) -> BTreeMap<String, u64> {
        self.tracker.node.embedded().map(|node| node.unpinned_sums().charged).unwrap_or_default()
    }

    fn used(&self, user: &str) -> u64 {
        let admitted = self.admitted.lock();
        let is_open = |(id, charge): &(&u64, &Charge)| charge.user == user && !self.leases.has(**id);
        let open: u64 = admitted.iter().filter(is_open).map(|(_, charge)| charge.bytes).sum();
        self.leases.charged_to(user) + open + self.kept().get(user).unwrap_or(&0)
    }

    fn call(&self, user: &str) -> ReserveBlocksCall {
        ReserveBlocksCall { user: user.to_owned(), peer_id: self.own.to_bytes(), ..ReserveBlocksCall::default() }
    }

    /// Returns how much is allowed, after giving up the oldest blocks beyond that.
    async fn reserve(&self, request: ReserveBlocksCall, deadline: Duration) -> Result<u64> {
        let user = request.user.clone();
        let mut space = SpaceClient::new(self.consensus.clone());
        let ReserveReply { allowed_bytes, .. } =
            call("check the quota", deadline, space.reserve_blocks(request)).await?;

        let mut excess = self.used(&user).saturating_sub(allowed_bytes);
        if excess > 0 {
            let mut unpaid = self.leases_of(&user);
            unpaid.retain(|lease| {
                let is_unpaid = excess > 0;
                excess = excess.saturating_sub(lease.charge.as_ref().map_or(0, |charge| charge.bytes));
                is_unpaid
            });
            self.end(unpaid).await;
        }
        // A smaller excess may consist of blocks that the user has pinned on other peers, and must not cost other content.
        if allowed_bytes == 0
            && excess > 0
            && let Some(keeper) = Keeper::new(&self.tracker, &self.leases)
        {
            tracing::info!(user, "the uploads without a pin become garbage, because no reservation covers them");
            keeper.release_oldest(excess, Some(&user)).await?;
        }
        Ok(allowed_bytes)
    }

    /// The oldest comes first.
    fn leases_of(&self, user: &str) -> Vec<Lease> {
        self.leases.select(|lease| lease.charge.as_ref().is_some_and(|charge| charge.user == user))
    }

    pub async fn end(&self, leases: Vec<Lease>) {
        if let Some(node) = self.tracker.node.embedded() {
            leases.iter().filter_map(|lease| lease.upload).for_each(|upload| node.expire(upload));
        }
        self.leases.end(leases.iter().map(|lease| lease.id).collect()).await;
    }

    /// Makes what this peer holds agree with the reservations. Asks nobody if it holds nothing.
    pub async fn check(&self) -> Result<()> {
        self.end_unpaid_uploads().await?;
        let mut users = self.leases.charged();
        users.retain(|_, bytes| *bytes > 0);
        users.extend(self.kept().into_iter().filter(|(_, bytes)| *bytes > 0));
        users.extend(self.allowed.lock().await.clone());
        for user in users.into_keys() {
            self.end_pinned(&user).await?;
            let mut allowed = self.allowed.lock().await;
            let request = ReserveBlocksCall { bytes: self.used(&user), ..self.call(&user) };
            match self.reserve(request, CHECK_DEADLINE).await? {
                0 => allowed.remove(&user),
                bytes => allowed.insert(user, bytes),
            };
        }
        Ok(())
    }

    /// Blocks are usually stored without a pin in order to pin them later, and must not count twice.
    async fn end_pinned(&self, user: &str) -> Result<()> {
        let Some(node) = self.tracker.node.embedded() else { return Ok(()) };
        self.end(offers::pinned_leases(&self.tracker, node, self.leases_of(user), Some(user)).await?).await;
        Ok(())
    }

    async fn end_unpaid_uploads(&self) -> Result<()> {
        let Some(node) = self.tracker.node.embedded() else { return Ok(()) };
        let before = node.reserved_uploads();
        if before.is_empty() {
            return Ok(());
        }
        let mut space = SpaceClient::new(self.consensus.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let listed = call("list the uploads", CHECK_DEADLINE, space.reservations(ReservationsCall {})).await?;
        let is_cancelled: HashMap<u64, bool> = listed.reservations.iter().map(|one| (one.id, one.cancelled)).collect();

        // An upload that has been continued in the meantime may have got a reservation.
        for upload in node.reserved_uploads().into_iter().filter(|upload| before.contains(upload)) {
            // A small upload gets its reservation only after its interruption.
            if is_cancelled.get(&upload.reservation).copied().unwrap_or(!upload.is_recent) {
                node.end_upload(&upload.key).await?;
            }
        }
        Ok(())
    }
}
