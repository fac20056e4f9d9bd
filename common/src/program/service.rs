//! The common part of every service's `main` function: configuration, telemetry, ports, runtime, signals and exit code.

use std::fmt::Display;
use std::future::Future;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::net::unix::pipe;

use crate::config::{self, Args, File, listen_key_name, metrics_key};
use crate::machine::owner;
use crate::program::{runtime, server, systemd};
use crate::rpc::line;
use crate::security::identity::Identity;
use crate::security::tls::{ClusterSecret, ServiceKind};
use crate::shutdown::{Hangups, Shutdown};
use crate::tasks::essential;
use crate::telemetry::Telemetry;
use crate::telemetry::logs::{self, LogOptions};
use crate::{Code, Error, Result, files, telemetry};

/// Exit code of a service that refuses its configuration or its data. Restarting it does not help.
pub const EXIT_REFUSED: u8 = 78;
/// Exit code of consensus-svc if its peer was removed from the cluster. `ctl rejoin` brings it back.
pub const EXIT_REMOVED: u8 = 77;
/// Exit code of consensus-svc if its peer was configured to leave the cluster on shutdown, but could not. The peer is
/// still a member and keeps its data.
pub const EXIT_NOT_LEFT: u8 = 79;
/// Environment variable that `ctl` sets for the services that it runs. These services do not log warnings about the
/// configuration, because `ctl` has already done so. If a service fails, it also writes the reason to standard output,
/// where `ctl` reads it. Standard input is a pipe that `ctl` keeps open, so that a service notices the end of `ctl`.
pub const SUPERVISED: &str = "PINFOLD_SUPERVISED";

/// Environment variable with which `ctl` asks for an empty line on standard output at each [`HEARTBEAT_INTERVAL`].
pub const HEARTBEATS: &str = "PINFOLD_HEARTBEATS";
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// With `--check-config`, lines on standard error that begin like this describe settings that have no effect.
pub const WARNING: &str = "warning: ";

/// An error that terminates a service.
pub trait Fatal: Display + From<Error> {
    fn exit_code(&self) -> ExitCode;
}

impl Fatal for Error {
    fn exit_code(&self) -> ExitCode {
        if is_refusal(self.code) { ExitCode::from(EXIT_REFUSED) } else { ExitCode::FAILURE }
    }
}

/// Whether an error at startup will occur again after a restart, because the configuration or the data must change.
pub fn is_refusal(code: Code) -> bool {
    match code {
        Code::InvalidArgument | Code::Rejected | Code::Incompatible | Code::Removed => true,
        Code::NotFound
        | Code::NotEnoughPeers
        | Code::Unauthenticated
        | Code::PermissionDenied
        | Code::UnknownMember
        | Code::Unavailable
        | Code::OutcomeUnknown
        | Code::Exhausted
        | Code::StorageFull
        | Code::OverQuota
        | Code::Internal => false,
    }
}

/// The ports of a service. A service opens its ports first, so that it reports a port conflict before it does anything
/// else.
pub struct Listeners {
    pub grpc: TcpListener,
    /// Port for Prometheus. `None` if metrics are disabled.
    pub metrics: Option<TcpListener>,
}

impl Listeners {
    pub async fn bind(service: ServiceKind, file: &File) -> Result<Listeners> {
        let grpc = server::bind(listen_key_name(service), &file.listen(service)?).await?;
        let metrics = match metrics_key(service).zip(file.metrics_listen(service)?) {
            Some((key, address)) => Some(server::bind(key, &address).await?),
            None => None,
        };
        Ok(Listeners { grpc, metrics })
    }
}

/// Loads the configuration, starts telemetry and runs `work`. If the service fails, the last line of its log is the
/// reason. With `--check-config`, only runs `check`, which reads the settings of this service and their files.
pub fn main<E: Fatal>(
    service: ServiceKind,
    args: &Args,
    check: impl Fn(&File, &Identity) -> Result<()>,
    work: impl FnOnce(File) -> Result<(), E>,
) -> ExitCode {
    if args.check_config {
        let problems = problems(args, |file, identity| {
            let log_file = file.telemetry(service)?.log.file;
            log_file
                .iter()
                .try_for_each(|log| files::check_writable(&log.path))
                .map_err(|error| error.context("logging.folder"))?;
            check(file, identity).and_then(|()| file.check_ports())
        });
        problems.iter().for_each(|problem| println!("{problem}"));
        return if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_REFUSED) };
    }
    let Err(error) = start(service, args, |file| file.telemetry(service), work) else { return ExitCode::SUCCESS };
    // Start logging if that has not happened yet, for example because the configuration is invalid.
    let _telemetry = telemetry::init(service, &Telemetry::default());
    tracing::error!("{error}");
    if is_supervised() {
        println!("{error}");
    }
    error.exit_code()
}

/// Runs a command on a stopped peer. Its messages are written for people, even if standard error is not a terminal.
pub fn command<E: Fatal>(service: ServiceKind, args: &Args, work: impl FnOnce(File) -> Result<(), E>) -> ExitCode {
    let telemetry = |_: &File| Ok(Telemetry { log: LogOptions::for_people(), ..Telemetry::default() });
    let Err(error) = start(service, args, telemetry, work) else { return ExitCode::SUCCESS };
    eprintln!("{service}: {error}");
    error.exit_code()
}

