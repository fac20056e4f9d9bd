//! `ctl up`: runs a local cluster in the foreground, and prints the addresses of its peers.

use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use pinfold_common::config::{Args, File};
use pinfold_common::formats::gateway_url;
use pinfold_common::program::optional_port::IPFS_PROXY;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::api;

use crate::client::{Failure, Outcome};
use crate::local::cluster::{Cluster, Ipfs, Options, PortPlan};
use crate::local::network::{self, Network};
use crate::local::peer::Peer;
use crate::local::service::MessageHandler;
use crate::local::{LocalError, Programs, as_kubo};
use crate::output;

/// Maximum time until all peers are ready. A start usually takes about a second.
pub const READY_DEADLINE: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, clap::Args)]
pub struct Up {
    /// Number of peers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub peers: u16,
    /// Folder for the cluster's data. Use the same folder again to continue with this cluster
    #[arg(long, default_value = ".pinfold")]
    pub folder: PathBuf,
    /// IPFS nodes to use: `embedded`; `kubo`, which starts a Kubo daemon for each peer; or `kubo=<address>,…` for
    /// daemons that already run
    #[arg(long, default_value = "embedded")]
    pub ipfs: String,
    /// Create peers that do not fetch content from the public IPFS network. Existing peers keep their settings
    #[arg(long)]
    pub offline: bool,
    /// What the embedded nodes of new peers do on the IPFS network [default: fetch]
    #[arg(long, conflicts_with = "offline")]
    pub network: Option<Network>,
    /// Let new peers stand in for Kubo: its API is on port 5001, reads fetch from the IPFS network, and other IPFS nodes
    /// can connect to port 4001
    #[arg(long)]
    pub as_kubo: bool,
    /// Default number of copies of each pin [default: 2, or 1 for a single peer]
    #[arg(long, value_name = "N")]
    pub replication: Option<u16>,
    /// Number to add to all default ports of a new cluster. The API of the first peer gets port 9094 + OFFSET, that of
    /// the second 9104 + OFFSET, and so on
    #[arg(long, default_value_t = 0, value_name = "OFFSET")]
    pub port_offset: u16,
}

pub async fn run(arguments: Up) -> Outcome {
    let failed = |error: LocalError| Failure::local("starting the cluster", error);
    let shutdown = Shutdown::new();
    stop_on_signals(&shutdown).map_err(|error| Failure::local("watching signals", error))?;
    let started = Instant::now();
    let folder = std::path::absolute(&arguments.folder).map_err(|error| Failure::local("reading --folder", error))?;
    let ipfs = Ipfs::parse(&arguments.ipfs, arguments.peers, arguments.offline, arguments.network).map_err(failed)?;
    if arguments.as_kubo && arguments.ipfs != "embedded" {
        return Err(Failure::local("reading --ipfs", as_kubo::NEEDS_EMBEDDED));
    }
    let programs = Programs::find();
    let options = Options {
        folder,
        peers: arguments.peers,
        ipfs,
        as_kubo: arguments.as_kubo,
        replication: arguments.replication,
        ports: PortPlan::Offset(arguments.port_offset),
        programs: programs.clone(),
        settings: if arguments.offline { network::offline() } else { Vec::new() },
    };
    let bar = progress();
    bar.set_message(format!("starting {}", output::count(arguments.peers, "peer")));
    let on_message: MessageHandler = {
        let bar = bar.clone();
        Arc::new(move |service, message| bar.suspend(|| output::note(format_args!("{service}: {message}"))))
    };
    let cluster = Cluster::start(options, on_message).await.map_err(failed)?;
    let readiness = cluster.wait_ready(READY_DEADLINE, |index, reason| {
        let message = format!("waiting for peer {index}: {reason}");
        if bar.is_hidden() { output::note(message) } else { bar.set_message(output::visible(&message).into_owned()) }
    });
    let ready = shutdown.race(readiness).await;
    bar.finish_and_clear();
    let outcome = match ready {
        None => Ok(()),
        Some(Err(error)) => Err(failed(error)),
        Some(Ok(())) => {
            // Ignore errors: the cluster also runs if nobody reads the output.
            let _ = output::print(&description(&cluster, &programs, started.elapsed()).await);
            shutdown.race(cluster.stop_removed_peers()).await;
            Ok(())
        }
    };
    output::note("stopping; press Ctrl-C again to kill all processes");
    cluster.stop().await;
    output::note("stopped; run `ctl up` with the same folder to start this cluster again");
    outcome
}

