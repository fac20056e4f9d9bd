//! Starts and fills the clusters that these benchmarks use, and reads their state.

use ctl::local::cluster::Cluster;
use futures::{StreamExt, TryStreamExt, stream};
use pinfold_proto::types::{RepinStatusCall, RepinStatusReply};
use pinfold_proto::{api, types};
use pinfold_test_support::wait::Wait;
use pinfold_tests::pins::{self, Pinset};

use super::{BATCH_SIZE, CLIENTS, POLL_INTERVAL, TIMEOUT};
use crate::clusters::{channel, pins_client};
use crate::load::Http;
use crate::rest::BenchError;

/// Maximum number of attempts to send a batch.
const ATTEMPTS: u32 = 10;

/// Creates pins through the first peer, in batches over several connections. For each pin, `allocations` returns the
/// peers that should get it.
pub async fn fill(
    cluster: &Cluster,
    label: &str,
    count: usize,
    factors: (i32, i32),
    allocations: impl Fn(usize) -> Vec<Vec<u8>>,
) -> Result<(), BenchError> {
    let request = |number: usize| {
        let mut request = pins::request(label, number, factors);
        request.user_allocations = allocations(number);
        pins::to_public(request)
    };
    let authority = &cluster.peers[0].api;
    let batches = (0..count).step_by(BATCH_SIZE).map(|first| {
        let requests: Vec<_> = (first..count.min(first + BATCH_SIZE)).map(&request).collect();
        async move {
            let call = api::PinManyRequest { requests, request_key: rand::random::<[u8; 16]>().to_vec() };
            let mut attempts = 1..;
            // With many peers on few cores, a request may time out. The request key makes it safe to repeat the
            // request.
            let reply = loop {
                match pins_client(authority)?.pin_many(call.clone()).await {
                    Err(status) if attempts.next() > Some(ATTEMPTS) => return Err(status.into()),
                    Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
                    Ok(reply) => break reply,
                }
            };
            for result in reply.into_inner().results {
                if let Some(api::pin_many_reply::result::Result::Failure(failure)) = result.result {
                    return Err(BenchError::from(failure.message));
                }
            }
            Ok(())
        }
    });
    stream::iter(batches).buffer_unordered(CLIENTS).try_collect().await
}

pub async fn pinset(cluster: &Cluster, at: usize) -> Result<Pinset, BenchError> {
    pins::list(pins_client(&cluster.peers[at].api)?).await.ok_or_else(|| "the list is incomplete".into())
}

pub fn spread(cluster: &Cluster, pins: &Pinset) -> Vec<usize> {
    let count = |id: Vec<u8>| pins.values().filter(|pin| pin.allocations.contains(&id)).count();
    cluster.peers.iter().map(|peer| count(peer.peer_id.to_bytes())).collect()
}

/// Waits until no peer has pending or failed pins.
pub async fn all_pinned(cluster: &Cluster) -> Result<(), BenchError> {
    all_pinned_at(cluster, &(0..cluster.peers.len()).collect::<Vec<_>>()).await
}

/// Waits until none of these peers has pending or failed pins.
pub async fn all_pinned_at(cluster: &Cluster, peers: &[usize]) -> Result<(), BenchError> {
    for peer in peers.iter().map(|index| &cluster.peers[*index]) {
        let http = Http::new(&peer.api);
        until("all pins are pinned", || async {
            let (_, _, lines) =
                http.send("GET", "/pins?local=true&filter=pin_queued,pinning,pin_error&limit=1").await?;
            (lines == 0).then_some(())
        })
        .await?;
    }
    Ok(())
}

pub async fn status(cluster: &Cluster, at: usize) -> Option<RepinStatusReply> {
    let channel = channel(&cluster.peers[at].api).ok()?;
    let mut client = api::repin_client::RepinClient::new(channel);
    Some(client.status(RepinStatusCall::default()).await.ok()?.into_inner())
}

pub async fn until<T, F: Future<Output = Option<T>>>(what: &str, ask: impl FnMut() -> F) -> Result<T, BenchError> {
    Ok(Wait::new(what).with_limit(TIMEOUT).with_pause(POLL_INTERVAL).until(ask).await?)
}

pub fn min_of(pin: &types::Pin) -> usize {
    let factor = pin.options.as_ref().map_or(0, |options| options.replication_factor_min);
    usize::try_from(factor).unwrap_or(0)
}
