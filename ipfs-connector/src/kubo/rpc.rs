//! HTTP requests to Kubo: `POST /api/v0/…`, with a circuit breaker and mapped errors. Kubo's RPC has full control over
//! the node, so redirects are not followed and no proxy is used.

use std::time::Duration;

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use pinfold_common::http_client;
use pinfold_common::server_address::ServerAddress;
use reqwest::{Client, Url, multipart, redirect};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use multiaddr::Multiaddr;

use super::circuit_breaker::CircuitBreaker;
use super::classify::{CallName, failed, timed_out, unreachable};
use super::lines::{JsonLines, read_whole};
use crate::node::{NodeError, Result};

const DEFAULT_PORT: u16 = 5001;
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum size in bytes of a response that is not streamed. The largest one is the response to `swarm/peers`.
const MAX_ANSWER_BYTES: usize = 16 * 1024 * 1024;
/// Maximum size of an error response in bytes.
const MAX_ERROR_BYTES: usize = 64 * 1024;
/// Timeout for reading the body of an error response.
const ERROR_BODY_DEADLINE: Duration = Duration::from_secs(5);

/// Whether a request may be blocked by the circuit breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    IfClosed,
    /// For health checks, which must notice when Kubo responds again.
    Always,
}

/// A command of the RPC with its parameters.
#[derive(Clone, Debug)]
pub struct Call {
    command: &'static str,
    admission: Admission,
    query: Vec<(&'static str, String)>,
}

impl Call {
    pub fn new(command: &'static str) -> Call {
        Call { command, admission: Admission::IfClosed, query: Vec::new() }
    }

    /// A call that is sent even while the circuit breaker is open.
    pub fn probe(command: &'static str) -> Call {
        Call { admission: Admission::Always, ..Call::new(command) }
    }

    pub fn arg(self, value: impl ToString) -> Call {
        self.option("arg", value)
    }

    pub fn option(mut self, key: &'static str, value: impl ToString) -> Call {
        self.query.push((key, value.to_string()));
        self
    }

    fn url(&self, base: &Url) -> Result<(Url, CallName)> {
        let mut url = base
            .join(&format!("/api/v0/{}", self.command))
            .map_err(|error| NodeError::Refused(format!("ipfs node: {}: {error}", self.command)))?;
        if !self.query.is_empty() {
            url.query_pairs_mut().extend_pairs(&self.query);
        }
        let name = match url.query() {
            Some(query) => CallName::new(&format!("{}?{query}", self.command)),
            None => CallName::new(self.command),
        };
        Ok((url, name))
    }
}

pub struct Rpc {
    client: Client,
    address: Multiaddr,
    base: Url,
    breaker: CircuitBreaker,
}

impl Rpc {
    /// DNS names are resolved for each new connection, so the node's IP address may change.
    pub fn new(address: &Multiaddr, headers: HeaderMap) -> Result<Rpc> {
        let unusable = |why: String| NodeError::Refused(format!("kubo rpc address {address}: {why}"));
        let server = ServerAddress::of_multiaddr(address, DEFAULT_PORT).map_err(|error| unusable(error.message))?;
        let base = Url::parse(&server.url()).map_err(|error| unusable(error.to_string()))?;
        let builder = http_client::to_server(http_client::direct(), &server)
            .default_headers(headers)
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_DEADLINE)
            .tcp_keepalive(KEEP_ALIVE_INTERVAL);
        let client = builder.build().map_err(|error| unusable(error.to_string()))?;
        Ok(Rpc { client, address: address.clone(), base, breaker: CircuitBreaker::default() })
    }

    /// Sends a call and parses the response as JSON, within `deadline`.
    pub async fn ask<T: DeserializeOwned>(&self, call: Call, deadline: Duration) -> Result<T> {
        let (_, name) = call.url(&self.base)?;
        let body = self.ask_bytes(call, MAX_ANSWER_BYTES, deadline).await?;
        serde_json::from_slice(&body).map_err(|error| NodeError::Other(format!("ipfs response ({name}): {error}")))
    }

    /// Sends a call and returns the response of at most `max_bytes`, within `deadline`.
    pub async fn ask_bytes(&self, call: Call, max_bytes: usize, deadline: Duration) -> Result<bytes::Bytes> {
        let (_, name) = call.url(&self.base)?;
        let answer = timeout(deadline, async {
            let (name, body) = self.send(call, None).await?;
            read_whole(&name, body, max_bytes).await
        });
        match answer.await {
            Ok(answer) => answer,
            Err(_) => {
                let error = timed_out(&name, deadline);
                self.breaker.record_failure(&error);
                Err(error)
            }
        }
    }

