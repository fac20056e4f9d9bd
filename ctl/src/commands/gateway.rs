//! Prints the URL at which added content can be opened in a browser.

use std::time::Duration;

use pinfold_common::Cid;
use pinfold_common::formats::gateway_url;
use pinfold_proto::api::{IdRequest, VersionRequest};

use crate::client::Client;
use crate::output;

const DEADLINE: Duration = Duration::from_secs(2);
/// An empty block, which every gateway can serve.
const PROBE: &str = "/ipfs/bafkqaaa";

/// Prints the URL at which the content can be opened in a browser. Prints nothing if no gateway answers.
pub async fn show_url(client: &Client, root: &Cid) {
    if let Some(gateway) = url(client).await {
        output::note(format_args!("open it at {gateway}/ipfs/{root}"));
    }
}

/// The URL of the contacted peer's gateway, if it answers.
pub async fn url(client: &Client) -> Option<String> {
    let announced = tokio::time::timeout(DEADLINE, announced_url(client)).await.ok()??;
    let gateway = gateway_url::as_seen_from(&client.host, &announced)?;
    is_open(&gateway).await.then_some(gateway)
}

async fn announced_url(client: &Client) -> Option<String> {
    if let Ok(peer) = client.cluster().id(IdRequest {}).await {
        return Some(peer.into_inner().gateway);
    }
    // Tenants may not ask for the identity of a peer.
    let reply = client.cluster().version(VersionRequest { with_gateway: true }).await.ok()?;
    Some(reply.into_inner().gateway)
}

/// Whether a gateway answers at this URL. A firewall or a container may make it unreachable.
async fn is_open(url: &str) -> bool {
    // Some gateways answer with a redirect to a subdomain.
    status(&format!("{url}{PROBE}?format=raw"))
        .await
        .is_some_and(|status| status.is_success() || status.is_redirection())
}

/// Whether a gateway gives content origins of its own.
pub async fn has_subdomains(url: &str) -> bool {
    status(&format!("{url}{PROBE}")).await == Some(reqwest::StatusCode::MOVED_PERMANENTLY)
}

async fn status(url: &str) -> Option<reqwest::StatusCode> {
    let client = pinfold_common::http_client::direct().redirect(reqwest::redirect::Policy::none()).timeout(DEADLINE);
    Some(client.build().ok()?.get(url).send().await.ok()?.status())
}
