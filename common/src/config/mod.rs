//! The configuration of a peer. Values come from `service.json`, environment variables (`CLUSTER_…`) and flags; later
//! sources take precedence.
//!
//! Services read values by their full key, such as `cluster.peername`. The table in [`keys`] defines all keys.

mod certificates;
mod check;
pub mod in_effect;
mod ipfs_gateway;
pub mod keys;
mod load;
mod ports;
mod repeated;
mod secrets;
mod shared;
mod traces;
pub mod tree;
mod values;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use certificates::PortCertificate;
pub use check::problems;
pub use ipfs_gateway::IpfsGateway;
use keys::Key;
pub use load::{FILE_NAME, Ignored, closest_name};
use multiaddr::{Multiaddr, Protocol};
use parking_lot::Mutex;
pub use repeated::Repeated;
pub use secrets::{displayed_value, without_secrets};
use serde_json::Value;
pub use shared::{is_for_all_peers, shared_setting};
pub use values::from_text;
pub use write::{Overrides, check_changeable, lock, update, write_new};

use crate::machine::member::Member;
use crate::machine::rotating_file::Limits;
use crate::machine::{installation, interfaces};
use crate::security::secret::{SecretFiles, Version};
use crate::security::tls::{ClusterSecret, ServiceKind};
use crate::telemetry::Telemetry;
use crate::telemetry::levels::directives;
use crate::telemetry::logs::LogOptions;
use crate::telemetry::output::{Format, LogFile};
use crate::{Error, Result, address, time};

/// Keys whose new values take effect without a restart (see `service`).
const RELOADED: [&str; 3] = ["logging.level", "logging.max_file_bytes", "logging.keep"];
const SECRET: &str = "cluster.secret";
/// The first peer that `ctl up` creates in the current folder.
pub const PEER_OF_UP: &str = ".pinfold/peer0";

/// Whether a running peer applies a new value of this key at SIGHUP.
pub fn is_reloaded(path: &str) -> bool {
    RELOADED.contains(&path)
}

/// Command-line flags that all programs have in common.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Args {
    /// Folder with the peer's configuration and data [default: ~/.ipfs-cluster]
    #[arg(short = 'c', long = "config", env = "IPFS_CLUSTER_PATH", value_name = "FOLDER", global = true)]
    pub folder: Option<PathBuf>,
    /// Log level, optionally per component: info,raft:debug [default: logging.level in service.json]
    #[arg(short = 'l', long, env = "IPFS_CLUSTER_LOG_LEVEL", global = true)]
    pub loglevel: Option<String>,
    /// Set the log level to debug
    #[arg(short, long, global = true)]
    pub debug: bool,
    /// Check the settings of this service, print all problems and exit. `ctl config check` does this for a whole peer
    #[arg(long)]
    pub check_config: bool,
}

impl Args {
    pub fn folder(&self) -> Result<PathBuf> {
        if let Some(folder) = &self.folder {
            return Ok(folder.clone());
        }
        std::env::home_dir()
            .map(|home| home.join(".ipfs-cluster"))
            .ok_or_else(|| Error::invalid("cannot determine the home directory; set the peer's folder with --config"))
    }

    /// The folder of the installed peer, if the caller has named no folder, has no peer of its own, and may read that one.
    pub fn installed(&self) -> Option<PathBuf> {
        let has_own = self.folder().is_ok_and(|own| own.join(FILE_NAME).exists()) || Path::new(PEER_OF_UP).exists();
        if self.folder.is_some() || has_own { None } else { installation::find() }
    }

    /// For commands that work on an existing peer.
    pub fn or_installed(self) -> Args {
        Args { folder: self.installed().or(self.folder), ..self }
    }

    fn level(&self) -> Option<String> {
        if self.debug { Some("debug".to_owned()) } else { self.loglevel.clone() }
    }
}

