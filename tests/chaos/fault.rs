//! Starts and ends faults in a cluster. Before a fault ends, its effect is verified, because a fault without any effect
//! would prove nothing.

use std::collections::BTreeSet;

use ctl::local::service::State;
use pinfold_proto::consensus::status_reply::Role;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TIMEOUT;
use pinfold_tests::needs::{self, Need};
use pinfold_tests::process::is_stopped;
use rustix::process::Signal;
use tokio::task::JoinHandle;

use crate::cluster::ChaosCluster;
use crate::network::Direction;
use crate::scenarios::EXIT_DISK;
use crate::trace::{Attached, Effect, Point, Trace};

/// Which peer a fault affects. The peer is chosen when the fault is injected, because the leader may change until then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetRole {
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Sends SIGKILL to consensus-svc. It is restarted only when the fault ends.
    Kill(TargetRole),
    /// Sends SIGKILL to all processes of two peers, one of which is the leader.
    KillTwoPeers,
    /// Sends SIGSTOP to consensus-svc, and SIGCONT when the fault ends.
    Pause(TargetRole),
    /// Drops packets between the peer and all other peers.
    Isolate(TargetRole, Direction),
    /// Drops packets between the peer and one follower. Both can still reach all other peers.
    CutPair(TargetRole),
    /// Makes one system call of this kind fail in each thread of consensus-svc.
    DiskError(TargetRole, &'static str, Effect),
}

/// A fault that is in effect.
pub struct ActiveFault {
    pub fault: Fault,
    /// The affected peers.
    pub victims: Vec<usize>,
    effect: Injection,
}

enum Injection {
    Killed {
        pids: Vec<u32>,
    },
    Paused {
        pid: u32,
    },
    /// Packets are dropped by firewall rules in the network namespace of the first affected peer.
    Dropping,
    DiskError {
        trace: Trace,
        attached: Box<Attached>,
        died: JoinHandle<String>,
        _log: tempfile::NamedTempFile,
    },
}

impl Fault {
    /// Description for the report.
    pub fn kind(&self) -> String {
        match self {
            Fault::Kill(role) => format!("kill -9 of the {}", role.name()),
            Fault::KillTwoPeers => "kill -9 of two peers".to_owned(),
            Fault::Pause(role) => format!("SIGSTOP of the {}", role.name()),
            Fault::Isolate(role, Direction::Both) => format!("{} isolated", role.name()),
            Fault::Isolate(role, Direction::In) => format!("{} receives nothing", role.name()),
            Fault::Isolate(role, Direction::Out) => format!("{} sends nothing", role.name()),
            Fault::CutPair(role) => format!("{} cut from one follower", role.name()),
            Fault::DiskError(role, call, effect) => format!("{} at the {}'s {call}", effect.name(), role.name()),
        }
    }

    /// Programs and permissions that this fault requires.
    pub fn needs(&self) -> &'static [Need] {
        match self {
            Fault::Kill(_) | Fault::KillTwoPeers | Fault::Pause(_) => &[],
            Fault::Isolate(..) | Fault::CutPair(_) => &crate::cluster::NAMESPACES,
            Fault::DiskError(..) => &[Need::Strace],
        }
    }

    pub fn drops_packets(&self) -> bool {
        matches!(self, Fault::Isolate(..) | Fault::CutPair(_))
    }

    pub fn is_possible(&self) -> bool {
        needs::are_met(self.needs())
    }

    /// Injects the fault into a peer that is not in `busy`. Returns `None` if there is no suitable peer.
    pub async fn inject(self, cluster: &ChaosCluster, busy: &BTreeSet<usize>) -> Option<ActiveFault> {
        let active = match self {
            Fault::Kill(role) => {
                let victim = pick(cluster, role, busy).await?;
                let service = cluster.consensus(victim);
                let pids = service.pid().into_iter().collect();
                service.kill().await;
                ActiveFault { fault: self, victims: vec![victim], effect: Injection::Killed { pids } }
            }
            Fault::KillTwoPeers => {
                let leader = pick(cluster, TargetRole::Leader, busy).await?;
                let second = cluster.others(leader).into_iter().find(|peer| !busy.contains(peer))?;
                let victims = vec![leader, second];
                let services = victims.iter().flat_map(|peer| cluster.peers[*peer].services());
                let pids = services.filter_map(ctl::local::service::Service::pid).collect();
                futures::future::join_all(victims.iter().map(|peer| cluster.peers[*peer].kill())).await;
                ActiveFault { fault: self, victims, effect: Injection::Killed { pids } }
            }
            Fault::Pause(role) => {
                let victim = pick(cluster, role, busy).await?;
                let service = cluster.consensus(victim);
                let pid = service.pid().expect("the process runs");
                service.signal(Signal::STOP).unwrap_or_else(|error| panic!("{error}"));
                ActiveFault { fault: self, victims: vec![victim], effect: Injection::Paused { pid } }
            }
            Fault::Isolate(role, direction) => {
                let victim = pick(cluster, role, busy).await?;
                network(cluster).drop_packets(victim, &cluster.others(victim), direction);
                ActiveFault { fault: self, victims: vec![victim], effect: Injection::Dropping }
            }
            Fault::CutPair(role) => {
                let victim = pick(cluster, role, busy).await?;
                let leader = leading(cluster).await;
                let other = cluster.others(victim).into_iter().find(|peer| Some(*peer) != leader)?;
                network(cluster).drop_packets(victim, &[other], Direction::Both);
                ActiveFault { fault: self, victims: vec![victim, other], effect: Injection::Dropping }
            }
            Fault::DiskError(role, call, effect) => {
                disk_error(self, cluster, pick(cluster, role, busy).await?, call, effect).await
            }
        };
        Some(active)
    }
}

