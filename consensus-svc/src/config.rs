//! The configuration of this service: `consensus.raft`, `services.consensus`, `repin`, `backup`, and some keys of
//! `cluster`. Every error message names the invalid key.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::address::{host_port, multiaddr_of, parse_multiaddr, peer_of};
use pinfold_common::config::File;
use pinfold_common::ids::parse_peer_id;
use pinfold_common::model::factors::Factors;
use pinfold_common::program::used_disk;
use pinfold_common::rpc::channel::Hints;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind};
use pinfold_common::{Error, PeerId, Result, VERSION};
use pinfold_proto::{WIRE_VERSION, types};

use crate::raft::{MIN_TIMER, RaftConfig};

/// Maximum length of a peer's name and version.
pub const MAX_NAME_BYTES: usize = 256;
/// Upper limit of [`RepinConfig::contact_fresh`], which is normally two ping intervals.
const CONTACT_FRESH: Duration = Duration::from_secs(10);

/// Allowed values for the maximum number of log entries in one message to a follower.
const APPEND_ENTRIES_LIMITS: std::ops::RangeInclusive<u64> = 1..=4096;
/// Allowed values of `max_voters`. Even numbers are refused: 4 voters tolerate no more failures than 3.
const VOTER_LIMITS: std::ops::RangeInclusive<u64> = 1..=15;

/// A known address of a peer's consensus service, from the configuration or from the `peerstore` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownPeer {
    pub peer_id: PeerId,
    pub host_port: String,
}

/// The part of the configuration that all offline commands need.
#[derive(Clone, Debug)]
pub struct OfflineConfig {
    /// The peer's folder.
    pub folder: PathBuf,
    /// `consensus.raft.data_folder`, by default `<folder>/raft`.
    pub raft: PathBuf,
    /// Maximum number of `raft.old.N` folders to keep.
    pub backups_rotate: u64,
}

impl OfflineConfig {
    pub fn of(file: &File) -> Result<OfflineConfig> {
        let folder = file.folder().to_owned();
        let raft = match file.string("consensus.raft.data_folder")? {
            name if name.is_empty() => folder.join("raft"),
            name => folder.join(name),
        };
        Ok(OfflineConfig { folder, raft, backups_rotate: at_least_one(file, "consensus.raft.backups_rotate")? })
    }
}

#[derive(Clone, Debug)]
pub struct Config {
    /// The peer's folder.
    pub folder: PathBuf,
    /// `consensus.raft.data_folder`, by default `<folder>/raft`.
    pub raft_folder: PathBuf,
    pub peerstore: PathBuf,
    pub backups_rotate: u64,
    pub identity: Identity,
    pub secret: ClusterSecret,
    /// The name that this peer announces.
    pub name: String,
    /// `cluster.machine`, which may be empty.
    pub machine: String,
    /// The wire version of this build. Tests use other versions.
    pub wire_version: String,
    pub addresses: types::ServiceAddresses,
    pub multiaddresses: Vec<String>,
    /// The services whose announced host is a guess, each with the wildcard address on which it listens.
    pub guessed: Vec<(ServiceKind, SocketAddr)>,
    /// Tells this process from a clone of it. Never 0.
    pub instance: u64,
    pub own_monitor: String,
    pub own_connector: String,
    /// The members through which this peer joins a cluster, in the order in which they are tried: those of
    /// `--bootstrap`, or else those of `cluster.bootstrap`. Empty: this peer does not join a cluster.
    pub bootstrap: Vec<KnownPeer>,
    /// `cluster.other_peers`, as host:port.
    pub other_peers: Vec<String>,
    /// The peers that create a cluster together, including this one. Empty: this peer creates a cluster alone.
    pub init_peerset: Vec<PeerId>,
    /// Addresses from `cluster.peer_addresses` and the `peerstore` file. They may be out of date.
    pub known_peers: Vec<KnownPeer>,
    pub wait_for_leader: Duration,
    pub commit_retries: u64,
    pub commit_retry_delay: Duration,
    pub factors: Factors,
    /// Maximum time to leave the cluster on shutdown. `None`: stay a member.
    pub leave_on_shutdown: Option<Duration>,
    /// Refuse all writes.
    pub follower_mode: bool,
    /// Whether this peer stores no content.
    pub is_witness: bool,
    /// Whether this peer stores content, and does so in Kubo.
    pub stores_in_kubo: bool,
    /// Whether an embedded node has used one of the data disks.
    pub has_used_disk: bool,
    pub raft: RaftConfig,
    /// Maximum number of voters. Further members are learners.
    pub max_voters: usize,
    pub repin: RepinConfig,
    pub backup: StateBackupConfig,
}

