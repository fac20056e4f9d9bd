//! Keeps a public node findable. Others look for its addresses at the DHT servers that are closest to its ID, and these
//! forget them 15 minutes after a connection has ended. A node that cannot be reached turns to its router, and then to
//! relays.

mod relays;
mod servers;
mod upnp;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use multiaddr::Multiaddr;
use parking_lot::Mutex;
use pinfold_base::backoff::Backoff;
use pinfold_base::files::{PRIVATE, write_atomically};
use pinfold_base::text;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

pub use self::servers::ClosestServers;
use self::upnp::PortMapping;
use crate::NetworkConfig;
use crate::announce::Announcer;
use crate::dht::Dht;
use crate::swarm::{Swarm, reach};

/// First pause after the node has found no servers, or could not be dialed back.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// Interval at which the node visits its closest servers.
const VISIT_INTERVAL: Duration = Duration::from_secs(600);
/// Interval at which a few of them are asked whether the outside address has changed, and how many.
const MOVE_INTERVAL: Duration = Duration::from_secs(30);
const WITNESSES: usize = 3;
/// Interval at which the node looks for changes of the addresses that it knows.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_FILE_BYTES: u64 = 1024;

/// What others can find out about this node.
#[derive(Clone, Debug, Default)]
pub struct Findability {
    /// Number of the closest servers that have answered at the last visit.
    pub servers: usize,
    /// How many of them have a current address of this node.
    pub informed_servers: usize,
    /// Why the router has not forwarded the port.
    pub upnp_problem: Option<String>,
}

pub(crate) struct Presence {
    swarm: Arc<Swarm>,
    dht: Arc<Dht>,
    protocols: &'static [&'static str],
    /// Has the outside addresses, so that the first introductions after a restart do not erase them.
    file: PathBuf,
    mapping: Option<PortMapping>,
    may_use_relays: bool,
    needs_relays: watch::Sender<bool>,
    findability: Mutex<Findability>,
}

