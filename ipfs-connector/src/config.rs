//! Reads and checks the connector's part of `service.json`. Errors name the full configuration key.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipfs_network::NetworkConfig;
use ipfs_network::exchange::Gateways;
use ipfs_network::routers::Routers;
use ipfs_network::routers::{ALLOW_PRIVATE, ROUTERS};
use ipfs_network::swarm::Trust;
use ipfs_node::EmbeddedConfig;
use pinfold_common::files::check_writable;
use pinfold_common::http_client;

use pinfold_common::config::File;
use pinfold_common::disk_label::MAX_DISKS;
use pinfold_common::ids::shorten;
use pinfold_common::model::metric::{
    MAX_NAME_BYTES, MAX_NAMES_PER_PEER, MAX_TTL, MAX_VALUE_BYTES, MIN_TTL, TAG_PREFIX,
};
use pinfold_common::security::acme::Challenges;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_common::{Error, Result};
use pinfold_proto::WIRE_VERSION;

use crate::gateway::{GatewayConfig, denylists};
use crate::informer::{DiskMetric, Informer, ScheduledInformer};
use crate::kubo::{KuboConfig, KuboNode};
use crate::layout::{DISKS_KEY, FixedKeys};
use crate::network;
use crate::tracker::store::Policy;

/// The IPFS node of this peer.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a process has only one")]
pub enum Backend {
    Kubo(KuboConfig),
    Embedded(EmbeddedConfig),
}

impl Backend {
    /// The folder of the embedded node.
    pub fn store_folder(&self) -> Option<&std::path::Path> {
        match self {
            Backend::Embedded(embedded) => Some(&embedded.folder),
            Backend::Kubo(_) => None,
        }
    }
}

#[derive(Clone)]
pub struct Config {
    pub tls: Arc<Tls>,
    /// The peer's folder. The connector uses its subfolder `tracker`.
    pub folder: PathBuf,
    pub peername: String,
    pub backend: Backend,
    pub fixed_keys: FixedKeys,
    /// The IPFS gateway. `None` with Kubo, which has its own.
    pub gateway: Option<GatewayConfig>,
    /// `None` without an automatic certificate.
    pub challenges: Option<Challenges>,
    pub web_address: network::WebAddress,
    /// The denylists for pins, the IPFS network and the IPFS proxy. Empty if none of them needs any.
    pub denylists: Vec<PathBuf>,
    /// Delegated routers to ask about content and IPNS names outside of the cluster. `None` prevents such look-ups.
    pub routers: Option<Routers>,
    pub tracker: TrackerConfig,
    pub informers: Vec<ScheduledInformer>,
    /// Number of events after which all metrics are published early; 0 to disable. The events are uploads, garbage
    /// collections, and the start and end of each pin attempt.
    pub informer_trigger_interval: u64,
    /// Delay before this peer's IPFS node connects to the IPFS nodes of other peers; 0 disables these connections.
    pub connect_swarms_delay: Duration,
    pub swarm_connect_deadline: Duration,
    /// Addresses (host:port) of this peer's other services.
    pub consensus: String,
    pub monitor: String,
}

/// The configuration of the tracker: `pin_tracker.stateless` and related keys.
#[derive(Clone, Copy, Debug)]
pub struct TrackerConfig {
    pub concurrent_pins: usize,
    pub policy: Policy,
    pub check_interval: Duration,
    pub unpin_disable: bool,
    /// Whether this peer stores no content.
    pub is_witness: bool,
}

const BACKEND: &str = "ipfs.backend";
const KUBO_ADDRESS: &str = "ipfs_connector.ipfshttp.node_multiaddress";
const KUBO_SECRET: &str = "ipfs_connector.ipfshttp.auth_secret";
const CONCURRENT_PINS: &str = "pin_tracker.stateless.concurrent_pins";
const MAX_QUEUE: &str = "pin_tracker.stateless.max_pin_queue_size";
const PRIORITY_AGE: &str = "pin_tracker.stateless.priority_pin_max_age";
const PRIORITY_RETRIES: &str = "pin_tracker.stateless.priority_pin_max_retries";
const MAX_ATTEMPTS: &str = "pin_tracker.stateless.max_pin_attempts";
const FIRST_RETRY: &str = "pin_tracker.stateless.first_retry_delay";
const LAST_RETRY: &str = "pin_tracker.stateless.last_retry_delay";
const WATERMARK: &str = "informer.disk.watermark";
const TAGS: &str = "informer.tags.tags";
/// Maximum number of tags. Each tag is a metric, and the number of metrics per peer is limited. Eight metrics are
/// reserved for the other informers.
const MAX_TAGS: usize = MAX_NAMES_PER_PEER - 8;
const RECOVER_INTERVAL: &str = "cluster.pin_recover_interval";
/// Maximum value of `concurrent_pins`.
const MAX_CONCURRENT_PINS: u64 = 1024;