/// Settings of automatic re-replication. Only those of the leader have an effect.
#[derive(Clone, Debug, PartialEq)]
pub struct RepinConfig {
    /// Time after which a failed peer is marked as away and its pins are moved to other peers.
    pub grace: Duration,
    /// A peer counts as running if Raft has received a message from it within this time.
    pub contact_fresh: Duration,
    /// Time after which the copies on a stopped IPFS node no longer count. Zero: they always count.
    pub ipfs_down_after: Duration,
    pub pins_per_second: u32,
    /// 0: no limit.
    pub bytes_per_second: u64,
    /// Maximum number of unconfirmed pins on one peer. These are pins that were moved to the peer, but whose content
    /// the peer has not confirmed yet.
    pub max_unconfirmed_per_peer: u64,
    /// Maximum total size of a peer's unconfirmed pins in bytes, estimated from the mean size of a pin.
    pub max_unconfirmed_bytes_per_peer: u64,
    /// Re-pinning stops when at least this fraction of the members is marked as away.
    pub stop_fraction: f64,
    /// Name of the tag that holds a peer's failure domain.
    pub failure_domain: String,
    /// Whether `cluster.disable_repinning` or `cluster.follower_mode` disables re-pinning.
    pub is_disabled: bool,
}

/// Settings of the section `backup`.
#[derive(Clone, Debug)]
pub struct StateBackupConfig {
    pub folder: PathBuf,
    /// Interval between automatic backups. Zero: no automatic backups.
    pub interval: Duration,
    /// Number of automatic backups to keep. Also the maximum number of backups made with `ctl backup create`.
    pub keep: usize,
}

impl Config {
    /// Reads the configuration. `bootstrap` has the values of the flag `--bootstrap`.
    pub fn from_file(file: &File, bootstrap: &[String]) -> Result<Config> {
        let identity = Identity::load(file.folder())?;
        Config::with_identity(file, bootstrap, identity)
    }

