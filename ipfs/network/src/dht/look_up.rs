//! Finds the servers that are closest to a key, or all servers of a region.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, timeout_at};

use super::CLOSEST;
use super::message::{FIND_NODE, Reply, Request};
use super::position::{Position, Region, common_bits, position, position_of};
use crate::swarm::Contact;

/// Limits for one look-up.
const PARALLEL_REQUESTS: usize = 10;
const MAX_REQUESTS: usize = 200;
const DEADLINE: Duration = Duration::from_secs(45);

/// Limits for one region. With 16 bits, the DHT can have a million servers.
const MAX_BITS: u32 = 16;
const MAX_LOOK_UPS: usize = 32;

/// The servers of a DHT.
pub trait Servers: Sync {
    /// The servers with which a look-up begins.
    fn seeds(&self, target: Position) -> Vec<Contact>;

    fn ask(&self, server: &Contact, request: &Request) -> impl Future<Output = Option<Reply>> + Send;

    /// Reports a server that has not answered while others have.
    fn forget(&self, server: &Contact);
}

/// The result of a look-up.
pub struct Found {
    pub target: Position,
    /// The servers that have answered, the closest first.
    pub servers: Vec<Contact>,
    /// The look-up has met every server that has this many bits in common with the target.
    pub complete_bits: u32,
    /// False if the look-up was cut short, or if so few servers have answered that the fault is probably here.
    pub is_sound: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Named,
    Asked,
    Answered,
    Failed,
}

struct Candidate {
    server: Contact,
    state: State,
}

/// The servers that a look-up has heard of.
struct Candidates {
    target: Position,
    by_distance: BTreeMap<Position, Candidate>,
}

impl Candidates {
    fn add(&mut self, servers: Vec<Contact>) {
        for server in servers {
            let distance = position_of(&server.peer) ^ self.target;
            let is_news = match self.by_distance.get(&distance) {
                None => true,
                // Another server may know an address that works.
                Some(known) => {
                    known.server.addresses.is_empty() && !server.addresses.is_empty() && known.state != State::Answered
                }
            };
            if is_news {
                self.by_distance.insert(distance, Candidate { server, state: State::Named });
            }
        }
    }

    /// The closest servers that have not failed, with their distances.
    fn closest(&mut self) -> impl Iterator<Item = (&Position, &mut Candidate)> {
        self.by_distance.iter_mut().filter(|(_, candidate)| candidate.state != State::Failed).take(CLOSEST)
    }

    fn set_state(&mut self, distance: Position, state: State) {
        if let Some(candidate) = self.by_distance.get_mut(&distance) {
            candidate.state = state;
        }
    }

    fn in_state(&self, state: State) -> impl Iterator<Item = &Contact> {
        self.by_distance.values().filter(move |candidate| candidate.state == state).map(|candidate| &candidate.server)
    }

    fn result(&self, is_complete: bool) -> Found {
        let servers: Vec<Contact> = self.in_state(State::Answered).cloned().collect();
        let min_answers = if self.by_distance.len() < CLOSEST { 1 } else { CLOSEST / 2 };
        let is_sound = is_complete && servers.len() >= min_answers;
        // Servers that have failed count here, because replies name them instead of others.
        let farthest = self.by_distance.keys().nth(CLOSEST - 1);
        let complete_bits = farthest.map_or(0, |distance| common_bits(*distance, 0) + 1);
        Found { target: self.target, servers, complete_bits, is_sound }
    }
}

/// Asks ever closer servers, until the closest ones have all answered.
pub async fn look_up(dht: &impl Servers, request: &Request, mut on_reply: impl FnMut(&mut Reply) + Send) -> Found {
    let target = position(&request.key);
    let end = Instant::now() + DEADLINE;
    let mut candidates = Candidates { target, by_distance: BTreeMap::new() };
    candidates.add(dht.seeds(target));

    let mut running = FuturesUnordered::new();
    let mut requests = 0;
    let is_complete = loop {
        for (&distance, candidate) in candidates.closest() {
            if candidate.state == State::Named && running.len() < PARALLEL_REQUESTS && requests < MAX_REQUESTS {
                let server = candidate.server.clone();
                running.push(async move { (distance, dht.ask(&server, request).await) });
                candidate.state = State::Asked;
                requests += 1;
            }
        }
        if candidates.closest().all(|(_, candidate)| candidate.state == State::Answered) {
            break true;
        }

        let Ok(Some((distance, reply))) = timeout_at(end, running.next()).await else { break false };
        match reply {
            Some(mut reply) => {
                candidates.set_state(distance, State::Answered);
                on_reply(&mut reply);
                candidates.add(reply.closer);
            }
            None => candidates.set_state(distance, State::Failed),
        }
    };

    let found = candidates.result(is_complete);
    if found.is_sound {
        for server in candidates.in_state(State::Failed) {
            dht.forget(server);
        }
    }
    found
}

impl Found {
    /// The smallest region around the target that may have enough servers.
    pub fn region(&self) -> Region {
        Region::around(self.target, self.complete_bits.saturating_sub(1).min(MAX_BITS))
    }

    /// The parts of a region around the target that the look-up has not covered.
    fn gaps(&self, region: Region) -> impl Iterator<Item = Region> + use<> {
        let target = self.target;
        (region.bits + 1..=self.complete_bits.min(MAX_BITS)).map(move |bits| Region::around(target, bits).sibling())
    }
}

