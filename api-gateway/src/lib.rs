//! The public APIs of a peer on three ports: REST (compatible with IPFS Cluster) together with gRPC and the web page,
//! the Pinning Service API, and the IPFS proxy.
//!
//! `auth` authenticates requests. The APIs in `api` translate them into `operations`, which call this peer's services
//! and the ipfs-connectors of all peers through `cluster`. The gateway has no state of its own, and can create all of
//! its files again. They contain the last known peerset, an `index` of the pins for searches, and the automatic
//! certificate, which `certificates` renews.
//!
//! # Modules
//!
//! - `api/`: one folder per API, and none uses another one. Begin with `routes.rs` in `rest/`, `pinning/` (Pinning
//!   Service API) and `web/`, with `proxy/calls.rs` (the API of Kubo), and for `grpc/` with the `.proto` files.
//! - `operations/`: one function per use case, with the permission that it needs. `privacy.rs` shows a result as its
//!   user may see it.
//! - `jobs/`: shared lists and mirrors, notifications for `webhook/`, and scheduled backups. `lists/mirror/plan.rs`
//!   decides what a mirror keeps.
//! - `watchdog/`: sends this peer's troubles to all peers, and the verdict to the metrics and the notifications.
//! - `certificates/`: obtains and renews the certificate of all public ports. Any peer answers its challenges.
//! - `cluster/`: clients of the services. `fanout/` asks several peers, and merges their answers.
//! - `index/`: finds pins, and keeps their changes in order. `follow/` copies the pinset and the statuses of all peers
//!   to the database in `store/`; `entry.rs` and `query.rs` decide (pure). The index may lag, so a look-up by name adds
//!   the changes that it lacks (`operations/named.rs`).
//!
//! # An upload
//!
//! The files are in `operations/add/`.
//!
//! 1. `blocks.rs` and `upload.rs` take the blocks of `Add.Upload`, and `placement.rs` chooses the destinations with the
//!    leader. Over HTTP, `importer.rs` builds the blocks from the files, or `car/` reads them.
//! 2. `offered.rs` asks the destinations which of the offered blocks they lack. With Kubo, and over HTTP, all blocks
//!    are sent.
//! 3. `sink.rs` sends the blocks to all destinations, and leaves slow ones behind. `measure.rs` enforces the quota.
//! 4. `pinning.rs` pins the roots, and tells the holders. Content that is pinned already stays with its holders; other
//!    peers that have received it are listed in `leaving`.
//!
//! The version of a name goes preferably to the holders of the current one (`version.rs`). `operations/publishing.rs`
//! then has it checked (`site_check.rs`): a problem stops a site, and is a warning for other names.

mod acme_config;
mod api;
mod auth;
mod certificates;
mod cluster;
mod config;
mod content_backup_schedule;
mod index;
mod jobs;
mod metric_help;
mod operations;
mod program;
mod watchdog;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

pub use config::Config;
pub use operations::add;
use pinfold_common::config::{File, in_effect};
use pinfold_common::files::lock_folder;
use pinfold_common::machine::admin_socket;
use pinfold_common::program::optional_port::{IPFS_PROXY, OptionalPort, PINNING_API};
use pinfold_common::program::server;
use pinfold_common::program::workers::Worker;
use pinfold_common::rpc::channel::Channels;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::tasks::{essential, finite};
use pinfold_common::{Result, telemetry};
use pinfold_doctor::{Doctor, Place};
use pinfold_http::serve_metrics;
use pinfold_http::{BrowserPolicy, Handler, HttpConfig};
pub use program::main;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::api::{Pinning, Proxy, RestAndGrpc};
use self::auth::{AccessControl, Accounts, Credentials, Outsiders};
use self::cluster::Cluster;
use self::index::{FollowedServices, Index};
use self::operations::Operations;

/// After a start, clients wait at most this long until the gateway knows the users of the cluster.
const ACCOUNTS_DEADLINE: Duration = Duration::from_secs(3);

/// The listening sockets, which are bound before the services start.
pub struct Listeners {
    /// Listeners of the REST and gRPC APIs, one for each configured address.
    pub public: Vec<TcpListener>,
    /// Listeners of the Pinning Service API. Empty if the API is off.
    pub pinning: Vec<TcpListener>,
    /// Listeners of the IPFS proxy. Empty if the proxy is off.
    pub proxy: Vec<TcpListener>,
    pub metrics: Option<TcpListener>,
}

