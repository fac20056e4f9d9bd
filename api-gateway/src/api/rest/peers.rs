//! Handlers of `/id`, `/version` and `/peers`.

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt;
use http::StatusCode;
use http_body_util::{BodyExt, Limited};
use pinfold_common::formats::departure;
use pinfold_common::formats::json::{IdJson, VersionJson, to_go_json};
use pinfold_common::ids::parse_peer_id;
use pinfold_common::{Code, Error, Result, VERSION};
use pinfold_proto::consensus::{AddPeerCall, RemovePeerCall};
use pinfold_proto::types::departure::Phase;
use serde::Deserialize;

use super::Call;
use super::respond::{self, Answer};

/// Maximum size of the body of `POST /peers`.
const MAX_BODY_BYTES: usize = 64 * 1024;

/// The body of `POST /peers`. `address` is an extension of the IPFS Cluster API. Without an address, the peer must be
/// in the peerstore.
#[derive(Deserialize)]
struct AddPeerJson {
    #[serde(default)]
    peer_id: String,
    #[serde(default)]
    address: String,
}

impl Call<'_> {
    pub(super) async fn id(&self) -> Result<Answer> {
        Ok(respond::json(&IdJson::try_from(&self.rest.operations.id(&self.user).await?)?))
    }

    pub(super) fn version(&self) -> Result<Answer> {
        Ok(respond::json(&VersionJson { version: VERSION.to_owned() }))
    }

    pub(super) async fn peers(&self) -> Result<Answer> {
        let records = self.rest.operations.peers(&self.user)?;
        let lines = records.map(|record| Ok(Bytes::from(to_go_json(&IdJson::try_from(&record)?))));
        Ok(respond::stream(lines.boxed()).await)
    }

    pub(super) async fn add_peer(&self, body: Body) -> Result<Answer> {
        let bad = || Error::invalid("error decoding request body");
        let bytes = Limited::new(body, MAX_BODY_BYTES).collect().await.map_err(|_| bad())?.to_bytes();
        // Parse a map first, because serde would also accept an array for `AddPeerJson`.
        let object: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&bytes).map_err(|_| bad())?;
        let asked: AddPeerJson = serde_json::from_value(object.into()).map_err(|_| bad())?;
        let peer = parse_peer_id(&asked.peer_id).map_err(|_| Error::invalid("error decoding peer_id"))?;
        let call = AddPeerCall { peer_id: peer.to_bytes(), address: asked.address };
        // IPFS Cluster returns status 500 if the peer cannot be added, whatever the reason.
        let record =
            self.rest.operations.add_peer(&self.user, call).await.map_err(|error| match error.code.http() {
                400 | 404 => Error { code: Code::Rejected, ..error },
                _ => error,
            })?;
        Ok(respond::json(&IdJson::try_from(&record)?))
    }

    /// As in IPFS Cluster, removing a peer that is not a member succeeds. If the request times out, the removal
    /// continues, and the response is an error that contains the progress.
    pub(super) async fn remove_peer(&self, text: &str) -> Result<Answer> {
        let peer = parse_peer_id(text)?;
        let call = RemovePeerCall { peer_id: peer.to_bytes(), ..RemovePeerCall::default() };
        let departure = match self.rest.operations.remove_peer(&self.user, call).await {
            Ok(departure) => departure,
            Err(error) if error.code == Code::NotFound => return Ok(respond::no_content()),
            Err(error) if error.code == Code::Rejected => {
                return Ok(respond::error_with_status(&error, StatusCode::CONFLICT));
            }
            Err(error) => return Err(error),
        };
        match departure.phase() {
            Phase::Removed => Ok(respond::no_content()),
            Phase::Unspecified | Phase::Draining | Phase::Reallocating | Phase::Drained => {
                Err(Error::unavailable(format!(
                    "the removal of {peer} continues: {}; repeat the request, or see GET /peers",
                    departure::text(&departure)
                )))
            }
        }
    }
}