/// The validated configuration of a peer.
#[derive(Clone, Debug)]
pub struct File {
    folder: PathBuf,
    /// Values that are set explicitly. Old names of keys are replaced with the current ones.
    tree: Value,
    /// Maps each key whose value comes from an environment variable to the name of that variable.
    variables: BTreeMap<&'static str, String>,
    /// The log level from the command line or its environment variable.
    level: Option<String>,
    ignored: Vec<Ignored>,
    repeated: Vec<Repeated>,
    /// The version of `secrets.json` when the configuration was loaded.
    secrets_version: Option<Version>,
    /// The keys that this program has read.
    used: Arc<Mutex<BTreeSet<String>>>,
}

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin<'a> {
    Default,
    /// `service.json`, or the URL in `source`.
    File,
    /// An environment variable.
    Variable(&'a str),
}

impl File {
    /// Loads and validates the configuration. Errors name the invalid key.
    pub fn load(args: &Args) -> Result<File> {
        let (file, problems) = File::load_valid_part(args)?;
        let others = problems.len().saturating_sub(1);
        match problems.into_iter().next() {
            None => Ok(file),
            Some(first) if others == 0 => Err(first),
            Some(first) => {
                let message = format!("{} (and {others} more; `ctl config check` lists all problems)", first.message);
                Err(Error::new(first.code, message))
            }
        }
    }

    /// Loads the valid settings, and returns the errors of the invalid ones. Fails only if service.json cannot be read
    /// at all.
    pub fn load_valid_part(args: &Args) -> Result<(File, Vec<Error>)> {
        let folder = args.folder()?;
        // Read this version before service.json. The cluster writes a new secret to service.json first, so if it does
        // that right now, `changes_for_restart` will find another version.
        let secrets_version = SecretFiles::new(&folder).version();
        let installed = installation::variables(&folder).into_iter().map(|(name, value)| (name.into(), value.into()));
        let installed = installed.filter(|(name, _)| std::env::var_os(name).is_none());
        let load::LoadedConfig { tree, variables, ignored, repeated, problems } =
            load::read(&folder, installed.chain(std::env::vars_os()))?;
        let file = File {
            folder,
            tree,
            variables,
            level: args.level(),
            ignored,
            repeated,
            secrets_version,
            used: Arc::default(),
        };
        Ok((file, problems))
    }

    /// Loads the configuration again, from the same sources.
    pub fn reload(&self) -> Result<File> {
        File::load(&Args { folder: Some(self.folder.clone()), loglevel: self.level.clone(), ..Args::default() })
    }

    /// Returns the keys whose changed values in `new` take effect only after a restart. Omits keys that this program
    /// has not read.
    pub fn changes_for_restart(&self, new: &File) -> Vec<String> {
        let used = self.used.lock().clone();
        // If the cluster has changed its secret since this program started, running services use the secret in
        // secrets.json, not the one in `self`.
        let files = SecretFiles::new(&self.folder);
        let is_rotated = files.version() != self.secrets_version;
        let accepted = new.secret().ok().filter(|_| is_rotated).and_then(|secret| files.contains(&secret));
        let differs = |path: &str| match accepted {
            Some(is_accepted) if path == SECRET => !is_accepted,
            _ => self.find(path) != new.find(path),
        };
        used.into_iter().filter(|path| !RELOADED.contains(&path.as_str()) && differs(path)).collect()
    }

    /// Returns the default configuration.
    pub fn defaults() -> File {
        File {
            folder: PathBuf::from("."),
            tree: write::defaults(),
            variables: BTreeMap::new(),
            level: None,
            ignored: Vec::new(),
            repeated: Vec::new(),
            secrets_version: None,
            used: Arc::default(),
        }
    }

    /// Settings that have no effect.
    pub fn ignored(&self) -> &[Ignored] {
        &self.ignored
    }

    /// Keys that appear twice in the same object.
    pub fn repeated(&self) -> &[Repeated] {
        &self.repeated
    }