    /// Reads the configuration, except for the identity. Used by tests.
    pub fn with_identity(file: &File, bootstrap: &[String], identity: Identity) -> Result<Config> {
        let own = identity.peer_id;
        let OfflineConfig { folder, raft: raft_folder, backups_rotate } = OfflineConfig::of(file)?;
        let peerstore = folder.join(file.string("cluster.peerstore_file")?);
        let consensus = file.announce(ServiceKind::Consensus)?;
        let announced = multiaddr_of(&consensus)?;
        let addresses = types::ServiceAddresses {
            consensus,
            monitor: file.announce(ServiceKind::Monitor)?,
            connector: file.announce(ServiceKind::Connector)?,
            gateway: file.announce(ServiceKind::Gateway)?,
        };
        let mut known_peers = known_peers(&file.strings("cluster.peer_addresses")?)
            .map_err(|error| error.context("cluster.peer_addresses"))?;
        known_peers.extend(read_peerstore(&peerstore));
        known_peers.retain(|peer| peer.peer_id != own);
        let mut guessed = Vec::new();
        for service in [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector, ServiceKind::Gateway] {
            guessed.extend(file.guessed(service)?.map(|listening| (service, listening)));
        }
        let other_peers = file.multiaddrs("cluster.other_peers")?.iter().map(host_port).collect::<Result<_>>();
        Ok(Config {
            guessed,
            instance: rand::random::<u64>().max(1),
            own_connector: file.local(ServiceKind::Connector)?,
            other_peers: other_peers.map_err(|error| error.context("cluster.other_peers"))?,
            raft_folder,
            peerstore,
            backups_rotate,
            secret: file.secret()?,
            name: short_name("cluster.peername", file.peername()?)?,
            machine: short_name("cluster.machine", file.string("cluster.machine")?.trim().to_owned())?,
            wire_version: WIRE_VERSION.to_owned(),
            own_monitor: file.local(ServiceKind::Monitor)?,
            addresses,
            multiaddresses: vec![format!("{announced}/p2p/{own}")],
            bootstrap: bootstrap_peers(file, bootstrap, &own)?,
            init_peerset: init_peerset(file, own)?,
            known_peers,
            wait_for_leader: file.positive_duration("consensus.raft.wait_for_leader_timeout")?,
            commit_retries: file.uint("consensus.raft.commit_retries")?,
            commit_retry_delay: file.positive_duration("consensus.raft.commit_retry_delay")?,
            factors: Factors::configured(file)?,
            leave_on_shutdown: match file.bool("cluster.leave_on_shutdown")? {
                true => Some(file.positive_duration("cluster.leave_timeout")?),
                false => None,
            },
            follower_mode: file.bool("cluster.follower_mode")?,
            is_witness: file.bool("cluster.witness")?,
            has_used_disk: used_disk::is_used(file)?,
            stores_in_kubo: file.string("ipfs.backend")? == "kubo" && !file.bool("cluster.witness")?,
            raft: raft_config(file)?,
            repin: repin_config(file)?,
            backup: StateBackupConfig {
                folder: folder.join(file.string("backup.folder")?),
                interval: file.duration("backup.interval")?,
                keep: usize::try_from(at_least_one(file, "backup.keep")?).unwrap_or(usize::MAX),
            },
            max_voters: max_voters(file)?,
            folder,
            identity,
        })
    }

    /// The address that this peer announces for consensus-svc, if it is a guess.
    pub fn guessed_ip(&self) -> Option<IpAddr> {
        let is_guessed = self.guessed.iter().any(|(service, _)| *service == ServiceKind::Consensus);
        self.addresses.consensus.parse::<SocketAddr>().ok().filter(|_| is_guessed).map(|address| address.ip())
    }

    /// Whether the services with guessed addresses accept connections at this one.
    pub fn can_announce(&self, ip: IpAddr) -> bool {
        !ip.is_loopback() && self.guessed.iter().all(|(_, listening)| ip.is_ipv4() || listening.is_ipv6())
    }

    /// This configuration with another guess.
    pub fn at(&self, ip: Option<IpAddr>) -> Config {
        let mut config = self.clone();
        let Some(ip) = ip else { return config };
        for (service, listening) in &self.guessed {
            let announced = match service {
                ServiceKind::Consensus => &mut config.addresses.consensus,
                ServiceKind::Monitor => &mut config.addresses.monitor,
                ServiceKind::Connector => &mut config.addresses.connector,
                ServiceKind::Gateway | ServiceKind::Ctl => &mut config.addresses.gateway,
            };
            *announced = SocketAddr::new(ip, listening.port()).to_string();
        }
        if let Ok(announced) = multiaddr_of(&config.addresses.consensus) {
            config.multiaddresses = vec![format!("{announced}/p2p/{}", config.identity.peer_id)];
        }
        config
    }

    /// Returns all known addresses of each peer. They are tried if a peer does not answer at its regular address.
    pub fn hints(&self) -> Hints {
        let mut hints: HashMap<PeerId, Vec<String>> = HashMap::new();
        for known in &self.known_peers {
            hints.entry(known.peer_id).or_default().push(known.host_port.clone());
        }
        Arc::new(hints)
    }

