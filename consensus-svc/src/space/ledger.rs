//! Keeps the reservations in the replicated state: [`super::reserving`] decides, and this module commits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pinfold_common::idle::doze;
use pinfold_common::model::reservation::{State, WITHOUT_A_PIN, id_of_key, is_finished};
use pinfold_common::shutdown::Shutdown;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, Result};
use pinfold_proto::consensus::reserve_call::Step;
use pinfold_proto::consensus::{CancelCall, ReserveBlocksCall, ReserveCall, ReserveReply};
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{SetReservation, SetReservations};
use pinfold_proto::types::{Reservation, ReservationsReply};

use super::charges::{self, Books};
use super::reserving::{self, Context, Decision};
use super::unpinned;
use crate::cluster::{Cluster, Origin, Retry};
use crate::pinset::{Outcome, reservations, versions};

const EXPIRY_INTERVAL: Duration = Duration::from_secs(15);
const REPLACING_INTERVAL: Duration = Duration::from_secs(1);
/// A new leader waits this long before it ends reservations, because their uploads could not renew them without it.
const EXPIRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of reservations in one log entry.
const CHANGES_AT_ONCE: usize = 500;

pub async fn reserve(cluster: &Cluster, call: ReserveCall, origin: Origin) -> Result<ReserveReply> {
    let upload = call.upload.clone().unwrap_or_default();
    // A repetition of the last report would add its bytes twice.
    let retry = if call.step() == Step::Pause && !call.is_known { Retry::Never } else { Retry::Always };
    let attempt = |term| {
        change(cluster, term, upload.id, &upload.owner, &upload.name, |context| reserving::upload(&call, context))
    };
    let as_leader = |term| unpinned::with_room(cluster, &upload.owner, move || attempt(term));
    cluster.at_leader(origin, &call, retry, as_leader).await
}

pub async fn reserve_blocks(cluster: &Cluster, call: ReserveBlocksCall, origin: Origin) -> Result<ReserveReply> {
    let facts = cluster.state.facts();
    let hash = ring::digest::digest(&ring::digest::SHA256, &[&call.peer_id, call.user.as_bytes()].concat());
    let id = id_of_key(hash.as_ref()).unwrap_or_default();
    let description = format!("{WITHOUT_A_PIN} on {}", facts.peers.name(call.peer_id()));
    let as_leader = |term| {
        change(cluster, term, id, &call.user, "", |context| reserving::blocks(id, description.clone(), &call, context))
    };
    cluster.at_leader(origin, &call, Retry::Always, as_leader).await
}

/// `name` is empty unless the reservation is for a version.
async fn change(
    cluster: &Cluster,
    term: u64,
    id: u64,
    user: &str,
    name: &str,
    decide: impl Fn(&Context) -> Result<Decision>,
) -> Result<ReserveReply> {
    let _turn = cluster.quota_turn.lock().await;
    let facts = cluster.state.facts();
    let books = Books::of(cluster, &facts);
    let mut charge = books.charge(user);
    if charge.quota_bytes.is_some() {
        charge.without_pins(charges::outgoing(cluster, user, name).await?);
    }
    let now_seconds = Timestamp::now().seconds;
    let context = Context { reservations: &facts.reservations, charge, storing: books.storing, now_seconds };
    let before = facts.reservations.get(&id).map(Arc::as_ref);
    match decide(&context) {
        Ok(Decision { after, reply }) if after.as_ref() != before => {
            commit(cluster, term, vec![replacing(id, before, after)]).await?;
            Ok(reply)
        }
        unchanged => {
            // Another peer may have become the leader a moment ago.
            cluster.raft.read_index_in_term(term).await?;
            unchanged.map(|decision| decision.reply)
        }
    }
}

fn replacing(id: u64, before: Option<&Reservation>, value: Option<Reservation>) -> SetReservation {
    SetReservation { id, expected_revision: before.map_or(0, |before| before.revision), value }
}

async fn commit(cluster: &Cluster, term: u64, changes: Vec<SetReservation>) -> Result<()> {
    for some in changes.chunks(CHANGES_AT_ONCE) {
        let command = Kind::SetReservations(SetReservations { changes: some.to_vec() });
        let (index, outcome) = cluster.propose(term, command).await?;
        if outcome != Outcome::Done {
            return Err(Error::unavailable("the upload has changed in the meantime; try again"));
        }
        cluster.wait_applied(index).await.map_err(|error| Error::outcome_unknown(error.message))?;
    }
    Ok(())
}

