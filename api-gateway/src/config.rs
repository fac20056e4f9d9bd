//! The gateway's part of `service.json`, parsed and validated.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::config::File;
use pinfold_common::memory::MemoryLimit;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::zone;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_common::{Error, Result};
use pinfold_http::{BrowserPolicy, HttpConfig};
use pinfold_proto::WIRE_VERSION;
use pinfold_proto::types::KeyValue;

use crate::acme_config::AcmeConfig;
use crate::content_backup_schedule::Schedule;
use crate::webhook::Webhook;

pub struct Config {
    /// The whole configuration of the peer, which `ctl doctor` examines.
    pub file: File,
    pub tls: Arc<Tls>,
    pub peername: String,
    /// The tag that holds the zones of the peers.
    pub zone_tag: String,
    pub(crate) webhook: Option<Webhook>,
    /// Time for which a problem that a restart may have caused must last before the webhook gets it.
    pub notify_after: Duration,
    /// The folder `gateway/` in the peer's folder.
    pub folder: PathBuf,
    pub services: ServiceAddresses,
    /// `observations.tracing.enable_tracing`
    pub is_traced: bool,
    /// `None` if this peer does not back up the content.
    pub(crate) content_backups: Option<Schedule>,
    /// The port of the REST and gRPC APIs.
    pub rest: HttpConfig,
    /// The automatic certificate of all public ports, if there is one.
    pub acme: Option<AcmeConfig>,
    pub browsers: BrowserPolicy,
    /// Settings of the Pinning Service API, and the rules for web pages that use it. `None` if the API is off.
    pub pinning: Option<(HttpConfig, BrowserPolicy)>,
    pub anonymous: Anonymous,
    /// `api.refuse_forwarded_changes`
    pub refuses_forwarded_changes: bool,
    /// Settings of the IPFS proxy. `None` if the proxy is off.
    pub proxy: Option<ProxyConfig>,
    /// Settings that must be equal on all peers. New peers get them with their invitation.
    pub shared_settings: Arc<[KeyValue]>,
    /// That of new content, unless its user has another one.
    pub default_privacy: Privacy,
}

/// The port of the IPFS proxy.
#[derive(Clone, Debug)]
pub struct ProxyConfig {
    pub http: HttpConfig,
    pub browsers: BrowserPolicy,
    pub node: NodeKind,
    /// Whether reading calls fetch from the IPFS network.
    pub fetches: bool,
    pub waits_for_pins: bool,
    pub keeps_unpinned: bool,
    /// Further calls that administrators may send to Kubo, such as `files/write` or `files/*`.
    pub allowed_calls: Vec<String>,
    /// Limits the memory for the content of all responses. This limit cannot be configured.
    pub memory: MemoryLimit,
}

/// The kind of this peer's IPFS node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    Kubo,
    Embedded,
}

/// Which clients need no credentials while there are no users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anonymous {
    FromThisMachine,
    /// `api.allow_insecure_listen` is set.
    FromEverywhere,
}

/// Addresses of this peer's other services, as `host:port`.
#[derive(Clone, Debug)]
pub struct ServiceAddresses {
    pub consensus: String,
    pub monitor: String,
    pub connector: String,
}

impl Config {
    pub fn from_file(file: &File) -> Result<Config> {
        Config::with_identity(file, &Identity::load(file.folder())?)
    }

    pub fn with_identity(file: &File, identity: &Identity) -> Result<Config> {
        let rest = HttpConfig::from_file(file, "api.restapi")?;
        let pinning = optional(file, "api.pinsvcapi")?;
        let anonymous = match file.bool("api.allow_insecure_listen")? {
            true => Anonymous::FromEverywhere,
            false => {
                [&rest].into_iter().chain(&pinning).try_for_each(HttpConfig::require_tls)?;
                Anonymous::FromThisMachine
            }
        };
        Ok(Config {
            file: file.clone(),
            tls: Tls::of_peer(file.folder(), WIRE_VERSION, &file.secret()?, identity, ServiceKind::Gateway)?,
            peername: file.peername()?,
            zone_tag: zone::tag(file)?,
            webhook: Webhook::of(file)?,
            notify_after: file.duration("monitor.notify_after")?,
            folder: file.folder().join("gateway"),
            services: ServiceAddresses {
                consensus: file.local(ServiceKind::Consensus)?,
                monitor: file.local(ServiceKind::Monitor)?,
                connector: file.local(ServiceKind::Connector)?,
            },
            content_backups: Schedule::of(file)?,
            is_traced: file.bool("observations.tracing.enable_tracing")?,
            browsers: browsers(file, &rest, &rest)?,
            pinning: pinning.map(|api| Ok::<_, Error>((api.clone(), browsers(file, &api, &api)?))).transpose()?,
            acme: AcmeConfig::from_file(file)?,
            anonymous,
            refuses_forwarded_changes: file.bool("api.refuse_forwarded_changes")?,
            proxy: proxy(file, &rest, anonymous)?,
            shared_settings: file.shared_settings().into(),
            default_privacy: Privacy::of(file.bool("cluster.private_by_default")?),
            rest,
        })
    }

