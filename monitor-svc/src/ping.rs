//! The content of a ping. A ping proves that a peer is alive, even if its IPFS node is down. It also reports the state
//! of this node and of the peer's services, and the peer's troubles.

use std::time::{Duration, Instant};

use pinfold_common::address::has_public_host;
use pinfold_common::ids::{peer_from_bytes, shorten};
use pinfold_common::model::metric::PING;
use pinfold_common::security::tls::ServiceKind;
use pinfold_proto::api::Finding;
use pinfold_proto::monitor::{PingDetail, TroubleReport};
use pinfold_proto::types::{IpfsId, Metric};

use crate::clock::Now;
use crate::text::truncate;

/// Limits for the content of a ping. Longer texts and lists are truncated.
const MAX_PEERNAME_BYTES: usize = 256;
const MAX_ADDRESSES: usize = 32;
const MAX_TEXT_BYTES: usize = 256;
const MAX_DEGRADED: usize = 8;
const MAX_UNHEARD: usize = 64;
const MAX_FINDINGS: usize = 24;
const MAX_SENTENCE_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub struct OwnPing {
    metric: Metric,
    detail: PingDetail,
    created_at: Instant,
}

impl OwnPing {
    pub fn new(
        peername: &str,
        ttl: Duration,
        sequence: u64,
        ipfs: &IpfsId,
        degraded: &[ServiceKind],
        now: Now,
    ) -> OwnPing {
        let metric = Metric {
            name: PING.to_owned(),
            value: value(peername, ipfs),
            valid: true,
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            sequence,
            sent_at_ns: now.wall.unix_nanos(),
            ..Metric::default()
        };
        let detail = PingDetail {
            peername: peername.to_owned(),
            ipfs_down: !ipfs.error.is_empty(),
            ipfs: Some(ipfs.clone()),
            degraded: degraded.iter().map(|service| service.name().to_owned()).collect(),
            wall_clock: Some(now.wall.into()),
            troubles: None,
        };
        OwnPing { metric, detail: truncate_detail(detail), created_at: now.instant }
    }

    pub fn with_troubles(mut self, troubles: Option<TroubleReport>) -> OwnPing {
        self.detail.troubles = troubles;
        self
    }

    /// Returns the ping with its remaining TTL and the current wall clock time, or `None` if the ping has expired.
    pub fn to_send(&self, now: Now) -> Option<(Metric, PingDetail)> {
        let age_ms = now.instant.saturating_duration_since(self.created_at).as_millis();
        let ttl_ms = self.metric.ttl_ms.saturating_sub(u64::try_from(age_ms).unwrap_or(u64::MAX));
        let detail = PingDetail { wall_clock: Some(now.wall.into()), ..self.detail.clone() };
        (ttl_ms > 0).then(|| (Metric { ttl_ms, ..self.metric.clone() }, detail))
    }
}

/// Returns the value of the ping metric: JSON in the format of IPFS Cluster, which existing clients parse.
fn value(peername: &str, ipfs: &IpfsId) -> String {
    #[derive(serde::Serialize)]
    struct Value<'a> {
        peer_name: &'a str,
        #[serde(skip_serializing_if = "String::is_empty")]
        ipfs_id: String,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        ipfs_addresses: Vec<&'a str>,
    }
    let ipfs_id = peer_from_bytes(&ipfs.id).map(|peer| peer.to_string()).unwrap_or_default();
    let addresses = ipfs.addresses.iter().map(String::as_str).filter(|address| has_public_host(address));
    let whole = Value { peer_name: peername, ipfs_id, ipfs_addresses: addresses.take(MAX_ADDRESSES / 2).collect() };
    serde_json::to_string(&whole).unwrap_or_default()
}

/// Truncates long texts and lists, because this monitor keeps the last ping of each member in memory.
pub fn truncate_detail(detail: PingDetail) -> PingDetail {
    let ipfs = detail.ipfs.map(truncate_ipfs);
    let mut degraded: Vec<String> = detail.degraded.iter().map(|service| shorten(service)).collect();
    degraded.truncate(MAX_DEGRADED);
    let troubles = detail.troubles.map(truncate_troubles);
    PingDetail { peername: truncate(detail.peername, MAX_PEERNAME_BYTES), ipfs, degraded, troubles, ..detail }
}

