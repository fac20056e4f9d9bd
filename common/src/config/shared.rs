//! Settings that must be the same on all peers: those of the leader apply to the whole cluster, and any peer can become
//! the leader. The invitation of a new peer contains these settings.

use pinfold_proto::types::KeyValue;
use serde_json::Value;

use super::File;
use super::keys::{Key, Use};
use super::tree::find;

const SHARED: [&str; 18] = [
    "cluster.replication_factor_min",
    "cluster.replication_factor_max",
    "cluster.monitor_ping_interval",
    "cluster.disable_repinning",
    "cluster.private_by_default",
    "consensus.raft.heartbeat_timeout",
    "consensus.raft.election_timeout",
    "consensus.raft.network_timeout",
    "consensus.raft.max_voters",
    "allocator.balanced.allocate_by",
    "informer.disk.metric_type",
    "repin.grace",
    "repin.ipfs_down_after",
    "repin.pins_per_second",
    "repin.max_unconfirmed_per_peer",
    "repin.max_unconfirmed_bytes_per_peer",
    "repin.stop_fraction",
    "repin.failure_domain",
];

fn shared_keys() -> impl Iterator<Item = &'static Key> {
    Key::all().filter(|key| SHARED.contains(&key.path))
}

/// Whether all peers need the same value of this key.
pub fn is_for_all_peers(path: &str) -> bool {
    // Invitations leave out the webhook, because it is a secret.
    SHARED.contains(&path) || path == "monitor.notify_url"
}

impl File {
    /// The default number of copies, such as `2` or `2 to 3`. -1 stands for all peers.
    pub fn replication_text(&self) -> crate::Result<String> {
        let min = self.int("cluster.replication_factor_min")?;
        let max = self.int("cluster.replication_factor_max")?;
        Ok(if min == max { min.to_string() } else { format!("{min} to {max}") })
    }

    /// Returns the shared settings that differ from the defaults that `ctl init` writes, with their values as JSON.
    pub fn shared_settings(&self) -> Vec<KeyValue> {
        let changed = shared_keys().filter_map(|key| {
            let value = find(&self.tree, key.path)?.to_string();
            let is_default = key.usage == Use::Shown && value == key.default;
            (!is_default).then(|| KeyValue { key: key.path.to_owned(), value })
        });
        changed.collect()
    }
}

/// Parses a setting from an invitation. Returns `None` if it is not a shared setting of this release.
pub fn shared_setting(setting: &KeyValue) -> Option<(&'static str, Value)> {
    let key = shared_keys().find(|key| key.path == setting.key)?;
    Some((key.path, serde_json::from_str(&setting.value).ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_shared_settings_that_were_changed_are_handed_on() {
        assert_eq!(shared_keys().count(), SHARED.len(), "each is a key");
        assert_eq!(File::defaults().shared_settings(), []);
        let file = File::defaults()
            .with("cluster.peername", json!("a"))
            .with("cluster.replication_factor_min", json!(2))
            .with("allocator.balanced.allocate_by", json!(["freespace"]));
        let settings = file.shared_settings();
        let expected =
            [("cluster.replication_factor_min", json!(2)), ("allocator.balanced.allocate_by", json!(["freespace"]))];
        assert_eq!(settings.iter().filter_map(shared_setting).collect::<Vec<_>>(), expected);
        let own = KeyValue { key: "api.allow_insecure_listen".to_owned(), value: "true".to_owned() };
        assert_eq!(shared_setting(&own), None, "an invitation must not open the API to other machines");
    }
}
