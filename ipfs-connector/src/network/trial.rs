//! The trial of `ctl doctor --network`. People paste its steps into bug reports, so they name no ID and no IP address of
//! this peer. It stores and announces no content.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipfs_network::exchange::Want;
use ipfs_network::routers::Routers;
use ipfs_network::swarm::Addresses;
use ipfs_network::swarm::identify::AGENT;
use ipfs_network::{ClosestServers, Mode, Network};
use ipfs_node::EmbeddedNode;
use pinfold_common::size::count;
use pinfold_common::{Cid, Result};
use pinfold_proto::types::network_step::Outcome;
use pinfold_proto::types::{NetworkStep, RouterAnswer};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::providers;

/// "Hello from IPFS Gateway Checker", with which the public gateways are tested all the time.
const WELL_KNOWN_CID: &str = "bafybeifx7yeb55armcsxwwitkymga5xf53dxiarykms3ygqic223w5sk3m";

/// Timeout for one step. The fetch has a shorter one of its own, so that it can say what it has tried.
const STEP_DEADLINE: Duration = Duration::from_secs(120);
const FETCH_DEADLINE: Duration = Duration::from_secs(100);

/// Time that a public node which has just started gets to find relays, and the interval at which the trial looks.
const RELAY_DEADLINE: Duration = Duration::from_secs(40);
const RELAY_INTERVAL: Duration = Duration::from_millis(200);

/// The outcome of a step, and what it has shown.
type Finding = (Outcome, String);

pub struct Trial {
    pub node: EmbeddedNode,
    pub routers: Option<Routers>,
    /// `None` for the well-known CID.
    pub cid: Option<Cid>,
    pub steps: mpsc::Sender<NetworkStep>,
}

impl Trial {
    pub async fn run(&self) -> Result<()> {
        let network = self.node.network();
        let is_private_swarm = network.is_some_and(|network| network.config().swarm_key.is_some());
        self.step("node", async { self.describe_node() }).await;

        let mut servers = None;
        if let Some(network) = network.filter(|network| network.has_dht()) {
            self.step("bootstrap", bootstrap(network)).await;
            self.step("dht", join_dht(network, &mut servers)).await;
        } else {
            let why = if network.is_some() { "ipfs.embedded.bootstrap is empty" } else { "libp2p is off" };
            self.skip(&["bootstrap", "dht"], why).await;
        }

        if is_private_swarm && self.cid.is_none() {
            self.skip(&["providers", "fetch", "bitswap"], "name content of the private swarm with --cid").await;
        } else {
            self.try_content(self.cid.map_or_else(|| pinfold_common::ids::parse_cid(WELL_KNOWN_CID), Ok)?).await;
        }

        match network.zip(servers) {
            Some((network, servers)) => {
                self.step("dialable", dialable(network, &servers)).await;
                self.step("findable", findable(network, &servers)).await;
            }
            None => self.skip(&["dialable", "findable"], "this needs the DHT").await,
        }
        Ok(())
    }

    async fn try_content(&self, cid: Cid) {
        let network = self.node.network();
        let finding = async {
            let found = providers::find(self.routers.as_ref(), network, &cid).await;
            describe_providers(&found.routers)
        };
        self.step("providers", finding).await;

        let fetching = async {
            match self.node.fetch_from_outside(cid, FETCH_DEADLINE).await {
                Ok(block) => (Outcome::Ok, format!("got and verified {} of {cid}", count(block.data().len(), "byte"))),
                Err(error) => (Outcome::Failed, error.to_string().replace("not on this node's disk; ", "")),
            }
        };
        let has_block = self.step("fetch", fetching).await == Outcome::Ok;

        // HTTP may have won the race, and hidden that bitswap does not work.
        match network {
            Some(network) if has_block => drop(self.step("bitswap", over_bitswap(network, cid)).await),
            Some(_) => self.skip(&["bitswap"], "the fetch has already tried it").await,
            None => self.skip(&["bitswap"], "libp2p is off").await,
        }
    }

