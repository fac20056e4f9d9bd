//! `ctl daemon`: runs the four services of one peer in the foreground.

mod repair;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::arguments::check_names_cluster;
use pinfold_common::config::File;
use pinfold_common::program::service::{EXIT_NOT_LEFT, EXIT_REFUSED, EXIT_REMOVED};
use pinfold_common::program::systemd;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::{Hangups, Shutdown};
use pinfold_common::telemetry::logs::LogOptions;
use pinfold_common::telemetry::{self, Telemetry};
use rustix::process::Signal;

use super::config;
use crate::cli::Global;
use crate::client::{Failure, Outcome};
use crate::local::Programs;
use crate::local::frozen::restart_frozen;
use crate::local::peer::Peer;
use crate::local::service::MessageHandler;

/// Interval between readiness checks while the peer is ready.
const READY_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Interval between readiness checks while the peer is not ready.
const STARTING_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, clap::Args)]
pub struct Daemon {
    /// Join the cluster of these peers, given as /ip4/…/tcp/9096/p2p/<peer ID> and separated by commas
    #[arg(short = 'j', long, env = "PINFOLD_BOOTSTRAP", value_delimiter = ',')]
    pub bootstrap: Vec<String>,
    /// Has no effect, because the peer always upgrades its data when it starts. Accepted for compatibility with
    /// ipfs-cluster-service
    #[arg(short = 'u', long)]
    pub upgrade: bool,
    /// For containers: keep the peer stopped while this file exists, and keep running if the peer refuses to start
    #[arg(long, value_name = "FILE", env = "PINFOLD_REPAIR_FILE")]
    pub repair_file: Option<PathBuf>,
}

pub async fn run(global: &Global, arguments: Daemon) -> Outcome {
    let shutdown = Shutdown::new();
    let watching = shutdown.on_signals().and_then(|()| Hangups::new(&shutdown));
    let mut hangups = watching.map_err(|error| Failure::local("watching signals", error))?;
    let args = config::own_args(global);
    let folder = config::own_folder(global)?;
    let configured = File::load(&args).and_then(|file| file.telemetry(ServiceKind::Ctl));
    // Ignore an invalid configuration here. `Peer::start` reports the problem.
    let log = configured.map(|configured| configured.log).unwrap_or_default();
    let telemetry = Telemetry { log: LogOptions { file: None, ..log }, ..Telemetry::default() };
    check_names_cluster("--bootstrap", &arguments.bootstrap, &folder)
        .map_err(|error| Failure::local("starting the peer", error))?;
    let _telemetry =
        telemetry::init(ServiceKind::Ctl, &telemetry).map_err(|error| Failure::local("starting the log", error))?;
    tokio::spawn(systemd::feed_watchdog());

    let Some(file) = &arguments.repair_file else { return run_peer(&folder, &arguments, &mut hangups).await };
    loop {
        shutdown.race(repair::wait_for_end(file)).await;
        if shutdown.is_triggered() {
            return Ok(());
        }
        let outcome = run_peer(&folder, &arguments, &mut hangups).await;
        if shutdown.is_triggered() {
            return outcome;
        }
        if outcome.is_err() {
            shutdown.race(repair::pause(file)).await;
        }
    }
}

/// Runs the peer until a signal, a refusal or a repair stops it.
async fn run_peer(folder: &Path, arguments: &Daemon, hangups: &mut Hangups) -> Outcome {
    let on_message: MessageHandler = Arc::new(|service, message| tracing::warn!("{service}: {message}"));
    let peer = Peer::start(folder, &Programs::find(), &arguments.bootstrap, on_message.clone()).map_err(|error| {
        tracing::error!("cannot start the peer: {error}");
        Failure::Exit(if error.is_refusal { EXIT_REFUSED } else { 1 })
    })?;
    tracing::info!("peer {} from {}", peer.peer_id, folder.display());
    for line in peer.address_description.lines() {
        tracing::info!("{}", line.trim());
    }
    tracing::info!(
        "to add a peer on another machine, run `ctl peers invite` here, or start the new peer with --bootstrap {}",
        peer.bootstrap_address
    );
    let refusal = tokio::select! {
        refusal = watch(&peer) => Some(refusal),
        () = reload_on_hangup(&peer, hangups) => None,
        never = restart_frozen(&peer, &on_message) => match never {},
        () = repair::requested(arguments.repair_file.as_deref()) => {
            peer.stop_without_leaving().await;
            return Ok(());
        }
    };
    tracing::info!("stopping");
    match &refusal {
        // A mistake in the configuration of one service must not make the peer leave the cluster.
        Some(_) => peer.stop_without_leaving().await,
        None => peer.stop().await,
    }
    let refusal = refusal.or_else(|| {
        let not_left = || "this peer could not leave the cluster".to_owned();
        (peer.consensus_exit_code() == Some(i32::from(EXIT_NOT_LEFT)))
            .then(|| Refusal { reason: peer.consensus_failure().unwrap_or_else(not_left), exit_code: EXIT_NOT_LEFT })
    });
    let Some(Refusal { reason, exit_code }) = refusal else { return Ok(()) };
    // Log the reason last, so that operators find it in the last line of the log.
    tracing::error!("{reason}");
    Err(Failure::Exit(exit_code))
}

/// Why the peer no longer runs.
struct Refusal {
    reason: String,
    exit_code: u8,
}

/// Forwards SIGHUP to the services, which then reload their configuration. Returns on shutdown.
async fn reload_on_hangup(peer: &Peer, hangups: &mut Hangups) {
    while hangups.next().await.is_some() {
        for service in peer.services() {
            if let Err(error) = service.signal(Signal::HUP) {
                tracing::warn!("{error}; the service reads the new configuration when it starts");
            }
        }
    }
}

/// Logs when the peer becomes ready, and why it is not ready. Returns only if a service refuses to run.
async fn watch(peer: &Peer) -> Refusal {
    let mut was_ready = false;
    let mut last_reason = String::new();
    loop {
        let reason = match peer.not_ready().await {
            Ok(reason) => reason,
            Err(error) => {
                let exit_code = if peer.is_removed() { EXIT_REMOVED } else { EXIT_REFUSED };
                return Refusal { reason: error.to_string(), exit_code };
            }
        };
        match reason {
            None if !was_ready => {
                tracing::info!("READY: web page, REST and gRPC at {}", peer.url());
                systemd::ready(&format!("ready; web page, REST and gRPC at {}", peer.url()));
                was_ready = true;
            }
            Some(reason) if was_ready || reason != last_reason => {
                tracing::info!("not ready: {reason}");
                systemd::status(&format!("not ready: {reason}"));
                was_ready = false;
                last_reason = reason;
            }
            None | Some(_) => {}
        }
        tokio::time::sleep(if was_ready { READY_POLL_INTERVAL } else { STARTING_POLL_INTERVAL }).await;
    }
}
