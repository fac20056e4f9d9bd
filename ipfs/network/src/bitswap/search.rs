//! Connects to the nodes that may have a block: the origins of its pin, and the providers that routers and the DHT name.

use std::collections::HashSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt as _};
use pinfold_base::Cid;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::dht::Dht;
use crate::exchange::Providers;
use crate::routers::LookUp;
use crate::swarm::{Contact, Swarm, Trust};

/// Time that connected nodes and origins get before further nodes are contacted.
const HEAD_START: Duration = Duration::from_millis(500);

/// Maximum number of providers that are dialed for a block, and how many at the same time.
const MAX_PROVIDERS: usize = 20;
const PARALLEL_DIALS: usize = 8;

pub struct Search {
    pub swarm: Arc<Swarm>,
    pub dht: Arc<Dht>,
    /// Has the look-ups at the routers, which also name providers for HTTP.
    pub providers: Option<Arc<Providers>>,
    pub trust_in_strangers: Trust,
}

impl Search {
    /// Returns what has happened, for an error message.
    pub(super) async fn connect(&self, cid: Cid, origins: &[Contact]) -> Vec<String> {
        let look_up = self.providers.as_ref().map(|providers| providers.look_up(&cid));
        let is_alone = origins.is_empty() && self.swarm.connections().is_empty();
        let to_providers = async {
            if !is_alone {
                sleep(HEAD_START).await;
            }
            self.connect_to_providers(cid, look_up).await
        };
        let to_origins = join_all(origins.iter().map(|origin| self.reach(origin)));
        let (reached, mut report) = tokio::join!(to_origins, to_providers);
        if !origins.is_empty() {
            let reached = reached.into_iter().filter(|is_reached| *is_reached).count();
            report.insert(0, format!("reached {reached} of {} origins", origins.len()));
        }
        report
    }

    async fn connect_to_providers(&self, cid: Cid, look_up: Option<LookUp>) -> Vec<String> {
        let (found, mut named) = mpsc::channel(MAX_PROVIDERS);
        let from_routers = self.named_by_routers(look_up, found.clone());
        let from_dht = self.named_by_dht(cid, found);

        let mut seen = HashSet::from([self.swarm.own]);
        let providers = stream::poll_fn(move |context| named.poll_recv(context))
            .filter(move |provider| ready(seen.insert(provider.peer)));
        let dials = providers.take(MAX_PROVIDERS).map(|provider| async move { self.reach(&provider).await });
        let dialing = dials.buffer_unordered(PARALLEL_DIALS).collect::<Vec<bool>>();
        let ((), in_dht, dialed) = tokio::join!(from_routers, from_dht, dialing);

        let mut report = vec![match in_dht {
            Ok(0) => "the DHT named no providers".to_owned(),
            Ok(count) => format!("the DHT named {count}"),
            Err(error) => error.to_string(),
        }];
        if !dialed.is_empty() {
            let reached = dialed.iter().filter(|is_reached| **is_reached).count();
            report.push(format!("reached {reached} of {} providers", dialed.len()));
        }
        report
    }

    /// Returns the number of providers.
    async fn named_by_dht(&self, cid: Cid, found: mpsc::Sender<Contact>) -> crate::Result<usize> {
        let mut seen = HashSet::new();
        let add = |provider: Contact| {
            if seen.insert(provider.peer) {
                // Providers beyond the limit are not needed.
                let _ = found.try_send(provider);
            }
        };
        self.dht.find_providers(&cid, add).await?;
        Ok(seen.len())
    }

    async fn named_by_routers(&self, look_up: Option<LookUp>, found: mpsc::Sender<Contact>) {
        let Some(look_up) = look_up else { return };
        let mut answers = look_up.answers();
        let mut seen = HashSet::new();
        loop {
            let current = answers.borrow_and_update().clone();
            for node in current.routers.into_iter().flat_map(|answer| answer.nodes) {
                if seen.insert(node.peer) {
                    // Providers beyond the limit are not needed.
                    let _ = found.try_send(Contact::new(node.peer, node.addresses, self.trust_in_strangers));
                }
            }
            if current.is_complete || answers.changed().await.is_err() {
                return;
            }
        }
    }

    /// Dials a node. If that fails, the DHT may know a newer address.
    pub async fn reach(&self, contact: &Contact) -> bool {
        if self.swarm.connect(contact).await.is_some() {
            return true;
        }
        match self.dht.find_node(contact.peer).await {
            Some(found) if found.addresses.iter().any(|address| !contact.addresses.contains(address)) => {
                self.swarm.connect(&found).await.is_some()
            }
            Some(_) | None => self.swarm.connection(&contact.peer).is_some(),
        }
    }
}
