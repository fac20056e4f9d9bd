//! Creates and starts peers in the same way as operators do, with `ctl init`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use ctl::local::cluster::addresses;
use ctl::local::kubo;
use ctl::local::network::{self, Exposure, Network};
use ctl::local::peer::Peer;
use ctl::local::ports::Ports;
use ctl::local::service::{MessageHandler, Service};
use pinfold_common::config::Overrides;
use pinfold_common::files::create_private_folder;
use pinfold_common::security::invitation::Invitation;
use pinfold_tests::clock::ShiftableClocks;
use pinfold_tests::cluster::{TIMEOUT, programs};
use pinfold_tests::hosted::{self, HostedPrograms};
use pinfold_tests::loop_disk::LoopDisk;
use pinfold_tests::needs::Need;
use pinfold_tests::swarm::Entrance;
use pinfold_tests::wan::Host;
use serde_json::json;
use tokio::process::Command;

use crate::attempts::SoakError;
use crate::messages::Messages;

/// The certificate of all APIs and its key. Both files are in the folder of the run.
pub const CERTIFICATE: &str = "api.pem";
pub const KEY: &str = "api.key";
const SWARM_KEY: &str = "swarm.key";
/// What a machine must provide for a peer with [`Kind::SmallDisk`].
pub const SMALL_DISK: [Need; 3] = [Need::Root, Need::LoopDevice, Need::Mkfs];
/// Name of the folder with the logs of a peer. It is not inside the peer's own folder.
const LOGS: &str = "logs";
/// Name of the mount point for the blocks of a peer with [`Kind::DataDisk`]. It is beside the peer's own folder.
const DATA: &str = "data";
/// Size of the small disk. With the databases of a busy peer, 15 percent of the disk must still be free. Otherwise, the
/// peer counts as full and gets no new pins.
const DISK_MIB: u64 = 3072;
/// Storage limit of an embedded node.
const STORAGE_BYTES: u64 = 512 << 20;
/// Storage limit of the Kubo node. It is lower than that of an embedded node, so that the Kubo node gets fewer pins.
/// Kubo needs more CPU time for each pin.
const KUBO_STORAGE: &str = "256MB";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// With an embedded IPFS node.
    Embedded,
    /// With an embedded IPFS node whose blocks are outside of the peer's folder.
    DataDisk,
    /// With an embedded IPFS node. All its files except for the logs are on a small disk, which no other peer uses.
    SmallDisk,
    /// With a Kubo daemon.
    Kubo,
}

impl Kind {
    /// Whether events can change the clock of such a peer. Reading that clock takes longer.
    pub fn has_own_clock(self) -> bool {
        matches!(self, Kind::DataDisk | Kind::SmallDisk)
    }
}

/// Where a peer is, and what it can reach.
#[derive(Clone, Copy, Default)]
pub struct Place<'a> {
    pub zone: Option<&'a str>,
    /// `None` is loopback.
    pub host: Option<&'a Host>,
    /// `None` if the IPFS node knows only those of its cluster.
    pub swarm: Option<&'a Entrance>,
}

/// A peer that has not been started yet.
pub struct NewPeer {
    pub folder: PathBuf,
    pub disk: Option<Arc<LoopDisk>>,
    pub kubo: Option<Service>,
    pub wrappers: Wrappers,
}

/// The scripts that start the services of a peer on its host and with its clock. They must live as long as the peer.
pub struct Wrappers {
    programs: ctl::local::Programs,
    _clocks: Option<ShiftableClocks>,
    _hosted: Option<HostedPrograms>,
}

impl Wrappers {
    fn new(kind: Kind, place: Place<'_>) -> Wrappers {
        let clocks = kind.has_own_clock().then(ShiftableClocks::compile);
        let inner = clocks.as_ref().map_or_else(programs, ShiftableClocks::programs);
        let hosted = place.host.map(|_| HostedPrograms::wrap(&inner));
        let programs = hosted.as_ref().map_or(inner, HostedPrograms::programs);
        Wrappers { programs, _clocks: clocks, _hosted: hosted }
    }

