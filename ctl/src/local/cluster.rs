//! Runs several peers on loopback addresses, with all data in one folder. Used by `ctl up` and the tests.

use std::fs::File as LockFile;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::address;
use pinfold_common::config::{Args, FILE_NAME, File, Overrides, write_new};
use pinfold_common::files::create_private_folder;
use pinfold_common::program::optional_port::{IPFS_GATEWAY, IPFS_PROXY, PINNING_API};
use pinfold_common::security::identity::{IDENTITY_FILE, Identity};
use pinfold_common::security::tls::{ClusterSecret, ServiceKind};
use serde_json::json;

use super::network::{self, Exposure, Network};
use super::peer::Peer;
use super::ports::{Ports, check_port};
use super::service::{MessageHandler, Service};
use super::{LocalError, Programs, Result, as_kubo, kubo};

/// Interval between checks for peers that were removed from the cluster.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The type of IPFS node that the peers use.
#[derive(Clone, Debug)]
pub enum Ipfs {
    /// Nodes inside ipfs-connector. They fetch content from each other, and from these gateways if no peer has it.
    Embedded { gateways: Vec<String> },
    /// Like `Embedded`, but the nodes have the default routers, and take this part in the public IPFS network.
    EmbeddedOnline(Network),
    /// One Kubo daemon per peer, started together with the cluster.
    StartKubo,
    /// Kubo daemons that already run, one per peer, as multiaddresses of their RPC APIs.
    RunningKubo(Vec<String>),
}

impl Ipfs {
    /// Parses `embedded`, `kubo`, or `kubo=<multiaddress or URL>,…`.
    pub fn parse(text: &str, peers: u16, offline: bool, network: Option<Network>) -> Result<Ipfs> {
        if network.is_some() && text != "embedded" {
            return Err(LocalError::new("--network is only for embedded nodes; Kubo has its own settings"));
        }
        match text.split_once('=') {
            None if text == "embedded" && offline => Ok(Ipfs::Embedded { gateways: Vec::new() }),
            None if text == "embedded" => Ok(Ipfs::EmbeddedOnline(network.unwrap_or(Network::Fetch))),
            None if text == "kubo" => Ok(Ipfs::StartKubo),
            Some(("kubo", list)) => {
                let addresses: Vec<String> = list.split(',').map(kubo_address).collect::<Result<_>>()?;
                if addresses.len() != usize::from(peers) {
                    return Err(LocalError::new(format!(
                        "--ipfs: {} Kubo addresses for {peers} peers: one per peer is required",
                        addresses.len()
                    )));
                }
                Ok(Ipfs::RunningKubo(addresses))
            }
            _ => Err(LocalError::new(format!(
                "--ipfs {text}: must be embedded, kubo, or kubo=<address>,… with one address per peer"
            ))),
        }
    }
}

/// Parses a multiaddress, or converts `http://host:port` to one.
fn kubo_address(text: &str) -> Result<String> {
    if text.starts_with('/') {
        return Ok(address::parse_multiaddr(text)?.to_string());
    }
    let rest = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    Ok(address::multiaddr_of(rest)?.to_string())
}

#[derive(Clone)]
pub struct Options {
    pub folder: PathBuf,
    pub peers: u16,
    pub ipfs: Ipfs,
    /// Whether new peers stand in for Kubo.
    pub as_kubo: bool,
    pub replication: Option<u16>,
    pub ports: PortPlan,
    pub programs: Programs,
    /// Additional keys of service.json for new peers.
    pub settings: Overrides,
}

#[derive(Clone, Debug)]
pub enum PortPlan {
    /// The default ports plus an offset. An existing cluster keeps its offset.
    Offset(u16),
    /// Unused ports. They are chosen when a peer's folder is created, and stored in its configuration.
    Free,
}

/// A running cluster. Dropping it kills its processes.
pub struct Cluster {
    pub options: Options,
    pub peers: Vec<Peer>,
    pub kubos: Vec<Service>,
    _lock: LockFile,
}

