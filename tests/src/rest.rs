//! A client for the REST API.

use std::collections::BTreeMap;
use std::io;

use pinfold_common::formats::json::PinJson;
use pinfold_test_http::{Client, Part, Reply, Request};
use serde::Deserialize;

/// The status of a pin on all peers. `peer_map` contains the status for each peer ID.
#[derive(Debug, Deserialize)]
pub struct PinStatus {
    pub cid: String,
    pub peer_map: BTreeMap<String, PeerStatus>,
}

/// The status of a pin on one peer.
#[derive(Debug, Deserialize)]
pub struct PeerStatus {
    pub status: String,
    pub attempt_count: u32,
}

#[derive(Clone)]
pub struct Rest {
    client: Client,
    token: Option<String>,
}

impl Rest {
    pub fn new(authority: &str) -> Rest {
        Rest { client: Client::new(authority), token: None }
    }

    /// Sends this token with every request, unless it is empty.
    pub fn with_token(self, token: &str) -> Rest {
        Rest { token: (!token.is_empty()).then(|| token.to_owned()), ..self }
    }

    async fn exchange(&self, request: &Request) -> io::Result<Reply> {
        match &self.token {
            Some(token) => self.client.send(&request.clone().header("Authorization", &format!("Bearer {token}"))).await,
            None => self.client.send(request).await,
        }
    }

    /// Sends a request such as `"GET /id"`.
    pub async fn send(&self, line: &str) -> io::Result<Reply> {
        self.exchange(&Request::line(line)).await
    }

    pub async fn get(&self, path: &str) -> Reply {
        self.expect_answer(&Request::new("GET", path)).await
    }

    pub async fn post(&self, path: &str) -> Reply {
        self.expect_answer(&Request::new("POST", path)).await
    }

    pub async fn delete(&self, path: &str) -> Reply {
        self.expect_answer(&Request::new("DELETE", path)).await
    }

    async fn expect_answer(&self, request: &Request) -> Reply {
        let answer = self.exchange(request).await;
        answer.unwrap_or_else(|error| panic!("{} {}: {error}", request.method, request.target))
    }

    pub async fn add(&self, query: &str, file_name: &str, data: &[u8]) -> Reply {
        let upload = Request::new("POST", &format!("/add?{query}")).multipart(&[Part::file(file_name, data)]);
        self.expect_answer(&upload).await
    }

    pub async fn status(&self, cid: &str) -> PinStatus {
        let answer = self.get(&format!("/pins/{cid}")).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.parse()
    }

    /// Returns all pins of the cluster by CID. Panics if a pin is listed twice.
    pub async fn allocations(&self) -> BTreeMap<String, PinJson> {
        let answer = self.get("/allocations").await;
        assert!(answer.status == 200 || answer.status == 204, "{} {}", answer.status, answer.text());
        let pins: Vec<PinJson> = answer.lines();
        let count = pins.len();
        let by_cid: BTreeMap<String, PinJson> =
            pins.into_iter().map(|pin| (pin.cid.clone().expect("a CID"), pin)).collect();
        assert_eq!(by_cid.len(), count, "a pin is listed twice");
        by_cid
    }
}