pub async fn list(cluster: &Cluster) -> Result<ReservationsReply> {
    let index = cluster.read_index(Origin::Own).await?;
    cluster.wait_applied(index).await?;
    let reservations = cluster.state.facts().reservations.values().map(|one| one.as_ref().clone()).collect();
    Ok(ReservationsReply { reservations, next: None })
}

pub async fn cancel(cluster: &Cluster, call: CancelCall, origin: Origin) -> Result<ReservationsReply> {
    cluster.at_leader(origin, &call, Retry::Never, |term| cancel_as_leader(cluster, term, &call)).await
}

async fn cancel_as_leader(cluster: &Cluster, term: u64, call: &CancelCall) -> Result<ReservationsReply> {
    let _turn = cluster.quota_turn.lock().await;
    let now = Timestamp::now().seconds;
    let is_meant = |reservation: &&Reservation| {
        !reservation.cancelled
            && call.id.is_none_or(|id| id == reservation.id)
            && call.owner.as_ref().is_none_or(|owner| *owner == reservation.owner)
            && (!call.only_interrupted || State::of(reservation, now) == State::Interrupted)
    };
    let all = cluster.state.facts().reservations.clone();
    let meant: Vec<Reservation> = all.values().map(Arc::as_ref).filter(is_meant).cloned().collect();
    if let Some(id) = call.id.filter(|_| meant.is_empty() && !call.only_interrupted) {
        let cancelled = unpinned::cancel(cluster, term, id, call.owner.as_deref()).await?;
        return Ok(ReservationsReply { reservations: cancelled.into_iter().collect(), next: None });
    }
    let changes = meant.iter().map(|one| replacing(one.id, Some(one), Some(reservations::cancelled(one, now))));
    commit(cluster, term, changes.collect()).await?;
    Ok(ReservationsReply { reservations: meant, next: None })
}

/// Deletes expired reservations and upload links while this peer leads, until `shutdown`.
pub async fn expire(cluster: Arc<Cluster>, shutdown: Shutdown) {
    let work = async {
        let mut leading: Option<(u64, Instant)> = None;
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            let Some(term) = cluster.leading_term() else { continue };
            leading.take_if(|(earlier, _)| *earlier != term);
            let (_, since) = leading.get_or_insert((term, Instant::now()));
            if since.elapsed() >= EXPIRY_DELAY
                && let Err(error) = delete_expired(&cluster, term).await
            {
                tracing::debug!(%error, "cannot end expired uploads; retrying");
            }
        }
    };
    let replaced = async {
        loop {
            doze(REPLACING_INTERVAL).await;
            if let Some(term) = cluster.leading_term()
                && let Err(error) = delete_for_blocks(&cluster, term).await
            {
                tracing::debug!(%error, "cannot end the reservations of 0.5.0; retrying");
            }
        }
    };
    shutdown.race(async { tokio::join!(work, replaced) }).await;
}

/// Deletes the reservations that 0.5.0 has made for blocks without a pin, once the peers replace them with records.
/// A cancelled one stays until its peer has heard of it.
async fn delete_for_blocks(cluster: &Cluster, term: u64) -> Result<()> {
    let facts = cluster.state.facts();
    let has_records = versions::all_have(&facts.peers, versions::UNPINNED_UPLOADS);
    let left = facts.reservations.values().filter(|one| has_records && is_finished(one) && !one.cancelled);
    let changes: Vec<_> = left.map(|one| replacing(one.id, Some(one), None)).collect();
    commit(cluster, term, changes).await
}

async fn delete_expired(cluster: &Cluster, term: u64) -> Result<()> {
    super::links::forget_expired(cluster, term).await?;
    let all = cluster.state.facts().reservations.clone();
    let now = Timestamp::now().seconds;
    if all.values().all(|reservation| reservation.expire_at_seconds > now) {
        return Ok(());
    }
    let Ok(until) = crate::clocks::read(cluster, now).await.expired_until() else { return Ok(()) };
    let expired = all.values().filter(|reservation| reservation.expire_at_seconds <= until);
    commit(cluster, term, expired.map(|one| replacing(one.id, Some(one), None)).collect()).await
}
