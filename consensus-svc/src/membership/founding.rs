//! Creates a new cluster, either with this peer alone or with all peers in `init_peerset`. These first members are
//! called founders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::PeerId;
use pinfold_common::machine::member::Member;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{Introduction, KnownNode};
use pinfold_proto::{storage, types};
use prost::Message as _;
use rand::Rng as _;

use crate::cluster::{Cluster, Leader};
use crate::config::Config;
use crate::error::{Error, Result};
use crate::pinset::{JOINER_BIT, PeerTable, privacy};
use crate::raft::{NodeAndPeer, ProposeError};

pub const CLUSTER_ID_BYTES: usize = 16;
/// Pause between attempts to commit the first command of a cluster.
const FOUND_PAUSE: Duration = Duration::from_millis(200);

/// Returns the membership of a founder. The cluster ID is computed from `init_peerset`, so all founders get the same
/// one. Peers with different lists get different IDs and reject each other.
pub fn founder(config: &Config) -> Member {
    let mut cluster_id = vec![0; CLUSTER_ID_BYTES];
    if config.init_peerset.is_empty() {
        rand::rng().fill_bytes(&mut cluster_id);
    } else {
        let mut list = b"pinfold init_peerset".to_vec();
        config.init_peerset.iter().for_each(|peer| list.extend(peer.to_bytes()));
        cluster_id.copy_from_slice(&sha256(&list)[..CLUSTER_ID_BYTES]);
    }
    Member { cluster_id, node_id: founder_node_id(&config.identity.peer_id), ..Member::default() }
}

/// Fails if `cluster.witness` contradicts the role of this peer. A member that became a witness would delete its copies.
pub fn check_role(config: &Config, peers: &PeerTable, node_id: u64, is_founder: bool) -> Result<()> {
    let why = match peers.node(node_id) {
        Some(row) if row.witness != config.is_witness => format!(
            "this peer has joined with the value {}; restore it, or remove the peer and let it join again",
            row.witness
        ),
        None if is_founder && config.is_witness => {
            "a witness cannot found a cluster; use `ctl join --witness`".to_owned()
        }
        Some(_) | None => return Ok(()),
    };
    Err(Error::Refused(format!("cluster.witness: {why}")))
}

fn sha256(bytes: &[u8]) -> Vec<u8> {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().to_vec()
}

/// Returns the node ID of a founder: a hash of its peer ID with the top bit clear. In the IDs of other nodes, this bit
/// is set.
pub fn founder_node_id(peer: &PeerId) -> u64 {
    let hash = sha256(&peer.to_bytes());
    let first = hash.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    (first & !JOINER_BIT).max(1)
}

/// Returns what this node learned about the cluster when it was admitted. For a founder, which nobody has admitted,
/// returns the peers in `init_peerset`.
pub fn introduction(config: &Config, member: &Member) -> Result<Introduction> {
    if !member.introduction.is_empty() {
        let decoded = Introduction::decode(member.introduction.as_slice());
        return decoded.map_err(|error| Error::Refused(format!("member.json: introduction: {error}")));
    }
    let founder = |peer: &PeerId| KnownNode { node_id: founder_node_id(peer), peer_id: peer.to_bytes() };
    let members = config.init_peerset.iter().map(founder).collect();
    Ok(Introduction { members, index: 1, ..Introduction::default() })
}

/// Returns the founders and their addresses if this peer must initialise Raft. Only the founder with the lowest peer ID
/// does so, while the others wait for it.
pub fn founders(config: &Config) -> Result<Option<Vec<NodeAndPeer>>> {
    let own = config.identity.peer_id;
    let mut peers = config.init_peerset.clone();
    if peers.is_empty() {
        peers.push(own);
    }
    if peers.first() != Some(&own) {
        return Ok(None);
    }
    let known: BTreeMap<PeerId, &str> =
        config.known_peers.iter().rev().map(|peer| (peer.peer_id, peer.host_port.as_str())).collect();
    let nodes = peers.into_iter().map(|peer_id| {
        let address = match known.get(&peer_id) {
            _ if peer_id == own => config.addresses.consensus.clone(),
            Some(address) => (*address).to_owned(),
            None => {
                return Err(Error::Refused(format!(
                    "consensus.raft.init_peerset names {peer_id}, but neither cluster.peer_addresses nor the peerstore \
                     has its address"
                )));
            }
        };
        Ok(NodeAndPeer { node_id: founder_node_id(&peer_id), peer_id, address })
    });
    nodes.collect::<Result<_>>().map(Some)
}

