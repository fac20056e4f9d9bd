//! Limits the number of connections. Each one has a slot from its first byte on. When all slots are taken, the
//! connection that matters least is evicted, so that nobody can lock others out by connecting first.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pinfold_base::address::{client_network, is_public};
use pinfold_base::shutdown::Shutdown;
use tokio::time::Instant;

/// Maximum number of connections from one public IPv4 address or IPv6 network. Private addresses have no limit, because
/// all visitors come from one of them if a proxy forwards the port.
const MAX_PER_ADDRESS: usize = 8;

/// Time after which an unused connection that this node has dialed is closed. Other connections stay, because a node
/// behind NAT dials only once to offer the content of a pin, which may wait in a queue.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Time for which a connection that this node has dialed is among the last to be evicted, so that it can be put to use.
const FRESH_TIME: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct Slots(Arc<Mutex<Table>>);

struct Table {
    max: usize,
    last_id: u64,
    entries: HashMap<u64, Entry>,
}

struct Entry {
    /// Where the connection comes from. `None` if this node has dialed.
    source: Option<IpAddr>,
    /// `None` during the handshake.
    used_at: Option<Instant>,
    holds: usize,
    end: Shutdown,
}

impl Table {
    /// Ends the connection that matters least among the candidates. Returns `None` if all of them are held.
    fn evict(&mut self, is_candidate: impl Fn(&Entry) -> bool) -> Option<()> {
        let candidates = self.entries.iter().filter(|(_, entry)| entry.holds == 0 && is_candidate(entry));
        let (&id, _) = candidates
            .min_by_key(|(id, entry)| (entry.is_fresh_dial(), entry.source.is_some(), entry.used_at, **id))?;
        self.entries.remove(&id)?.end.trigger();
        Some(())
    }
}

impl Entry {
    fn is_fresh_dial(&self) -> bool {
        self.source.is_none() && self.used_at.is_some_and(|at| at.elapsed() < FRESH_TIME)
    }
}

/// The right to have one connection.
pub struct Slot {
    slots: Slots,
    /// Later connections have higher numbers.
    pub id: u64,
    /// Triggered when the connection has to end, or has ended.
    pub end: Shutdown,
}

/// Protects a connection for as long as this node needs it.
pub struct Hold {
    slots: Slots,
    id: u64,
}

impl Slots {
    pub fn new(max: usize) -> Slots {
        Slots(Arc::new(Mutex::new(Table { max, last_id: 0, entries: HashMap::new() })))
    }

    /// Returns a slot for a connection from `source`, or for a dial. The connection ends with `parent` at the latest.
    pub fn take(&self, source: Option<IpAddr>, parent: &Shutdown) -> Option<Slot> {
        let is_limited = source.is_some_and(is_public);
        let source = source.map(client_network);
        let mut table = self.0.lock();
        let from_source = table.entries.values().filter(|entry| entry.source == source).count();
        let is_source_full = is_limited && from_source >= MAX_PER_ADDRESS;
        if is_source_full {
            table.evict(|entry| entry.source == source)?;
        } else if table.entries.len() >= table.max {
            table.evict(|_| true)?;
        }

        table.last_id += 1;
        let id = table.last_id;
        let end = parent.child();
        table.entries.insert(id, Entry { source, used_at: None, holds: 0, end: end.clone() });
        Some(Slot { slots: self.clone(), id, end })
    }

    pub fn close_idle(&self) {
        for entry in self.0.lock().entries.values().filter(|entry| entry.source.is_none() && entry.holds == 0) {
            if entry.used_at.is_some_and(|at| at.elapsed() > IDLE_TIME) {
                entry.end.trigger();
            }
        }
    }

    fn change(&self, id: u64, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.0.lock().entries.get_mut(&id) {
            change(entry);
        }
    }
}

impl Slot {
    pub fn touch(&self) {
        self.slots.change(self.id, |entry| entry.used_at = Some(Instant::now()));
    }

    pub fn hold(&self) -> Hold {
        self.slots.change(self.id, |entry| entry.holds += 1);
        Hold { slots: self.slots.clone(), id: self.id }
    }

    pub fn is_held(&self) -> bool {
        self.slots.0.lock().entries.get(&self.id).is_some_and(|entry| entry.holds > 0)
    }

    /// Ends the connection, and frees its slot.
    pub fn release(&self) {
        self.slots.0.lock().entries.remove(&self.id);
        self.end.trigger();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.release();
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.slots.change(self.id, |entry| {
            entry.holds -= 1;
            entry.used_at = Some(Instant::now());
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(slots: &Slots, source: &str) -> Option<Slot> {
        slots.take(source.parse().ok(), &Shutdown::new())
    }

    // guarantees: Q6
    #[test]
    fn a_flood_from_one_network_displaces_only_its_own_connections() {
        let slots = Slots::new(20);
        let other = take(&slots, "11.0.0.1").unwrap();
        let flood: Vec<Slot> = (1..100).map(|host| take(&slots, &format!("2a00::{host}")).unwrap()).collect();
        assert_eq!(flood.iter().filter(|slot| !slot.end.is_triggered()).count(), MAX_PER_ADDRESS);
        assert!(!other.end.is_triggered());
    }

    #[test]
    fn the_visitors_behind_a_proxy_are_not_limited() {
        let slots = Slots::new(100);
        let visitors: Vec<Slot> = (0..50).map(|_| take(&slots, "10.0.2.100").unwrap()).collect();
        assert!(visitors.iter().all(|slot| !slot.end.is_triggered()));
    }

    #[tokio::test(start_paused = true)]
    async fn unused_dials_go_first_then_handshakes_and_held_connections_never() {
        let slots = Slots::new(4);
        let [held, laptop, handshake, dialed] =
            ["dial", "11.0.0.1", "11.0.0.2", "dial"].map(|source| take(&slots, source).unwrap());
        let mut holds = vec![held.hold()];
        laptop.touch();
        dialed.touch();
        tokio::time::advance(FRESH_TIME).await;
        let mut newcomers = Vec::new();
        for displaced in [&dialed, &handshake, &laptop] {
            assert!(!displaced.end.is_triggered());
            newcomers.push(take(&slots, "11.0.0.3").unwrap());
            holds.extend(newcomers.last().map(Slot::hold));
            assert!(displaced.end.is_triggered());
        }
        assert!(take(&slots, "11.0.0.4").is_none());
        drop(holds);
        tokio::time::advance(2 * IDLE_TIME).await;
        slots.close_idle();
        assert!(held.end.is_triggered());
        assert!(newcomers.iter().all(|slot| !slot.end.is_triggered()));
    }
}