    /// What this peer announces about itself, as a row of the peerset.
    pub fn own_row(&self) -> types::Peer {
        types::Peer {
            peer_id: self.identity.peer_id.to_bytes(),
            name: self.name.clone(),
            addresses: Some(self.addresses.clone()),
            multiaddresses: self.multiaddresses.clone(),
            version: VERSION.to_owned(),
            wire_version: self.wire_version.clone(),
            witness: self.is_witness,
            machine: self.machine.clone(),
            ..types::Peer::default()
        }
    }
}

/// Fails if a name is too long for the peerset.
fn short_name(key: &str, name: String) -> Result<String> {
    if name.len() > MAX_NAME_BYTES {
        return Err(Error::invalid(format!("{key}: {} bytes long, at most {MAX_NAME_BYTES} allowed", name.len())));
    }
    Ok(name)
}

fn at_least_one(file: &File, key: &str) -> Result<u64> {
    match file.uint(key)? {
        0 => Err(Error::invalid(format!("{key}: must be greater than 0"))),
        number => Ok(number),
    }
}

fn within(file: &File, key: &str, range: std::ops::RangeInclusive<u64>) -> Result<u64> {
    let number = file.uint(key)?;
    if range.contains(&number) {
        return Ok(number);
    }
    Err(Error::invalid(format!("{key}: {number} is not between {} and {}", range.start(), range.end())))
}

fn max_voters(file: &File) -> Result<usize> {
    let key = "consensus.raft.max_voters";
    match within(file, key, VOTER_LIMITS)? {
        even if even % 2 == 0 => Err(Error::invalid(format!(
            "{key}: {even} is even: use an odd number, because {even} voters tolerate no more failures than {}",
            even - 1
        ))),
        odd => Ok(odd as usize),
    }
}

/// Reads the timers and limits of Raft. Absent keys get the defaults of [`RaftConfig`].
fn raft_config(file: &File) -> Result<RaftConfig> {
    let timer = |key: &str| match file.duration(key)? {
        duration if duration < MIN_TIMER => {
            Err(Error::invalid(format!("{key}: {duration:?} is shorter than the minimum of {MIN_TIMER:?}")))
        }
        duration => Ok(duration),
    };
    let heartbeat_key = "consensus.raft.heartbeat_timeout";
    let election_key = "consensus.raft.election_timeout";
    let defaults = RaftConfig::default();
    // As in IPFS Cluster, the configured time is how long a follower waits for a heartbeat. The leader therefore sends
    // heartbeats twice as often.
    let heartbeat_interval = match file.is_present(heartbeat_key) {
        true => (timer(heartbeat_key)? / 2).max(MIN_TIMER),
        false => defaults.heartbeat_interval,
    };
    let (election_timeout_min, election_timeout_max) = match file.is_present(election_key) {
        true => (timer(election_key)?, timer(election_key)? * 2),
        false if file.is_present(heartbeat_key) => (heartbeat_interval * 3, heartbeat_interval * 9 / 2),
        false => (defaults.election_timeout_min, defaults.election_timeout_max),
    };
    if election_timeout_min < heartbeat_interval * 2 {
        return Err(Error::invalid(format!(
            "{election_key}: {election_timeout_min:?} is shorter than {heartbeat_key}: followers would start elections \
             against a healthy leader"
        )));
    }
    let config = RaftConfig {
        heartbeat_interval,
        election_timeout_min,
        election_timeout_max,
        follows_round_trips: !file.is_present(heartbeat_key) && !file.is_present(election_key),
        max_append_entries: within(file, "consensus.raft.max_append_entries", APPEND_ENTRIES_LIMITS)?,
        snapshot_threshold: at_least_one(file, "consensus.raft.snapshot_threshold")?,
        snapshot_interval: timer("consensus.raft.snapshot_interval")?,
        trailing_logs: at_least_one(file, "consensus.raft.trailing_logs")?,
        network_timeout: file.positive_duration("consensus.raft.network_timeout")?,
        ..defaults
    };
    config.validate()?;
    Ok(config)
}

