//! The settings that this service reads from `service.json`. Error messages contain the full key.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::config::File;
use pinfold_common::model::metric::{FREESPACE, MAX_NAME_BYTES, MAX_TTL, NUMPIN, PINQUEUE, REPOSIZE, TAG_PREFIX};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_common::{Error, Result};
use pinfold_proto::WIRE_VERSION;

use crate::allocator::MAX_LEVELS;

/// Settings of one peer's monitor.
#[derive(Clone)]
pub struct Config {
    pub tls: Arc<Tls>,
    /// The peer's folder. This service stores its files in the subfolder `monitor`.
    pub folder: PathBuf,
    pub peername: String,
    /// Interval between pings. The TTL of a ping is twice as long.
    pub ping_interval: Duration,
    pub check_interval: Duration,
    pub allocate_by: Vec<String>,
    /// Number of queued or newly allocated pins that reduce the weight of the metric `pinqueue` by one.
    pub pinqueue_bucket: u64,
    /// Addresses of this peer's other services, as host:port.
    pub consensus: String,
    pub connector: String,
    pub gateway: String,
}

const PING_INTERVAL: &str = "cluster.monitor_ping_interval";
const CHECK_INTERVAL: &str = "monitor.pubsubmon.check_interval";
const ALLOCATE_BY: &str = "allocator.balanced.allocate_by";

impl Config {
    pub fn from_file(file: &File) -> Result<Config> {
        Config::with_identity(file, &Identity::load(file.folder())?)
    }

    pub fn with_identity(file: &File, identity: &Identity) -> Result<Config> {
        let ping_interval = file.positive_duration(PING_INTERVAL)?;
        if ping_interval * 2 > MAX_TTL {
            return Err(Error::invalid(format!("{PING_INTERVAL}: must not be longer than 12h")));
        }
        let allocate_by = allocate_by(file)?;
        for metric in &allocate_by {
            if !has_informer(file, metric)? {
                tracing::warn!(
                    key = ALLOCATE_BY,
                    metric,
                    "this peer does not publish the metric, and gets no new pins while other peers publish it"
                );
            }
        }
        Ok(Config {
            tls: Tls::of_peer(file.folder(), WIRE_VERSION, &file.secret()?, identity, ServiceKind::Monitor)?,
            folder: file.folder().to_owned(),
            peername: file.peername()?,
            ping_interval,
            check_interval: file.positive_duration(CHECK_INTERVAL)?,
            allocate_by,
            pinqueue_bucket: file.uint("informer.pinqueue.weight_bucket_size")?,
            consensus: file.local(ServiceKind::Consensus)?,
            connector: file.local(ServiceKind::Connector)?,
            gateway: file.local(ServiceKind::Gateway)?,
        })
    }
}

/// Returns the names of the metrics that determine allocations. Without the section `allocator.balanced`, only the free
/// space counts. If the section exists but its list is missing or empty, a default list applies.
fn allocate_by(file: &File) -> Result<Vec<String>> {
    if !file.is_present("allocator.balanced") {
        return Ok(vec![FREESPACE.to_owned()]);
    }
    let mut names = file.strings(ALLOCATE_BY)?;
    if names.is_empty() {
        names = vec!["tag:group".to_owned(), FREESPACE.to_owned()];
    }
    if names.len() > MAX_LEVELS {
        return Err(Error::invalid(format!(
            "{ALLOCATE_BY}: {} metrics given, at most {MAX_LEVELS} allowed",
            names.len()
        )));
    }
    for (index, name) in names.iter().enumerate() {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(Error::invalid(format!("{ALLOCATE_BY}: a metric name must have 1 to {MAX_NAME_BYTES} bytes")));
        }
        if names[..index].contains(name) {
            return Err(Error::invalid(format!("{ALLOCATE_BY}: {name} is listed twice")));
        }
    }
    Ok(names)
}

fn has_informer(file: &File, metric: &str) -> Result<bool> {
    if let Some(tag) = metric.strip_prefix(TAG_PREFIX) {
        return Ok(file.is_present("informer.tags") && file.map("informer.tags.tags")?.contains_key(tag));
    }
    Ok(match metric {
        FREESPACE | REPOSIZE => file.is_present("informer.disk") && file.string("informer.disk.metric_type")? == metric,
        PINQUEUE => file.is_present("informer.pinqueue"),
        NUMPIN => file.is_present("informer.numpin"),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn allocate_by_has_defaults_and_refuses_invalid_lists() {
        assert_eq!(allocate_by(&File::defaults()).unwrap(), ["tag:group", "freespace"]);
        let with = |value| allocate_by(&File::defaults().with(ALLOCATE_BY, value));
        assert_eq!(with(json!([])).unwrap(), ["tag:group", "freespace"]);
        assert_eq!(with(json!(["tag:region", "pinqueue"])).unwrap(), ["tag:region", "pinqueue"]);
        for bad in [json!([""]), json!(["a", "a"]), json!(["1", "2", "3", "4", "5", "6", "7", "8", "9"])] {
            assert!(with(bad).unwrap_err().message.starts_with(ALLOCATE_BY));
        }
    }

    #[test]
    fn a_metric_without_an_informer_is_detected() {
        let file = File::defaults();
        for (metric, expected) in
            [("tag:group", true), ("tag:region", false), ("freespace", true), ("reposize", false), ("nonsense", false)]
        {
            assert_eq!(has_informer(&file, metric).unwrap(), expected, "{metric}");
        }
    }
}
