//! Says whether a peer publishes content, and whether other IPFS nodes can reach it. Contains only pure functions.

use std::net::SocketAddr;
use std::path::Path;

use pinfold_common::machine::installation::with_config;
use pinfold_proto::connector::NetworkState;

use crate::finding::{Finding, Severity, list};

/// What it means for a peer that only fetches if it cannot be dialed.
const WITHOUT_PORT: &str = "Without an open port, it needs a hole punch to fetch from an IPFS node behind NAT, and some NATs \
    prevent that. Everything else works.";

pub fn findings(name: &str, network: &NetworkState) -> Vec<Finding> {
    let checks = [publicity, dht, reach, findability, backlog, browsers];
    checks.into_iter().filter_map(|check| check(name, network)).collect()
}

/// A peer that only fetches works well enough on loopback, so only `ctl doctor` mentions it.
pub fn on_loopback(name: &str, folder: &Path, network: &NetworkState) -> Option<Finding> {
    let is_behind_proxy = !network.public_addresses.is_empty();
    if network.public || is_behind_proxy || outside_port(network).is_some() {
        return None;
    }
    let port = sockets(network).next()?.port();
    let command =
        with_config(&format!("ctl config set ipfs.embedded.listen_multiaddress /ip4/0.0.0.0/tcp/{port}"), folder);
    let finding = Finding::new(
        Severity::Advice,
        "unreachable",
        format!("{name} cannot be dialed by other IPFS nodes, because it listens only on loopback."),
        WITHOUT_PORT,
        format!("To open TCP port {port}, run `{command}`, and restart the peer."),
    );
    Some(finding.with_subject("ipfs").with_command(command))
}

fn sockets(network: &NetworkState) -> impl Iterator<Item = SocketAddr> {
    network.listening.iter().filter_map(|text| text.parse().ok())
}

/// The first port that is open to other machines.
fn outside_port(network: &NetworkState) -> Option<u16> {
    sockets(network).find(|socket| !socket.ip().is_loopback()).map(|socket| socket.port())
}

/// Whether too few of the servers at which others look for the node have its address.
fn is_hard_to_find(network: &NetworkState) -> bool {
    2 * network.informed_servers < network.closest_servers
}

fn publicity(name: &str, network: &NetworkState) -> Option<Finding> {
    if !network.public {
        return None;
    }
    let audience = if network.private_swarm { "its private swarm" } else { "the IPFS network" };
    let mut reach = String::new();
    if network.only_self_checked {
        let addresses = list(&network.public_addresses);
        reach += &format!(" It reaches itself at {addresses}; no other node can be asked to try that from outside.");
    } else if network.reachable == Some(true) && !network.public_addresses.is_empty() && !is_hard_to_find(network) {
        reach += &format!(" It can be reached from outside at {}.", list(&network.public_addresses));
        if !network.relay_addresses.is_empty() {
            reach += " Over IPv4, it can be reached only through relays.";
        } else if network.public_addresses.iter().all(|address| address.starts_with("/ip6/")) {
            reach += " Nodes without IPv6 cannot reach it.";
        }
    }
    if let Some(port) = network.upnp_port {
        reach += &format!(" The router forwards port {port} to it (UPnP).");
    }
    if !network.web_addresses.is_empty() {
        reach += &format!(" Browsers can fetch from {}, if that leads to its gateway.", list(&network.web_addresses));
    }
    Some(Finding::new(
        Severity::Advice,
        "public-cluster",
        format!(
            "The cluster is public: {name} serves and announces the public pins of all users on {audience}.{reach}"
        ),
        "Others can keep whatever they have fetched, even after its pin is removed.",
        "Nothing, if you want this. Otherwise, set ipfs.embedded.network to fetch, and restart the peer.",
    ))
}

fn dht(name: &str, network: &NetworkState) -> Option<Finding> {
    if !network.public || network.dht_servers > 0 || network.private_swarm {
        return None;
    }
    Some(
        Finding::new(
            Severity::Risk,
            "no-dht",
            format!("{name} has not reached any server of the DHT."),
            "It cannot announce content, so other IPFS nodes do not find it.",
            "Allow outgoing TCP connections and DNS requests, and check ipfs.embedded.bootstrap.",
        )
        .with_command("ctl config show ipfs.embedded.bootstrap"),
    )
}

fn findability(name: &str, network: &NetworkState) -> Option<Finding> {
    let has_way_in = network.reachable == Some(true) || !network.relay_addresses.is_empty();
    if !has_way_in || !is_hard_to_find(network) {
        return None;
    }
    Some(
        Finding::new(
            Severity::Risk,
            "not-findable",
            format!(
                "Only {} of the {} DHT servers at which others look for {name} have its current address.",
                network.informed_servers, network.closest_servers
            ),
            "Other IPFS nodes may find its records, but not the way to it.",
            "Wait three minutes. If this stays, check that ipfs.embedded.announce_multiaddress is empty or public.",
        )
        .with_command("ctl config show ipfs.embedded.announce_multiaddress"),
    )
}

fn backlog(name: &str, network: &NetworkState) -> Option<Finding> {
    if network.overdue_keys == 0 {
        return None;
    }
    Some(Finding::new(
        Severity::Risk,
        "announcing-behind",
        format!("{name} has fallen behind with announcing: at least {} records are overdue.", network.overdue_keys),
        "A record expires after 48 hours. Other IPFS nodes then no longer find its content.",
        "After downtime, wait. Otherwise, see `ctl workers`, set ipfs.embedded.announce to roots, or make more peers public.",
    ).with_command("ctl workers"))
}