    /// Reads a page outside the RPC, within `deadline`. The page may be missing or blocked on a healthy node, so the
    /// result does not affect the circuit breaker.
    pub async fn page(&self, path: &'static str, max_bytes: usize, deadline: Duration) -> Result<bytes::Bytes> {
        let name = CallName::new(path);
        let url = self.base.join(path).map_err(|error| NodeError::Refused(format!("ipfs node: {path}: {error}")))?;
        let answer = timeout(deadline, async {
            let response =
                self.client.get(url).send().await.map_err(|error| unreachable(&name, &self.address, &error))?;
            let status = response.status();
            if status != http::StatusCode::OK {
                return Err(failed(&name, status.as_u16(), b""));
            }
            read_whole(&name, http::Response::<reqwest::Body>::from(response).into_body(), max_bytes).await
        });
        answer.await.unwrap_or_else(|_| Err(timed_out(&name, deadline)))
    }

    /// Sends a call with a streamed response, and returns once the headers have arrived. The caller applies timeouts.
    pub async fn open(&self, call: Call) -> Result<JsonLines> {
        let (name, body) = self.send(call, None).await?;
        Ok(JsonLines::new(name, body))
    }

    /// Uploads a form, and returns once the response headers have arrived. Kubo sends them after the whole upload.
    pub async fn upload(&self, call: Call, form: multipart::Form) -> Result<JsonLines> {
        let (name, body) = self.send(call, Some(form)).await?;
        Ok(JsonLines::new(name, body))
    }

    /// Sends a call of a client, and returns the response, whatever its status. The caller applies timeouts.
    pub async fn forward(
        &self,
        command: &str,
        query: &str,
        body: Option<(String, reqwest::Body)>,
    ) -> Result<http::Response<reqwest::Body>> {
        self.breaker.check()?;
        let name = CallName::new(command);
        let mut url = self
            .base
            .join(&format!("/api/v0/{command}"))
            .map_err(|error| NodeError::Refused(format!("ipfs node: {name}: {error}")))?;
        url.set_query(Some(query).filter(|query| !query.is_empty()));
        let request = self.client.post(url);
        let request = match body {
            Some((media_type, body)) => request.header(CONTENT_TYPE, media_type).body(body),
            None => request,
        };
        let response = request.send().await.map_err(|error| unreachable(&name, &self.address, &error))?;
        self.breaker.record_response();
        Ok(response.into())
    }

    async fn send(&self, call: Call, form: Option<multipart::Form>) -> Result<(CallName, reqwest::Body)> {
        match call.admission {
            Admission::IfClosed => self.breaker.check()?,
            Admission::Always => {}
        }
        let (url, name) = call.url(&self.base)?;
        let request = self.client.post(url);
        let (request, is_upload) = match form {
            Some(form) => (request.multipart(form), true),
            None => (request, false),
        };
        let response = request.send().await.map_err(|error| {
            let error = unreachable(&name, &self.address, &error);
            // Do not count failed uploads, because the source of the blocks may have failed instead of Kubo.
            if !is_upload {
                self.breaker.record_failure(&error);
            }
            error
        })?;
        self.breaker.record_response();
        let status = response.status();
        let body = http::Response::<reqwest::Body>::from(response).into_body();
        if status == http::StatusCode::OK {
            return Ok((name, body));
        }
        let text = timeout(ERROR_BODY_DEADLINE, read_whole(&name, body, MAX_ERROR_BYTES)).await;
        let text = text.ok().and_then(Result::ok).unwrap_or_default();
        if status == http::StatusCode::FORBIDDEN && text.starts_with(b"Kubo RPC Access Denied") {
            let advice = "set ipfs_connector.ipfshttp.auth_secret to an AuthSecret that allows /api/v0";
            return Err(NodeError::Down(format!("ipfs node: {name}: access denied; {advice}")));
        }
        Err(failed(&name, status.as_u16(), &text))
    }
}

#[cfg(test)]
mod tests {
    use pinfold_common::address::parse_multiaddr;

    use super::*;

    #[tokio::test]
    async fn the_error_for_a_node_that_is_not_running_names_its_address() {
        let closed = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let address = format!("/ip4/127.0.0.1/tcp/{}", closed.port());
        let rpc = Rpc::new(&parse_multiaddr(&address).unwrap(), HeaderMap::new()).unwrap();
        let error = rpc.ask::<serde_json::Value>(Call::new("id"), Duration::from_secs(60)).await.unwrap_err();
        assert!(matches!(error, NodeError::Down(_)), "{error:?}");
        let message = error.to_string();
        assert!(message.contains(&format!("at {address}: ")) && message.contains("start Kubo"), "{message}");
    }
}