    /// Fails if a file that the configuration names would keep the gateway from starting.
    pub fn check_files(&self) -> Result<()> {
        let others = self.pinning.iter().map(|(port, _)| port).chain(self.proxy.iter().map(|proxy| &proxy.http));
        [&self.rest].into_iter().chain(others).try_for_each(pinfold_http::check_files)
    }
}

/// Reads the section of an optional API. Returns `None` if the section is missing or its list of listen addresses is
/// empty.
fn optional(file: &File, section: &'static str) -> Result<Option<HttpConfig>> {
    let is_on =
        file.is_present(section) && !file.multiaddrs(&format!("{section}.http_listen_multiaddress"))?.is_empty();
    is_on.then(|| HttpConfig::from_file(file, section)).transpose()
}

/// Decides which web pages may use the API. The announced host name is always allowed, even if it is missing from
/// `api.allowed_hosts`. `cors` is the API whose settings contain the trusted origins.
fn browsers(file: &File, port: &HttpConfig, cors: &HttpConfig) -> Result<BrowserPolicy> {
    let announced = file.announce(ServiceKind::Gateway)?;
    let announced = announced.rsplit_once(':').map(|(host, _)| host.to_owned());
    let hosts = file.strings("api.allowed_hosts")?.into_iter().chain(announced).collect();
    Ok(BrowserPolicy::new(port.tls.is_some(), cors.section, &cors.cors.origins, hosts))
}

fn proxy(file: &File, rest: &HttpConfig, anonymous: Anonymous) -> Result<Option<ProxyConfig>> {
    const SECTION: &str = "api.ipfsproxy";
    if file.multiaddrs("api.ipfsproxy.http_listen_multiaddress")?.is_empty() {
        return Ok(None);
    }
    let http = HttpConfig { cors: rest.cors.clone(), ..HttpConfig::read_only(file, SECTION)? };
    match anonymous {
        Anonymous::FromThisMachine => http.require_tls()?,
        Anonymous::FromEverywhere => {}
    }
    let allowed_calls = file.strings("api.ipfsproxy.allowed_calls")?;
    for call in &allowed_calls {
        let is_plain = |text: &str| {
            text.chars().all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "/-".contains(letter))
        };
        if call != "*" && !is_plain(call.strip_suffix("/*").unwrap_or(call)) || call.is_empty() {
            let what = format!("{SECTION}.allowed_calls: {call:?} is not a call such as files/write or files/*");
            return Err(Error::invalid(what));
        }
    }
    let node = match file.string("ipfs.backend")?.as_str() {
        "embedded" => NodeKind::Embedded,
        // If the name is unknown, ipfs-connector reports the error.
        _ => NodeKind::Kubo,
    };
    let fetches = match (file.string("api.ipfsproxy.content")?.as_str(), node) {
        ("pinned", _) => false,
        ("any", NodeKind::Embedded) => true,
        ("any", NodeKind::Kubo) => {
            return Err(Error::invalid(format!("{SECTION}.content: `any` needs the embedded node")));
        }
        (other, _) => return Err(Error::invalid(format!("{SECTION}.content: {other:?} is neither pinned nor any"))),
    };
    let browsers = browsers(file, &http, rest)?;
    let memory = MemoryLimit::default();
    Ok(Some(ProxyConfig {
        browsers,
        http,
        node,
        fetches,
        waits_for_pins: file.bool("api.ipfsproxy.wait_for_pins")?,
        keeps_unpinned: file.bool("api.ipfsproxy.keep_unpinned")?,
        allowed_calls,
        memory,
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_api_without_a_section_or_without_an_address_is_off() {
        const SECTION: &str = "api.pinsvcapi";
        let is_on = |file: File| optional(&file, SECTION).unwrap().is_some();
        let listening_on = |value| File::defaults().with("api.pinsvcapi.http_listen_multiaddress", value);
        assert!(is_on(listening_on(json!("/ip4/127.0.0.1/tcp/9097"))));
        assert!(is_on(File::defaults().with("api.pinsvcapi.http_log_file", json!("pinning.log"))));
        assert!(!is_on(listening_on(json!([]))));
        assert!(!is_on(File::defaults().without(SECTION)));
    }

    #[test]
    fn allowed_calls_are_names_or_their_beginnings() {
        let rest = HttpConfig::from_file(&File::defaults(), "api.restapi").unwrap();
        let is_valid = |call: &str| {
            let file = File::defaults().with("api.ipfsproxy.allowed_calls", json!([call]));
            proxy(&file, &rest, Anonymous::FromThisMachine).is_ok()
        };
        assert!(["files/write", "files/*", "p2p/*", "*"].into_iter().all(is_valid));
        assert!(!["", "Files/write", "files*", "cat?arg=x"].into_iter().any(is_valid));
    }
}
