//! Detects whether a service of this peer is unreachable for all other members. All functions are pure.
//!
//! The monitors of the other members regularly try to connect to the services of this peer. They send the results in
//! their replies to the pings of this peer, so the results arrive even if no other member can connect to this peer.

use pinfold_common::address::is_loopback;
use pinfold_common::config::{announce_key, listen_key_name};
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::monitor::ConnectionTest;

use crate::text::truncate;

/// The services that accept connections from other peers.
const PEER_SERVICES: [ServiceKind; 3] = [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector];
/// Maximum length, in bytes, of each text in a test result from another member.
const MAX_TEXT_BYTES: usize = 256;

/// What is known about the connections from one other member to this peer.
#[derive(Clone, Copy, Debug)]
pub struct OtherMember<'a> {
    pub info: &'a PeerInfo,
    /// The member's last attempts to connect to the services of this peer. Empty if it has reported none.
    pub connection_tests: &'a [ConnectionTest],
    pub pings: Pings,
}

/// Whether pings from the member arrive. They prove that the member can connect to this peer's monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pings {
    Arrive,
    /// Raft messages from the member arrive, but no ping has ever arrived.
    NeverArrived,
    Unknown,
}

/// Limits the number of test results from another member, and the length of their texts.
pub fn truncate_tests(tests: Vec<ConnectionTest>) -> Vec<ConnectionTest> {
    let shorten = |text| truncate(text, MAX_TEXT_BYTES);
    let tests = tests.into_iter().take(PEER_SERVICES.len()).map(|test| ConnectionTest {
        service: shorten(test.service),
        address: shorten(test.address),
        error: shorten(test.error),
    });
    tests.collect()
}

/// Describes this peer's first unreachable service, or returns `None`. A service is unreachable only if no other member
/// can connect to it, because a single failed connection may be the fault of the other member.
pub fn unreachable(
    own: &PeerInfo,
    others: &[OtherMember<'_>],
    is_running: impl Fn(ServiceKind) -> bool,
) -> Option<String> {
    PEER_SERVICES.into_iter().filter(|service| is_running(*service)).find_map(|service| {
        let address = own.address(service)?;
        let reports: Vec<Result<(), String>> =
            others.iter().filter_map(|other| connects(other, service, address)).collect();
        if reports.iter().any(Result::is_ok) {
            return None;
        }
        let why = reports.into_iter().find_map(Result::err)?;
        Some(format!(
            "no other peer can connect to {service} at {address} ({why}): check {} and {}",
            listen_key_name(service),
            announce_key(service).unwrap_or_default()
        ))
    })
}

/// Whether another member can connect to a service of this peer. `None` if unknown.
fn connects(other: &OtherMember<'_>, service: ServiceKind, address: &str) -> Option<Result<(), String>> {
    let is_about = |test: &&ConnectionTest| test.service == service.name() && test.address == address;
    if let Some(test) = other.connection_tests.iter().find(is_about) {
        return Some(if test.error.is_empty() { Ok(()) } else { Err(test.error.clone()) });
    }
    let name = &other.info.name;
    match (service, other.pings) {
        (ServiceKind::Monitor, Pings::Arrive) => return Some(Ok(())),
        (ServiceKind::Monitor, Pings::NeverArrived) => return Some(Err(format!("no ping from {name} has arrived"))),
        (_, _) => {}
    }
    let is_elsewhere =
        PEER_SERVICES.iter().filter_map(|known| other.info.address(*known)).any(|known| !is_loopback(known));
    (is_loopback(address) && is_elsewhere).then(|| Err(format!("{name} is on another machine")))
}

#[cfg(test)]
mod tests {
    use pinfold_common::PeerId;
    use pinfold_common::model::peerset::PeerState;
    use pinfold_proto::types::ServiceAddresses;

    use super::*;

    fn info(host: &str, connector: &str) -> PeerInfo {
        PeerInfo {
            peer_id: PeerId::random(),
            node_id: 1,
            name: "other".to_owned(),
            addresses: ServiceAddresses {
                consensus: format!("{host}:9096"),
                monitor: format!("{host}:9098"),
                connector: format!("{connector}:9099"),
                gateway: "127.0.0.1:9094".to_owned(),
            },
            multiaddresses: Vec::new(),
            version: String::new(),
            wire_version: String::new(),
            state: PeerState::Healthy,
            voter: true,
            joined_index: 1,
            witness: false,
            machine_name: String::new(),
        }
    }

    fn test_of(address: &str, error: &str) -> ConnectionTest {
        ConnectionTest { service: "ipfs-connector".to_owned(), address: address.to_owned(), error: error.to_owned() }
    }

    #[test]
    fn a_service_that_no_member_can_reach_is_reported() {
        let (own, elsewhere) = (info("10.0.0.1", "10.0.0.1"), info("10.0.0.2", "10.0.0.2"));
        let refused = [test_of("10.0.0.1:9099", "connection refused")];
        let (works, moved) = ([test_of("10.0.0.1:9099", "")], [test_of("10.0.0.9:9099", "connection refused")]);
        let diagnose = |connection_tests: &[&[ConnectionTest]]| {
            let other = |connection_tests| OtherMember { info: &elsewhere, connection_tests, pings: Pings::Arrive };
            let others: Vec<OtherMember<'_>> =
                connection_tests.iter().map(|connection_tests| other(*connection_tests)).collect();
            unreachable(&own, &others, |_| true)
        };
        let why = diagnose(&[&refused, &refused]).unwrap();
        assert!(why.contains("ipfs-connector at 10.0.0.1:9099 (connection refused)"), "{why}");
        assert!(why.contains("services.connector.announce_multiaddress"), "{why}");
        assert_eq!(diagnose(&[&refused, &works]), None);
        assert_eq!(diagnose(&[&moved]), None);
        assert_eq!(diagnose(&[]), None);
        let stopped = OtherMember { info: &elsewhere, connection_tests: &refused, pings: Pings::Arrive };
        assert_eq!(unreachable(&own, &[stopped], |service| service != ServiceKind::Connector), None);
    }

    /// If a peer announces a loopback address, peers on other machines cannot reach it. This is detected even before
    /// they have reported a failed connection.
    #[test]
    fn a_loopback_address_only_works_among_peers_of_one_machine() {
        let own = info("10.0.0.1", "127.0.0.1");
        let (elsewhere, beside) = (info("10.0.0.2", "127.0.0.1"), info("127.0.0.1", "127.0.0.1"));
        let other = |info| OtherMember { info, connection_tests: &[], pings: Pings::Unknown };
        let why = unreachable(&own, &[other(&elsewhere)], |_| true).unwrap();
        assert!(why.contains("services.connector.listen_multiaddress"), "{why}");
        assert_eq!(unreachable(&own, &[other(&beside)], |_| true), None);
    }

    #[test]
    fn a_monitor_is_unreachable_if_no_ping_ever_arrives() {
        let (own, elsewhere) = (info("10.0.0.1", "10.0.0.1"), info("10.0.0.2", "10.0.0.2"));
        let other = |pings| OtherMember { info: &elsewhere, connection_tests: &[], pings };
        let why = unreachable(&own, &[other(Pings::NeverArrived)], |_| true).unwrap();
        assert!(why.contains("services.monitor.listen_multiaddress"), "{why}");
        assert_eq!(unreachable(&own, &[other(Pings::NeverArrived), other(Pings::Arrive)], |_| true), None);
    }
}