impl Cluster {
    /// Creates the folders of new peers and starts all peers. On the first start, the first peer creates the cluster
    /// and the others join it.
    pub async fn start(options: Options, on_message: MessageHandler) -> Result<Cluster> {
        let folder = &options.folder;
        std::fs::create_dir_all(folder).map_err(|error| {
            LocalError::new(format!("{} cannot be created: {error}; choose another with --folder", folder.display()))
        })?;
        let lock = lock(folder)?;
        let folders: Vec<PathBuf> = (0..options.peers).map(|index| folder.join(format!("peer{index}"))).collect();
        let secret = secret(&folder.join("peer0"))?;
        let plan = check_ports(&options, &folders)?;
        for (index, peer_folder) in (0..options.peers).zip(&folders) {
            prepare(&options, &plan, index, peer_folder, &secret, &on_message)?;
        }
        let kubos = start_kubos(&options, &folders, &on_message).await?;
        let mut peers: Vec<Peer> = Vec::new();
        for (index, peer_folder) in folders.iter().enumerate() {
            // Peers that are already members ignore the bootstrap address.
            let bootstrap: Vec<String> =
                peers.first().map(|first| first.bootstrap_address.clone()).into_iter().collect();
            let on_message = on_message.clone();
            let named: MessageHandler =
                Arc::new(move |service, message| on_message(&format!("peer {index}: {service}"), message));
            peers.push(Peer::start(peer_folder, &options.programs, &bootstrap, named)?);
        }
        Ok(Cluster { options, peers, kubos, _lock: lock })
    }

    pub async fn wait_ready(&self, deadline: Duration, mut watch: impl FnMut(usize, &str)) -> Result<()> {
        for (index, peer) in self.peers.iter().enumerate() {
            peer.wait_ready(deadline, |reason| watch(index, reason)).await?;
        }
        Ok(())
    }

    /// Watches for peers that were removed from the cluster, and stops their remaining services. Never returns.
    pub async fn stop_removed_peers(&self) {
        loop {
            for peer in self.peers.iter().filter(|peer| peer.is_removed()) {
                peer.stop().await;
            }
            tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
        }
    }

    /// Stops all peers cleanly and in parallel, then the Kubo daemons.
    pub async fn stop(&self) {
        futures::future::join_all(self.peers.iter().map(Peer::stop)).await;
        futures::future::join_all(self.kubos.iter().map(Service::stop)).await;
    }
}

