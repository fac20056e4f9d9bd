//! Fetches blocks from the configured gateways, which are queried in the configured order.

use std::time::Duration;

use async_trait::async_trait;
use ipfs_unixfs::Verified;
use pinfold_base::http_client;
use reqwest::{Client, Url};

use super::endpoint::Endpoint;
use super::{BlockExchange, Want};
use crate::{FetchError, Result};

const CONNECT_DEADLINE: Duration = Duration::from_secs(5);

pub struct Gateways {
    client: Client,
    gateways: Vec<Endpoint>,
}

impl Gateways {
    /// The URLs have the form `http(s)://host[:port][/path]`.
    pub fn new(urls: &[String]) -> Result<Gateways> {
        let gateways = urls.iter().map(|url| parse(url)).collect::<Result<_>>()?;
        let client = http_client::builder()
            .redirect(http_client::safe_redirects())
            .connect_timeout(CONNECT_DEADLINE)
            .build()
            .map_err(|error| FetchError::Refused(format!("gateways: {error}")))?;
        Ok(Gateways { client, gateways })
    }
}

fn parse(text: &str) -> Result<Endpoint> {
    let unusable = |why: &dyn std::fmt::Display| FetchError::Refused(format!("gateway {text:?}: {why}"));
    let base = Url::parse(text).map_err(|error| unusable(&error))?;
    if !matches!(base.scheme(), "http" | "https") || base.host().is_none() {
        return Err(unusable(&"must be http://… or https://…"));
    }
    Ok(Endpoint::new(base))
}

#[async_trait]
impl BlockExchange for Gateways {
    fn name(&self) -> &'static str {
        "gateways"
    }

    async fn fetch(&self, want: Want) -> Result<Option<Verified>> {
        let mut last_error = None;
        for gateway in &self.gateways {
            match gateway.get(&self.client, &want.cid).await {
                Ok(Some(block)) => return Ok(Some(block)),
                Ok(None) => {}
                Err(_) if matches!(last_error, Some(FetchError::Busy(_))) => {}
                Err(error) => last_error = Some(error),
            }
        }
        last_error.map_or(Ok(None), Err)
    }
}