fn browsers(name: &str, network: &NetworkState) -> Option<Finding> {
    if !network.public || network.private_swarm || network.web_problem.is_empty() {
        return None;
    }
    Some(Finding::new(
        Severity::Advice,
        "no-browsers",
        format!("Browsers cannot fetch from {name}: {}.", network.web_problem),
        "Gateways that run in the browser, such as inbrowser.link, need an HTTPS address.",
        "This needs ipfs.embedded.announce_gateway, and either a valid certificate for the domain of the IPFS gateway, or \
         its HTTPS address in ipfs.gateway.announce_multiaddress.",
    ))
}

fn reach(name: &str, network: &NetworkState) -> Option<Finding> {
    let port = outside_port(network);
    let has_address = !network.public_addresses.is_empty();
    let is_fine = match (network.public, network.reachable) {
        (true, Some(true)) => has_address,
        (true, _) => false,
        (false, Some(is_reachable)) => is_reachable,
        // Such a peer checks its port only after a hole punch. For loopback, see `on_loopback`.
        (false, None) => has_address || port.is_none(),
    };
    if is_fine || network.private_swarm {
        return None;
    }

    let mut what = match network.reachable {
        Some(true) => format!("{name} does not know its public address."),
        Some(false) => format!("{name} cannot be reached from outside: other IPFS nodes have tried in vain."),
        None if has_address => format!("It is not known yet whether {name} can be reached from outside."),
        None => format!("{name} has no public address, and no IPFS node has connected to it from outside."),
    };
    if !network.upnp_problem.is_empty() {
        what += &format!(" UPnP has failed: {}.", network.upnp_problem);
    }
    if !network.relay_addresses.is_empty() {
        what += &format!(" It listens at relays instead: {}.", list(&network.relay_addresses));
    }
    let action = match port {
        None => "Set ipfs.embedded.listen_multiaddress to /ip4/0.0.0.0/tcp/4001, and restart the peer.".to_owned(),
        Some(port) if has_address => {
            format!("Open TCP port {port} in the firewalls in front of {}.", list(&network.public_addresses))
        }
        Some(port) => format!(
            "Forward TCP port {port} from your router or container host to this peer, and set \
             ipfs.embedded.announce_multiaddress to /ip4/<public address>/tcp/{port}."
        ),
    };
    let (severity, why) = if !network.relay_addresses.is_empty() {
        (Severity::Advice, "IPFS nodes behind NAT need a hole punch to fetch from it, and some NATs prevent that.")
    } else if network.public {
        (Severity::Risk, "Other IPFS nodes can fetch content only from a peer that they can reach.")
    } else {
        (Severity::Advice, WITHOUT_PORT)
    };
    let finding = Finding::new(severity, "unreachable", what, why, action).with_subject("ipfs");
    Some(finding.with_command("ctl config show ipfs.embedded.announce_multiaddress"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_whose_address_others_cannot_find_is_not_called_reachable() {
        let hidden = NetworkState {
            public: true,
            public_addresses: vec!["/ip4/192.0.2.1/tcp/4001".to_owned()],
            reachable: Some(true),
            dht_servers: 20,
            closest_servers: 20,
            informed_servers: 3,
            overdue_keys: 7,
            web_problem: "its IPFS gateway is off".to_owned(),
            ..NetworkState::default()
        };
        let all: String = findings("a", &hidden).into_iter().map(|finding| finding.what).collect();
        assert!(!all.contains("can be reached"), "{all}");
        for part in ["Only 3 of the 20", "at least 7 records", "Browsers cannot fetch from a: its IPFS gateway is off"]
        {
            assert!(all.contains(part), "{all}");
        }
    }

    #[test]
    fn the_advice_says_what_to_open_or_forward() {
        let open = NetworkState {
            public: true,
            listening: vec!["0.0.0.0:4011".to_owned()],
            public_addresses: vec!["/ip4/192.0.2.1/tcp/4011".to_owned()],
            reachable: Some(true),
            dht_servers: 20,
            ..NetworkState::default()
        };
        let [public] = &findings("a", &open)[..] else { panic!("one finding") };
        assert!(
            public.what.contains("cluster is public") && public.what.contains("reached from outside at /ip4/192.0.2.1")
        );
        let firewall = NetworkState { reachable: Some(false), ..open };
        assert!(findings("a", &firewall)[1].action.starts_with("Open TCP port 4011"));
        let nat = NetworkState { public_addresses: Vec::new(), ..firewall };
        assert!(findings("a", &nat)[1].action.starts_with("Forward TCP port 4011"));
        let fetching = NetworkState { public: false, reachable: None, dht_servers: 0, ..nat };
        assert_eq!(
            findings("a", &fetching).iter().map(|finding| finding.severity).collect::<Vec<_>>(),
            [Severity::Advice]
        );
    }

    #[test]
    fn a_peer_that_only_fetches_is_told_if_it_cannot_be_dialed() {
        let local = NetworkState { listening: vec!["127.0.0.1:4001".to_owned()], ..NetworkState::default() };
        assert_eq!(findings("a", &local), []);
        assert!(
            on_loopback("a", Path::new("/peer"), &local)
                .unwrap()
                .action
                .contains("/ip4/0.0.0.0/tcp/4001 --config /peer")
        );

        let server = NetworkState {
            listening: vec!["0.0.0.0:4001".to_owned()],
            public_addresses: vec!["/ip4/192.0.2.1/tcp/4001".to_owned()],
            ..local
        };
        assert_eq!((findings("a", &server), on_loopback("a", Path::new("/peer"), &server)), (Vec::new(), None));
        let firewall = NetworkState { reachable: Some(false), ..server };
        assert!(findings("a", &firewall)[0].action.starts_with("Open TCP port 4001"));
    }
}