fn lock(folder: &Path) -> Result<LockFile> {
    let path = folder.join("lock");
    let failed = |error: std::io::Error| LocalError::new(format!("{}: {error}", path.display()));
    let file = LockFile::options().create(true).append(true).open(&path).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(LocalError::new(format!(
            "a cluster is already running in {}: stop it with Ctrl-C in its terminal, or choose another --folder",
            folder.display()
        ))),
        Err(std::fs::TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Reads the current cluster secret from the configuration of the first peer, or generates one on the first start.
fn secret(first_peer: &Path) -> Result<ClusterSecret> {
    if !first_peer.join(FILE_NAME).is_file() {
        return Ok(ClusterSecret::generate());
    }
    let args = Args { folder: Some(first_peer.to_owned()), ..Args::default() };
    Ok(File::load(&args)?.secret()?)
}

/// Checks that the ports of all peers are free, before any folder is created. Returns the plan for the ports of new
/// peers.
fn check_ports(options: &Options, folders: &[PathBuf]) -> Result<PortPlan> {
    let PortPlan::Offset(requested) = options.ports else { return Ok(PortPlan::Free) };
    let found = (0..options.peers).zip(folders).map(|(index, folder)| existing_offset(index, folder));
    let offsets: Vec<Option<u16>> = found.collect::<Result<_>>()?;
    let offset = match offsets.first().copied().flatten() {
        None => requested,
        Some(existing) if requested == 0 || requested == existing => existing,
        Some(_) => {
            return Err(LocalError::new(format!(
                "the cluster in {} keeps its ports: to use --port-offset {requested}, choose another --folder",
                options.folder.display()
            )));
        }
    };
    for ((index, existing), folder) in (0..options.peers).zip(offsets).zip(folders) {
        let ports = Ports::of(index, existing.unwrap_or(offset))?;
        ports.check_free_except(index, &unnamed_ports(&ports, folder)?)?;
    }
    Ok(PortPlan::Offset(offset))
}

/// Returns the ports that an existing peer does not use, because its configuration is older than they are.
fn unnamed_ports(ports: &Ports, folder: &Path) -> Result<Vec<u16>> {
    if !folder.join(FILE_NAME).is_file() {
        return Ok(Vec::new());
    }
    let file = File::load(&Args { folder: Some(folder.to_owned()), ..Args::default() })?;
    let optional = [(IPFS_GATEWAY, ports.ipfs_gateway), (IPFS_PROXY, ports.ipfs_proxy), (PINNING_API, ports.pinning)];
    Ok(optional.into_iter().filter(|(key, _)| !file.is_present(key)).map(|(_, port)| port).collect())
}

/// Returns the offset with which the ports of an existing peer were chosen. `None` for a new peer.
fn existing_offset(index: u16, folder: &Path) -> Result<Option<u16>> {
    if !folder.join(FILE_NAME).is_file() {
        return Ok(None);
    }
    let file = File::load(&Args { folder: Some(folder.to_owned()), ..Args::default() })?;
    // People change the ports of the APIs, but hardly ever the port of the consensus service.
    let consensus = address::host_port(&file.listen(ServiceKind::Consensus)?)?;
    let port = consensus.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let default = Ports::of(index, 0)?.consensus;
    Ok(port.and_then(|port| port.checked_sub(default)))
}

/// Creates the peer's folder if it does not exist.
fn prepare(
    options: &Options,
    plan: &PortPlan,
    index: u16,
    folder: &Path,
    secret: &ClusterSecret,
    on_message: &MessageHandler,
) -> Result<()> {
    if folder.join(FILE_NAME).is_file() {
        return Ok(());
    }
    let ports = match *plan {
        PortPlan::Offset(offset) => Ports::of(index, offset)?,
        PortPlan::Free => Ports::free().map_err(|error| LocalError::new(format!("cannot find free ports: {error}")))?,
    };
    create_private_folder(folder)
        .map_err(|error| LocalError::new(format!("{} cannot be created: {error}", folder.display())))?;
    let copies = options.replication.unwrap_or(options.peers.min(2));
    let mut keys: Overrides = vec![
        ("cluster.peername", json!(format!("peer{index}"))),
        ("cluster.secret", json!(secret.to_hex())),
        ("cluster.replication_factor_min", json!(copies)),
        ("cluster.replication_factor_max", json!(copies)),
        ("cluster.monitor_ping_interval", json!("2s")),
        ("ipfs_connector.ipfshttp.connect_swarms_delay", json!("1s")),
        // Write logs to files, because the logs of several peers would flood the terminal.
        ("logging.folder", json!("logs")),
        // Retry sooner than by default, because first attempts often fail while the other peers are still starting.
        ("pin_tracker.stateless.first_retry_delay", json!("1s")),
    ];
    keys.push(("ipfs.embedded.collect_automatically", json!(true)));
    keys.push(("api.refuse_forwarded_changes", json!(true)));
    keys.extend(addresses(&ports));
    match &options.ipfs {
        Ipfs::Embedded { gateways } => {
            keys.push(("ipfs.backend", json!("embedded")));
            keys.extend(network::offline());
            keys.push(network::listen(ports.kubo_swarm, Exposure::Loopback));
            keys.push(("ipfs.embedded.gateways", json!(gateways)));
        }
        Ipfs::EmbeddedOnline(choice) => {
            let port = if *choice == Network::Off { ports.kubo_swarm } else { network::free_port(ports.kubo_swarm) };
            // Like Kubo, a peer in its place lets nodes behind NAT dial back.
            let is_open = *choice == Network::Public || (*choice == Network::Fetch && options.as_kubo);
            let exposure = if is_open { Exposure::AllInterfaces } else { Exposure::Loopback };
            keys.extend([("ipfs.backend", json!("embedded")), choice.setting(), network::listen(port, exposure)]);
            keys.extend(network::ways_in());
        }
        Ipfs::StartKubo => {
            let address = format!("/ip4/127.0.0.1/tcp/{}", ports.kubo_rpc);
            keys.push(("ipfs_connector.ipfshttp.node_multiaddress", json!(address)));
            let swarm = format!("{} {}\n", ports.kubo_rpc, ports.kubo_swarm);
            std::fs::write(folder.join("kubo.ports"), swarm)
                .map_err(|error| LocalError::new(format!("cannot write kubo.ports: {error}")))?;
        }
        Ipfs::RunningKubo(list) => {
            keys.push(("ipfs_connector.ipfshttp.node_multiaddress", json!(list[usize::from(index)])));
        }
    }
    if options.as_kubo {
        let mut settings = as_kubo::settings(&ports);
        if check_port(index, ports.kubo_rpc).is_err() {
            settings.retain(|(key, _)| *key != IPFS_PROXY);
            on_message(&format!("peer {index}"), &as_kubo::port_in_use(&ports, folder));
        }
        keys.extend(settings);
    }
    keys.extend(options.settings.iter().cloned());
    if !folder.join(IDENTITY_FILE).is_file() {
        Identity::generate().save(folder)?;
    }
    write_new(folder, keys)?;
    Ok(())
}

/// Returns the settings for a peer that listens on loopback addresses.
pub fn addresses(ports: &Ports) -> Overrides {
    let tcp = |port: u16| json!(format!("/ip4/127.0.0.1/tcp/{port}"));
    vec![
        ("services.consensus.listen_multiaddress", tcp(ports.consensus)),
        ("services.monitor.listen_multiaddress", tcp(ports.monitor)),
        ("services.connector.listen_multiaddress", tcp(ports.connector)),
        ("api.restapi.http_listen_multiaddress", tcp(ports.gateway)),
        ("api.pinsvcapi.http_listen_multiaddress", tcp(ports.pinning)),
        ("api.ipfsproxy.http_listen_multiaddress", tcp(ports.ipfs_proxy)),
        ("ipfs.gateway.http_listen_multiaddress", tcp(ports.ipfs_gateway)),
        ("observations.metrics.prometheus_endpoint", tcp(ports.metrics[0])),
        ("services.monitor.metrics_multiaddress", tcp(ports.metrics[1])),
        ("services.connector.metrics_multiaddress", tcp(ports.metrics[2])),
        ("services.gateway.metrics_multiaddress", tcp(ports.metrics[3])),
    ]
}

async fn start_kubos(options: &Options, folders: &[PathBuf], on_message: &MessageHandler) -> Result<Vec<Service>> {
    let mut kubos = Vec::new();
    if !matches!(options.ipfs, Ipfs::StartKubo) {
        return Ok(kubos);
    }
    let program = kubo::program()?;
    for (index, folder) in folders.iter().enumerate() {
        let ports = std::fs::read_to_string(folder.join("kubo.ports")).map_err(|_| {
            LocalError::new(format!("{} was created without Kubo: choose another --folder", folder.display()))
        })?;
        let mut ports = ports.split_whitespace().filter_map(|port| port.parse::<u16>().ok());
        let (Some(rpc_port), Some(swarm_port)) = (ports.next(), ports.next()) else {
            return Err(LocalError::new(format!("{} is damaged", folder.join("kubo.ports").display())));
        };
        let repo = folder.join("kubo");
        let file = File::load(&Args { folder: Some(folder.clone()), ..Args::default() })?;
        // Kubo's gateway uses the address that is configured for the gateway of an embedded node. It stays off
        // if there is none, because the default is the same for all peers.
        let gateway = if file.is_present(IPFS_GATEWAY) && file.ipfs_gateway()?.is_none() {
            file.strings(IPFS_GATEWAY)?
        } else {
            Vec::new()
        };
        let is_new = !repo.exists();
        kubo::init(&program, &repo, &kubo::Addresses { rpc_port, swarm_port, gateway }).await?;
        if is_new {
            kubo::disable_key_cache(&program, &repo).await?;
        }
        let logs = folder.join("logs");
        std::fs::create_dir_all(&logs).map_err(|error| LocalError::new(format!("{}: {error}", logs.display())))?;
        let spec = kubo::process_spec(&format!("peer {index}: kubo"), &program, &repo, logs.join("kubo.log"));
        kubos.push(Service::start(spec, on_message.clone()));
    }
    Ok(kubos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ipfs_argument_needs_one_kubo_address_per_peer() {
        assert!(
            matches!(Ipfs::parse("embedded", 3, true, None).unwrap(), Ipfs::Embedded { gateways } if gateways.is_empty())
        );
        assert!(matches!(Ipfs::parse("embedded", 3, false, None).unwrap(), Ipfs::EmbeddedOnline(Network::Fetch)));
        assert!(matches!(Ipfs::parse("kubo", 3, false, None).unwrap(), Ipfs::StartKubo));
        let Ipfs::RunningKubo(list) =
            Ipfs::parse("kubo=/ip4/127.0.0.1/tcp/5001,http://127.0.0.1:5002/", 2, false, None).unwrap()
        else {
            panic!()
        };
        assert_eq!(list, ["/ip4/127.0.0.1/tcp/5001", "/ip4/127.0.0.1/tcp/5002"]);
        assert!(Ipfs::parse("kubo=/ip4/127.0.0.1/tcp/5001", 2, false, None).is_err());
        assert!(Ipfs::parse("nonsense", 2, false, None).is_err());
    }

    #[test]
    fn the_port_offset_of_an_existing_peer_is_found_even_if_its_api_has_another_port() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(existing_offset(1, folder.path()).unwrap(), None);
        let mut settings = addresses(&Ports::of(1, 3000).unwrap());
        settings.push(("api.restapi.http_listen_multiaddress", json!("/ip4/127.0.0.1/tcp/9200")));
        write_new(folder.path(), settings).unwrap();
        assert_eq!(existing_offset(1, folder.path()).unwrap(), Some(3000));
    }
}
