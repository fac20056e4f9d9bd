//! Connects to the nodes that may have a block: the origins of its pin, and the providers that routers and the DHT name.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use multiaddr::Multiaddr;
use pinfold_base::address::is_public;
use pinfold_base::{Cid, PeerId};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;

use crate::NetworkConfig;
use crate::dht::Dht;
use crate::exchange::{Interest, Providers};
use crate::swarm::{Connection, Contact, Swarm, Trust, ip_of};

/// Time that connected nodes and origins get before further nodes are contacted.
const HEAD_START: Duration = Duration::from_millis(500);

/// Maximum number of providers that are tried for a block, and of those that are reached.
const MAX_NAMED: usize = 1000;
const MAX_REACHED: usize = 20;

/// Number of providers that one search dials at the same time. It grows at this interval while none answers.
const MIN_PARALLEL_DIALS: usize = 8;
const MAX_PARALLEL_DIALS: usize = 48;
const WIDENING_INTERVAL: Duration = Duration::from_millis(100);

/// Number of providers that one search looks up in the DHT at the same time.
const PARALLEL_LOOK_UPS: usize = 8;

/// All searches together may take one in this many connections for their dials.
const DIAL_SHARE: usize = 4;

pub struct Search {
    swarm: Arc<Swarm>,
    dht: Arc<Dht>,
    /// Has the look-ups at the routers, which also name providers for HTTP.
    providers: Option<Arc<Providers>>,
    trust_in_strangers: Trust,
    is_private_swarm: bool,
    dials: Semaphore,
}

/// What a search has achieved.
#[derive(Clone, Default)]
pub struct Report {
    /// For an error message.
    pub texts: Vec<String>,
    /// The origins and providers that are connected.
    pub reached: HashSet<PeerId>,
}

/// What has become of the nodes that were tried.
#[derive(Default)]
struct Tally {
    tried: HashSet<PeerId>,
    reached: HashSet<PeerId>,
    other_transports: HashSet<PeerId>,
    behind_nat: HashSet<PeerId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Reached,
    /// The node was reached through a relay, and has neither dialed back nor punched a hole.
    BehindNat,
    OtherTransports,
    Failed,
}

impl Tally {
    fn add(&mut self, peer: PeerId, outcome: Outcome) {
        self.tried.insert(peer);
        if outcome != Outcome::Failed {
            self.other_transports.remove(&peer);
            self.behind_nat.remove(&peer);
        }
        match outcome {
            Outcome::Reached => self.reached.insert(peer),
            Outcome::BehindNat => self.behind_nat.insert(peer),
            Outcome::OtherTransports => self.other_transports.insert(peer),
            Outcome::Failed => false,
        };
    }

    /// Adds this to a report. `what` is the plural for the nodes.
    fn report(self, what: &str, report: &mut Report) {
        if self.tried.is_empty() {
            return;
        }
        let mut text = format!("reached {} of {} {what}", self.reached.len(), self.tried.len());
        if !self.other_transports.is_empty() {
            text += &format!(
                " ({} with neither TCP nor WebSocket, the transports of this node)",
                self.other_transports.len()
            );
        }
        if !self.behind_nat.is_empty() {
            text += &format!(
                " ({} behind NAT could neither dial back nor punch a hole; see `ctl doctor`)",
                self.behind_nat.len()
            );
        }
        report.texts.push(text);
        report.reached.extend(self.reached);
    }
}

impl Search {
    pub fn new(swarm: Arc<Swarm>, dht: Arc<Dht>, providers: Option<Arc<Providers>>, config: &NetworkConfig) -> Search {
        Search {
            swarm,
            dht,
            providers,
            trust_in_strangers: config.trust_in_strangers,
            is_private_swarm: config.swarm_key.is_some(),
            dials: Semaphore::new(config.max_connections.div_ceil(DIAL_SHARE)),
        }
    }

    /// The connections to nodes that are worth asking for a block. Public servers of the DHT are not.
    pub(super) fn sources(&self) -> Vec<Arc<Connection>> {
        let mut connections = self.swarm.connections();
        connections.retain(|connection| connection.may_carry_blocks());
        connections.retain(|connection| {
            self.is_private_swarm || connection.is_source() || !ip_of(&connection.address).is_some_and(is_public)
        });
        connections
    }

    /// Records that a node has sent the first block of a DAG, so it may have the next DAG too.
    pub(super) fn node_has_sent(&self) {
        if let Some(providers) = &self.providers {
            providers.directory.node_has_sent();
        }
    }

    pub(super) async fn connect(&self, cid: Cid, origins: &[Contact]) -> Report {
        let interest = self.providers.as_ref().map(|providers| providers.directory.interest(cid));
        let interest = interest.as_ref();
        let is_alone = origins.is_empty() && self.sources().is_empty();
        let (found, named) = mpsc::channel(MAX_NAMED);
        let naming = async move {
            if !is_alone {
                sleep(HEAD_START).await;
            }
            if let Some(interest) = interest {
                interest.head_start().await;
            }
            tokio::join!(self.named_by_routers(interest, found.clone()), self.named_by_dht(cid, interest, found)).1
        };
        let to_origins = join_all(origins.iter().map(|origin| self.try_all_addresses(origin)));
        let (outcomes, in_dht, providers) = tokio::join!(to_origins, naming, self.connect_to_providers(named));

        let mut report = Report::default();
        let mut tally = Tally::default();
        origins.iter().zip(outcomes).for_each(|(origin, outcome)| tally.add(origin.peer, outcome));
        tally.report("origins", &mut report);
        report.texts.push(match in_dht {
            Ok(0) => "the DHT named no providers".to_owned(),
            Ok(count) => format!("the DHT named {count}"),
            Err(error) => error.to_string(),
        });
        providers.report("providers", &mut report);
        report
    }

