//! Handles calls about the embedded node's part in the IPFS network.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use pinfold_common::address::{parse_multiaddr, peer_of};
use pinfold_common::content_address::to_cid;
use pinfold_common::formats::json::append_go_json;
use pinfold_common::ids::{peer_from_bytes, shorten};
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::connector::SwarmCall;
use serde_json::json;

use super::Call;
use super::node::public_key;
use super::respond::{self, Answer};

/// The type of the event with which Kubo reports a provider.
const PROVIDER_EVENT: u8 = 4;

/// Kubo's numbers for the direction of a connection.
const INBOUND: u8 = 1;
const OUTBOUND: u8 = 2;

const DEFAULT_PROVIDERS: usize = 20;

/// Maximum number of nodes in one call of `swarm/connect`.
const MAX_DIALS: usize = 32;

impl Call<'_> {
    pub(super) async fn swarm_peers(&self) -> Result<Answer> {
        let is_verbose = self.query.flag("verbose", false)?;
        let has_direction = self.query.flag("direction", false)?;
        let has_latency = self.query.flag("latency", false)?;
        let request = SwarmCall { identifies: is_verbose || self.query.flag("identify", false)? };
        let mut connections = self.operations.swarm(&self.user, request).await?.connections;
        connections.sort_by(|one, other| one.address.cmp(&other.address));
        let mut peers = Vec::new();
        for connection in connections {
            let id = peer_from_bytes(&connection.peer)?;
            let mut peer = json!({"Addr": connection.address, "Peer": id.to_string()});
            if let Some(identity) = connection.identity {
                peer["Identify"] = json!({
                    "ID": id.to_string(),
                    "PublicKey": public_key(&id),
                    "Addresses": identity.addresses,
                    "AgentVersion": identity.agent,
                    "Protocols": identity.protocols,
                });
            }
            if is_verbose || has_latency {
                // This is Kubo's text for a latency that it has not measured.
                peer["Latency"] = json!("n/a");
            }
            if is_verbose || has_direction {
                peer["Direction"] = json!(if connection.incoming { INBOUND } else { OUTBOUND });
            }
            peers.push(peer);
        }
        Ok(respond::json(&json!({"Peers": peers})))
    }

    pub(super) async fn swarm_connect(&self) -> Result<Answer> {
        let mut nodes: BTreeMap<PeerId, Vec<String>> = BTreeMap::new();
        for text in self.arguments()? {
            let missing = || Error::invalid(format!("{:?} does not end in /p2p/<peer ID>", shorten(text)));
            let peer = peer_of(&parse_multiaddr(text)?).ok_or_else(missing)?;
            nodes.entry(peer).or_default().push(text.clone());
        }
        if nodes.len() > MAX_DIALS {
            return Err(Error::invalid(format!("{} nodes given, at most {MAX_DIALS} allowed", nodes.len())));
        }
        let mut lines = Vec::new();
        for (peer, addresses) in nodes {
            self.operations
                .dial(&self.user, addresses)
                .await
                .map_err(|error| error.context(format!("connect {peer} failure")))?;
            lines.push(format!("connect {peer} success"));
        }
        Ok(respond::json(&json!({"Strings": lines})))
    }

    pub(super) async fn stats_bw(&self) -> Result<Answer> {
        let swarm = self.operations.swarm(&self.user, SwarmCall::default()).await?;
        Ok(respond::json(&json!({
            "TotalIn": swarm.received_bytes,
            "TotalOut": swarm.sent_bytes,
            "RateIn": swarm.received_per_second,
            "RateOut": swarm.sent_per_second,
        })))
    }

    pub(super) async fn routing_findprovs(&self) -> Result<Answer> {
        let wanted = self.integer("num-providers")?.unwrap_or(DEFAULT_PROVIDERS);
        if wanted == 0 {
            return Err(Error::invalid("number of providers must be greater than 0"));
        }
        let found = self.operations.find_providers(&self.user, &to_cid(self.argument()?)?, false).await?;
        if found.nodes.is_empty() && found.routers.iter().all(|router| !router.error.is_empty()) {
            let why = match found.routers.first() {
                Some(router) => format!("{}: {}", router.router, router.error),
                None => "this peer uses neither routers nor the DHT".to_owned(),
            };
            return Err(Error::unavailable(why));
        }
        let mut lines = Vec::new();
        for node in found.nodes.into_iter().take(wanted) {
            let provider = json!({"Addrs": node.addresses, "ID": peer_from_bytes(&node.id)?.to_string()});
            let event = json!({"Extra": "", "ID": "", "Responses": [provider], "Type": PROVIDER_EVENT});
            append_go_json(&mut lines, &event);
        }
        respond::lines(stream::iter([Ok(Bytes::from(lines))]).boxed()).await
    }
}
