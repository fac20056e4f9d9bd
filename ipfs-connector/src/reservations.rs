//! Keeps what this peer holds for users without a pin within their reservations in the replicated state: it reserves
//! space for blocks without a pin, and gives up the blocks and the uploads that no reservation pays for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_common::ids::cid_from_bytes;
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

/// An upload waits for the election of a leader, but the regular check does not.
const GROW_DEADLINE: Duration = Duration::from_secs(20);
const CHECK_DEADLINE: Duration = Duration::from_secs(3);
/// Maximum number of the roots of one user for which one check looks for pins.
const MAX_CHECKED_ROOTS: usize = 4096;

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

    async fn admit(&self, lease: u64, charge: &Charge, upload: u64) -> Result<Admission<'_>> {
        let Charge { user, bytes } = charge;
        let mut allowed = self.allowed.lock().await;
        let allowed = allowed.entry(user.clone()).or_default();
        // The first answer may say that the earlier blocks have been cancelled.
        for _ in 0..2 {
            if self.used(user) + bytes <= *allowed {
                break;
            }
            let request = ReserveBlocksCall { bytes: self.used(user) + bytes, grows: true, upload, ..self.call(user) };
            *allowed = self.reserve(request, GROW_DEADLINE).await?;
        }
        if self.used(user) + bytes > *allowed {
            return Err(Error::unavailable("the reservation for the blocks has been cancelled; try again").into());
        }
        self.admitted.lock().insert(lease, charge.clone());
        Ok(Admission { reservations: self, lease })
    }

    fn used(&self, user: &str) -> u64 {
        let admitted = self.admitted.lock();
        let is_open = |(id, charge): &(&u64, &Charge)| charge.user == user && !self.leases.has(**id);
        self.leases.charged_to(user) + admitted.iter().filter(is_open).map(|(_, charge)| charge.bytes).sum::<u64>()
    }

    fn call(&self, user: &str) -> ReserveBlocksCall {
        ReserveBlocksCall { user: user.to_owned(), peer_id: self.own.to_bytes(), ..ReserveBlocksCall::default() }
    }

    /// Returns how much is allowed, after ending the oldest leases beyond that.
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
        Ok(allowed_bytes)
    }

    /// The oldest comes first.
    fn leases_of(&self, user: &str) -> Vec<Lease> {
        self.leases.select(|lease| lease.charge.as_ref().is_some_and(|charge| charge.user == user))
    }

    async fn end(&self, leases: Vec<Lease>) {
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
        let mut leases = self.leases_of(user);
        leases.reverse();
        let mut roots = Vec::new();
        let mut checked = Vec::new();
        for lease in leases {
            if roots.len() + lease.roots.len() <= MAX_CHECKED_ROOTS {
                lease.roots.iter().try_for_each(|root| cid_from_bytes(root).map(|cid| roots.push(cid)))?;
                checked.push(lease);
            }
        }
        let mut are_pinned = offers::are_pinned_by(&self.tracker, node, &roots, user).await?.into_iter();
        checked.retain(|lease| are_pinned.by_ref().take(lease.roots.len()).filter(|is_pinned| !is_pinned).count() == 0);
        self.end(checked).await;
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