fn repin_config(file: &File) -> Result<RepinConfig> {
    let rate_key = "repin.pins_per_second";
    let pins_per_second = u32::try_from(at_least_one(file, rate_key)?);
    let stop_key = "repin.stop_fraction";
    let stop_fraction = file.number(stop_key)?;
    if !(stop_fraction > 0.0 && stop_fraction <= 1.0) {
        return Err(Error::invalid(format!("{stop_key}: must be greater than 0 and at most 1, not {stop_fraction}")));
    }
    Ok(RepinConfig {
        grace: file.duration("repin.grace")?,
        contact_fresh: CONTACT_FRESH.min(2 * file.positive_duration("cluster.monitor_ping_interval")?),
        ipfs_down_after: file.duration("repin.ipfs_down_after")?,
        pins_per_second: pins_per_second.map_err(|_| Error::invalid(format!("{rate_key}: out of range")))?,
        bytes_per_second: file.uint("repin.bytes_per_second")?,
        max_unconfirmed_per_peer: at_least_one(file, "repin.max_unconfirmed_per_peer")?,
        max_unconfirmed_bytes_per_peer: at_least_one(file, "repin.max_unconfirmed_bytes_per_peer")?,
        stop_fraction,
        failure_domain: file.string("repin.failure_domain")?,
        is_disabled: file.bool("cluster.disable_repinning")? || file.bool("cluster.follower_mode")?,
    })
}

/// Returns the listed peers and this peer, sorted. Unlike in IPFS Cluster, an invalid peer ID is an error, because
/// peers with different lists would create different clusters.
fn init_peerset(file: &File, own: PeerId) -> Result<Vec<PeerId>> {
    let key = "consensus.raft.init_peerset";
    let texts = file.strings(key)?;
    let mut peers: Vec<PeerId> =
        texts.iter().map(|text| parse_peer_id(text)).collect::<Result<_>>().map_err(|error| error.context(key))?;
    if peers.is_empty() {
        return Ok(peers);
    }
    peers.push(own);
    peers.sort();
    peers.dedup();
    Ok(peers)
}

pub fn known_peers(texts: &[String]) -> Result<Vec<KnownPeer>> {
    texts.iter().map(|text| known_peer(text)).collect()
}

fn known_peer(text: &str) -> Result<KnownPeer> {
    let address = parse_multiaddr(text.trim())?;
    let peer_id =
        peer_of(&address).ok_or_else(|| Error::invalid(format!("{address}: does not end in /p2p/<peer ID>")))?;
    Ok(KnownPeer { peer_id, host_port: host_port(&address)? })
}

/// Returns the peers in the values of `--bootstrap`, or else those in `cluster.bootstrap`. Each value of the flag is a
/// comma-separated list, as in IPFS Cluster. Ignores this peer's own address.
fn bootstrap_peers(file: &File, lists: &[String], own: &PeerId) -> Result<Vec<KnownPeer>> {
    let mut source = "--bootstrap";
    pinfold_common::arguments::check_names_cluster(source, lists, file.folder())?;
    let mut texts = Vec::new();
    texts.extend(lists.iter().flat_map(|list| list.split(',')).map(|text| text.trim().to_owned()));
    texts.retain(|text| !text.is_empty());
    if texts.is_empty() {
        source = "cluster.bootstrap";
        texts = file.strings(source)?;
    }
    let mut peers = known_peers(&texts).map_err(|error| error.context(source))?;
    let given = peers.len();
    peers.retain(|peer| peer.peer_id != *own);
    if peers.is_empty() && given > 0 {
        tracing::info!("{source} names only this peer: there is no cluster to join");
    }
    Ok(peers)
}