impl Config {
    pub fn from_file(file: &File) -> Result<Config> {
        Config::with_identity(file, &Identity::load(file.folder())?)
    }

    pub fn with_identity(file: &File, identity: &Identity) -> Result<Config> {
        let backend = backend(file)?;
        let routers = routers(file, &backend)?;
        let tracker = tracker(file)?;
        let reaches_outside = match &backend {
            Backend::Embedded(embedded) => {
                let has_http_sources = routers.is_some() || !embedded.gateways.is_empty();
                embedded.network.is_some() || (has_http_sources && !tracker.is_witness)
            }
            Backend::Kubo(_) => false,
        };
        let needs_denylists = reaches_outside || file.string("api.ipfsproxy.content")? == "any";
        Ok(Config {
            tls: Tls::of_peer(file.folder(), WIRE_VERSION, &file.secret()?, identity, ServiceKind::Connector)?,
            folder: file.folder().to_owned(),
            challenges: file.acme_files()?.map(|files| files.challenges()),
            peername: file.peername()?,
            gateway: GatewayConfig::from_file(file)?,
            web_address: network::WebAddress::from_file(file)?,
            routers,
            denylists: if needs_denylists { denylists(file)? } else { Vec::new() },
            backend,
            fixed_keys: FixedKeys::of(file),
            tracker,
            informers: informers(file)?,
            informer_trigger_interval: file.uint("ipfs_connector.ipfshttp.informer_trigger_interval")?,
            connect_swarms_delay: file.duration("ipfs_connector.ipfshttp.connect_swarms_delay")?,
            swarm_connect_deadline: file.positive_duration("ipfs_connector.ipfshttp.ipfs_request_timeout")?,
            consensus: file.local(ServiceKind::Consensus)?,
            monitor: file.local(ServiceKind::Monitor)?,
        })
    }

    /// Fails if an address or a file that the configuration names would keep the connector from starting. Returns
    /// warnings about parts of the files that have no effect.
    pub fn check_sources(&self) -> Result<Vec<String>> {
        match &self.backend {
            Backend::Kubo(kubo) => {
                KuboNode::new(kubo.clone()).map_err(|error| Error::invalid(format!("{KUBO_ADDRESS}: {error}")))?;
            }
            Backend::Embedded(embedded) => {
                Gateways::new(&embedded.gateways)
                    .map_err(|error| Error::invalid(format!("ipfs.embedded.gateways: {error}")))?;
                check_writable(&embedded.folder.join("lock")).map_err(|error| error.context("ipfs.embedded.folder"))?;
            }
        }
        if let Some(gateway) = &self.gateway {
            pinfold_http::check_files(&gateway.http)?;
            return ipfs_gateway::check_denylists(&gateway.options.denylists);
        }
        ipfs_gateway::check_denylists(&self.denylists)
    }

    /// Removes the IPFS gateway, so that this peer does not announce an address at which another program listens.
    pub(crate) fn turn_gateway_off(&mut self) {
        self.gateway = None;
        self.web_address = network::WebAddress::gateway_is_off();
        if let Backend::Embedded(embedded) = &mut self.backend {
            embedded.own_gateway = None;
            embedded.own_addresses = Vec::new();
        }
    }
}

