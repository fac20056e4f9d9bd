//! Resolves names to public addresses only. The owner of a name can make it point into a private network at any time.
//! Therefore, the address must be checked for each connection.

use std::net::SocketAddr;

use pinfold_base::address::is_public;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

pub struct PublicDns;

impl Resolve for PublicDns {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            // reqwest replaces the port.
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let public: Vec<SocketAddr> = found.filter(|address| is_public(address.ip())).collect();
            if public.is_empty() {
                return Err(format!("{} has no public address", name.as_str()).into());
            }
            Ok(Box::new(public.into_iter()) as Addrs)
        })
    }
}
