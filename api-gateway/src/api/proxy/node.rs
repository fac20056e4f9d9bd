//! Handles calls about the IPFS nodes, and forwards calls to Kubo.

use std::env::consts::{ARCH, OS};

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cid::multibase;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http_body::Body as _;
use multihash::Multihash;
use pinfold_common::formats::json::append_go_json;
use pinfold_common::ids::{IDENTITY, cid_from_bytes, parse_cid, parse_peer_id, peer_from_bytes, peer_id_base36};
use pinfold_common::query::{Plus, unescape};
use pinfold_common::{Error, PeerId, Result, VERSION};
use pinfold_proto::Permission;
use pinfold_proto::connector::{ForwardHead, SwarmCall};
use serde::Serialize;
use serde_json::json;

use super::Call;
use super::cid_text::base_of_name;
use super::respond::{self, Answer};
use crate::auth::User;
use crate::cluster::fanout::Scope;
use crate::operations::Operations;

/// The version of Kubo that the IPFS proxy claims to have. Applications check it to find out which calls exist.
const KUBO_VERSION: &str = "0.43.1";
/// Version of Kubo's repository format in [`KUBO_VERSION`].
const REPO_VERSION: &str = "18";
/// Default media type of a request body.
const ANY_DATA: &str = "application/octet-stream";
/// Kubo's command line sends the credentials in a header, and again in this parameter.
const CREDENTIALS: &str = "api-auth";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct IdObject {
    #[serde(rename = "ID")]
    id: String,
    public_key: String,
    addresses: Vec<String>,
    agent_version: String,
    protocols: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct VersionObject {
    version: &'static str,
    commit: String,
    repo: &'static str,
    system: String,
    golang: &'static str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RepoVersionObject {
    version: &'static str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RepoStatObject {
    repo_size: u64,
    storage_max: u64,
    num_objects: u64,
    /// Path of the repository. Always empty, because the response describes the repositories of all peers.
    repo_path: &'static str,
    version: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct GcObject {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Key>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize)]
struct Key {
    #[serde(rename = "/")]
    cid: String,
}

impl Call<'_> {
    /// Describes this peer's embedded node.
    pub(super) async fn id(&self) -> Result<Answer> {
        let ipfs = self.operations.id(&self.user).await?.ipfs.unwrap_or_default();
        if ipfs.id.is_empty() {
            return Err(Error::unavailable(ipfs.error));
        }
        let peer = peer_from_bytes(&ipfs.id)?;
        if !self.arguments.iter().all(|text| parse_peer_id(text).is_ok_and(|asked| asked == peer)) {
            return Err(Error::invalid("id: looking up other nodes needs Kubo"));
        }
        let id = match self.query.get("peerid-base") {
            "" | "b58mh" | "v0" => peer.to_string(),
            name => multibase::encode(base_of_name(name)?, parse_cid(&peer_id_base36(&peer))?.to_bytes()),
        };
        Ok(respond::json(&IdObject {
            id,
            public_key: public_key(&peer),
            addresses: ipfs.addresses,
            agent_version: ipfs.agent,
            protocols: self.operations.swarm(&self.user, SwarmCall::default()).await.unwrap_or_default().protocols,
        }))
    }

    pub(super) async fn diag_healthy(&self) -> Result<Answer> {
        self.operations.check_node(&self.user).await?;
        Ok(respond::json(&"ok"))
    }

    /// Leaves out what Kubo tells about its machine.
    pub(super) async fn diag_sys(&self) -> Result<Answer> {
        let is_online = !self.operations.swarm(&self.user, SwarmCall::default()).await?.protocols.is_empty();
        Ok(respond::json(&json!({
            "ipfs_commit": format!("pinfold-{VERSION}"),
            "ipfs_version": KUBO_VERSION,
            "net": {"online": is_online},
            "runtime": {"arch": ARCH, "os": OS},
        })))
    }

    pub(super) fn version(&self) -> Answer {
        let commit = format!("pinfold-{VERSION}");
        let system = format!("{ARCH}/{OS}");
        respond::json(&VersionObject { version: KUBO_VERSION, commit, repo: REPO_VERSION, system, golang: "" })
    }

    pub(super) fn repo_version(&self) -> Answer {
        respond::json(&RepoVersionObject { version: REPO_VERSION })
    }

    /// Adds up the repositories of all peers.
    pub(super) async fn repo_stat(&self) -> Result<Answer> {
        let stat = self.operations.repo_stat(&self.user).await?;
        Ok(respond::json(&RepoStatObject {
            repo_size: stat.size_bytes,
            storage_max: stat.storage_max_bytes,
            num_objects: if self.query.flag("size-only", false)? { 0 } else { stat.blocks },
            repo_path: "",
            version: format!("fs-repo@{REPO_VERSION}"),
        }))
    }

    /// Runs garbage collection on all peers. If some blocks cannot be removed, the call fails at the end, unless the
    /// client has set `stream-errors` to get a separate report of each error.
    pub(super) async fn repo_gc(&self) -> Result<Answer> {
        let shows_errors = self.query.flag("stream-errors", false)?;
        let is_silent = self.query.flag("silent", false)?;
        let replies = self.operations.stream_garbage(&self.user, Scope::AllPeers)?;
        let lines = stream::unfold(Some((replies, None::<String>)), move |state| async move {
            let (mut replies, mut failure) = state?;
            let Some(reply) = replies.next().await else { return Some((Err(Error::internal(failure?)), None)) };
            let mut lines = match removed_lines(if is_silent { &[] } else { &reply.removed }) {
                Ok(lines) => lines,
                Err(error) => return Some((Err(error), None)),
            };
            let failed = Some(reply.error).filter(|error| !error.is_empty());
            for error in reply.errors.into_iter().chain(failed) {
                let error = format!("{}: {error}", reply.peername);
                match shows_errors {
                    true => append_go_json(&mut lines, &GcObject { key: None, error: Some(error) }),
                    false => drop(failure.get_or_insert(error)),
                }
            }
            Some((Ok(Bytes::from(lines)), Some((replies, failure))))
        });
        respond::lines(lines.boxed()).await
    }
}