    async fn step(&self, name: &str, work: impl Future<Output = Finding>) -> Outcome {
        let started = Instant::now();
        let too_slow = |_| (Outcome::Failed, format!("no result within {STEP_DEADLINE:?}"));
        let (outcome, detail) = timeout(STEP_DEADLINE, work).await.unwrap_or_else(too_slow);
        let milliseconds = started.elapsed().as_millis() as u64;
        let detail = without_ip_addresses(&detail);
        let step = NetworkStep { name: name.to_owned(), outcome: outcome.into(), detail, milliseconds };
        // The owner of the trial ends it if nobody listens.
        let _ = self.steps.send(step).await;
        outcome
    }

    async fn skip(&self, names: &[&str], why: &str) {
        for name in names {
            self.step(name, async { (Outcome::Skipped, why.to_owned()) }).await;
        }
    }

    fn describe_node(&self) -> Finding {
        let program = format!("{AGENT} on {} {}", std::env::consts::OS, std::env::consts::ARCH);
        let Some(network) = self.node.network() else {
            return (Outcome::Limited, format!("{program}; ipfs.embedded.network is off, so it uses only HTTP"));
        };
        let mode = match network.config().mode {
            Mode::Fetch => "fetch",
            Mode::Public => "public",
        };
        let swarm = if network.config().swarm_key.is_some() { " in a private swarm" } else { "" };
        (Outcome::Ok, format!("{program}; network {mode}{swarm}"))
    }
}

/// A router or a provider may run on the machine of this peer, and errors quote their addresses.
fn without_ip_addresses(text: &str) -> String {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && letter != '.' && letter != ':';
    let hide = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        let is_address = |word: &&str| word.parse::<IpAddr>().is_ok() || word.parse::<SocketAddr>().is_ok();
        match [word, word.trim_end_matches(['.', ':'])].into_iter().find(is_address) {
            Some(address) => piece.replacen(address, "(IP address)", 1),
            None => piece.to_owned(),
        }
    };
    text.split_inclusive(is_separator).map(hide).collect()
}

async fn bootstrap(network: &Network) -> Finding {
    let answers = network.dial_bootstrap_nodes().await;
    let reached = answers.iter().filter(|has_answered| **has_answered).count();
    let text = format!("reached {reached} of {}", count(answers.len(), "bootstrap node"));
    let advice = "allow outgoing TCP connections and DNS requests, and check ipfs.embedded.bootstrap";
    match reached {
        0 if answers.is_empty() => (Outcome::Skipped, "ipfs.embedded.bootstrap is empty".to_owned()),
        // The servers that the node remembers may still lead to the DHT.
        0 if network.known_servers() > 0 => (Outcome::Limited, format!("{text}; {advice}")),
        0 => (Outcome::Failed, format!("{text}; {advice}")),
        _ => (Outcome::Ok, text),
    }
}

async fn join_dht<'a>(network: &'a Network, servers: &mut Option<ClosestServers<'a>>) -> Finding {
    match network.closest_servers().await {
        Ok(found) => {
            let text = format!("found the {} closest to this node", count(found.count(), "server"));
            *servers = Some(found);
            (Outcome::Ok, text)
        }
        Err(error) => (Outcome::Failed, error.to_string()),
    }
}

fn describe_providers(answers: &[RouterAnswer]) -> Finding {
    let describe = |answer: &RouterAnswer| match answer.providers {
        0 if !answer.error.is_empty() => format!("{}: {}", answer.router, answer.error),
        providers => format!("{} named {providers}, {} over HTTP", answer.router, answer.over_http),
    };
    let text = answers.iter().map(describe).collect::<Vec<_>>().join("; ");
    if answers.is_empty() {
        (Outcome::Skipped, "there is neither a router nor a DHT".to_owned())
    } else if answers.iter().all(|answer| answer.providers == 0) {
        (Outcome::Failed, text)
    } else if answers.iter().any(|answer| answer.providers == 0 && !answer.error.is_empty()) {
        (Outcome::Limited, text)
    } else {
        (Outcome::Ok, text)
    }
}

async fn over_bitswap(network: &Network, cid: Cid) -> Finding {
    match network.exchange().fetch(Want { cid, root: cid }).await {
        Ok(Some(_)) => (Outcome::Ok, "got the block without HTTP".to_owned()),
        Ok(None) => (Outcome::Limited, "the block came only over HTTP".to_owned()),
        Err(error) => (Outcome::Limited, format!("the block came only over HTTP; {error}")),
    }
}