fn backend(file: &File) -> Result<Backend> {
    let pin_timeout = file.positive_duration("ipfs_connector.ipfshttp.pin_timeout")?;
    match file.string(BACKEND)?.as_str() {
        "kubo" => Ok(Backend::Kubo(KuboConfig {
            headers: match file.string(KUBO_SECRET)?.as_str() {
                "" => http::HeaderMap::new(),
                secret => http_client::authorization(secret).map_err(|error| error.context(KUBO_SECRET))?,
            },
            request_timeout: file.positive_duration("ipfs_connector.ipfshttp.ipfs_request_timeout")?,
            pin_timeout,
            unpin_timeout: file.positive_duration("ipfs_connector.ipfshttp.unpin_timeout")?,
            gc_timeout: file.positive_duration("ipfs_connector.ipfshttp.repogc_timeout")?,
            ..KuboConfig::new(file.multiaddr(KUBO_ADDRESS)?)
        })),
        "embedded" => {
            let folder = file.string("ipfs.embedded.folder")?;
            if folder.is_empty() {
                return Err(Error::invalid("ipfs.embedded.folder: must not be empty"));
            }
            let parallel = positive(file, "ipfs.embedded.fetch_parallel")?;
            let storage_max_bytes = file.uint("ipfs.embedded.storage_max_bytes")?;
            let gateway = file.ipfs_gateway()?;
            let folder = absolute(file, &folder)?;
            let disks = file.strings(DISKS_KEY)?;
            if disks.len() > MAX_DISKS || disks.iter().any(String::is_empty) {
                return Err(Error::invalid(format!(
                    "{DISKS_KEY}: must have at most {MAX_DISKS} folders, and no empty one"
                )));
            }
            let mut disks: Vec<PathBuf> = disks.iter().map(|disk| absolute(file, disk)).collect::<Result<_>>()?;
            disks.sort();
            disks.dedup();
            Ok(Backend::Embedded(EmbeddedConfig {
                network: network::config::from_file(file, &folder)?,
                storage_max_bytes: (storage_max_bytes > 0).then_some(storage_max_bytes),
                cache_bytes: file.uint("ipfs.embedded.cache_bytes")?,
                gateways: file.strings("ipfs.embedded.gateways")?,
                retention: file
                    .bool("ipfs.embedded.collect_automatically")?
                    .then_some(file.duration("ipfs.embedded.retention")?),
                fetch_parallel: usize::try_from(parallel).unwrap_or(usize::MAX),
                pin_timeout,
                disks,
                disk_grace: file.duration("repin.grace")?,
                own_gateway: gateway.as_ref().map(|gateway| gateway.url.clone()),
                own_addresses: gateway.map(|gateway| gateway.addresses).unwrap_or_default(),
                ..EmbeddedConfig::new(folder)
            }))
        }
        other => Err(Error::invalid(format!("{BACKEND}: {other:?} is neither kubo nor embedded"))),
    }
}

fn absolute(file: &File, folder: &str) -> Result<PathBuf> {
    let path = std::path::absolute(file.folder().join(folder))
        .map_err(|error| Error::invalid(format!("{folder}: {error}")))?;
    Ok(path.components().collect())
}

/// Returns `None` if the configuration names no routers.
fn routers(file: &File, backend: &Backend) -> Result<Option<Routers>> {
    let private = if file.bool(ALLOW_PRIVATE)? { Trust::AlsoPrivate } else { Trust::OnlyPublic };
    let mut urls = file.strings(ROUTERS)?;
    if let Backend::Embedded(EmbeddedConfig { network: Some(NetworkConfig { swarm_key: Some(_), .. }), .. }) = backend {
        let public = File::defaults().strings(ROUTERS)?;
        urls.retain(|url| !public.contains(url));
    }
    Routers::new(&urls, private)
}

