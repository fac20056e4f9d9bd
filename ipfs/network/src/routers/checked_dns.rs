//! Resolves names to permitted addresses only. The owner of a name can make it point into a private network at any
//! time. Therefore, the address must be checked for each connection.

use std::net::SocketAddr;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use crate::trust::Trust;

pub struct CheckedDns {
    pub trust: Trust,
    /// The host of the configured proxy, which may have a private address.
    pub proxy: Option<String>,
}

impl Resolve for CheckedDns {
    fn resolve(&self, name: Name) -> Resolving {
        let trust = self.trust;
        let is_proxy = self.proxy.as_deref() == Some(name.as_str());
        Box::pin(async move {
            // reqwest replaces the port.
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let permitted: Vec<SocketAddr> = found.filter(|address| is_proxy || trust.permits(address.ip())).collect();
            if permitted.is_empty() {
                return Err(format!("{} has no public address", name.as_str()).into());
            }
            Ok(Box::new(permitted.into_iter()) as Addrs)
        })
    }
}