/// Commits the first command of a new cluster if this peer becomes its leader. Every founder calls this, because any of
/// them may become the leader.
pub async fn found(cluster: Arc<Cluster>, cluster_id: Vec<u8>, shutdown: Shutdown) {
    let mut facts = cluster.state.watch_facts();
    let mut leadership = cluster.leadership.clone();
    let work = async {
        while facts.borrow_and_update().cluster_id.is_empty() {
            let leader = leadership.borrow_and_update().leader.clone();
            if let Leader::This { term } = leader {
                match propose_founding(&cluster, term, &cluster_id).await {
                    Ok(()) => tracing::info!(cluster = hex::encode(&cluster_id), "founded a cluster"),
                    Err(error) => tracing::debug!(%error, "cannot create the cluster yet"),
                }
                tokio::time::sleep(FOUND_PAUSE).await;
                continue;
            }
            tokio::select! {
                changed = facts.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    };
    shutdown.race(work).await;
}

async fn propose_founding(cluster: &Cluster, term: u64, cluster_id: &[u8]) -> Result<(), ProposeError> {
    // The mark comes first, so that the cluster never accepts private content.
    if cluster.config.stores_in_kubo {
        cluster.propose(term, Kind::Setting(privacy::kubo_mark(&cluster.own_bytes, true))).await?;
    }
    let found = storage::Found { cluster_id: cluster_id.to_vec(), founders: rows(cluster) };
    cluster.propose(term, Kind::Found(found)).await.map(drop)
}

/// Returns the initial rows of the peerset. This peer's own row is complete. The rows of the other founders contain only
/// an address, until each of them completes its own row.
fn rows(cluster: &Cluster) -> Vec<types::Peer> {
    // The machine is announced later, because another founder may have a release that does not know this field.
    let own = types::Peer { node_id: cluster.node_id, machine: String::new(), ..cluster.config.own_row() };
    let nodes = cluster.raft.status().borrow().nodes.clone();
    let others = nodes.into_values().filter(|node| node.node_id != cluster.node_id).map(|node| types::Peer {
        peer_id: node.peer_id.to_bytes(),
        node_id: node.node_id,
        addresses: Some(types::ServiceAddresses { consensus: node.address, ..types::ServiceAddresses::default() }),
        ..types::Peer::default()
    });
    others.chain(std::iter::once(own)).collect()
}

#[cfg(test)]
mod tests {
    use pinfold_common::config::File;
    use pinfold_common::security::identity::Identity;
    use pinfold_common::security::tls::ClusterSecret;
    use serde_json::json;

    use super::*;

    fn config(peerset: &[PeerId], identity: &Identity, addresses: &[String]) -> Config {
        let texts: Vec<String> = peerset.iter().map(PeerId::to_string).collect();
        let file = File::defaults()
            .with("cluster.secret", json!(ClusterSecret::generate().to_hex()))
            .with("consensus.raft.init_peerset", json!(texts))
            .with("cluster.peer_addresses", json!(addresses));
        Config::with_identity(&file, &[], identity.clone()).unwrap()
    }

    #[test]
    fn founders_with_the_same_list_agree_on_the_cluster_and_its_initialiser() {
        let mut identities = [Identity::generate(), Identity::generate()];
        identities.sort_by_key(|identity| identity.peer_id);
        let (low, high) = (&identities[0], &identities[1]);
        let address = format!("/ip4/127.0.0.1/tcp/7000/p2p/{}", high.peer_id);
        let first = config(&[low.peer_id, high.peer_id], low, &[address]);
        let second = config(&[high.peer_id, low.peer_id], high, &[]);
        assert_eq!(founder(&first).cluster_id, founder(&second).cluster_id);
        assert_ne!(founder(&first).node_id, founder(&second).node_id);
        assert_eq!(founder(&first).node_id & JOINER_BIT, 0);
        let nodes = founders(&first).unwrap().unwrap();
        assert_eq!((nodes.len(), nodes[1].address.as_str()), (2, "127.0.0.1:7000"));
        assert_eq!(founders(&second).unwrap(), None);
        let alone = config(&[low.peer_id], low, &[]);
        assert_ne!(founder(&alone).cluster_id, founder(&first).cluster_id);
        let lost = config(&[low.peer_id, high.peer_id], low, &[]);
        assert!(matches!(founders(&lost), Err(Error::Refused(message)) if message.contains("init_peerset")));
    }
}