pub fn truncate_troubles(report: TroubleReport) -> TroubleReport {
    let findings = report.findings.into_iter().take(MAX_FINDINGS).map(|finding| Finding {
        severity: finding.severity,
        kind: truncate(finding.kind, MAX_TEXT_BYTES),
        what: truncate(finding.what, MAX_SENTENCE_BYTES),
        why: truncate(finding.why, MAX_SENTENCE_BYTES),
        action: truncate(finding.action, MAX_SENTENCE_BYTES),
        command: truncate(finding.command, MAX_SENTENCE_BYTES),
        peer_id: peer_from_bytes(&finding.peer_id).map(|peer| peer.to_bytes()).unwrap_or_default(),
        subject: truncate(finding.subject, MAX_TEXT_BYTES),
    });
    let mut duties = report.duties;
    if let Some(duties) = &mut duties {
        duties.unheard_peers.retain(|peer| peer_from_bytes(peer).is_ok());
        duties.unheard_peers.truncate(MAX_UNHEARD);
    }
    TroubleReport {
        findings: findings.collect(),
        default_copies: truncate(report.default_copies, MAX_TEXT_BYTES),
        duties,
    }
}

pub fn truncate_ipfs(ipfs: IpfsId) -> IpfsId {
    let mut addresses = ipfs.addresses;
    addresses.retain(|address| address.len() <= MAX_TEXT_BYTES);
    addresses.truncate(MAX_ADDRESSES);
    let id = peer_from_bytes(&ipfs.id).map(|peer| peer.to_bytes()).unwrap_or_default();
    IpfsId {
        id,
        addresses,
        agent: truncate(ipfs.agent, MAX_TEXT_BYTES),
        error: truncate(ipfs.error, MAX_TEXT_BYTES),
        notice: truncate(ipfs.notice, MAX_TEXT_BYTES),
        public: ipfs.public,
        cut_off: ipfs.cut_off,
        reachable: ipfs.reachable,
        by_upnp: ipfs.by_upnp,
        by_relay: ipfs.by_relay,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_has_the_format_of_ipfs_cluster_and_only_public_addresses() {
        let peer = "12D3KooWHAxxbkpc2zvJip5314vac55wkTwnGf1jU1Xdn9MPh1jU";
        let id = pinfold_common::ids::parse_peer_id(peer).unwrap().to_bytes();
        let mut ipfs = IpfsId { id, ..IpfsId::default() };
        assert_eq!(value("p1", &ipfs), format!(r#"{{"peer_name":"p1","ipfs_id":"{peer}"}}"#));
        ipfs.addresses =
            ["/ip4/127.0.0.1/tcp/4001", "/ip4/10.0.0.1/tcp/4001", "/ip4/93.184.216.34/tcp/4001", "/ip6/::1/tcp/1"]
                .into_iter()
                .chain(["/ip6/2607:f8b0::1/udp/4001/quic-v1", "/dns4/example.net/tcp/4001", "nonsense"])
                .map(str::to_owned)
                .collect();
        let expected = r#""ipfs_addresses":["/ip4/93.184.216.34/tcp/4001","/ip6/2607:f8b0::1/udp/4001/quic-v1","/dns4/example.net/tcp/4001"]}"#;
        assert!(value("p1", &ipfs).ends_with(expected), "{}", value("p1", &ipfs));
        assert_eq!(value("p1", &IpfsId::default()), r#"{"peer_name":"p1"}"#);
    }

    #[test]
    fn details_are_truncated() {
        let ipfs = IpfsId { id: vec![1; 500], addresses: vec!["/dns4/x".to_owned(); 500], ..IpfsId::default() };
        let long = PingDetail {
            peername: "ä".repeat(500),
            ipfs: Some(ipfs),
            degraded: vec!["x".repeat(500); 50],
            ..PingDetail::default()
        };
        let truncated = truncate_detail(long);
        assert!(truncated.peername.len() <= MAX_PEERNAME_BYTES);
        assert_eq!(truncated.degraded.len(), MAX_DEGRADED);
        let ipfs = truncated.ipfs.unwrap();
        assert_eq!((ipfs.id.len(), ipfs.addresses.len()), (0, MAX_ADDRESSES));
    }
}
