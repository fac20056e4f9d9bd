//! Resolves names to public addresses only. The owner of a name can make it point into a private network at any time.
//! Therefore, the address must be checked for each connection.

use std::net::SocketAddr;

use pinfold_base::address::is_public;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

pub struct PublicDns {
    /// The host of the configured proxy, which may have a private address.
    pub proxy: Option<String>,
}

impl Resolve for PublicDns {
    fn resolve(&self, name: Name) -> Resolving {
        let is_proxy = self.proxy.as_deref() == Some(name.as_str());
        Box::pin(async move {
            // reqwest replaces the port.
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let public: Vec<SocketAddr> = found.filter(|address| is_proxy || is_public(address.ip())).collect();
            if public.is_empty() {
                return Err(format!("{} has no public address", name.as_str()).into());
            }
            Ok(Box::new(public.into_iter()) as Addrs)
        })
    }
}