async fn dialable(network: &Network, servers: &ClosestServers<'_>) -> Finding {
    let addresses = &network.swarm().addresses;
    let port = addresses.outside_port().filter(|_| addresses.has_outside_port());
    let has_evidence = port.is_some() && servers.check_port().await;
    let is_public = network.config().mode == Mode::Public;
    if is_public && (network.config().use_relays || network.config().use_upnp) && addresses.is_cut_off() {
        // Without a way in, the step fails below.
        let _ = timeout(RELAY_DEADLINE, way_in(addresses)).await;
    }

    let problem = match port {
        None if addresses.problem.is_some() => {
            "another program has its port; change ipfs.embedded.listen_multiaddress".to_owned()
        }
        None => "it listens only on loopback; see ipfs.embedded.listen_multiaddress".to_owned(),
        Some(port) if !has_evidence => {
            return (Outcome::Limited, format!("unknown, because no server has tried its TCP port {port}"));
        }
        Some(_) if addresses.confirmed().contains(&true) => return reached(addresses),
        Some(port) => format!("servers have tried TCP port {port} in vain; open or forward it"),
    };
    let punching = "need a hole punch, which some NATs prevent";
    if !is_public {
        (Outcome::Limited, format!("no: {problem}. Fetches from nodes behind NAT {punching}"))
    } else if port.is_none() && !addresses.is_cut_off() {
        (Outcome::Failed, format!("no: {problem}"))
    } else if !addresses.is_cut_off() {
        (
            Outcome::Failed,
            format!("no: {problem}. It was open before, so the peer looks for relays only after more checks"),
        )
    } else if addresses.relayed().is_empty() {
        (Outcome::Failed, format!("no: {problem}. It has no relay either; see ipfs.embedded.use_relays"))
    } else {
        let relays = count(addresses.relayed().len(), "relay");
        (Outcome::Limited, format!("only through {relays}: {problem}. Readers behind NAT {punching}"))
    }
}

/// Waits until the node has a relay, or its router forwards the port.
async fn way_in(addresses: &Addresses) {
    while addresses.is_cut_off() && addresses.relayed().is_empty() {
        sleep(RELAY_INTERVAL).await;
    }
}

fn reached(addresses: &Addresses) -> Finding {
    let port = addresses.outside_port().unwrap_or_default();
    if addresses.is_only_self_checked() {
        let text =
            format!("it reaches itself on TCP port {port}, but no server can be asked to try its configured address");
        return (Outcome::Limited, text);
    }
    if addresses.confirmed() == [false, true] {
        return (Outcome::Limited, format!("TCP port {port} is open only over IPv6, which most nodes lack"));
    }
    let how = if addresses.mapped_port().is_some() { ", which the router forwards (UPnP)" } else { "" };
    (Outcome::Ok, format!("servers have dialed TCP port {port}{how}"))
}

async fn findable(network: &Network, servers: &ClosestServers<'_>) -> Finding {
    let addresses = network.swarm().addresses.announced();
    let is_public = network.config().mode == Mode::Public;
    if addresses.is_empty() && !is_public {
        return (Outcome::Skipped, "it has no public address, and needs none to fetch".to_owned());
    }
    if addresses.is_empty() {
        return (Outcome::Failed, "it has no public address that it could give to the servers".to_owned());
    }
    let informed = servers.inform(&addresses).await;
    let text = format!("{informed} of {} name its address", count(servers.count(), "server"));
    if 2 * informed >= servers.count() {
        (Outcome::Ok, text)
    } else if is_public {
        (Outcome::Failed, format!("{text}; check that ipfs.embedded.announce_multiaddress is empty or public"))
    } else {
        (Outcome::Limited, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_shows_no_ip_address() {
        let text =
            "192.0.2.1:8080: no answer; /ip6/2001:db8::/tcp/1, http://[2001:db8::1]:80 or 192.0.2.2. a.example 0.6.0";
        let shown = without_ip_addresses(text).replace("(IP address)", "X");
        assert_eq!(shown, "X: no answer; /ip6/X/tcp/1, http://[X]:80 or X. a.example 0.6.0");
    }
}