fn tracker(file: &File) -> Result<TrackerConfig> {
    let concurrent_pins = positive(file, CONCURRENT_PINS)?;
    if concurrent_pins > MAX_CONCURRENT_PINS {
        return Err(Error::invalid(format!("{CONCURRENT_PINS}: must not be greater than {MAX_CONCURRENT_PINS}")));
    }
    let first_retry = file.positive_duration(FIRST_RETRY)?;
    let last_retry = file.positive_duration(LAST_RETRY)?;
    if first_retry > last_retry {
        return Err(Error::invalid(format!("{FIRST_RETRY}: must not be longer than {LAST_RETRY}")));
    }
    let milliseconds = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    Ok(TrackerConfig {
        concurrent_pins: concurrent_pins as usize,
        policy: Policy {
            priority_max_age_ms: milliseconds(file.positive_duration(PRIORITY_AGE)?),
            priority_max_retries: u32::try_from(positive(file, PRIORITY_RETRIES)?).unwrap_or(u32::MAX),
            first_backoff_ms: milliseconds(first_retry),
            last_backoff_ms: milliseconds(last_retry),
            max_attempts: u32::try_from(file.uint(MAX_ATTEMPTS)?).unwrap_or(u32::MAX),
            // 0 means no limit. Even a long queue needs little memory, because it is on disk.
            max_queued_pins: Some(file.uint(MAX_QUEUE)?).filter(|bound| *bound > 0).unwrap_or(u64::MAX),
        },
        check_interval: file.positive_duration(RECOVER_INTERVAL)?,
        unpin_disable: file.bool("ipfs_connector.ipfshttp.unpin_disable")?,
        is_witness: file.bool("cluster.witness")?,
    })
}

/// Reads the settings of all informers. An informer is enabled if its section exists. At least one must be enabled,
/// because allocation needs a metric.
fn informers(file: &File) -> Result<Vec<ScheduledInformer>> {
    let mut informers = Vec::new();
    if file.is_present("informer.disk") {
        let kind = match file.string("informer.disk.metric_type")?.as_str() {
            "freespace" => DiskMetric::Freespace,
            "reposize" => DiskMetric::Reposize,
            other => {
                let what = format!("informer.disk.metric_type: {other:?} is neither freespace nor reposize");
                return Err(Error::invalid(what));
            }
        };
        let watermark = file.number(WATERMARK)?;
        if !(watermark > 0.0 && watermark <= 1.0) {
            return Err(Error::invalid(format!("{WATERMARK}: must be greater than 0 and at most 1, not {watermark}")));
        }
        informers
            .push(ScheduledInformer { informer: Informer::Disk { kind, watermark }, ttl: ttl(file, "informer.disk")? });
    }
    if file.is_present("informer.pinqueue") {
        let bucket = file.uint("informer.pinqueue.weight_bucket_size")?;
        informers
            .push(ScheduledInformer { informer: Informer::PinQueue { bucket }, ttl: ttl(file, "informer.pinqueue")? });
    }
    if file.is_present("informer.tags") {
        informers.push(ScheduledInformer { informer: Informer::Tags(tags(file)?), ttl: ttl(file, "informer.tags")? });
    }
    if file.is_present("informer.numpin") {
        informers.push(ScheduledInformer { informer: Informer::NumPin, ttl: ttl(file, "informer.numpin")? });
    }
    if informers.is_empty() {
        return Err(Error::invalid(
            "informer: at least one of the sections disk, tags, pinqueue and numpin is required",
        ));
    }
    Ok(informers)
}

/// Reads the TTL of an informer's metrics, which must be within the limits of monitor-svc.
fn ttl(file: &File, section: &str) -> Result<Duration> {
    let key = format!("{section}.metric_ttl");
    let ttl = file.positive_duration(&key)?;
    if (MIN_TTL..=MAX_TTL).contains(&ttl) {
        return Ok(ttl);
    }
    Err(Error::invalid(format!("{key}: {ttl:?} is not between {MIN_TTL:?} and {}h", MAX_TTL.as_secs() / 3600)))
}

/// Reads the tags, which must be within the limits of monitor-svc.
fn tags(file: &File) -> Result<BTreeMap<String, String>> {
    let tags = file.map(TAGS)?;
    if tags.len() > MAX_TAGS {
        return Err(Error::invalid(format!("{TAGS}: {} tags given, at most {MAX_TAGS} allowed", tags.len())));
    }
    for (key, value) in &tags {
        if key.is_empty() || TAG_PREFIX.len() + key.len() > MAX_NAME_BYTES {
            let most = MAX_NAME_BYTES - TAG_PREFIX.len();
            return Err(Error::invalid(format!("{TAGS}: {:?}: a tag name must have 1 to {most} bytes", shorten(key))));
        }
        if value.len() > MAX_VALUE_BYTES {
            return Err(Error::invalid(format!("{TAGS}.{key}: longer than {MAX_VALUE_BYTES} bytes")));
        }
    }
    Ok(tags)
}

