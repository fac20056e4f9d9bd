//! Log levels, for all components or for single ones: `info,raft:debug`. Components have the same names as in IPFS
//! Cluster.

use crate::{Error, Result, ids};

/// The components, each with its Rust modules.
pub const COMPONENTS: &[(&str, &[&str])] = &[
    ("service", ALL),
    ("cluster", ALL),
    ("consensus-svc", &["consensus_svc"]),
    ("monitor-svc", &["monitor_svc"]),
    ("ipfs-connector", &["ipfs_connector", "ipfs_blockstore", "ipfs_gateway", "ipfs_network", "ipfs_node"]),
    ("api-gateway", &["api_gateway"]),
    ("ctl", &["ctl"]),
    ("restapi", &["api_gateway::api::rest"]),
    ("restapilog", &["pinfold_http"]),
    ("ipfsproxy", &["api_gateway::api::proxy"]),
    ("ipfsproxylog", &["pinfold_http"]),
    ("pinsvcapi", &["api_gateway::api::pinning"]),
    ("pinsvcapilog", &["pinfold_http"]),
    ("adder", &["api_gateway::operations::add"]),
    ("raft", &["consensus_svc::raft", "openraft"]),
    ("dsstate", &["consensus_svc::store"]),
    ("pstoremgr", &["consensus_svc::membership", "pinfold_common::model::peerset"]),
    ("pintracker", &["ipfs_connector::tracker"]),
    ("optracker", &["ipfs_connector::tracker"]),
    ("ipfshttp", &["ipfs_connector::kubo", "ipfs_connector::node", "ipfs_blockstore", "ipfs_network", "ipfs_node"]),
    ("diskinfo", &["ipfs_connector::informer"]),
    ("tags", &["ipfs_connector::informer"]),
    ("numpin", &["ipfs_connector::informer"]),
    ("pinqueue", &["ipfs_connector::informer"]),
    ("monitor", &["monitor_svc"]),
    ("allocator", &["monitor_svc::allocator", "consensus_svc::allocation"]),
    ("config", &["pinfold_common::config"]),
    ("audit", &["audit"]),
];
/// A target also matches all names that begin with it, so two prefixes cover the libraries in `ipfs/` and `lib/`.
const ALL: &[&str] = &["consensus_svc", "monitor_svc", "api_gateway", "ipfs_", "pinfold_"];

/// Components of IPFS Cluster that Pinfold does not have. Their levels have no effect.
const MISSING: &[&str] =
    &["apitypes", "badger", "crdt", "libp2p-raft", "p2p-gorpc", "raftlib", "shardingdags", "singledags", "swarm2"];

/// Libraries whose messages help to diagnose problems of the network or the disk. They write too many debug messages
/// for everyday use, so `debug` for all components does not include them.
const LIBRARIES: &[&str] = &["h2", "hyper", "hyper_util", "reqwest", "rustls", "sqlx", "tonic", "tower"];

/// Converts a list of levels to the syntax of [`Targets`](tracing_subscriber::filter::Targets). Later items take
/// precedence.
pub fn directives(spec: &str) -> Result<String> {
    let mut out = Vec::new();
    for item in spec.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        match item.split_once([':', '=']) {
            None => {
                let level = level(item)?;
                if matches!(level, "debug" | "trace") {
                    out.extend(LIBRARIES.iter().map(|library| format!("{library}=info")));
                }
                out.push(level.to_owned());
            }
            Some((component, at)) => {
                let at = level(at)?;
                out.extend(targets(component.trim())?.iter().map(|target| format!("{target}={at}")));
            }
        }
    }
    if out.is_empty() {
        out.push("info".to_owned());
    }
    // Hide the info messages of openraft, which describe every internal step. `raft:info` shows them.
    let is_named = |out: &[String], target: &str| out.iter().any(|directive| directive.starts_with(target));
    if out.iter().any(|directive| directive == "info" || directive == "debug") && !is_named(&out, "openraft") {
        out.push("openraft=error".to_owned());
    }
    Ok(out.join(","))
}

fn level(text: &str) -> Result<&'static str> {
    match text.trim().to_ascii_lowercase().as_str() {
        "trace" => Ok("trace"),
        "debug" => Ok("debug"),
        "info" => Ok("info"),
        "warn" | "warning" => Ok("warn"),
        // IPFS Cluster has levels above `error`, but `tracing` has none.
        "error" | "critical" | "dpanic" | "panic" | "fatal" => Ok("error"),
        "off" => Ok("off"),
        _ => Err(Error::invalid(format!(
            "{:?} is neither a log level (debug, info, warn, error) nor a list of component:level",
            ids::shorten(text)
        ))),
    }
}

/// The Rust modules of a component.
fn targets(component: &str) -> Result<&'static [&'static str]> {
    if let Some((_, targets)) = COMPONENTS.iter().find(|(name, _)| *name == component) {
        return Ok(targets);
    }
    if MISSING.contains(&component) {
        return Ok(&[]);
    }
    if let Some(library) = LIBRARIES.iter().position(|library| *library == component) {
        return Ok(&LIBRARIES[library..=library]);
    }
    let names = COMPONENTS.iter().map(|(name, _)| *name).chain(LIBRARIES.iter().copied());
    let list: Vec<&str> = names.collect();
    Err(Error::invalid(format!("no component {:?}; the components are {}", ids::shorten(component), list.join(", "))))
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn log_levels_of_ipfs_cluster_become_filters() {
        assert_eq!(directives("info").unwrap(), "info,openraft=error");
        assert_eq!(directives("").unwrap(), "info,openraft=error");
        assert_eq!(directives("WARNING, pintracker:debug").unwrap(), "warn,ipfs_connector::tracker=debug");
        assert_eq!(
            directives("error,raft:info,api-gateway=debug,sqlx:debug").unwrap(),
            "error,consensus_svc::raft=info,openraft=info,api_gateway=debug,sqlx=debug"
        );
        for spec in ["info", "debug", "error,cluster:debug,crdt:fatal"] {
            directives(spec).unwrap().parse::<Targets>().unwrap();
        }
        assert!(directives("loud").unwrap_err().message.contains("loud"));
        assert!(directives("raft:loud").is_err());
        assert!(directives("rfat:debug").unwrap_err().message.contains("no component \"rfat\""));
    }
}
