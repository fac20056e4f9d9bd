//! Finds the servers that are closest to a key, or all servers of a region.

use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep_until};

use super::CLOSEST;
use super::message::{FIND_NODE, Reply, Request};
use super::position::{Position, Region, common_bits, position, position_of};
use crate::swarm::Contact;

/// Limits for one look-up.
const PARALLEL_REQUESTS: usize = 10;
const MAX_REQUESTS: usize = 200;
/// Limit for the requests that run, including those that are late.
const MAX_RUNNING: usize = 3 * PARALLEL_REQUESTS;

/// A server is slow after twice the time of the slowest answer, and at least after this time. The look-up then also asks
/// the next one.
const MIN_HEAD_START: Duration = Duration::from_millis(500);
/// The same for a server that is late. The look-up can then end without it, but still takes its answer.
const MIN_PATIENCE: Duration = Duration::from_millis(2500);

/// Number of times that a server is asked, each time at a new host.
const MAX_ATTEMPTS: u32 = 3;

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
    Asked(Instant),
    Late,
    Answered,
    Failed,
}

struct Candidate {
    server: Contact,
    state: State,
    attempts: u32,
    /// Another server has named a host that has not been tried.
    has_new_host: bool,
}

impl Candidate {
    fn is_passed_over(&self) -> bool {
        self.state == State::Failed || (self.state == State::Late && !self.has_new_host)
    }

    fn learn(&mut self, named: Contact) {
        if self.state == State::Answered
            || self.attempts >= MAX_ATTEMPTS
            || !named.has_other_host(&self.server.addresses)
        {
            return;
        }
        let addresses = named.addresses.into_iter().chain(self.server.addresses.clone());
        self.server = Contact::new(self.server.peer, addresses, self.server.trust);
        self.has_new_host = true;
        if self.state == State::Failed {
            self.state = State::Named;
        }
    }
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
            match self.by_distance.get_mut(&distance) {
                Some(known) => known.learn(server),
                None => {
                    let candidate = Candidate { server, state: State::Named, attempts: 0, has_new_host: false };
                    self.by_distance.insert(distance, candidate);
                }
            }
        }
    }

    /// The closest servers that have neither failed nor are late.
    fn closest(&self) -> impl Iterator<Item = &Candidate> {
        self.by_distance.values().filter(|candidate| !candidate.is_passed_over()).take(CLOSEST)
    }

    fn finish(&mut self, distance: Position, reply: Option<&Reply>) {
        if let Some(candidate) = self.by_distance.get_mut(&distance) {
            candidate.state = match reply {
                Some(_) => State::Answered,
                None if candidate.has_new_host => State::Named,
                None => State::Failed,
            };
        }
    }

    /// Marks the servers that have been waited for long enough. Returns when each of the others was asked.
    fn mark_late(&mut self, patience: Duration) -> Vec<Instant> {
        let mut in_time = Vec::new();
        for candidate in self.by_distance.values_mut() {
            match candidate.state {
                State::Asked(at) if at.elapsed() >= patience => candidate.state = State::Late,
                State::Asked(at) => in_time.push(at),
                State::Named | State::Late | State::Answered | State::Failed => {}
            }
        }
        in_time
    }

    /// Marks up to `count` servers as asked, and returns them with their distances.
    fn take_next(&mut self, count: usize, head_start: Duration) -> Vec<(Position, Contact)> {
        let is_slow = |candidate: &Candidate| matches!(candidate.state, State::Asked(at) if at.elapsed() >= head_start);
        let promising =
            self.by_distance.iter_mut().filter(|(_, candidate)| !candidate.is_passed_over() && !is_slow(candidate));
        let unasked = promising.take(CLOSEST).filter(|(_, candidate)| candidate.state == State::Named);
        let mut next = Vec::new();
        for (distance, candidate) in unasked.take(count) {
            candidate.state = State::Asked(Instant::now());
            candidate.attempts += 1;
            candidate.has_new_host = false;
            next.push((*distance, candidate.server.clone()));
        }
        next
    }

    fn in_state(&self, state: State) -> impl Iterator<Item = &Contact> {
        self.by_distance.values().filter(move |candidate| candidate.state == state).map(|candidate| &candidate.server)
    }

    /// If few servers have answered, the fault is probably here.
    fn has_enough_answers(&self) -> bool {
        let min_answers = if self.by_distance.len() < CLOSEST { 1 } else { CLOSEST / 2 };
        self.in_state(State::Answered).count() >= min_answers
    }

    fn result(&self, is_complete: bool) -> Found {
        let servers: Vec<Contact> = self.in_state(State::Answered).cloned().collect();
        let is_sound = is_complete && self.has_enough_answers();
        // Servers that have failed count here, because replies name them instead of others.
        let farthest = self.by_distance.keys().nth(CLOSEST - 1);
        let complete_bits = farthest.map_or(0, |distance| common_bits(*distance, 0) + 1);
        Found { target: self.target, servers, complete_bits, is_sound }
    }
}