    pub fn start(&self, folder: &Path, name: &str, messages: &Messages) -> Result<Peer, SoakError> {
        Ok(Peer::start(folder, &self.programs, &[], messages.of(name))?)
    }
}

/// The mount point for the blocks of the peer in `folder`, if it has [`Kind::DataDisk`].
pub fn mount_point(folder: &Path) -> PathBuf {
    folder.with_file_name(DATA)
}

/// Creates the configuration of a peer. All files of the run are in `root`. Without an invitation, the peer creates a
/// new cluster.
pub async fn create(
    root: &Path,
    name: &str,
    kind: Kind,
    invitation: Option<&Invitation>,
    place: Place<'_>,
    messages: &Messages,
) -> Result<NewPeer, SoakError> {
    let home = root.join(name);
    std::fs::create_dir_all(&home)?;
    let wrappers = Wrappers::new(kind, place);
    let disk = (kind == Kind::SmallDisk).then(|| Arc::new(LoopDisk::new(&home, DISK_MIB)));
    let folder = disk.as_ref().map_or(home.as_path(), |disk| disk.folder.as_path()).join("peer");
    create_private_folder(&folder)?;
    if kind == Kind::DataDisk {
        create_private_folder(&mount_point(&folder))?;
        std::os::unix::fs::symlink(mount_point(&folder), folder.join("ipfs"))?;
    }

    let ports = Ports::free()?;
    let mut keys = settings(root, name, &ports);
    if let Some(host) = place.host {
        hosted::place(&folder, host);
        keys.extend(hosted::settings(host, &ports));
        if kind == Kind::DataDisk {
            keys.extend(on_all_addresses(&ports));
        }
    }
    match place.swarm {
        Some(swarm) => {
            std::fs::write(folder.join(SWARM_KEY), &swarm.key)?;
            keys.extend([
                Network::Public.setting(),
                ("ipfs.embedded.swarm_key_file", json!(SWARM_KEY)),
                ("ipfs.embedded.bootstrap", json!([swarm.bootstrap])),
            ]);
        }
        None => keys.extend(network::offline()),
    }
    let mut kubo = None;
    if kind == Kind::Kubo {
        let rpc = format!("/ip4/127.0.0.1/tcp/{}", ports.kubo_rpc);
        keys.extend([("ipfs.backend", json!("kubo")), ("ipfs_connector.ipfshttp.node_multiaddress", json!(rpc))]);
        kubo = Some(start_kubo(&home, &folder, &ports, place.host, messages.of(name)).await?);
    }

    let mut command = Command::new(programs().path("ctl")?);
    command.arg("--config").arg(&folder).arg("init");
    if let Some(zone) = place.zone {
        command.args(["--zone", zone]);
    }
    if let Some(invitation) = invitation {
        command.args(["--join", &invitation.to_string()]);
    }
    for (key, value) in keys {
        command.args(["--set", &format!("{key}={value}")]);
    }
    run("ctl init", &mut command).await?;
    Ok(NewPeer { folder, disk, kubo, wrappers })
}

impl NewPeer {
    pub fn start(&self, name: &str, messages: &Messages) -> Result<Peer, SoakError> {
        self.wrappers.start(&self.folder, name, messages)
    }
}

/// With these settings, a peer must find out by itself which address to announce.
fn on_all_addresses(ports: &Ports) -> Overrides {
    let any = |port: u16| json!(format!("/ip4/0.0.0.0/tcp/{port}"));
    vec![
        ("services.consensus.listen_multiaddress", any(ports.consensus)),
        ("services.monitor.listen_multiaddress", any(ports.monitor)),
        ("services.connector.listen_multiaddress", any(ports.connector)),
    ]
}

