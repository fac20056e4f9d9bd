//! The types of the configuration keys, and the names of their environment variables. The keys themselves are in
//! [`table`].

#[cfg(test)]
mod page;
mod table;

pub use table::{IGNORED_SECTIONS, KEYS, SECTION_ALIASES, SECTIONS};

/// Type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    /// A string or a list of strings.
    Texts,
    /// A duration such as `1m30s` or `30d`.
    Duration,
    /// A number of bytes, or text such as `10GB`.
    Size,
    Int,
    /// A non-negative integer.
    Uint,
    Number,
    Bool,
    Multiaddr,
    /// A multiaddress or a list of multiaddresses.
    Multiaddrs,
    /// An object with string values, or null.
    Map,
    /// An object whose values are lists of strings.
    Lists,
}

impl Kind {
    /// Name of the type, for documentation.
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Text => "text",
            Kind::Texts => "list of texts",
            Kind::Duration => "duration",
            Kind::Size => "size",
            Kind::Int => "integer",
            Kind::Uint => "integer ≥ 0",
            Kind::Number => "number",
            Kind::Bool => "true or false",
            Kind::Multiaddr => "multiaddress",
            Kind::Multiaddrs => "list of multiaddresses",
            Kind::Map => "object of texts",
            Kind::Lists => "object of lists",
        }
    }
}

/// How Pinfold treats a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// A supported key that `ctl init` writes to new configurations.
    Shown,
    /// A supported key that `ctl init` does not write.
    Hidden,
    /// A key of IPFS Cluster that has no effect in Pinfold. It is accepted with a warning.
    Ignored,
    /// The old name of another key.
    Alias(&'static str),
}

pub struct Key {
    /// Full name, such as `cluster.peername`.
    pub path: &'static str,
    pub kind: Kind,
    /// The default value as JSON.
    pub default: &'static str,
    pub usage: Use,
    description: &'static str,
}

impl Key {
    /// Whether a variable with this text counts as not set. An empty one must not make a peer forget its cluster.
    pub fn is_unset_by(&self, text: &str) -> bool {
        let names_cluster =
            ["cluster.secret", "cluster.bootstrap", "cluster.other_peers", "consensus.raft.init_peerset"];
        text.is_empty() && names_cluster.contains(&self.path)
    }

    pub fn all() -> impl Iterator<Item = &'static Key> {
        KEYS.iter()
    }

    pub fn find(path: &str) -> Option<&'static Key> {
        KEYS.iter().find(|key| key.path == path)
    }

    /// What the key does. For an ignored key, the text says why the key has no effect, and what to use instead.
    pub fn description(&self) -> &'static str {
        self.description.trim_start()
    }

    /// Splits the path of the key into its section and its name within that section.
    pub fn split(&self) -> (&'static str, &'static str) {
        self.path.rsplit_once('.').unwrap_or(("", self.path))
    }
}

/// A section that Pinfold supports.
pub struct Section {
    pub path: &'static str,
    pub about: &'static str,
    /// What happens if the section is missing, such as "the peer publishes no tags". Empty if the keys of a missing
    /// section just have their defaults.
    pub if_missing: &'static str,
}

/// Returns the environment variable that overrides a key.
pub fn environment_name(path: &str) -> String {
    const PREFIXES: &[(&str, &str)] = &[
        ("consensus.raft.", "RAFT_"),
        ("api.restapi.", "RESTAPI_"),
        ("api.pinsvcapi.", "PINSVCAPI_"),
        ("api.ipfsproxy.", "IPFSPROXY_"),
        ("ipfs_connector.ipfshttp.", "IPFSHTTP_"),
        ("pin_tracker.stateless.", "STATELESS_"),
        ("monitor.pubsubmon.", "PUBSUBMON_"),
        ("allocator.balanced.", "BALANCED_"),
        ("informer.disk.", "DISK_"),
        ("informer.tags.", "TAGS_"),
        ("informer.pinqueue.", "PINQUEUE_"),
        ("informer.numpin.", "NUMPIN_"),
        ("observations.metrics.", "METRICS_"),
        ("observations.tracing.", "TRACING_"),
        ("ipfs.embedded.", "EMBEDDED_"),
        ("cluster.", ""),
    ];
    let (section, rest) = PREFIXES
        .iter()
        .find_map(|(prefix, name)| path.strip_prefix(prefix).map(|rest| (*name, rest)))
        .unwrap_or(("", path));
    format!("CLUSTER_{section}{}", rest.replace('_', "").replace('.', "_").to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantees: C15
    #[test]
    fn defaults_are_valid_json_and_names_are_unique() {
        let mut paths = std::collections::BTreeSet::new();
        let mut variables = std::collections::BTreeSet::new();
        for key in KEYS {
            serde_json::from_str::<serde_json::Value>(key.default).unwrap_or_else(|_| panic!("{}", key.path));
            assert!(paths.insert(key.path), "{} twice", key.path);
            assert!(variables.insert(environment_name(key.path)), "{} shares its variable", key.path);
            if let Use::Alias(of) = key.usage {
                assert!(Key::find(of).is_some(), "{of}");
            }
            let (section, _) = key.split();
            assert!(section.is_empty() || SECTIONS.iter().any(|known| known.path == section), "{section}");
        }
        assert_eq!(environment_name("api.restapi.http_listen_multiaddress"), "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS");
        assert_eq!(environment_name("cluster.secret"), "CLUSTER_SECRET");
        assert_eq!(environment_name("api.allow_insecure_listen"), "CLUSTER_API_ALLOWINSECURELISTEN");
    }
}