impl Listeners {
    pub async fn bind(config: &Config, file: &File) -> Result<Listeners> {
        let public = pinfold_http::bind(&config.rest).await?;
        let pinning = match &config.pinning {
            Some((api, _)) => bind_optional(file, PINNING_API, api).await?,
            None => Vec::new(),
        };
        let proxy = match &config.proxy {
            Some(proxy) => bind_optional(file, IPFS_PROXY, &proxy.http).await?,
            None => Vec::new(),
        };
        let metrics = match file.metrics_listen(ServiceKind::Gateway)? {
            Some(address) => Some(server::bind("services.gateway.metrics_multiaddress", &address).await?),
            None => None,
        };
        Ok(Listeners { public, pinning, proxy, metrics })
    }
}

/// Returns no listeners if the port stays closed.
async fn bind_optional(file: &File, key: &'static str, port: &HttpConfig) -> Result<Vec<TcpListener>> {
    Ok(OptionalPort::of(file, key)?.open(pinfold_http::bind(port)).await?.unwrap_or_default())
}

/// Serves until `shutdown`, then waits for running requests to complete.
pub async fn run(config: Config, listeners: Listeners, shutdown: Shutdown) -> Result<()> {
    telemetry::describe(metric_help::TEXTS);
    let _lock = lock_folder(&config.folder)?;
    if let Err(error) = in_effect::record_start(&config.file) {
        tracing::warn!(%error, "cannot record the settings that are in effect");
    }
    let socket = admin_socket::bind(config.file.folder())
        .inspect_err(|error| tracing::warn!(%error, "cannot open admin.sock, so local administrators must log in"));
    let (cluster, accounts) = connect(&config, &shutdown);
    let index = Index::default();
    let apis = Apis::new(&config, cluster.clone(), index.clone(), accounts.clone(), shutdown.clone())?;
    let mut tasks = JoinSet::new();
    let services = FollowedServices {
        channels: Channels::new(config.tls.clone()),
        peers: cluster.peers.clone(),
        consensus: config.services.consensus.clone(),
        connector: config.services.connector.clone(),
    };
    let indexing = index.run(config.folder.clone(), services, shutdown.clone());
    tasks.spawn(essential("index", indexing, shutdown.clone()));
    let names = cluster.follow_names(shutdown.clone());
    let lists =
        jobs::lists::Lists { operations: apis.operations.clone(), names: names.clone(), worker: apis.lists.clone() };
    tasks.spawn(essential("lists", lists.run(shutdown.clone()), shutdown.clone()));
    if let Some(acme) = config.acme.clone() {
        let renewing = certificates::keep_all_valid(acme, cluster.clone(), names.clone(), shutdown.clone());
        tasks.spawn(essential("certificate renewal", renewing, shutdown.clone()));
    }
    if let Some(schedule) = config.content_backups.clone() {
        tasks.spawn(essential(
            "content backups",
            schedule.run(cluster.clone(), config.folder.clone(), shutdown.clone()),
            shutdown.clone(),
        ));
    } else {
        let withdrawing = jobs::backups::withdraw_failure(cluster.clone(), shutdown.clone());
        tasks.spawn(finite("content backups", withdrawing, shutdown.clone()));
    }
    let checking = watchdog::report_troubles(apis.doctor.clone(), cluster.clone(), shutdown.clone());
    tasks.spawn(essential("check of this peer", checking, shutdown.clone()));
    let notifier = config.webhook.clone().map(|webhook| {
        jobs::notifications::Notifier::new(
            cluster.clone(),
            apis.doctor.clone(),
            webhook,
            &config.folder,
            config.notify_after,
        )
    });
    if notifier.is_some() || listeners.metrics.is_some() {
        let judging = watchdog::follow_verdict(apis.doctor.clone(), notifier, config.notify_after, shutdown.clone());
        tasks.spawn(essential("verdict", judging, shutdown.clone()));
    }
    let reporting = operations::report_readiness(cluster, shutdown.clone());
    tasks.spawn(finite("readiness report", reporting, shutdown.clone()));
    if let Some(listener) = listeners.metrics {
        let serving = serve_metrics(listener, shutdown.clone());
        tasks.spawn(essential("metrics server", serving, shutdown.clone()));
    }
    shutdown.race(accounts.wait_until_known(ACCOUNTS_DEADLINE)).await;
    if let Some((api, (port, _))) = apis.pinning.zip(config.pinning).filter(|_| !listeners.pinning.is_empty()) {
        let stop = shutdown.clone();
        let serving = async move { pinfold_http::serve(&port, listeners.pinning, api, stop).await };
        tasks.spawn(essential("Pinning Service API", serving, shutdown.clone()));
    }
    if let Some((proxy, port)) = apis.proxy.zip(config.proxy).filter(|_| !listeners.proxy.is_empty()) {
        let stop = shutdown.clone();
        let serving = async move { pinfold_http::serve(&port.http, listeners.proxy, proxy, stop).await };
        tasks.spawn(essential("IPFS proxy", serving, shutdown.clone()));
    }
    if let Ok(socket) = socket {
        let (port, api, stop) = (config.rest.clone(), apis.rest_and_grpc.clone(), shutdown.clone());
        let path = admin_socket::path(config.file.folder());
        let serving = async move {
            pinfold_http::serve_local(&port, socket, api, stop).await;
            // A socket that stays behind does no harm.
            let _ = std::fs::remove_file(path);
        };
        tasks.spawn(essential("local server", serving, shutdown.clone()));
    }
    let stop = shutdown.clone();
    let serving = async move { pinfold_http::serve(&config.rest, listeners.public, apis.rest_and_grpc, stop).await };
    tasks.spawn(essential("public server", serving, shutdown.clone()));
    while tasks.join_next().await.is_some() {}
    shutdown.outcome()
}