impl TargetRole {
    const fn name(self) -> &'static str {
        match self {
            TargetRole::Leader => "leader",
            TargetRole::Follower => "follower",
        }
    }
}

fn network(cluster: &ChaosCluster) -> &crate::network::Network {
    cluster.network.as_ref().expect("network faults need a cluster in namespaces")
}

/// Returns the leader with the highest term among the peers that respond.
async fn leading(cluster: &ChaosCluster) -> Option<usize> {
    let statuses = futures::future::join_all(cluster.all().into_iter().map(|peer| cluster.status(peer))).await;
    let leaders = statuses.into_iter().enumerate().filter_map(|(peer, status)| {
        let status = status.filter(|status| status.role() == Role::Leader)?;
        Some((status.term, peer))
    });
    leaders.max().map(|(_, peer)| peer)
}

async fn pick(cluster: &ChaosCluster, role: TargetRole, busy: &BTreeSet<usize>) -> Option<usize> {
    let leader = leading(cluster).await;
    let free: Vec<usize> = cluster.all().into_iter().filter(|peer| !busy.contains(peer)).collect();
    match role {
        TargetRole::Leader => leader.filter(|leader| free.contains(leader)).or_else(|| free.first().copied()),
        TargetRole::Follower => free.iter().copied().find(|peer| Some(*peer) != leader),
    }
}

async fn disk_error(fault: Fault, cluster: &ChaosCluster, victim: usize, call: &str, effect: Effect) -> ActiveFault {
    let service = cluster.consensus(victim);
    let log = tempfile::NamedTempFile::new().expect("a temporary file");
    let point = Point { call: call.to_owned(), nth: 1 };
    let trace = Trace::inject(&point, effect, log.path().to_owned());
    let mut states = service.subscribe();
    let pid = service.pid().expect("the process runs");
    let died = tokio::spawn(async move {
        loop {
            if let State::BackingOff { why } = states.borrow_and_update().clone() {
                return why;
            }
            if states.changed().await.is_err() {
                return "its supervisor has ended".to_owned();
            }
        }
    });
    let attached = trace.attach(pid).await;
    ActiveFault {
        fault,
        victims: vec![victim],
        effect: Injection::DiskError { trace, attached: Box::new(attached), died, _log: log },
    }
}

impl ActiveFault {
    /// Verifies that the fault took effect, and ends it. The supervisor restarts processes that have exited.
    pub async fn prove_and_heal(self, cluster: &ChaosCluster) {
        let kind = self.fault.kind();
        match self.effect {
            Injection::Killed { pids } => {
                assert!(!pids.is_empty(), "{kind}: there was no process to kill");
                for pid in pids {
                    assert!(
                        !std::path::Path::new(&format!("/proc/{pid}")).exists(),
                        "{kind}: process {pid} is still running"
                    );
                }
                for victim in &self.victims {
                    cluster.peers[*victim].resume().await;
                }
            }
            Injection::Paused { pid } => {
                assert!(is_stopped(pid), "{kind}: process {pid} is not stopped");
                let service = cluster.consensus(self.victims[0]);
                service.signal(Signal::CONT).unwrap_or_else(|error| panic!("{error}"));
            }
            Injection::Dropping => {
                let at = self.victims[0];
                // Wait until the firewall has dropped a packet. This does not take long, because peers send pings even
                // without requests.
                eventually(&format!("{kind}: a dropped packet"), || async {
                    (progress(network(cluster).dropped(at)) > 0).then_some(())
                })
                .await;
                network(cluster).restore(at);
            }
            Injection::DiskError { trace, attached, died, _log } => {
                let died = tokio::time::timeout(TIMEOUT, died).await;
                let why = died
                    .unwrap_or_else(|_| panic!("{kind}: the process is still running"))
                    .expect("the watcher does not panic");
                assert!(trace.injected() > 0, "{kind}: strace injected no error");
                assert!(why.contains(&format!("exited with code {EXIT_DISK}")), "{kind}: unexpected end: {why}");
                attached.detach().await;
            }
        }
    }
}
