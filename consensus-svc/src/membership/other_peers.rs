//! Keeps a first peer that has lost its disk from creating a second cluster beside the running one.

use futures::future::join_all;
use pinfold_common::machine::installation::with_config;
use pinfold_common::rpc::channel::Channels;

use super::clones::identify;
use crate::config::{Config, KnownPeer};

/// What the peers in `cluster.other_peers` have answered.
pub enum Survey {
    /// These peers belong to a cluster.
    Members(Vec<KnownPeer>),
    NoState,
    /// The text says what this peer waits for.
    Incomplete(String),
}

pub async fn survey(config: &Config, channels: &Channels) -> Survey {
    let ask = async |address: &String| {
        let peer_id = channels.discover(address).await?;
        let has_state = identify(channels, &peer_id, address).await?.has_state;
        let is_other = peer_id != config.identity.peer_id;
        Ok::<_, pinfold_common::Error>(
            (has_state && is_other).then(|| KnownPeer { peer_id, host_port: address.clone() }),
        )
    };
    let others = config.other_peers.iter().filter(|address| **address != config.addresses.consensus);
    let answers = join_all(others.map(ask)).await;
    let members: Vec<KnownPeer> = answers.iter().flatten().flatten().cloned().collect();
    if !members.is_empty() {
        return Survey::Members(members);
    }
    match answers.into_iter().find_map(Result::err) {
        None => Survey::NoState,
        Some(error) => Survey::Incomplete(format!(
            "waiting for all of cluster.other_peers to say whether a cluster exists: {error} (if none exists, run `{}`)",
            with_config("ctl init --found", &config.folder)
        )),
    }
}
