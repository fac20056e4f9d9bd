//! Publishes this peer's metrics to its own monitor-svc: disk space, length of the pin queue, number of pins, tags, and
//! the identity of the IPFS node. Each metric is renewed after half of its TTL. All metrics are published early after a
//! certain number of pins and uploads, and after a restart of monitor-svc.

mod measure;
mod refusal;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::OptionFuture;
use pinfold_common::backoff::Backoff;
use pinfold_common::model::peerset::PeersHandle;
use pinfold_common::rpc::audience::MemberStatus;
use pinfold_common::rpc::channel::{Channels, call};
use pinfold_common::rpc::monitor_starts::monitor_starts;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{PeerId, Result};
use pinfold_proto::monitor::PublishCall;
use pinfold_proto::monitor::monitor_client::MonitorClient;
use pinfold_proto::types::{IpfsId, Metric};
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::health::Health;
use crate::node::IpfsNode;
use crate::tracker::store::Store;
use crate::trigger::Trigger;

/// Timeout of a request to monitor-svc.
const PUBLISH_DEADLINE: Duration = Duration::from_secs(5);
/// Delay after the first failed publication. The delay doubles with each further failure.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum delay after a failed publication.
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// Delay after a failed measurement, limited to a quarter of the TTL.
const MEASURE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The value that the disk informer publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskMetric {
    Freespace,
    Reposize,
}

/// What an informer measures.
#[derive(Clone, Debug, PartialEq)]
pub enum Informer {
    Disk {
        kind: DiskMetric,
        /// Share of used space (above 0, at most 1) beyond which the peer gets no new pins.
        watermark: f64,
    },
    PinQueue {
        bucket: u64,
    },
    Tags(BTreeMap<String, String>),
    /// The number of pins on this peer.
    NumPin,
}

/// An informer and the lifetime of its metrics.
#[derive(Clone, Debug, PartialEq)]
pub struct ScheduledInformer {
    pub informer: Informer,
    pub ttl: Duration,
}

pub struct Publisher {
    pub own: PeerId,
    pub channels: Channels,
    /// Address (host:port) of this peer's monitor-svc.
    pub monitor: String,
    pub informers: Vec<ScheduledInformer>,
    pub peers: PeersHandle,
    pub node: Arc<dyn IpfsNode>,
    pub health: Health,
    pub store: Store,
    pub trigger: Trigger,
}

impl Publisher {
    pub async fn run(self, shutdown: Shutdown) {
        shutdown.race(self.publish_repeatedly()).await;
    }

    async fn publish_repeatedly(&self) {
        // Metrics attract pins and uploads. Until the peerset has arrived, this service knows no peer to fetch from.
        let mut view = self.peers.subscribe();
        let _ = view.wait_for(|view| view.peerset.member_status(&self.own) != MemberStatus::Unknown).await;
        let mut health = self.health.subscribe();
        // Wait for the first probe, so that the node is not reported as down at the start. The wait never fails,
        // because `self.health` owns the sender.
        let _ = health.wait_for(|state| state.up.is_some()).await;
        let mut due = vec![Instant::now(); self.informers.len()];
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut publish_identity = true;
        let mut starts = monitor_starts(self.channel());
        loop {
            let ipfs = without_local_addresses(health.borrow_and_update().to_proto());
            let (metrics, next) = self.measure(&due).await;
            let published =
                if metrics.is_empty() && !publish_identity { Ok(()) } else { self.publish(metrics, ipfs).await };
            match published {
                Ok(()) => {
                    due = next;
                    publish_identity = false;
                    backoff.reset();
                }
                Err(error) => {
                    // monitor-svc may also have lost the earlier metrics. Publish all of them again.
                    tracing::debug!(%error, "failed to publish metrics; retrying");
                    due = vec![Instant::now(); due.len()];
                    publish_identity = true;
                    tokio::time::sleep(backoff.pause()).await;
                    continue;
                }
            }
            let wait_until = due.iter().copied().min();
            tokio::select! {
                Some(()) = OptionFuture::from(wait_until.map(tokio::time::sleep_until)) => {}
                _ = starts.next() => {
                    due = vec![Instant::now(); due.len()];
                    publish_identity = true;
                }
                () = self.trigger.fired.notified() => due = vec![Instant::now(); due.len()],
                changed = health.changed() => {
                    // This is always true, because `self.health` owns the sender.
                    if changed.is_ok() {
                        due = vec![Instant::now(); due.len()];
                        publish_identity = true;
                    }
                }
            }
        }
    }