/// Forwards the call to this peer's Kubo node.
pub(super) async fn forward(
    operations: &Operations,
    user: &User,
    parts: &Parts,
    name: &str,
    permission: Permission,
    body: Body,
) -> Result<Answer> {
    let media_type = parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = match body.is_end_stream() {
        true => "",
        false => media_type.unwrap_or(ANY_DATA),
    };
    let head = ForwardHead {
        command: name.to_owned(),
        query: without_credentials(parts.uri.query().unwrap_or_default()),
        content_type: content_type.to_owned(),
    };
    let body = body.into_data_stream().map_err(|error| Error::invalid(format!("read the request: {error}")));
    let (head, data) = operations.forward(user, permission, head, body.boxed()).await?;
    respond::forwarded(&head, data)
}

fn removed_lines(removed: &[Vec<u8>]) -> Result<Vec<u8>> {
    let mut lines = Vec::new();
    for cid in removed {
        let key = Key { cid: cid_from_bytes(cid)?.to_string() };
        append_go_json(&mut lines, &GcObject { key: Some(key), error: None });
    }
    Ok(lines)
}

/// Returns the public key of a node, encoded as protobuf. The ID of a node with an Ed25519 key contains the whole key.
pub(super) fn public_key(peer: &PeerId) -> String {
    let hash = Multihash::<64>::from_bytes(&peer.to_bytes()).ok().filter(|hash| hash.code() == IDENTITY);
    hash.map(|hash| STANDARD.encode(hash.digest())).unwrap_or_default()
}

/// Removes the credentials from a query string. They are meant for the IPFS proxy, and not for Kubo.
fn without_credentials(query: &str) -> String {
    let is_kept = |pair: &&str| {
        let name = pair.split('=').next().unwrap_or_default();
        unescape(name, Plus::IsSpace).is_none_or(|name| name != CREDENTIALS)
    };
    query.split('&').filter(is_kept).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubo_does_not_get_the_credentials_of_clients() {
        let query = "api-auth=bearer%3Asecret&arg=Qm&api%2Dauth=x&encoding=json";
        assert_eq!(without_credentials(query), "arg=Qm&encoding=json");
        assert_eq!(without_credentials(""), "");
    }

    #[test]
    fn the_public_key_of_a_node_comes_from_its_id() {
        let peer = "12D3KooWKsZHgmciBELDDpsrQe5gBuqDQfgmAgRcVTsPAUAeZg3Y".parse().unwrap();
        assert_eq!(public_key(&peer), "CAESIJVmL0y+h8vinhBx+I230SsgkrV2YZOXau3zuvQp9lU/");
    }
}