/// Returns the settings of a peer. Many timeouts are short, so that many events fit into an hour.
fn settings(root: &Path, name: &str, ports: &Ports) -> Overrides {
    let mut settings = addresses(ports);
    settings.extend([
        ("cluster.peername", json!(name)),
        ("cluster.replication_factor_min", json!(2)),
        ("cluster.replication_factor_max", json!(2)),
        ("cluster.monitor_ping_interval", json!("5s")),
        ("monitor.pubsubmon.check_interval", json!("5s")),
        ("informer.disk.metric_ttl", json!("20s")),
        ("informer.pinqueue.metric_ttl", json!("20s")),
        ("repin.grace", json!("10s")),
        ("repin.ipfs_down_after", json!("20s")),
        ("repin.pins_per_second", json!(1000)),
        ("pin_tracker.stateless.first_retry_delay", json!("1s")),
        ("pin_tracker.stateless.last_retry_delay", json!("10s")),
        // These timeouts are long, so that even on a busy machine with two cores, only an event can cause an election.
        ("consensus.raft.heartbeat_timeout", json!("400ms")),
        ("consensus.raft.election_timeout", json!("1s")),
        ("consensus.raft.max_voters", json!(3)),
        // The log is truncated early, so that it soon stops growing, and a peer needs a snapshot after an outage.
        ("consensus.raft.trailing_logs", json!(5000)),
        ("consensus.raft.snapshot_threshold", json!(1000)),
        ("consensus.raft.snapshot_interval", json!("10s")),
        ("ipfs.backend", json!("embedded")),
        ("ipfs.routers", json!([])),
        ("ipfs.embedded.storage_max_bytes", json!(STORAGE_BYTES)),
        ("ipfs.embedded.retention", json!("40s")),
        network::listen(ports.kubo_swarm, Exposure::Loopback),
        ("ipfs_connector.ipfshttp.connect_swarms_delay", json!("1s")),
        // The logs are not in the peer's folder, because this folder is deleted when the peer is replaced, and its disk
        // may be full.
        ("logging.folder", json!(root.join(name).join(LOGS))),
        ("logging.max_file_bytes", json!(5_000_000)),
        ("api.restapi.ssl_cert_file", json!(root.join(CERTIFICATE))),
        ("api.restapi.ssl_key_file", json!(root.join(KEY))),
    ]);
    settings
}

async fn start_kubo(
    home: &Path,
    folder: &Path,
    ports: &Ports,
    host: Option<&Host>,
    on_message: MessageHandler,
) -> Result<Service, SoakError> {
    let (program, repository) = (kubo::program()?, folder.join("kubo"));
    let addresses = kubo::Addresses { rpc_port: ports.kubo_rpc, swarm_port: ports.kubo_swarm, gateway: Vec::new() };
    kubo::init(&program, &repository, &addresses).await?;
    std::fs::copy(folder.join(SWARM_KEY), repository.join(SWARM_KEY))?;
    let mut settings = vec![("Provide", json!({"Enabled": false})), ("Datastore.StorageMax", json!(KUBO_STORAGE))];
    settings.extend(host.map(|host| ("Addresses.Swarm", json!([hosted::swarm_address(host, ports)]))));
    for (key, value) in settings {
        let mut command = Command::new(&program);
        command.env("IPFS_PATH", &repository).args(["config", "--json", key, &value.to_string()]);
        run("ipfs config", &mut command).await?;
    }
    let logs = home.join(LOGS);
    create_private_folder(&logs)?;
    let mut spec = kubo::process_spec("kubo", &program, &repository, logs.join("kubo.log"));
    if let Some(host) = host {
        let entering = [format!("--net={}", host.namespace_file().display()), program.display().to_string()];
        spec.arguments.splice(..0, entering);
        spec.program = "nsenter".into();
    }
    Ok(Service::start(spec, on_message))
}

/// Runs a command. If it fails, the error contains its output.
pub async fn run(what: &str, command: &mut Command) -> Result<(), SoakError> {
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(TIMEOUT, running).await??;
    if output.status.success() {
        return Ok(());
    }
    let text = [output.stdout, output.stderr].concat();
    Err(format!("{what}: {}: {}", output.status, String::from_utf8_lossy(&text).trim()).into())
}
