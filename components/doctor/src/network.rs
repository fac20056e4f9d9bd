//! Says whether a peer publishes content, and whether other IPFS nodes can reach it.

use std::net::SocketAddr;

use pinfold_proto::connector::NetworkState;

use super::finding::{Finding, Severity, list};

pub fn findings(name: &str, network: &NetworkState) -> Vec<Finding> {
    [publicity(name, network), dht(name, network), reach(name, network)].into_iter().flatten().collect()
}

fn publicity(name: &str, network: &NetworkState) -> Option<Finding> {
    if !network.public {
        return None;
    }
    let audience = if network.private_swarm { "its private swarm" } else { "the IPFS network" };
    let reach = match (network.reachable, network.public_addresses.as_slice()) {
        (Some(true), addresses @ [_, ..]) => format!(" It can be reached from outside at {}.", list(addresses)),
        _ => String::new(),
    };
    Some(Finding::new(
        Severity::Advice,
        "public-cluster",
        format!("The cluster is public: {name} serves and announces the pins of all users on {audience}.{reach}"),
        "Others can keep whatever they have fetched, even after its pin is removed.",
        "Nothing, if you want this. Otherwise, set ipfs.embedded.network to fetch, and restart the peer.",
    ))
}

fn dht(name: &str, network: &NetworkState) -> Option<Finding> {
    if !network.public || network.dht_servers > 0 || network.private_swarm {
        return None;
    }
    Some(Finding::new(
        Severity::Risk,
        "no-dht",
        format!("{name} has not reached any server of the DHT."),
        "It cannot announce content, so other IPFS nodes do not find it.",
        "Allow outgoing TCP connections and DNS requests, and check ipfs.embedded.bootstrap.",
    ))
}

fn reach(name: &str, network: &NetworkState) -> Option<Finding> {
    let sockets = network.listening.iter().filter_map(|text| text.parse::<SocketAddr>().ok());
    let port = sockets.filter(|socket| !socket.ip().is_loopback()).map(|socket| socket.port()).next();
    let has_address = !network.public_addresses.is_empty();
    let is_fine = match (network.public, network.reachable) {
        (true, Some(true)) => has_address,
        (true, _) => false,
        // Such a peer requests no dial-backs, and one on loopback is not meant to be reached.
        (false, reachable) => reachable == Some(true) || has_address || port.is_none(),
    };
    if is_fine || network.private_swarm {
        return None;
    }

    let what = match network.reachable {
        Some(true) => format!("{name} does not know its public address."),
        Some(false) => format!("{name} cannot be reached from outside: other IPFS nodes have tried in vain."),
        None if has_address => format!("It is not known yet whether {name} can be reached from outside."),
        None => format!("{name} has no public address, and no IPFS node has connected to it from outside."),
    };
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
    let (severity, why) = if network.public {
        (Severity::Risk, "Other IPFS nodes can fetch content only from a peer that they can reach.")
    } else {
        (Severity::Advice, "It cannot fetch from IPFS nodes that are behind another NAT. Everything else works.")
    };
    Some(Finding::new(severity, "unreachable", what, why, action))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_says_what_to_open_or_forward() {
        let open = NetworkState {
            public: true,
            listening: vec!["0.0.0.0:4011".to_owned()],
            public_addresses: vec!["/ip4/192.0.2.1/tcp/4011".to_owned()],
            reachable: Some(true),
            dht_servers: 20,
            private_swarm: false,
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
        assert_eq!(findings("a", &NetworkState { listening: vec!["127.0.0.1:4001".to_owned()], ..fetching }), []);
    }
}