/// Creates the APIs without their ports: REST with gRPC, the Pinning Service API, and the IPFS proxy. The last two are
/// `None` if they are off. Fuzz targets call the APIs directly.
pub fn public_apis(
    config: &Config,
    shutdown: Shutdown,
) -> Result<(impl Handler + use<>, Option<impl Handler + use<>>, Option<impl Handler + use<>>)> {
    let (cluster, accounts) = connect(config, &shutdown);
    let apis = Apis::new(config, cluster, Index::default(), accounts, shutdown)?;
    Ok((apis.rest_and_grpc, apis.pinning, apis.proxy))
}

fn connect(config: &Config, shutdown: &Shutdown) -> (Arc<Cluster>, Arc<Accounts>) {
    let channels = Channels::new(config.tls.clone());
    let accounts = Accounts::follow(&channels, &config.services.consensus, shutdown.clone());
    (Arc::new(Cluster::new(config, channels, shutdown.clone())), accounts)
}

/// The public APIs, each for its own port. They share users and operations.
struct Apis {
    operations: Operations,
    doctor: Doctor,
    /// The worker that shares and mirrors lists of pins.
    lists: Worker,
    rest_and_grpc: RestAndGrpc,
    /// `None` if this API is off.
    pinning: Option<Pinning>,
    /// `None` if this API is off.
    proxy: Option<Proxy>,
}

impl Apis {
    fn new(
        config: &Config,
        cluster: Arc<Cluster>,
        index: Index,
        accounts: Arc<Accounts>,
        shutdown: Shutdown,
    ) -> Result<Apis> {
        let credentials_of = |port: &HttpConfig| {
            // An API without passwords of its own uses those of the REST API. Otherwise, it would be open to every
            // program on this machine.
            let configured = port.credentials.clone().or_else(|| config.rest.credentials.clone());
            Arc::new(Credentials::new(configured, config.anonymous, accounts.clone()))
        };
        let outsiders = Arc::new(Outsiders::new(config, accounts.clone()));
        let access_control = |credentials: &Arc<Credentials>, browsers: &BrowserPolicy| AccessControl {
            credentials: credentials.clone(),
            browsers: browsers.clone(),
            outsiders: outsiders.clone(),
        };
        let doctor = Doctor::new(config.file.clone(), Channels::new(config.tls.clone()), Place::Gateway);
        let observed = outsiders.clone();
        let doctor = doctor.with_exposure(move || observed.exposure());
        let operations =
            Operations::new(cluster, index, accounts.clone(), config.shared_settings.clone(), doctor.clone());
        let operations = operations.with_workers(config.content_backups.iter().map(|schedule| schedule.worker.clone()));
        let lists = Worker::in_one_step("lists", "pin");
        let operations = operations.with_workers([lists.clone()]).with_webhook(config.webhook.clone());
        let operations = operations.with_default_privacy(config.default_privacy);
        let credentials = credentials_of(&config.rest);
        let pinning = config.pinning.as_ref().map(|(port, browsers)| {
            let access_control = access_control(&credentials_of(port), browsers);
            Pinning::new(config, port, operations.clone(), Arc::new(access_control))
        });
        let proxy = config.proxy.clone().map(|proxy| {
            let access_control = access_control(&credentials, &proxy.browsers);
            Proxy::new(proxy, operations.clone(), access_control, config.is_traced)
        });
        let access_control = Arc::new(access_control(&credentials, &config.browsers));
        let rest_and_grpc = RestAndGrpc::new(config, operations.clone(), access_control, shutdown)?;
        Ok(Apis { operations, doctor, lists, rest_and_grpc, pinning, proxy })
    }
}

#[cfg(test)]
mod tests;