    /// Returns a warning that lists all settings without effect, or `None` if there are none. The caller must log the
    /// warning, because the configuration is loaded before logging starts.
    pub fn warning(&self) -> Option<String> {
        let names: Vec<&str> = self.ignored.iter().map(|ignored| ignored.name.as_str()).collect();
        let mut warnings: Vec<String> =
            self.repeated.iter().map(|repeated| format!("{repeated}; only the last one has an effect")).collect();
        if !names.is_empty() {
            let names = names.join(", ");
            warnings.push(format!("these settings have no effect in Pinfold; `ctl config check` says why: {names}"));
        }
        if warnings.is_empty() { None } else { Some(warnings.join("; ")) }
    }

    /// Like [`try_with`](File::try_with), but panics if the value is invalid. For tests.
    pub fn with(self, key: &str, value: Value) -> File {
        self.try_with(key, value).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Overrides the value of a key, and checks the new value.
    pub fn try_with(mut self, key: &str, value: Value) -> Result<File> {
        let known = Key::find(key);
        let known = known.ok_or_else(|| Error::invalid(format!("{key}: no such key")))?;
        tree::insert(&mut self.tree, key, values::typed(known, value)?);
        Ok(self)
    }

    /// Resets a key to its default value.
    pub fn without(mut self, key: &str) -> File {
        tree::remove(&mut self.tree, key);
        self.variables.remove(key);
        self
    }

    /// Changes the peer's folder.
    pub fn in_folder(mut self, folder: &Path) -> File {
        self.folder = folder.to_owned();
        self
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Whether a key or section is set explicitly.
    pub fn is_present(&self, path: &str) -> bool {
        self.used.lock().insert(path.to_owned());
        tree::find(&self.tree, path).is_some_and(|value| !value.is_null())
    }

    /// Where the value of a key comes from.
    pub fn origin(&self, path: &str) -> Origin<'_> {
        match self.variables.get(path) {
            Some(variable) => Origin::Variable(variable),
            None if tree::find(&self.tree, path).is_some() => Origin::File,
            None => Origin::Default,
        }
    }

    /// Returns the value of a key as JSON.
    pub fn value(&self, path: &str) -> Result<Value> {
        self.used.lock().insert(path.to_owned());
        self.find(path).ok_or_else(|| Error::internal(format!("{path}: no such configuration key")))
    }

    /// Returns the value of a key, its default if it is not set, or the content of a section.
    fn find(&self, path: &str) -> Option<Value> {
        let default = || serde_json::from_str(Key::find(path)?.default).ok();
        tree::find(&self.tree, path).cloned().or_else(default)
    }

    pub fn string(&self, path: &str) -> Result<String> {
        match self.value(path)? {
            Value::String(text) => Ok(text),
            _ => Err(Error::invalid(format!("{path}: expected a string"))),
        }
    }

    pub fn strings(&self, path: &str) -> Result<Vec<String>> {
        let bad = || Error::invalid(format!("{path}: expected a string or a list of strings"));
        match self.value(path)? {
            Value::Null => Ok(Vec::new()),
            Value::String(text) => Ok(vec![text]),
            Value::Array(list) => {
                list.into_iter().map(|item| item.as_str().map(str::to_owned).ok_or_else(bad)).collect()
            }
            _ => Err(bad()),
        }
    }

    pub fn duration(&self, path: &str) -> Result<Duration> {
        time::parse_duration(&self.string(path)?).map_err(|error| error.context(path))
    }

    /// Returns a duration. Zero is an error.
    pub fn positive_duration(&self, path: &str) -> Result<Duration> {
        match self.duration(path)? {
            Duration::ZERO => Err(Error::invalid(format!("{path}: must be greater than 0"))),
            duration => Ok(duration),
        }
    }

    pub fn int(&self, path: &str) -> Result<i64> {
        self.value(path)?.as_i64().ok_or_else(|| Error::invalid(format!("{path}: expected an integer")))
    }

    pub fn uint(&self, path: &str) -> Result<u64> {
        self.value(path)?.as_u64().ok_or_else(|| Error::invalid(format!("{path}: expected a non-negative integer")))
    }

    pub fn number(&self, path: &str) -> Result<f64> {
        self.value(path)?.as_f64().ok_or_else(|| Error::invalid(format!("{path}: expected a number")))
    }

    pub fn bool(&self, path: &str) -> Result<bool> {
        self.value(path)?.as_bool().ok_or_else(|| Error::invalid(format!("{path}: expected true or false")))
    }

    pub fn multiaddr(&self, path: &str) -> Result<Multiaddr> {
        address::parse_multiaddr(&self.string(path)?).map_err(|error| error.context(path))
    }

    pub fn multiaddrs(&self, path: &str) -> Result<Vec<Multiaddr>> {
        let texts = self.strings(path)?;
        texts.iter().map(|text| address::parse_multiaddr(text).map_err(|error| error.context(path))).collect()
    }

    /// Returns a map of strings, or `None` if the value is null.
    pub fn optional_map(&self, path: &str) -> Result<Option<BTreeMap<String, String>>> {
        let value = self.value(path)?;
        if value.is_null() {
            return Ok(None);
        }
        serde_json::from_value(value)
            .map(Some)
            .map_err(|_| Error::invalid(format!("{path}: expected an object with string values")))
    }

    pub fn map(&self, path: &str) -> Result<BTreeMap<String, String>> {
        Ok(self.optional_map(path)?.unwrap_or_default())
    }

    pub fn lists(&self, path: &str) -> Result<BTreeMap<String, Vec<String>>> {
        let value = self.value(path)?;
        if value.is_null() {
            return Ok(BTreeMap::new());
        }
        serde_json::from_value(value)
            .map_err(|_| Error::invalid(format!("{path}: expected an object whose values are lists of strings")))
    }

    /// Returns the cluster secret, which authenticates all connections between peers. An empty secret is an error.
    pub fn secret(&self) -> Result<ClusterSecret> {
        ClusterSecret::parse(&self.string(SECRET)?).map_err(|error| error.context(SECRET))
    }

    /// Returns the peer's display name: `cluster.peername`, or the host name if that is empty.
    pub fn peername(&self) -> Result<String> {
        let name = self.string("cluster.peername")?;
        if !name.is_empty() {
            return Ok(name);
        }
        Ok(rustix::system::uname().nodename().to_string_lossy().into_owned())
    }

    /// Returns the address on which a service listens. Configurations of IPFS Cluster contain only one internal
    /// address, `cluster.listen_multiaddress`. With such a configuration, the consensus service listens on this
    /// address. The monitor and the connector use the same host and their default ports.
    pub fn listen(&self, service: ServiceKind) -> Result<Multiaddr> {
        let key = listen_key(service)?;
        match service {
            ServiceKind::Gateway => {
                let first = self.multiaddrs(key)?.into_iter().next();
                first.ok_or_else(|| Error::invalid(format!("{key}: no address")))
            }
            ServiceKind::Consensus if !self.is_present(key) => {
                let old = self.multiaddrs("cluster.listen_multiaddress")?;
                let tcp = old.into_iter().find(|address| tcp_port(address).is_some());
                tcp.map_or_else(|| self.multiaddr(key), Ok)
            }
            ServiceKind::Monitor | ServiceKind::Connector if !self.is_present(key) => {
                let consensus = self.listen(ServiceKind::Consensus)?;
                let default = self.multiaddr(key)?;
                match (consensus.iter().next(), tcp_port(&default)) {
                    (Some(host), Some(port)) => Ok(Multiaddr::empty().with(host).with(Protocol::Tcp(port))),
                    (_, _) => Ok(default),
                }
            }
            ServiceKind::Consensus | ServiceKind::Monitor | ServiceKind::Connector | ServiceKind::Ctl => {
                self.multiaddr(key)
            }
        }
    }

    /// Returns the address at which other peers reach a service, as `host:port`. This is the announced address, or the
    /// listen address if none is announced. A wildcard host is replaced with the host of the announced consensus
    /// address, or with a guess.
    pub fn announce(&self, service: ServiceKind) -> Result<String> {
        if let Some(announced) = self.announced(service)? {
            return Ok(announced);
        }
        let listening = self.listen_host_port(service)?;
        let Some(port) = wildcard_port(&listening) else { return Ok(listening) };
        match self.announced(ServiceKind::Consensus)?.as_deref().and_then(|address| address.rsplit_once(':')) {
            Some((host, _)) => Ok(format!("{host}:{port}")),
            None => {
                let earlier = Member::load(&self.folder).ok().flatten().and_then(|member| member.guessed_address);
                Ok(SocketAddr::new(interfaces::guess(earlier), port).to_string())
            }
        }
    }

    /// Returns the wildcard address on which a service listens, if the host that it announces is a guess.
    pub fn guessed(&self, service: ServiceKind) -> Result<Option<SocketAddr>> {
        if self.announced(service)?.is_some() || self.announced(ServiceKind::Consensus)?.is_some() {
            return Ok(None);
        }
        Ok(self.listen_host_port(service)?.parse().ok().filter(|address: &SocketAddr| address.ip().is_unspecified()))
    }

    /// Returns the address at which other services of the same peer reach a service, as `host:port`. If the service
    /// listens on all interfaces, this is a loopback address. `services.*.announce_multiaddress` overrides it, for
    /// example if the service runs in a container.
    pub fn local(&self, service: ServiceKind) -> Result<String> {
        if let Some(announced) = self.announced_by_service(service)? {
            return Ok(announced);
        }
        let listening = self.listen_host_port(service)?;
        match wildcard_port(&listening) {
            Some(port) if listening.starts_with('[') => Ok(format!("[::1]:{port}")),
            Some(port) => Ok(format!("127.0.0.1:{port}")),
            None => Ok(listening),
        }
    }

    fn listen_host_port(&self, service: ServiceKind) -> Result<String> {
        address::host_port(&self.listen(service)?).map_err(|error| error.context(listen_key_name(service)))
    }

    fn announced(&self, service: ServiceKind) -> Result<Option<String>> {
        let announced = self.announced_by_service(service)?;
        if announced.is_some() || service != ServiceKind::Consensus {
            return Ok(announced);
        }
        let old = self.multiaddrs("cluster.announce_multiaddress")?;
        Ok(old.iter().find_map(|address| address::host_port(address).ok()))
    }

    fn announced_by_service(&self, service: ServiceKind) -> Result<Option<String>> {
        let key = announce_key(service)?;
        if !self.is_present(key) || self.string(key)?.is_empty() {
            return Ok(None);
        }
        address::host_port(&self.multiaddr(key)?).map(Some).map_err(|error| error.context(key))
    }

    /// Returns the address at which a service serves metrics for Prometheus, or `None` if
    /// `observations.metrics.enable_stats` is off.
    pub fn metrics_listen(&self, service: ServiceKind) -> Result<Option<Multiaddr>> {
        if !self.bool("observations.metrics.enable_stats")? {
            return Ok(None);
        }
        let Some(key) = metrics_key(service) else { return Ok(None) };
        let is_old = service == ServiceKind::Consensus && !self.is_present(key);
        self.multiaddr(if is_old { "observations.metrics.prometheus_endpoint" } else { key }).map(Some)
    }

    fn log(&self, service: ServiceKind) -> Result<LogOptions> {
        let (origin, levels) = match &self.level {
            Some(levels) => ("--loglevel", levels.clone()),
            None => ("logging.level", self.string("logging.level")?),
        };
        directives(&levels).map_err(|error| error.context(origin))?;
        let format = match Format::from_environment() {
            Some(format) if !self.is_present("logging.format") => format,
            Some(_) | None => {
                Format::parse(&self.string("logging.format")?).map_err(|error| error.context("logging.format"))?
            }
        };
        Ok(LogOptions { levels, format, file: self.log_file(service)? })
    }

    /// Returns the log file of a service, or `None` if it logs to standard error.
    pub fn log_file(&self, service: ServiceKind) -> Result<Option<LogFile>> {
        let folder = self.string("logging.folder")?;
        let path = self.folder.join(&folder).join(format!("{service}.log"));
        let limits = self.log_file_limits()?;
        Ok((!folder.is_empty()).then_some(LogFile { path, limits }))
    }

    /// Returns the maximum size of a log file, and how many renamed log files to keep.
    pub fn log_file_limits(&self) -> Result<Limits> {
        Ok(Limits { max_bytes: self.uint("logging.max_file_bytes")?, keep: self.uint("logging.keep")? })
    }

    pub fn telemetry(&self, service: ServiceKind) -> Result<Telemetry> {
        Ok(Telemetry { log: self.log(service)?, traces: self.trace_export(service)? })
    }
}

fn listen_key(service: ServiceKind) -> Result<&'static str> {
    match service {
        ServiceKind::Ctl => Err(Error::internal("ctl has no listen address")),
        ServiceKind::Consensus | ServiceKind::Monitor | ServiceKind::Connector | ServiceKind::Gateway => {
            Ok(listen_key_name(service))
        }
    }
}