/// Asks ever closer servers, until the closest ones have all answered.
pub async fn look_up(dht: &impl Servers, request: &Request) -> Found {
    search(dht, request, |_| ControlFlow::Continue(())).await
}

/// A look-up whose caller sees each reply, and can end it.
pub async fn search(
    dht: &impl Servers,
    request: &Request,
    mut on_reply: impl FnMut(&mut Reply) -> ControlFlow<()> + Send,
) -> Found {
    let target = position(&request.key);
    let mut candidates = Candidates { target, by_distance: BTreeMap::new() };
    candidates.add(dht.seeds(target));

    let mut running = FuturesUnordered::new();
    let mut requests = 0;
    let mut slowest_answer = Duration::ZERO;
    let is_complete = loop {
        let head_start = MIN_HEAD_START.max(2 * slowest_answer);
        let patience = MIN_PATIENCE.max(head_start);
        let mut in_time = candidates.mark_late(patience);
        let prompt = in_time.iter().filter(|asked| asked.elapsed() < head_start).count();
        let room =
            PARALLEL_REQUESTS.saturating_sub(prompt).min(MAX_RUNNING - running.len()).min(MAX_REQUESTS - requests);
        for (distance, server) in candidates.take_next(room, head_start) {
            let now = Instant::now();
            running.push(async move { (distance, dht.ask(&server, request).await, now.elapsed()) });
            in_time.push(now);
            requests += 1;
        }
        // Late servers are waited for only while too few others have answered.
        let have_all_answered = candidates.closest().all(|candidate| candidate.state == State::Answered);
        if running.is_empty() || (have_all_answered && candidates.closest().count() >= CLOSEST / 2) {
            break have_all_answered;
        }

        let next_limit = |asked: &Instant| *asked + if asked.elapsed() < head_start { head_start } else { patience };
        let next_late = in_time.iter().map(next_limit).min();
        let (distance, reply, took) = tokio::select! {
            Some(ended) = running.next() => ended,
            () = sleep_until(next_late.unwrap_or_else(Instant::now)), if next_late.is_some() => continue,
        };
        candidates.finish(distance, reply.as_ref());
        let Some(mut reply) = reply else { continue };
        slowest_answer = slowest_answer.max(took);
        if on_reply(&mut reply).is_break() {
            break false;
        }
        candidates.add(reply.closer);
    };

    if candidates.has_enough_answers() {
        for server in candidates.in_state(State::Failed).chain(candidates.in_state(State::Late)) {
            dht.forget(server);
        }
    }
    candidates.result(is_complete)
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
        let found = look_up(dht, &Request::new(FIND_NODE, gap.key())).await;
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
                let start = look_up(&dht, &Request::new(FIND_NODE, key.clone())).await;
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

    /// Dead servers cost a whole dial. The seeds have stale addresses, except for one.
    struct Realistic {
        dht: Simulated,
        forgotten: parking_lot::Mutex<Vec<PeerId>>,
    }

    impl Servers for Realistic {
        fn seeds(&self, target: Position) -> Vec<Contact> {
            let alive = self.dht.0.iter().filter(|(at, _)| Simulated::is_alive(*at));
            let stale =
                |server: &Contact| Contact::new(server.peer, ["/ip4/11.9.9.9/tcp/1".parse().unwrap()], server.trust);
            let nearest = closest(alive, target);
            nearest[..5].iter().map(stale).chain([nearest[19].clone()]).collect()
        }

        async fn ask(&self, server: &Contact, request: &Request) -> Option<Reply> {
            let is_current = server.addresses.contains(&self.dht.0[0].1.addresses[0]);
            let reply = self.dht.ask(server, request).await.filter(|_| is_current);
            let millis = if reply.is_some() || !is_current { 200 } else { 8000 };
            tokio::time::sleep(Duration::from_millis(millis)).await;
            reply
        }

        fn forget(&self, server: &Contact) {
            self.forgotten.lock().push(server.peer);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_look_up_passes_dead_servers_and_tries_the_addresses_that_others_name() {
        let dht = Realistic { dht: Simulated::new(1000), forgotten: Default::default() };
        let started = Instant::now();
        let found = look_up(&dht, &Request::new(FIND_NODE, vec![1])).await;
        assert!(found.is_sound && started.elapsed() < Duration::from_secs(6), "{:?}", started.elapsed());
        let alive = closest(dht.dht.0.iter().filter(|(at, _)| Simulated::is_alive(*at)), found.target);
        let peers = |servers: &[Contact]| servers[..10].iter().map(|server| server.peer).collect::<Vec<_>>();
        assert_eq!(peers(&found.servers), peers(&alive));
        let forgotten = dht.forgotten.lock();
        assert!(!forgotten.is_empty() && forgotten.iter().all(|peer| !Simulated::is_alive(position_of(peer))));
    }

    #[tokio::test]
    async fn one_answer_from_a_large_dht_is_no_result() {
        let found = look_up(&Broken(Simulated::new(1000)), &Request::new(FIND_NODE, vec![1])).await;
        assert_eq!((found.servers.len(), found.is_sound), (1, false));
    }
}