    /// Dials the providers as they are named. Those that fail are looked up in the DHT, without delaying the others.
    async fn connect_to_providers(&self, mut named: mpsc::Receiver<Contact>) -> Tally {
        let mut tally = Tally::default();
        let mut dials = FuturesUnordered::new();
        let mut look_ups = FuturesUnordered::new();
        let mut failed: Vec<Contact> = Vec::new();
        let mut width = MIN_PARALLEL_DIALS;
        let mut is_naming = true;
        while tally.reached.len() < MAX_REACHED {
            // An address that has expired says less than one that does not answer.
            failed.sort_by_key(|provider| provider.addresses.is_empty());
            while look_ups.len() < PARALLEL_LOOK_UPS
                && let Some(provider) = failed.pop()
            {
                look_ups.push(async move { (provider.peer, self.try_newer_addresses(&provider).await) });
            }
            tokio::select! {
                provider = named.recv(), if is_naming && dials.len() < width => match provider {
                    Some(provider) if provider.peer == self.swarm.own => {}
                    Some(provider) => dials.push(async move { (self.try_addresses(&provider).await, provider) }),
                    None => is_naming = false,
                },
                Some((outcome, provider)) = dials.next() => {
                    tally.add(provider.peer, outcome);
                    if matches!(outcome, Outcome::Failed | Outcome::OtherTransports) {
                        failed.push(provider);
                    }
                }
                Some((peer, outcome)) = look_ups.next() => tally.add(peer, outcome),
                () = sleep(WIDENING_INTERVAL), if dials.len() >= width && width < MAX_PARALLEL_DIALS => width += 1,
                else => break,
            }
        }
        tally
    }

    /// Returns the number of providers. One that is named again with another host is passed on again.
    async fn named_by_dht(
        &self,
        cid: Cid,
        interest: Option<&Interest<'_>>,
        found: mpsc::Sender<Contact>,
    ) -> crate::Result<usize> {
        let mut seen: HashMap<PeerId, Vec<Multiaddr>> = HashMap::new();
        let mut count = 0;
        let add = |provider: Contact| {
            if let Some(interest) = interest.filter(|_| provider.peer != self.swarm.own) {
                interest.add_from_dht(&provider.web);
            }
            let is_news = seen.get(&provider.peer).is_none_or(|known| provider.has_other_host(known));
            if is_news && count < MAX_NAMED {
                count += 1;
                seen.entry(provider.peer).or_default().extend(provider.addresses.clone());
                // Providers beyond the limit are not needed.
                let _ = found.try_send(provider);
            }
        };
        self.dht.find_providers(&cid, add).await?;
        Ok(seen.len())
    }

    async fn named_by_routers(&self, interest: Option<&Interest<'_>>, found: mpsc::Sender<Contact>) {
        let Some(mut look_up) = interest.map(Interest::look_up) else { return };
        let mut seen = HashSet::new();
        loop {
            // A router may name the only provider after its pause. Other sources are asked meanwhile.
            let is_complete = look_up.is_complete();
            for node in look_up.nodes() {
                if seen.insert(node.peer) {
                    let permitted = Contact::new(node.peer, node.addresses, self.trust_in_strangers);
                    let provider = Contact { has_only_other_transports: node.has_only_other_transports, ..permitted };
                    // Providers beyond the limit are not needed.
                    let _ = found.try_send(provider);
                }
            }
            if is_complete {
                return;
            }
            look_up.changed().await;
        }
    }

    /// Dials a node, so that it is asked for blocks.
    pub async fn dial(&self, contact: &Contact) -> bool {
        // A node behind NAT dials back and punches only once for each connection through its relay.
        if let Some(relayed) =
            self.swarm.connection(&contact.peer).filter(|known| known.is_relayed() && !known.is_incoming)
            && !contact.addresses.is_empty()
        {
            relayed.close_unless_held();
        }
        let Some(connection) = self.swarm.connect(contact).await else { return false };
        if !connection.is_relayed() {
            connection.mark_as_source();
        }
        true
    }

    /// Like [`Search::dial`], but if that fails, the DHT may know a newer address.
    pub async fn reach(&self, contact: &Contact) -> bool {
        matches!(self.try_all_addresses(contact).await, Outcome::Reached | Outcome::BehindNat)
    }

    async fn try_all_addresses(&self, contact: &Contact) -> Outcome {
        if self.dial(contact).await {
            return self.direct_connection(&contact.peer).await;
        }
        match self.try_newer_addresses(contact).await {
            Outcome::Failed if contact.has_only_other_transports => Outcome::OtherTransports,
            outcome => outcome,
        }
    }

    async fn try_addresses(&self, provider: &Contact) -> Outcome {
        let permit = self.dials.acquire().await;
        let is_connected = self.dial(provider).await;
        drop(permit);
        match is_connected {
            true => self.direct_connection(&provider.peer).await,
            false if provider.has_only_other_transports => Outcome::OtherTransports,
            false => Outcome::Failed,
        }
    }

    async fn try_newer_addresses(&self, contact: &Contact) -> Outcome {
        let mut found = self.dht.find_node(contact.peer).await.unwrap_or_else(|| contact.clone());
        found.addresses.retain(|address| !contact.addresses.contains(address));
        self.try_addresses(&found).await
    }

    /// Waits until a node that was reached through a relay is connected directly.
    async fn direct_connection(&self, peer: &PeerId) -> Outcome {
        let Some(relayed) = self.swarm.connection(peer).filter(|connection| connection.is_relayed()) else {
            return Outcome::Reached;
        };
        if self.swarm.becomes_direct(&relayed).await {
            return Outcome::Reached;
        }
        // Some nodes send small blocks through the relay.
        relayed.mark_as_source();
        Outcome::BehindNat
    }
}