fn start<E: Fatal>(
    service: ServiceKind,
    args: &Args,
    telemetry: impl FnOnce(&File) -> Result<Telemetry>,
    work: impl FnOnce(File) -> Result<(), E>,
) -> Result<(), E> {
    // This must happen before any thread starts.
    let acting = owner::act_as_owner_of(&args.folder()?);
    let file = File::load(args)?;
    let _telemetry = telemetry::init(service, &telemetry(&file)?)?;
    if let Err(error) = acting {
        tracing::warn!("{}", owner::warning(file.folder(), &error));
    }
    raise_file_limit();
    if let Some(warning) = file.warning().filter(|_| !is_supervised()) {
        tracing::warn!("{warning}");
    }
    files::protect_folder(file.folder());
    line::set_timeout(file.positive_duration("consensus.raft.network_timeout")?);
    work(file)
}

fn is_supervised() -> bool {
    std::env::var_os(SUPERVISED).is_some()
}

/// Returns all problems in the configuration that prevent a service from starting. If the identity or the secret is
/// missing, uses a generated one, so that other problems are found too.
fn problems(args: &Args, check: impl Fn(&File, &Identity) -> Result<()>) -> Vec<String> {
    let (mut file, invalid) = match File::load_valid_part(args) {
        Ok(loaded) => loaded,
        Err(error) => return vec![error.message],
    };
    let mut problems: Vec<String> = invalid.into_iter().map(|error| error.message).collect();
    if let Err(error) = file.secret() {
        problems.push(error.message);
        file = file.with("cluster.secret", ClusterSecret::generate().to_hex().into());
    }
    let identity = Identity::load(file.folder()).unwrap_or_else(|error| {
        problems.push(error.message);
        Identity::generate()
    });
    problems.extend(config::problems(&file, |file| check(file, &identity)));
    problems
}

/// Raises the limit of open files as far as the system allows, like Go programs do. The usual limit of 1024 allows
/// fewer connections than a service can handle.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, ?limit, "cannot raise the limit of open files");
    }
}

/// Runs `work` on the service's runtime. `work` receives a shutdown signal, which SIGINT and SIGTERM trigger. SIGHUP
/// reloads the configuration.
pub fn serve<E, F>(
    service: ServiceKind,
    file: &File,
    work: impl FnOnce(Shutdown) -> F + Send + 'static,
) -> Result<(), E>
where
    E: Fatal + Send + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
{
    let running = file.clone();
    runtime::run(async move {
        let failed = |error| Error::internal(format!("listen for signals: {error}"));
        let shutdown = Shutdown::new();
        shutdown.on_signals().map_err(failed)?;
        let hangups = Hangups::new(&shutdown).map_err(failed)?;
        tokio::spawn(essential("configuration reloader", reload(service, running, hangups), shutdown.clone()));
        tokio::spawn(systemd::feed_watchdog());
        tokio::spawn(telemetry::aggregate_histograms());
        if is_supervised() {
            tokio::spawn(end_with_ctl());
        }
        if std::env::var_os(HEARTBEATS).is_some() {
            tokio::spawn(send_heartbeats());
        }
        work(shutdown).await
    })?
}

/// Shows `ctl` that the runtime still runs tasks.
async fn send_heartbeats() {
    while std::io::stdout().write_all(b"\n").is_ok() {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// Ends this process when `ctl` has ended without stopping it, for example because of SIGKILL. Otherwise, this process
/// would keep its ports and locks, and the peer could not start again.
///
/// The process ends at once, because a clean shutdown would remove the peer from its cluster if
/// `cluster.leave_on_shutdown` is set.
async fn end_with_ctl() {
    let Ok(input) = std::io::stdin().as_fd().try_clone_to_owned() else { return };
    let Ok(mut input) = pipe::Receiver::from_owned_fd(input) else { return };
    // `ctl` writes nothing to the pipe, so this waits until `ctl` has ended.
    let _ = input.read_to_end(&mut Vec::new()).await;
    tracing::error!("this service ends, because `ctl` has ended without stopping it");
    std::process::exit(1);
}

/// Reloads the configuration on SIGHUP. An invalid configuration changes nothing.
async fn reload(service: ServiceKind, running: File, mut hangups: Hangups) {
    while hangups.next().await.is_some() {
        let file = running.clone();
        // Reading the configuration can block, for example if it comes from another server.
        let loading = tokio::task::spawn_blocking(move || {
            let new = file.reload()?;
            logs::reload(&new.telemetry(service)?.log)?;
            if service == ServiceKind::Gateway
                && let Err(error) = config::in_effect::record_reload(&new)
            {
                tracing::warn!(%error, "cannot record the settings that are in effect");
            }
            Ok::<_, Error>(file.changes_for_restart(&new))
        });
        match loading.await.unwrap_or_else(|error| Err(Error::internal(error.to_string()))) {
            Ok(changes) if changes.is_empty() => tracing::info!("reloaded the configuration"),
            Ok(changes) => tracing::warn!(
                "reloaded the configuration; these changes take effect after a restart: {}",
                changes.join(", ")
            ),
            Err(error) => tracing::error!("cannot reload the configuration; the previous one stays in use: {error}"),
        }
    }
}