/// Configuration key of a service's listen address.
pub const fn listen_key_name(service: ServiceKind) -> &'static str {
    match service {
        ServiceKind::Consensus => "services.consensus.listen_multiaddress",
        ServiceKind::Monitor => "services.monitor.listen_multiaddress",
        ServiceKind::Connector => "services.connector.listen_multiaddress",
        ServiceKind::Gateway | ServiceKind::Ctl => "api.restapi.http_listen_multiaddress",
    }
}

/// Configuration key of the address at which a service serves metrics for Prometheus.
pub const fn metrics_key(service: ServiceKind) -> Option<&'static str> {
    match service {
        ServiceKind::Consensus => Some("services.consensus.metrics_multiaddress"),
        ServiceKind::Monitor => Some("services.monitor.metrics_multiaddress"),
        ServiceKind::Connector => Some("services.connector.metrics_multiaddress"),
        ServiceKind::Gateway => Some("services.gateway.metrics_multiaddress"),
        ServiceKind::Ctl => None,
    }
}

/// Configuration key of the address that a service announces to other peers.
pub fn announce_key(service: ServiceKind) -> Result<&'static str> {
    match service {
        ServiceKind::Consensus => Ok("services.consensus.announce_multiaddress"),
        ServiceKind::Monitor => Ok("services.monitor.announce_multiaddress"),
        ServiceKind::Connector => Ok("services.connector.announce_multiaddress"),
        ServiceKind::Gateway => Ok("services.gateway.announce_multiaddress"),
        ServiceKind::Ctl => Err(Error::internal("ctl has no announced address")),
    }
}

