//! Asks connectors which pins their IPFS nodes actually hold.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::rpc::channel::{MAX_MESSAGE_BYTES, call, explain};
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Error, Result};
use pinfold_proto::connector::holdings_client::HoldingsClient;
use pinfold_proto::connector::holdings_reply::Answer;
use pinfold_proto::connector::measure_reply::Size;
use pinfold_proto::connector::{Held, HoldingsCall, LacksCall, MeasureCall, UnapprovedCall, UnapprovedReply};
use pinfold_proto::ids::PeerBytes;
use pinfold_proto::types;
use tonic::transport::Channel;

use crate::cluster::Cluster;
use crate::pinset::PeerTable;

/// Deadline for a connector's answer about one page of pins. The connector may have to ask its IPFS node about each
/// pin.
const ANSWER_DEADLINE: Duration = Duration::from_secs(10);
/// The speed at which a connector on a slow machine searches its tracker.
const MIN_ROWS_PER_SECOND: u64 = 10_000;

/// What a peer must know before it confirms a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The IPFS node has pinned the content, and no damage is known.
    Pinned,
    /// In addition, every block was hashed after this log index and after the last change of the pin. This is needed
    /// before another copy is deleted.
    HashedSince(u64),
}

/// What is measured of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    Whole,
    Root,
}

pub fn client(cluster: &Cluster, peers: &PeerTable, peer: &PeerBytes) -> Result<HoldingsClient<Channel>> {
    let row = peers.member(peer).ok_or_else(|| Error::unavailable("not a member"))?;
    let address = row.addresses.as_ref().map(|addresses| addresses.connector.as_str()).unwrap_or_default();
    let channel = cluster.channels.to(ServiceKind::Connector, &peer_from_bytes(peer)?, address);
    Ok(HoldingsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES))
}

/// Returns the number of unpins that wait for approval on a peer, which has first followed the log up to now.
pub async fn unapproved(cluster: &Cluster, peers: &PeerTable, peer: &PeerBytes) -> Result<UnapprovedReply> {
    let mut client = client(cluster, peers, peer)?;
    let request = UnapprovedCall { min_index: cluster.state.applied_index() };
    // The connector may have to read the row of each pin.
    let deadline = ANSWER_DEADLINE + Duration::from_secs(cluster.state.pin_count() / MIN_ROWS_PER_SECOND);
    call("count the held unpins", deadline, client.unapproved(request)).await
}

/// Returns the pins whose content the cluster has never had, and of which no member has a part. If a member does not
/// answer, returns none, because that member may have the content.
pub async fn missing_everywhere<'a>(
    cluster: &Cluster,
    peers: &PeerTable,
    mut pins: Vec<&'a types::Pin>,
) -> Vec<&'a types::Pin> {
    // Nobody can prove that nothing is left of a copy: the blocks below a lost one cannot be listed.
    pins.retain(|pin| !pin.stored);
    // First ask former holders whether they still pin the content. This is cheaper than asking every member whether it
    // has the blocks.
    let old_holders: Vec<&types::Peer> =
        peers.members().filter(|row| pins.iter().any(|pin| pin.leaving().contains(row.peer_id()))).collect();
    for row in old_holders {
        if pins.is_empty() {
            return pins;
        }
        pins = match ask(cluster, peers, row.peer_id(), &pins, Proof::Pinned).await {
            Ok(answers) => {
                pins.into_iter().zip(answers).filter(|(_, answer)| *answer == Answer::No).map(|(pin, _)| pin).collect()
            }
            Err(error) => return unanswered(row, &error),
        };
    }
    for row in peers.members() {
        if pins.is_empty() {
            break;
        }
        pins = match lacks(cluster, peers, row.peer_id(), &pins).await {
            Ok(lacks) => pins.into_iter().zip(lacks).filter_map(|(pin, lacks)| lacks.then_some(pin)).collect(),
            Err(error) => return unanswered(row, &error),
        };
    }
    pins
}

/// Logs that a connector did not answer, and returns an empty list. Content counts as missing only if all connectors
/// answer.
fn unanswered<'a>(row: &types::Peer, error: &Error) -> Vec<&'a types::Pin> {
    tracing::debug!(peer = row.name, %error, "cannot ask a connector which content it lacks");
    Vec::new()
}

/// Asks a peer whether it lacks the content of these pins. Returns one answer per pin, in order.
pub async fn lacks(cluster: &Cluster, peers: &PeerTable, peer: &PeerBytes, about: &[&types::Pin]) -> Result<Vec<bool>> {
    let mut client = client(cluster, peers, peer)?;
    let cids = about.iter().map(|pin| pin.cid.clone()).collect();
    let reply =
        call("ask the connector which content it lacks", ANSWER_DEADLINE, client.lacks(LacksCall { cids })).await?;
    check_count(reply.lacks.len(), about.len())?;
    Ok(reply.lacks)
}

fn check_count(answers: usize, questions: usize) -> Result<()> {
    if answers != questions {
        return Err(Error::internal(format!("the connector sent {answers} answers for {questions} pins")));
    }
    Ok(())
}

/// Asks a peer whether it holds each of these pins. Returns one answer per pin, in order.
pub async fn ask(
    cluster: &Cluster,
    peers: &PeerTable,
    peer: &PeerBytes,
    about: &[&types::Pin],
    proof: Proof,
) -> Result<Vec<Answer>> {
    let mut client = client(cluster, peers, peer)?;
    let held = |pin: &&types::Pin| {
        let hashed_since = match proof {
            Proof::Pinned => 0,
            // Imported pins may have the revision 0, which would ask for no proof.
            Proof::HashedSince(index) => index.max(pin.revision).max(1),
        };
        Held { cid: pin.cid.clone(), revision: pin.revision, hashed_since }
    };
    let items = about.iter().map(held).collect();
    let asked = stream::iter([HoldingsCall { items }]);
    let mut replies = call("ask the connector which pins it holds", ANSWER_DEADLINE, client.check(asked)).await?;
    let reply = tokio::time::timeout(ANSWER_DEADLINE, replies.next()).await;
    let reply = match reply {
        Ok(Some(Ok(reply))) => reply,
        Ok(Some(Err(status))) => return Err(explain(status)),
        Ok(None) => return Err(Error::unavailable("the stream ended without an answer")),
        Err(_) => return Err(Error::unavailable(format!("no answer within {ANSWER_DEADLINE:?}"))),
    };
    check_count(reply.answers.len(), about.len())?;
    Ok(reply.answers().collect())
}

/// Asks a peer for the sizes of its copies. Returns one answer per pin, in order.
pub async fn measure(
    cluster: &Cluster,
    peers: &PeerTable,
    peer: &PeerBytes,
    about: &[&types::Pin],
    extent: Extent,
) -> Result<Vec<Size>> {
    let mut client = client(cluster, peers, peer)?;
    let items =
        about.iter().map(|pin| Held { cid: pin.cid.clone(), revision: pin.revision, hashed_since: 0 }).collect();
    let asked = client.measure(MeasureCall { items, only_roots: extent == Extent::Root });
    let reply = call("ask the connector for the sizes of its copies", ANSWER_DEADLINE, asked).await?;
    check_count(reply.sizes.len(), about.len())?;
    Ok(reply.sizes)
}
