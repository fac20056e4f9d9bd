//! Keeps reservations at relays while the node cannot be reached. Most servers of the DHT are relays too.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pinfold_base::PeerId;
use pinfold_base::address::is_public;
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::dht::Dht;
use crate::swarm::{Connection, Contact, Hold, Swarm, ip_of, relay};

const RELAYS: usize = 2;
const INTERVAL: Duration = Duration::from_secs(2);
/// Times for which a node is left alone after it has refused, and after it could not be reached. The fault may then be here.
const REFUSAL_PAUSE: Duration = Duration::from_secs(300);
const DIAL_PAUSE: Duration = Duration::from_secs(20);
/// Limits for the time after which a reservation is renewed. Its end follows the clock of the relay.
const MIN_RENEWAL: Duration = Duration::from_secs(30);
const MAX_RENEWAL: Duration = Duration::from_secs(1800);

struct Reservation {
    relay: Arc<Connection>,
    renew_at: Instant,
    _hold: Hold,
}

impl Reservation {
    async fn at(relay: Arc<Connection>) -> Option<Reservation> {
        let hold = relay.hold();
        let reserved = relay::reserve(&relay).await;
        let lifetime = reserved.inspect_err(|error| tracing::trace!(%error, "a relay has refused")).ok()?;
        let renew_at = Instant::now() + (lifetime / 2).clamp(MIN_RENEWAL, MAX_RENEWAL);
        Some(Reservation { relay, renew_at, _hold: hold })
    }

    /// Returns `None` if the reservation has ended.
    async fn kept(self) -> Option<Reservation> {
        if self.relay.is_closed() {
            return None;
        }
        if Instant::now() < self.renew_at { Some(self) } else { Reservation::at(self.relay).await }
    }
}

/// Runs until the future is dropped.
pub async fn keep(swarm: &Arc<Swarm>, dht: &Dht, mut is_needed: watch::Receiver<bool>) {
    let mut reservations: Vec<Reservation> = Vec::new();
    let mut paused: HashMap<PeerId, Instant> = HashMap::new();
    loop {
        if !*is_needed.borrow_and_update() {
            reservations.clear();
            swarm.addresses.set_relayed(Vec::new());
            if is_needed.changed().await.is_err() {
                return;
            }
            continue;
        }

        for reservation in std::mem::take(&mut reservations) {
            reservations.extend(reservation.kept().await);
        }
        paused.retain(|_, until| *until > Instant::now());
        let is_new = |server: &Contact| {
            !paused.contains_key(&server.peer) && reservations.iter().all(|known| known.relay.peer != server.peer)
        };
        let mut candidates = dht.remembered_servers();
        candidates.retain(is_new);
        candidates.shuffle(&mut rand::rng());
        for server in candidates.iter().take(RELAYS - reservations.len()) {
            match reserve(swarm, server).await {
                Ok(reservation) => reservations.push(reservation),
                Err(pause) => drop(paused.insert(server.peer, Instant::now() + pause)),
            }
        }

        let addresses: Vec<_> = reservations.iter().map(|known| relay::address_through(&known.relay)).collect();
        if swarm.addresses.relayed().is_empty() && !addresses.is_empty() {
            tracing::info!(
                "this node cannot be reached, so it listens at relays, and connects directly to whoever comes through them"
            );
        }
        swarm.addresses.set_relayed(addresses);
        sleep(INTERVAL).await;
    }
}

/// Fails with the time after which the server may be asked again.
async fn reserve(swarm: &Arc<Swarm>, server: &Contact) -> Result<Reservation, Duration> {
    let relay = swarm.connect(server).await.ok_or(DIAL_PAUSE)?;
    // Others must be able to dial the address of the connection.
    if relay.is_incoming || relay.is_relayed() || !ip_of(&relay.address).is_some_and(is_public) {
        return Err(REFUSAL_PAUSE);
    }
    Reservation::at(relay).await.ok_or(REFUSAL_PAUSE)
}