fn tcp_port(address: &Multiaddr) -> Option<u16> {
    address.iter().find_map(|part| match part {
        Protocol::Tcp(port) => Some(port),
        _ => None,
    })
}

/// Returns the port if the host is a wildcard (`0.0.0.0` or `::`).
fn wildcard_port(host_port: &str) -> Option<u16> {
    let address: SocketAddr = host_port.parse().ok()?;
    address.ip().is_unspecified().then_some(address.port())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::security::secret::Step;

    const INTERNAL: [ServiceKind; 3] = [ServiceKind::Consensus, ServiceKind::Monitor, ServiceKind::Connector];

    fn file(keys: &[(&str, Value)]) -> File {
        let empty = File { tree: Value::Object(Default::default()), ..File::defaults() };
        keys.iter().fold(empty, |file, (key, value)| file.with(key, value.clone()))
    }

    fn all(of: impl Fn(ServiceKind) -> Result<String>) -> [String; 3] {
        INTERNAL.map(|service| of(service).unwrap())
    }

    /// Checks the default configuration and a configuration of IPFS Cluster.
    #[test]
    fn internal_services_are_reachable_from_other_machines_and_the_public_api_is_not() {
        let original = file(&[
            ("cluster.listen_multiaddress", json!(["/ip4/0.0.0.0/udp/9096/quic", "/ip4/0.0.0.0/tcp/7000"])),
            ("cluster.announce_multiaddress", json!(["/dns4/a.example/tcp/7001"])),
        ]);
        assert_eq!(all(|service| original.announce(service)), ["a.example:7001", "a.example:9098", "a.example:9099"]);
        assert_eq!(all(|service| original.local(service)), ["127.0.0.1:7000", "127.0.0.1:9098", "127.0.0.1:9099"]);
        let outward = interfaces::guess(None);
        for file in [file(&[]), File::defaults()] {
            let expected = [9096, 9098, 9099].map(|port| SocketAddr::new(outward, port).to_string());
            assert_eq!(all(|service| file.announce(service)), expected);
            assert_eq!(file.announce(ServiceKind::Gateway).unwrap(), "127.0.0.1:9094");
        }
    }

    #[test]
    fn monitor_and_connector_listen_on_the_host_of_the_consensus_service() {
        let local = file(&[("cluster.listen_multiaddress", json!("/ip4/127.0.0.1/tcp/7000"))]);
        assert_eq!(all(|service| local.announce(service)), ["127.0.0.1:7000", "127.0.0.1:9098", "127.0.0.1:9099"]);
        let container = file(&[("services.monitor.announce_multiaddress", json!("/dns4/monitor/tcp/9098"))]);
        assert_eq!(container.local(ServiceKind::Monitor).unwrap(), "monitor:9098");
    }

    #[test]
    fn only_a_secret_that_the_cluster_has_written_needs_no_restart() {
        let folder = tempfile::tempdir().unwrap();
        let [old, new] = [ClusterSecret::generate(), ClusterSecret::generate()];
        let configured = |secret: &ClusterSecret| file(&[(SECRET, json!(secret.to_hex()))]).in_folder(folder.path());
        let running = configured(&old);
        running.secret().unwrap();
        assert_eq!(running.changes_for_restart(&configured(&new)), [SECRET]);
        let text = json!({"cluster": {"secret": old.to_hex()}}).to_string();
        std::fs::write(folder.path().join(FILE_NAME), text).unwrap();
        let files = SecretFiles::new(folder.path());
        let step = |number| Step { cluster_id: b"cluster", number };
        files.accept(step(1), &old, &new).unwrap();
        assert!(running.changes_for_restart(&configured(&new)).is_empty());
        files.replace(step(2), &old, &new).unwrap();
        files.accept_only_configured(step(3)).unwrap();
        assert!(running.changes_for_restart(&configured(&new)).is_empty());
        // An operator has written the old secret back to service.json.
        assert_eq!(running.changes_for_restart(&configured(&old)), [SECRET]);
    }

    #[test]
    fn the_address_of_a_trace_collector_needs_a_scheme() {
        let telemetry = |endpoint: &str| {
            let enabled = ("observations.tracing.enable_tracing", json!(true));
            let collector = ("observations.tracing.otlp_endpoint", json!(endpoint));
            file(&[enabled, collector]).telemetry(ServiceKind::Monitor)
        };
        assert!(telemetry("https://collector:4317").is_ok());
        assert!(telemetry("collector:4317").unwrap_err().message.contains("otlp_endpoint"));
    }
}
