//! The records that the routing API returns, and the filters in the requests of its clients. This module does no I/O.

use multiaddr::Multiaddr;
use pinfold_base::PeerId;
use pinfold_base::query::Query;
use serde_json::{Value, json};

/// Name of the protocol of trustless gateways in routing records.
const GATEWAY: &str = "transport-ipfs-gateway-http";

/// An IPFS node with its gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub id: PeerId,
    pub addresses: Vec<Multiaddr>,
}

impl Record {
    pub fn to_json(&self) -> Value {
        let addresses: Vec<String> = self.addresses.iter().map(Multiaddr::to_string).collect();
        json!({"Schema": "peer", "ID": self.id.to_string(), "Addrs": addresses, "Protocols": [GATEWAY]})
    }
}

/// The filters that a client sets with two query parameters, each a list of protocols. A record passes if it has one of
/// the protocols in `filter-protocols`, and an address passes if it contains one of those in `filter-addrs`. In
/// `filter-addrs`, `!tls` excludes addresses that contain `tls`. An empty list accepts everything.
pub struct Filter {
    protocols: Vec<String>,
    wanted: Vec<String>,
    unwanted: Vec<String>,
}

impl Filter {
    pub fn parse(query: &Query<'_>) -> Filter {
        let list = |name: &str| -> Vec<String> {
            query.get(name).split(',').filter(|item| !item.is_empty()).map(str::to_ascii_lowercase).collect()
        };
        let (unwanted, wanted): (Vec<_>, Vec<_>) =
            list("filter-addrs").into_iter().partition(|item| item.starts_with('!'));
        let unwanted = unwanted.iter().map(|item| item.trim_start_matches('!').to_owned()).collect();
        Filter { protocols: list("filter-protocols"), wanted, unwanted }
    }

    /// Removes the addresses that the client cannot use. Returns `None` if nothing remains.
    pub fn apply(&self, mut record: Record) -> Option<Record> {
        if !self.protocols.is_empty() && !self.protocols.iter().any(|protocol| protocol == GATEWAY) {
            return None;
        }
        record.addresses.retain(|address| {
            let has = |names: &[String]| address.protocol_stack().any(|part| names.iter().any(|name| name == part));
            (self.wanted.is_empty() || has(&self.wanted)) && !has(&self.unwanted)
        });
        (!record.addresses.is_empty()).then_some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: [&str; 2] = ["/ip4/10.0.0.1/tcp/80/http", "/dns4/a.example/tcp/443/tls/http"];

    fn remaining(query: &str) -> Vec<String> {
        let id = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6".parse().unwrap();
        let record = Record { id, addresses: ADDRESSES.map(|address| address.parse().unwrap()).to_vec() };
        let filtered = Filter::parse(&Query::parse(Some(query))).apply(record);
        filtered.into_iter().flat_map(|record| record.addresses).map(|address| address.to_string()).collect()
    }

    #[test]
    fn clients_get_only_what_they_can_use() {
        let all = ADDRESSES.to_vec();
        for (query, expected) in [
            ("", all.clone()),
            ("filter-protocols=unknown,transport-bitswap,transport-ipfs-gateway-http", all.clone()),
            ("filter-protocols=unknown,transport-bitswap", vec![]),
            ("filter-addrs=TLS", vec![ADDRESSES[1]]),
            ("filter-addrs=!tls,http", vec![ADDRESSES[0]]),
            ("filter-addrs=!http", vec![]),
            ("filter-addrs=quic-v1", vec![]),
        ] {
            assert_eq!(remaining(query), expected, "{query}");
        }
    }
}