/// Continues a look-up until all servers are known that are among the closest to any key of the returned region.
/// Returns `None` if a part of the region stays unknown.
pub async fn explore(dht: &impl Servers, start: Found) -> Option<(Region, Vec<Contact>)> {
    let mut region = start.region();
    let mut gaps: Vec<Region> = start.gaps(region).collect();
    let by_position = |servers: Vec<Contact>| servers.into_iter().map(|server| (position_of(&server.peer), server));
    let mut servers: HashMap<Position, Contact> = by_position(start.servers).collect();
    for _ in 0..MAX_LOOK_UPS {
        let gap = match gaps.pop() {
            Some(gap) => gap,
            None => {
                let in_region = servers.keys().filter(|at| region.range().contains(at)).count();
                if region.bits == 0 || in_region >= CLOSEST {
                    return Some((region, servers.into_values().collect()));
                }
                // The region has too few servers, so it is doubled.
                let other_half = region.sibling();
                region = Region::around(region.first, region.bits - 1);
                other_half
            }
        };
        let found = look_up(dht, &Request::new(FIND_NODE, gap.key()), |_| {}).await;
        if !found.is_sound {
            return None;
        }
        gaps.extend(found.gaps(gap));
        servers.extend(by_position(found.servers));
    }
    None
}

#[cfg(test)]
mod tests {
    use pinfold_base::PeerId;

    use super::*;
    use crate::swarm::Trust;

    /// Servers with routing tables as in Kademlia. Every fifth one is dead, but still in the tables.
    struct Simulated(Vec<(Position, Contact)>);

    impl Simulated {
        fn new(count: u32) -> Simulated {
            let peers = (0..count)
                .map(|number| PeerId::from_bytes(&[[0, 4].as_slice(), &number.to_be_bytes()].concat()).unwrap());
            let contact = |peer| Contact::new(peer, ["/ip4/11.0.0.1/tcp/1".parse().unwrap()], Trust::OnlyPublic);
            Simulated(peers.map(|peer| (position_of(&peer), contact(peer))).collect())
        }

        fn is_alive(at: Position) -> bool {
            !at.is_multiple_of(5)
        }
    }

    fn closest<'a>(servers: impl Iterator<Item = &'a (Position, Contact)>, target: Position) -> Vec<Contact> {
        let mut servers: Vec<_> = servers.collect();
        servers.sort_by_key(|(at, _)| at ^ target);
        servers.into_iter().take(CLOSEST).map(|(_, server)| server.clone()).collect()
    }

    impl Servers for Simulated {
        fn seeds(&self, _: Position) -> Vec<Contact> {
            self.0.iter().take(4).map(|(_, server)| server.clone()).collect()
        }

        async fn ask(&self, server: &Contact, request: &Request) -> Option<Reply> {
            let (own, mut buckets) = (position_of(&server.peer), [0; 129]);
            let table = self.0.iter().filter(|(at, _)| {
                buckets[common_bits(own, *at) as usize] += 1;
                *at != own && buckets[common_bits(own, *at) as usize] <= CLOSEST
            });
            Simulated::is_alive(own)
                .then(|| Reply { closer: closest(table, position(&request.key)), ..Reply::default() })
        }

        fn forget(&self, _: &Contact) {}
    }

    // guarantees: Q5
    #[tokio::test]
    async fn a_sweep_finds_the_closest_live_servers_of_every_key() {
        for count in [5, 21, 60, 1000] {
            let dht = Simulated::new(count);
            let mut keys: Vec<(Position, Vec<u8>)> =
                (0..500_u32).map(|number| number.to_be_bytes().to_vec()).map(|key| (position(&key), key)).collect();
            keys.sort();
            let mut regions = 0;
            while let Some((_, key)) = keys.first() {
                let start = look_up(&dht, &Request::new(FIND_NODE, key.clone()), |_| {}).await;
                let (region, servers) = explore(&dht, start).await.unwrap();
                let servers: Vec<_> = servers.into_iter().map(|server| (position_of(&server.peer), server)).collect();
                for (key, _) in keys.extract_if(.., |(at, _)| region.range().contains(at)) {
                    let alive = dht.0.iter().filter(|(at, _)| Simulated::is_alive(*at));
                    assert_eq!(closest(servers.iter(), key), closest(alive, key), "{count} servers, {region:?}");
                }
                regions += 1;
            }
            assert!(regions <= 1 + count as usize / CLOSEST, "{regions} regions for {count} servers");
        }
    }

    /// Only the first server answers, as when the node has lost its network.
    struct Broken(Simulated);

    impl Servers for Broken {
        fn seeds(&self, _: Position) -> Vec<Contact> {
            self.0
                .0
                .iter()
                .filter(|(at, _)| Simulated::is_alive(*at))
                .take(1)
                .map(|(_, server)| server.clone())
                .collect()
        }

        async fn ask(&self, server: &Contact, request: &Request) -> Option<Reply> {
            self.0.ask(server, request).await.filter(|_| self.seeds(0).contains(server))
        }

        fn forget(&self, _: &Contact) {
            panic!("the servers are not at fault");
        }
    }

    #[tokio::test]
    async fn one_answer_from_a_large_dht_is_no_result() {
        let found = look_up(&Broken(Simulated::new(1000)), &Request::new(FIND_NODE, vec![1]), |_| {}).await;
        assert_eq!((found.servers.len(), found.is_sound), (1, false));
    }
}
