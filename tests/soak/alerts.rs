//! Finds false alerts. An alert about a peer is justified only if an event that can cause it was affecting the peer at
//! that time.

use std::time::Duration;

use pinfold_common::time::Timestamp;

/// Alerts that are justified if the services of a peer were killed or have just been started.
pub const SERVICES: &[&str] = &["ping", "flapping", "ipfs", "metric", "consensus-svc", "ipfs-connector", "api-gateway"];
/// Alerts that are justified if the IPFS node of a peer is down.
pub const IPFS_NODE: &[&str] = &["ipfs", "metric"];
/// Alerts that are justified if the IPFS node of a peer has reached its storage limit.
pub const STORAGE: &[&str] = &["full"];
/// Alerts that are justified if the file system of a peer is full. Its services may stop in this case.
pub const DISK: &[&str] = &["full", "ipfs", "metric", "consensus-svc", "ipfs-connector", "api-gateway"];

/// The alert about the leader that is justified if half of the peers are away, because repairs then stop.
pub const REPAIRS: &[&str] = &["repin"];
/// Alerts are still justified for this time after an event, because monitors check the peers only periodically.
const DELAY: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
struct Disturbance {
    peer: Vec<u8>,
    subjects: &'static [&'static str],
    since: Timestamp,
    /// `None` while the event continues.
    until: Option<Timestamp>,
}

/// All disturbances so far.
#[derive(Debug, Default)]
pub struct Disturbances(Vec<Disturbance>);

impl Disturbances {
    pub fn begin(&mut self, peer: Vec<u8>, subjects: &'static [&'static str], since: Timestamp) {
        self.0.push(Disturbance { peer, subjects, since: since.truncated(), until: None });
    }

    /// Call this function when the cluster has recovered.
    pub fn end_all(&mut self, now: Timestamp) {
        for disturbance in self.0.iter_mut().filter(|disturbance| disturbance.until.is_none()) {
            disturbance.until = now.checked_add(DELAY);
        }
    }

    /// Whether some event justifies this alert.
    pub fn explain(&self, peer: &[u8], subject: &str, at: Timestamp) -> bool {
        // A subject such as "metric freespace" also contains the name of the metric.
        let subject = subject.split(' ').next().unwrap_or_default();
        self.0.iter().any(|disturbance| {
            disturbance.peer == peer
                && disturbance.subjects.contains(&subject)
                && disturbance.since <= at
                && disturbance.until.is_none_or(|until| at <= until)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_is_right_only_for_a_disturbed_peer_and_during_the_event() {
        let mut disturbances = Disturbances::default();
        let at = Timestamp::from_seconds;
        disturbances.begin(vec![1], IPFS_NODE, at(100));
        assert!(disturbances.explain(&[1], "metric freespace", at(100)));
        assert!(disturbances.explain(&[1], "ipfs", at(900)), "the event is not over");
        disturbances.end_all(at(200));
        let delay = DELAY.as_secs() as i64;
        assert!(disturbances.explain(&[1], "ipfs", at(200 + delay)));
        for (peer, subject, time) in [(2, "ipfs", 150), (1, "ping", 150), (1, "ipfs", 99), (1, "ipfs", 201 + delay)] {
            assert!(!disturbances.explain(&[peer], subject, at(time)), "{peer} {subject} {time}");
        }
    }
}