/// The first signal stops the cluster cleanly. The second one kills all service processes and exits.
pub fn stop_on_signals(shutdown: &Shutdown) -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = if is_hangup_ignored() { None } else { Some(signal(SignalKind::hangup())?) };
    let shutdown = shutdown.clone();
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                Some(_) = async { hangup.as_mut()?.recv().await } => {}
            }
            if shutdown.is_triggered() {
                crate::local::service::kill_all();
                std::process::exit(1);
            }
            shutdown.trigger();
        }
    });
    Ok(())
}

/// Whether this program was started by `nohup`.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // The lowest bit stands for signal 1, which is SIGHUP.
    ignored.is_some_and(|mask| mask & 1 != 0)
}

fn progress() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

/// Describes the cluster and how to use it.
async fn description(cluster: &Cluster, programs: &Programs, took: Duration) -> String {
    let mut text = format!("{} ready after {:.1} s\n", output::count(cluster.peers.len(), "peer"), took.as_secs_f64());
    let Some(first) = cluster.peers.first() else { return text };
    let _ = writeln!(text, "\nWeb page:              {}", first.url());
    if let Some(address) = kubo_api(&first.folder) {
        let _ = writeln!(text, "Kubo's API:            {address}");
    } else if cluster.options.as_kubo {
        output::note(as_kubo::ONLY_FOR_NEW_PEERS);
    }
    let mut commands = Vec::new();
    if let Some(folder) = programs.folder() {
        commands.push(format!("export PATH=\"{}:$PATH\"", folder.display()));
    }
    if first.api != "127.0.0.1:9094" {
        commands.push(format!("export PINFOLD_HOST={}", first.api));
    }
    commands.push("ctl add --wait <file>".to_owned());
    let _ = writeln!(text, "In another terminal:   {}", commands.join("\n                       "));
    text.push_str("\n        web page, REST and gRPC   files\n");
    for (index, peer) in cluster.peers.iter().enumerate() {
        let files = files_url(peer).await.unwrap_or_default();
        let _ = writeln!(text, "peer{index:<3} {:<23}   {files}", peer.url());
    }
    let _ = writeln!(text, "\nData and logs: {}", cluster.options.folder.join("peer*").display());
    let ipfs = describe_ipfs(&first.folder, &cluster.options.ipfs);
    let _ = writeln!(text, "IPFS: {ipfs}");
    let ports: Vec<String> = cluster.peers.iter().flat_map(open_ports).collect();
    if let Some(ports) = network::describe_ports(&ports) {
        let _ = writeln!(text, "{ports}");
    }
    text.push_str("Ctrl-C stops the cluster.\n");
    text
}

fn open_ports(peer: &Peer) -> Vec<String> {
    let file = File::load(&Args { folder: Some(peer.folder.clone()), ..Args::default() });
    file.as_ref().map(network::open_ports).unwrap_or_default()
}

/// `None` unless the peer stands in for Kubo.
fn kubo_api(folder: &Path) -> Option<String> {
    let file = File::load(&Args { folder: Some(folder.to_owned()), ..Args::default() }).ok().filter(as_kubo::is_on)?;
    file.multiaddrs(IPFS_PROXY).ok()?.last().map(ToString::to_string)
}

/// Describes the IPFS nodes. Existing peers keep their settings, so the options of this run may not apply to them.
fn describe_ipfs(folder: &Path, options: &Ipfs) -> String {
    let file = File::load(&Args { folder: Some(folder.to_owned()), ..Args::default() });
    match (file.ok().as_ref().and_then(network::describe), options) {
        (Some(network), _) => format!("embedded nodes\nIPFS network: {network}"),
        (None, Ipfs::StartKubo) => "one Kubo daemon per peer, with its repository in peer*/kubo".to_owned(),
        (None, Ipfs::RunningKubo(_) | Ipfs::Embedded { .. } | Ipfs::EmbeddedOnline(_)) => {
            "the Kubo daemons in the configuration".to_owned()
        }
    }
}

/// Returns the URL of the files on the peer's IPFS gateway. Returns `None` if the peer has no gateway, or if the API
/// needs credentials.
async fn files_url(peer: &Peer) -> Option<String> {
    let mut client =
        api::cluster_client::ClusterClient::new(peer.channel().ok()?).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let described = client.id(api::IdRequest {}).await.ok()?.into_inner();
    let gateway = gateway_url::as_seen_from("127.0.0.1", &described.gateway)?;
    Some(format!("{gateway}/ipfs/<cid>"))
}