/// Reads the peerstore. Skips invalid lines, as IPFS Cluster does, because the addresses are only hints.
fn read_peerstore(path: &std::path::Path) -> Vec<KnownPeer> {
    let Ok(text) = pinfold_common::text::read_to_string(path) else { return Vec::new() };
    text.lines().filter_map(|line| known_peer(line).ok()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PEER: &str = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";

    fn file() -> File {
        File::defaults().with("cluster.secret", json!(ClusterSecret::generate().to_hex()))
    }

    fn config(file: &File) -> Result<Config> {
        Config::with_identity(file, &[], Identity::generate())
    }

    /// A setting that is absent keeps its default. If timeouts contradict each other, the error names the setting.
    // guarantees: C6
    #[test]
    fn raft_timeouts_are_converted_and_contradictory_ones_refused() {
        let (raft, defaults) = (config(&file()).unwrap().raft, RaftConfig::default());
        assert_eq!(raft.heartbeat_interval, defaults.heartbeat_interval);
        assert_eq!(
            (raft.election_timeout_min, raft.election_timeout_max),
            (defaults.election_timeout_min, defaults.election_timeout_max)
        );
        let wan = file()
            .with("consensus.raft.heartbeat_timeout", json!("1s"))
            .with("consensus.raft.election_timeout", json!("2s"));
        let raft = config(&wan).unwrap().raft;
        assert_eq!(raft.heartbeat_interval, Duration::from_millis(500));
        assert_eq!(
            (raft.election_timeout_min, raft.election_timeout_max),
            (Duration::from_secs(2), Duration::from_secs(4))
        );
        let upside_down = file()
            .with("consensus.raft.heartbeat_timeout", json!("10s"))
            .with("consensus.raft.election_timeout", json!("1s"));
        assert!(config(&upside_down).unwrap_err().message.contains("consensus.raft.election_timeout"));
        let tiny = file().with("consensus.raft.heartbeat_timeout", json!("1ms"));
        assert!(config(&tiny).unwrap_err().message.contains("consensus.raft.heartbeat_timeout"));
    }

    // guarantees: F4
    #[test]
    fn the_maximum_number_of_voters_must_be_odd() {
        assert_eq!(config(&file()).unwrap().max_voters, 7);
        let even = config(&file().with("consensus.raft.max_voters", json!(4))).unwrap_err();
        assert!(even.message.starts_with("consensus.raft.max_voters: 4 is even"), "{even}");
        assert!(config(&file().with("consensus.raft.max_voters", json!(17))).is_err());
    }

    #[test]
    fn default_factors_of_zero_mean_everywhere_and_wrong_ones_are_refused() {
        let unset =
            file().with("cluster.replication_factor_min", json!(0)).with("cluster.replication_factor_max", json!(0));
        assert_eq!(config(&unset).unwrap().factors, Factors { min: -1, max: -1 });
        let wrong =
            file().with("cluster.replication_factor_min", json!(3)).with("cluster.replication_factor_max", json!(2));
        assert_eq!(config(&wrong).unwrap_err().message, "cluster.replication_factor_min is larger than max");
    }

    #[test]
    fn address_lists_are_parsed_as_in_ipfs_cluster() {
        let identity = Identity::generate();
        let own = identity.peer_id;
        let lists = [format!(" /ip4/127.0.0.1/tcp/9096/p2p/{PEER} , /dns4/b/tcp/1/p2p/{own}")];
        let config = Config::with_identity(&file(), &lists, identity.clone()).unwrap();
        let peer_id = parse_peer_id(PEER).unwrap();
        assert_eq!(config.bootstrap, vec![KnownPeer { peer_id, host_port: "127.0.0.1:9096".into() }]);
        let nameless = Config::with_identity(&file(), &["/ip4/127.0.0.1/tcp/9096".into()], identity.clone());
        assert!(nameless.unwrap_err().message.starts_with("--bootstrap: "));
        let founders = file().with("consensus.raft.init_peerset", json!([PEER, PEER]));
        let config = Config::with_identity(&founders, &[], identity).unwrap();
        assert_eq!(config.init_peerset.len(), 2);
        assert!(config.init_peerset.is_sorted());
    }
}
