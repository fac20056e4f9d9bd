//! Asks the routers and the DHT who provides a CID, for people who want to know.

use std::collections::BTreeMap;
use std::time::Duration;

use ipfs_network::Network;
use ipfs_network::routers::Routers;
use ipfs_network::swarm::Contact;
use pinfold_common::{Cid, PeerId};
use pinfold_proto::types::{Provider, Providers, RouterAnswer};
use tokio::time::timeout;

const DHT_DEADLINE: Duration = Duration::from_secs(20);

/// Maximum number of providers that are taken from the DHT.
const MAX_PROVIDERS: usize = 100;

pub async fn find(routers: Option<&Routers>, network: Option<&Network>, cid: &Cid) -> Providers {
    let mut nodes: BTreeMap<PeerId, Contact> = BTreeMap::new();
    let asking_routers = async { Some(routers?.find(cid).complete().await) };
    let asking_dht = async {
        let network = network.filter(|network| network.has_dht())?;
        let add = |node: Contact| {
            if nodes.len() < MAX_PROVIDERS && nodes.get(&node.peer).is_none_or(|known| known.addresses.is_empty()) {
                nodes.insert(node.peer, node);
            }
        };
        Some(match timeout(DHT_DEADLINE, network.find_providers(cid, add)).await {
            Ok(Ok(())) => String::new(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no complete answer within {DHT_DEADLINE:?}"),
        })
    };
    let (answers, dht_error) = tokio::join!(asking_routers, asking_dht);

    let dht = dht_error.map(|error| RouterAnswer {
        router: "DHT".to_owned(),
        providers: nodes.len() as u64,
        over_http: nodes.values().filter(|node| !node.web.is_empty()).count() as u64,
        error,
    });
    let mut routers = Vec::new();
    for answer in answers.unwrap_or_default().routers {
        nodes.extend(answer.nodes.into_iter().filter(|node| !node.addresses.is_empty()).map(|node| (node.peer, node)));
        routers.push(RouterAnswer {
            router: answer.router,
            providers: answer.providers as u64,
            over_http: answer.over_http as u64,
            error: answer.problem.unwrap_or_default(),
        });
    }
    routers.extend(dht);

    let provider = |node: Contact| Provider {
        id: node.peer.to_bytes(),
        addresses: node.addresses.iter().map(ToString::to_string).collect(),
    };
    Providers { routers, nodes: nodes.into_values().map(provider).collect() }
}