    /// Measures the informers that are due. Returns their metrics, and when each informer is due next.
    async fn measure(&self, due: &[Instant]) -> (Vec<Metric>, Vec<Instant>) {
        let now = Instant::now();
        let mut metrics = Vec::new();
        let mut next = due.to_vec();
        for (scheduled, next) in self.informers.iter().zip(&mut next).filter(|(_, next)| **next <= now) {
            *next = match measure::metrics(&scheduled.informer, self.node.as_ref(), &self.health, &self.store).await {
                Some(measured) => {
                    metrics.extend(measured.into_iter().map(|metric| Metric {
                        peer: self.own.to_bytes(),
                        ttl_ms: scheduled.ttl.as_millis() as u64,
                        ..metric
                    }));
                    now + scheduled.ttl / 2
                }
                None => now + (scheduled.ttl / 4).min(MEASURE_RETRY_DELAY),
            };
        }
        (metrics, next)
    }

    fn channel(&self) -> Channel {
        self.channels.to(ServiceKind::Monitor, &self.own, &self.monitor)
    }

    async fn publish(&self, metrics: Vec<Metric>, ipfs: IpfsId) -> Result<()> {
        let request = PublishCall { service: ServiceKind::Connector.name().to_owned(), metrics, ipfs: Some(ipfs) };
        call("publish metrics", PUBLISH_DEADLINE, MonitorClient::new(self.channel()).publish(request)).await.map(drop)
    }
}

/// Removes addresses that other hosts cannot reach. Private addresses are kept, because peers may be in the same
/// private network.
fn without_local_addresses(mut ipfs: IpfsId) -> IpfsId {
    ipfs.addresses.retain(|text| text.parse::<multiaddr::Multiaddr>().is_ok_and(|address| is_routable(&address)));
    ipfs
}

fn is_routable(address: &multiaddr::Multiaddr) -> bool {
    use multiaddr::Protocol;
    match address.iter().next() {
        Some(Protocol::Ip4(ip)) => {
            !(ip.is_loopback() || ip.is_unspecified() || ip.is_link_local() || ip.is_multicast() || ip.is_broadcast())
        }
        Some(Protocol::Ip6(ip)) => {
            !(ip.is_loopback() || ip.is_unspecified() || ip.is_unicast_link_local() || ip.is_multicast())
        }
        Some(Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_) | Protocol::Dnsaddr(_)) => true,
        Some(_) | None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_every_nth_event_fires_the_trigger() {
        let trigger = Trigger::every(3);
        let fired = || futures::FutureExt::now_or_never(trigger.fired.notified()).is_some();
        trigger.hit();
        trigger.hit();
        assert!(!fired());
        trigger.hit();
        assert!(fired());
        let off = Trigger::every(0);
        off.hit();
        assert!(futures::FutureExt::now_or_never(off.fired.notified()).is_none());
    }

    #[test]
    fn local_addresses_are_not_published() {
        for (address, expected) in [
            ("/ip4/127.0.0.1/tcp/4001", false),
            ("/ip4/10.1.2.3/tcp/4001", true),
            ("/ip4/169.254.1.1/tcp/4001", false),
            ("/ip6/::1/tcp/4001", false),
            ("/ip6/2001:db8::1/tcp/4001", true),
            ("/dns4/ipfs.example/tcp/4001", true),
        ] {
            assert_eq!(is_routable(&address.parse().unwrap()), expected, "{address}");
        }
    }
}