impl Presence {
    pub fn new(
        swarm: Arc<Swarm>,
        dht: Arc<Dht>,
        config: &NetworkConfig,
        protocols: &'static [&'static str],
        file: PathBuf,
    ) -> Presence {
        // Without the file, the first check finds the addresses.
        let saved = text::read(&file, MAX_FILE_BYTES).ok().flatten().unwrap_or_default();
        for socket in saved.lines().filter_map(|line| line.parse::<SocketAddr>().ok()) {
            if Some(socket.port()) == swarm.addresses.outside_port() {
                swarm.addresses.outside.lock().assume(socket);
            }
        }
        Presence {
            swarm,
            dht,
            protocols,
            file,
            // The router may choose another port than a configured address has.
            mapping: (config.use_upnp && config.announced.is_empty()).then(PortMapping::default),
            may_use_relays: config.use_relays,
            needs_relays: watch::Sender::new(false),
            findability: Mutex::default(),
        }
    }

    pub fn findability(&self) -> Findability {
        self.findability.lock().clone()
    }

    /// Runs until the future is dropped.
    pub async fn run(&self, announcer: &Announcer) {
        tokio::join!(
            self.visit_servers(announcer),
            relays::keep(&self.swarm, &self.dht, self.needs_relays.subscribe())
        );
    }

    pub async fn close(&self) {
        if let Some(mapping) = &self.mapping {
            mapping.end().await;
        }
    }

    async fn visit_servers(&self, announcer: &Announcer) {
        let addresses = &self.swarm.addresses;
        let mut backoff = Backoff::new(FIRST_PAUSE, VISIT_INTERVAL);
        let mut next_check = Instant::now();
        let mut needed_help = false;
        loop {
            // `ctl doctor` reports if there are none.
            let (servers, _) = ClosestServers::find(&self.swarm, &self.dht, self.protocols).await;
            if Instant::now() >= next_check {
                self.find_way_in(&servers).await;
                needed_help = addresses.needs_help();
                let is_settled = addresses.is_reachable() == Some(true) && !addresses.outside.lock().is_in_doubt();
                if is_settled && servers.count() > 0 {
                    backoff.reset();
                    next_check = Instant::now() + VISIT_INTERVAL;
                } else {
                    next_check = Instant::now() + backoff.pause();
                }
            }

            let told = addresses.announced();
            self.inform(&servers, &told).await;
            announcer.retry();
            tokio::select! {
                () = sleep_until(next_check) => {}
                () = self.addresses_differ(&told) => {}
                () = self.found_cut_off(needed_help) => next_check = Instant::now(),
                () = self.moved(&servers) => {
                    backoff.reset();
                    next_check = Instant::now();
                }
            }
        }
    }

    /// Checks whether the node can be reached, and otherwise asks for help.
    async fn find_way_in(&self, servers: &ClosestServers<'_>) {
        let addresses = &self.swarm.addresses;
        if addresses.mapped_port().is_some() {
            self.map_port().await;
        }
        servers.check_port().await;
        if addresses.needs_help() && addresses.mapped_port().is_none() {
            self.map_port().await;
            if addresses.mapped_port().is_some() {
                servers.check_port().await;
            }
        }
        self.needs_relays.send_replace(self.may_use_relays && addresses.needs_help());
        metrics::gauge!("pinfold_network_unreachable").set(f64::from(addresses.is_reachable() == Some(false)));
        self.save_addresses().await;
    }

    /// Asks the router to forward the port, or to go on doing so.
    async fn map_port(&self) {
        let Some(mapping) = &self.mapping else { return };
        let mapped = mapping.request(&self.swarm.addresses.listening).await;
        self.swarm.addresses.set_mapped_port(mapped.as_ref().ok().copied());
        self.findability.lock().upnp_problem = mapped.err();
    }

    async fn save_addresses(&self) {
        let text: String =
            self.swarm.addresses.outside.lock().sockets().iter().map(|socket| format!("{socket}\n")).collect();
        let file = self.file.clone();
        let save = move || {
            if text::read(&file, MAX_FILE_BYTES).ok().flatten().unwrap_or_default() == text {
                return;
            }
            if let Err(error) = write_atomically(&file, text.as_bytes(), PRIVATE) {
                tracing::warn!(%error, "cannot save the outside address");
            }
        };
        // A panic has been logged.
        let _ = tokio::task::spawn_blocking(save).await;
    }

    async fn inform(&self, servers: &ClosestServers<'_>, addresses: &[Multiaddr]) {
        let informed_servers = servers.inform(addresses).await;
        let mut findability = self.findability.lock();
        findability.servers = servers.count();
        findability.informed_servers = informed_servers;
    }

    async fn addresses_differ(&self, told: &[Multiaddr]) {
        loop {
            sleep(CHANGE_INTERVAL).await;
            if self.swarm.addresses.announced() != told {
                return;
            }
        }
    }

    /// Waits until a check by `ctl doctor --network` shows that the node needs help, unless the last visit has shown that.
    async fn found_cut_off(&self, needed_help: bool) {
        while needed_help || !self.swarm.addresses.needs_help() {
            sleep(CHANGE_INTERVAL).await;
        }
    }

    /// Waits until the outside address or the forwarded port has changed, or the network is back after an outage.
    async fn moved(&self, servers: &ClosestServers<'_>) {
        let mut is_offline = false;
        loop {
            sleep(MOVE_INTERVAL).await;
            // A router forgets its leases when it restarts.
            if self.mapping.as_ref().is_some_and(PortMapping::has_worked) {
                let port = self.swarm.addresses.mapped_port();
                self.map_port().await;
                if self.swarm.addresses.mapped_port() != port {
                    return;
                }
            }
            let connections = servers.connect_to_some(WITNESSES).await;
            if connections.is_empty() {
                is_offline = true;
            } else if is_offline || reach::has_moved(&self.swarm, &connections).await {
                return;
            }
        }
    }
}