fn positive(file: &File, key: &str) -> Result<u64> {
    match file.uint(key)? {
        0 => Err(Error::invalid(format!("{key}: must be greater than 0"))),
        number => Ok(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn defaults_match_the_documentation() {
        let file = File::defaults();
        let tracker = tracker(&file).unwrap();
        assert_eq!((tracker.concurrent_pins, tracker.policy.max_queued_pins), (10, u64::MAX));
        assert_eq!((tracker.policy.first_backoff_ms, tracker.policy.last_backoff_ms), (60_000, 6 * 3_600_000));
        assert_eq!(tracker.policy.priority_max_age_ms, 86_400_000);
        let names: Vec<Informer> = informers(&file).unwrap().into_iter().map(|scheduled| scheduled.informer).collect();
        assert!(names.contains(&Informer::Disk { kind: DiskMetric::Freespace, watermark: 0.85 }), "{names:?}");
        assert!(matches!(backend(&file).unwrap(), Backend::Kubo(_)));
        let embedded = backend(&file.with(BACKEND, json!("embedded"))).unwrap();
        assert!(matches!(embedded, Backend::Embedded(config) if config.storage_max_bytes.is_none()));
    }

    // guarantees: C11
    #[test]
    fn a_queue_limit_of_zero_means_unlimited() {
        let bound = |value| tracker(&File::defaults().with(MAX_QUEUE, json!(value))).unwrap().policy.max_queued_pins;
        assert_eq!((bound(50_000), bound(0)), (50_000, u64::MAX));
        assert!(File::defaults().try_with(MAX_QUEUE, json!(-1)).err().unwrap().message.starts_with(MAX_QUEUE));
    }

    #[test]
    fn errors_begin_with_the_key() {
        type Read = fn(&File) -> Option<Error>;
        let cases: [(&str, serde_json::Value, Read); 14] = [
            (FIRST_RETRY, json!("7h"), |file| tracker(file).err()),
            (BACKEND, json!("go-ipfs"), |file| backend(file).err()),
            ("ipfs_connector.ipfshttp.pin_timeout", json!("0s"), |file| backend(file).err()),
            ("ipfs_connector.ipfshttp.unpin_timeout", json!("0s"), |file| backend(file).err()),
            (CONCURRENT_PINS, json!(0), |file| tracker(file).err()),
            (CONCURRENT_PINS, json!(100_000), |file| tracker(file).err()),
            (PRIORITY_AGE, json!("0s"), |file| tracker(file).err()),
            ("informer.disk.metric_type", json!("inodes"), |file| informers(file).err()),
            ("informer.disk.metric_ttl", json!("25h"), |file| informers(file).err()),
            ("informer.pinqueue.metric_ttl", json!("1ms"), |file| informers(file).err()),
            (WATERMARK, json!(0), |file| informers(file).err()),
            (WATERMARK, json!(1.1), |file| informers(file).err()),
            (TAGS, json!({"": "x"}), |file| informers(file).err()),
            (TAGS, json!({"region": "x".repeat(5000)}), |file| informers(file).err()),
        ];
        for (key, value, read) in cases {
            let error = read(&File::defaults().with(key, value)).unwrap();
            assert!(error.message.starts_with(key), "{error}");
        }
    }

    // guarantees: C13, C14
    #[test]
    fn each_informer_has_its_own_ttl_and_numpin_is_disabled_by_default() {
        let with_numpin = File::defaults()
            .with("informer.numpin.metric_ttl", json!("7s"))
            .with("informer.disk.metric_ttl", json!("5m"))
            .with(TAGS, json!({"region": "eu"}));
        let scheduled = informers(&with_numpin).unwrap();
        let ttl_of = |informer: &Informer| scheduled.iter().find(|one| one.informer == *informer).map(|one| one.ttl);
        let disk = Informer::Disk { kind: DiskMetric::Freespace, watermark: 0.85 };
        assert_eq!(ttl_of(&disk), Some(Duration::from_secs(300)));
        assert_eq!(ttl_of(&Informer::NumPin), Some(Duration::from_secs(7)));
        assert_eq!(
            ttl_of(&Informer::Tags([("region".to_owned(), "eu".to_owned())].into())),
            Some(Duration::from_secs(30))
        );
        assert!(informers(&File::defaults()).unwrap().iter().all(|one| one.informer != Informer::NumPin));
    }
}
