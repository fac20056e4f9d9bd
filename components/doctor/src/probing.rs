//! Calls all services of all peers on the spot. [`crate::probes`] explains the answers.

use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use pinfold_common::model::peerset::{PeerInfo, PeerSet};
use pinfold_common::rpc::channel::explain;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::time::Timestamp;
use pinfold_common::{Error, PeerId, Result, address};
use pinfold_proto::process::DescribeCall;
use pinfold_proto::process::process_client::ProcessClient;

use crate::facts::OwnFacts;
use crate::probes::{Answer, AskedPeer, AskedService};
use crate::{Doctor, SERVICES};

/// Timeout of each request.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);
/// Number of requests that measure the round-trip time to a service. The fastest one counts, because a busy machine
/// delays some requests.
const ROUND_TRIPS: usize = 4;
/// Number of peers that are asked at the same time.
const PARALLEL: usize = 32;
/// Environment variable with addresses of a cluster to join.
const BOOTSTRAP_VARIABLE: &str = "PINFOLD_BOOTSTRAP";

/// A peer with the known addresses of its services.
struct Target {
    peer_id: PeerId,
    name: String,
    is_voter: bool,
    addresses: Vec<(ServiceKind, String)>,
}

impl Doctor {
    /// Returns this peer first.
    pub(crate) async fn probe(&self, own: &OwnFacts) -> Result<Vec<AskedPeer>> {
        let local = |service| Ok((service, self.file.local(service)?));
        let addresses = SERVICES.into_iter().map(local).collect::<Result<Vec<_>>>()?;
        let is_voter = own.peerset.get(&own.peer).is_some_and(|row| row.voter);
        let first = Target { peer_id: own.peer, name: own.name.clone(), is_voter, addresses };
        let targets: Vec<Target> = std::iter::once(first).chain(self.targets(&own.peerset)?).collect();
        Ok(stream::iter(targets).map(|target| self.ask_peer(target)).buffered(PARALLEL).collect().await)
    }

    /// Returns the other peers. If there is no peerset, returns the peers whose addresses are configured or were saved.
    fn targets(&self, peerset: &PeerSet) -> Result<Vec<Target>> {
        let own = self.channels.own();
        if !peerset.peers.is_empty() {
            return Ok(peerset.peers.iter().filter(|peer| peer.peer_id != own).map(target).collect());
        }
        let mut texts = self.file.strings("cluster.peer_addresses")?;
        let peerstore = self.file.folder().join(self.file.string("cluster.peerstore_file")?);
        texts.extend(pinfold_common::text::read_to_string(peerstore).unwrap_or_default().lines().map(str::to_owned));
        texts.extend(std::env::var(BOOTSTRAP_VARIABLE).unwrap_or_default().split(',').map(str::to_owned));
        let mut targets: Vec<Target> = Vec::new();
        for text in texts {
            let Ok(known) = address::parse_multiaddr(text.trim()) else { continue };
            let (Some(peer_id), Ok(host_port)) = (address::peer_of(&known), address::host_port(&known)) else {
                continue;
            };
            if peer_id != own && targets.iter().all(|target| target.peer_id != peer_id) {
                let name = host_port.clone();
                let addresses = vec![(ServiceKind::Consensus, host_port)];
                targets.push(Target { peer_id, name, is_voter: false, addresses });
            }
        }
        Ok(targets)
    }

    async fn ask_peer(&self, target: Target) -> AskedPeer {
        let Target { peer_id, name, is_voter, addresses } = target;
        let asked = addresses.into_iter().map(|(service, address)| async move {
            let answer = self.ask_service(service, &peer_id, &address).await;
            AskedService { service, address, answer }
        });
        let services = futures::future::join_all(asked).await;
        AskedPeer { peer_id, name, is_own: peer_id == self.channels.own(), is_voter, services }
    }

    async fn ask_service(&self, service: ServiceKind, peer: &PeerId, address: &str) -> Result<Answer> {
        let mut client = ProcessClient::new(self.channels.to(service, peer, address));
        let mut fastest: Option<Answer> = None;
        for _ in 0..ROUND_TRIPS {
            let started = Instant::now();
            let sent = Timestamp::now();
            let described = match tokio::time::timeout(ANSWER_DEADLINE, client.describe(DescribeCall {})).await {
                Ok(reply) => reply.map_err(explain)?.into_inner(),
                Err(_) => {
                    let why = format!("no reply from {service} at {address} within {ANSWER_DEADLINE:?}");
                    return Err(Error::unavailable(why));
                }
            };
            let round_trip = started.elapsed();
            let clock = Timestamp::from(described.wall_clock.unwrap_or_default());
            let halfway_ns = sent.unix_nanos() + round_trip.as_nanos() as i64 / 2;
            let clock_ahead_ms = (clock.unix_nanos() - halfway_ns) / 1_000_000;
            if fastest.as_ref().is_none_or(|fastest| round_trip < fastest.round_trip) {
                fastest = Some(Answer { round_trip, clock_ahead_ms });
            }
        }
        fastest.ok_or_else(|| Error::internal("no request was sent"))
    }
}

fn target(peer: &PeerInfo) -> Target {
    let addresses =
        SERVICES.into_iter().filter_map(|service| Some((service, peer.address(service)?.to_owned()))).collect();
    Target { peer_id: peer.peer_id, name: peer.display_name(), is_voter: peer.voter, addresses }
}
