//! Resolves the names in addresses. The owner of a name can make it point anywhere, so each result is checked.

use std::net::{SocketAddr, ToSocketAddrs as _};

use hickory_resolver::proto::rr::RData;
use multiaddr::Multiaddr;
use pinfold_base::PeerId;
use pinfold_base::address::peer_of;
use tokio::sync::Semaphore;

use super::Trust;
use super::address::{Route, Target, Transport};
use crate::dns::Dns;

/// Limits for one address. The TXT records of a name can contain further names.
const MAX_LOOK_UPS: usize = 8;
const MAX_SOCKETS: usize = 4;

/// Maximum number of threads that wait for the resolver of the system.
const MAX_THREADS: usize = 16;

#[derive(Default)]
pub struct Resolver(Dns);

impl Resolver {
    /// Returns the permitted sockets at which `peer` is said to listen, each with its transport.
    pub async fn sockets(&self, route: Route, peer: PeerId, trust: Trust) -> Vec<(SocketAddr, Transport)> {
        let mut routes = vec![route];
        let mut found = Vec::new();
        for _ in 0..MAX_LOOK_UPS {
            let Some(Route { target, transport, .. }) = routes.pop() else { break };
            let sockets = match target {
                Target::Ip(ip, port) => vec![SocketAddr::new(ip, port)],
                Target::Name(name, port) => ask_system(name, port).await.unwrap_or_default(),
                Target::Dnsaddr(name) => {
                    routes.extend(routes_in(&self.texts(&name).await, peer));
                    continue;
                }
            };
            found.extend(sockets.into_iter().map(|socket| (socket, transport.clone())));
        }
        found.retain(|(socket, _)| trust.permits(socket.ip()));
        found.sort_by_key(|(_, transport)| *transport != Transport::Tcp);
        found.truncate(MAX_SOCKETS);
        found
    }

    async fn texts(&self, name: &str) -> Vec<String> {
        let Ok(dns) = self.0.resolver() else { return Vec::new() };
        let Ok(found) = dns.txt_lookup(format!("_dnsaddr.{name}.")).await else { return Vec::new() };
        let texts = found.answers().iter().filter_map(|record| match &record.data {
            RData::TXT(text) => String::from_utf8(text.txt_data.concat()).ok(),
            _ => None,
        });
        texts.collect()
    }
}

/// The look-up keeps its thread even if the caller gives up, and the block store needs these threads too.
async fn ask_system(name: String, port: u16) -> Option<Vec<SocketAddr>> {
    static THREADS: Semaphore = Semaphore::const_new(MAX_THREADS);
    let permit = THREADS.acquire().await.ok()?;
    let look_up = move || {
        let _permit = permit;
        Some((name, port).to_socket_addrs().ok()?.collect())
    };
    tokio::task::spawn_blocking(look_up).await.ok()?
}

fn routes_in(records: &[String], peer: PeerId) -> Vec<Route> {
    let addresses = records.iter().filter_map(|record| record.strip_prefix("dnsaddr=")?.parse::<Multiaddr>().ok());
    let routes = addresses.filter(|address| peer_of(address) == Some(peer)).filter_map(|address| Route::of(&address));
    routes.filter(|route| route.relay.is_none()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txt_records_lead_to_the_addresses_of_the_wanted_node() {
        let (peer, other) = (PeerId::random(), PeerId::random());
        let records = [
            format!("dnsaddr=/dnsaddr/one.example/p2p/{peer}"),
            format!("dnsaddr=/dns/two.example/tcp/4001/p2p/{peer}"),
            format!("dnsaddr=/dns/two.example/udp/4001/quic-v1/p2p/{peer}"),
            format!("dnsaddr=/dns/three.example/tcp/4001/p2p/{other}"),
            "v=spf1".to_owned(),
        ];
        let expected = [Target::Dnsaddr("one.example".to_owned()), Target::Name("two.example".to_owned(), 4001)];
        let targets: Vec<Target> = routes_in(&records, peer).into_iter().map(|route| route.target).collect();
        assert_eq!(targets, expected);
    }

    #[tokio::test]
    async fn a_name_that_points_to_a_private_address_needs_trust() {
        let (resolver, target) =
            (Resolver::default(), Route::of(&"/dns4/localhost/tcp/80/ws".parse().unwrap()).unwrap());
        assert!(resolver.sockets(target.clone(), PeerId::random(), Trust::OnlyPublic).await.is_empty());
        assert!(!resolver.sockets(target, PeerId::random(), Trust::AlsoPrivate).await.is_empty());
    }
}
