//! Data that the clients and the events share.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use pinfold_common::time::Timestamp;
use pinfold_tests::needs::{self, Need};
use pinfold_tests::swarm::Swarm;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::accounts::add_administrator;
use crate::alerts::Disturbances;
use crate::attempts::SoakError;
use crate::cluster::{Cluster, Member};
use crate::ledger::{Ledger, Names};
use crate::network::Network;
use crate::new_peer::{Kind, SMALL_DISK};
use crate::plan::Plan;
use crate::report::Report;
use crate::site::{self, Version};
use crate::tenants::Tenants;
use crate::{album, health};

/// The zone of the first peer, which never fails.
pub const FIRST_ZONE: &str = "north";
const SECOND_ZONE: &str = "east";
/// The zone with two peers.
pub const LARGE_ZONE: &str = "west";

pub struct World<'a> {
    pub plan: Plan,
    pub report: &'a Report,
    pub cluster: Cluster,
    /// `None` if this machine lacks Kubo.
    pub swarm: Option<Swarm>,
    /// The version that the name of the website must point to.
    pub site: RefCell<Version>,
    pub tenants: Tenants,
    pub names: Names,
    pub ledger: RefCell<Ledger>,
    pub disturbances: RefCell<Disturbances>,
    /// Time at which all peers were ready for the first time. Earlier alerts are ignored, because the start of the
    /// cluster causes them.
    pub ready_since: Timestamp,
    random: RefCell<StdRng>,
    // This field must be dropped after the peers.
    _network: Network,
}

impl<'a> World<'a> {
    /// Starts a cluster of four peers in three zones: three voters and a learner. Its files are in `folder`.
    pub async fn start(plan: Plan, report: &'a Report, folder: &Path) -> Result<World<'a>, SoakError> {
        let network = Network::start();
        report.say(&network.describe());
        let has_kubo = needs::missing(&[Need::Kubo]).is_none();
        if plan.has_kubo_peer && !has_kubo {
            return Err("--kubo-peer needs `ipfs` on the PATH".into());
        }
        let swarm = if has_kubo { Some(Swarm::start(network.own_address()).await) } else { None };
        let cluster = Cluster::new(folder, network.hosts(), swarm.as_ref().map(|swarm| swarm.entrance.clone()))?;
        cluster.add(Kind::Embedded, FIRST_ZONE).await?;
        add_administrator(&cluster).await?;
        let small_disk = if needs::missing(&SMALL_DISK).is_none() { Kind::SmallDisk } else { Kind::DataDisk };
        let fourth = if plan.has_kubo_peer { Kind::Kubo } else { Kind::DataDisk };
        for (kind, zone) in [(small_disk, SECOND_ZONE), (Kind::DataDisk, LARGE_ZONE), (fourth, LARGE_ZONE)] {
            cluster.add(kind, zone).await?;
        }
        health::recovered(&cluster).await?;
        let site = RefCell::new(site::publish(&cluster, plan.seed).await?);
        if !plan.has_kubo_peer {
            album::create(&cluster).await?;
        }
        let tenants = Tenants::create(&cluster, plan.seed).await?;
        let peers: Vec<String> = cluster.members().iter().map(|member| member.describe()).collect();
        report.say(&format!("the cluster is ready: {}", peers.join(", ")));
        Ok(World {
            plan,
            report,
            cluster,
            swarm,
            site,
            tenants,
            names: Names::new(plan.seed),
            ledger: RefCell::default(),
            disturbances: RefCell::default(),
            ready_since: Timestamp::now(),
            random: RefCell::new(StdRng::seed_from_u64(plan.seed)),
            _network: network,
        })
    }

    /// Returns a seed for new content.
    pub fn random(&self) -> u64 {
        self.random.borrow_mut().random()
    }

    /// Chooses a peer for an event.
    pub fn choose(&self, candidates: &[Rc<Member>]) -> Result<Rc<Member>, SoakError> {
        let chosen = candidates.choose(&mut *self.random.borrow_mut()).cloned();
        chosen.ok_or_else(|| "no peer is suitable for this event".into())
    }

    /// Records that an event affects a peer, and which alerts the event may cause.
    pub fn disturb(&self, member: &Member, subjects: &'static [&'static str]) {
        self.disturbances.borrow_mut().begin(member.id(), subjects, Timestamp::now());
    }
}
