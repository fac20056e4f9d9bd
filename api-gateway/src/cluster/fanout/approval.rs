//! Approves the unpin operations of one peer, except for those that would delete the last copy of a listed pin. A peer
//! that has been outside of the cluster may have such a copy, although the pinset assigns the pin to others.

use std::collections::BTreeSet;

use futures::future::join_all;
use pinfold_common::Result;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::phrases::count;
use pinfold_common::rpc::channel::call;
use pinfold_proto::connector::tracker_client::TrackerClient;
use pinfold_proto::connector::{ApproveCall, TrackerStatusCall};
use pinfold_proto::types::{PinInfo, TrackerStatus};
use tonic::transport::Channel;

use crate::cluster::PEER_DEADLINE;

pub struct Approval {
    holder: TrackerClient<Channel>,
    others: Vec<TrackerClient<Channel>>,
    approved: u64,
    kept: usize,
    example: Option<Vec<u8>>,
}

impl Approval {
    pub fn new(holder: TrackerClient<Channel>, others: Vec<TrackerClient<Channel>>) -> Approval {
        Approval { holder, others, approved: 0, kept: 0, example: None }
    }

    pub async fn approve(&mut self, mut cids: Vec<Vec<u8>>) -> Result<()> {
        let needed = self.last_copies(&cids).await?;
        cids.retain(|cid| !needed.contains(cid));
        self.kept += needed.len();
        self.example = self.example.take().or(needed.into_iter().next());
        // An empty list would mean all.
        if !cids.is_empty() {
            self.approved +=
                call("approve unpins", PEER_DEADLINE, self.holder.approve(ApproveCall { cids })).await?.approved;
        }
        Ok(())
    }

    /// The listed pins that wait on this peer, and that no other peer reports as complete.
    async fn last_copies(&mut self, cids: &[Vec<u8>]) -> Result<BTreeSet<Vec<u8>>> {
        let waits = |info: &PinInfo| info.status() == TrackerStatus::Remote && !info.error.is_empty();
        let own = statuses(self.holder.clone(), cids.to_vec()).await?;
        let mut needed: BTreeSet<Vec<u8>> = own.into_iter().filter(waits).map(|info| info.cid).collect();
        if needed.is_empty() {
            return Ok(needed);
        }
        let asked = self.others.drain(..).map(|other| {
            let answer = statuses(other.clone(), needed.iter().cloned().collect());
            async { Some((other, answer.await.ok()?)) }
        });
        // A peer that does not answer is not asked again.
        for (other, infos) in join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten() {
            self.others.push(other);
            for info in infos.iter().filter(|info| info.status() == TrackerStatus::Pinned) {
                needed.remove(&info.cid);
            }
        }
        Ok(needed)
    }

    pub fn approved(&self) -> u64 {
        self.approved
    }

    pub fn refusal(&self) -> Option<String> {
        let example = cid_from_bytes(self.example.as_ref()?).ok()?;
        Some(format!(
            "kept {} that the pinset lists and no other peer has yet, such as {example}. Run `ctl recover`, and approve \
             again when the copies are complete",
            count(self.kept, "pin")
        ))
    }
}

async fn statuses(mut tracker: TrackerClient<Channel>, cids: Vec<Vec<u8>>) -> Result<Vec<PinInfo>> {
    let request = TrackerStatusCall { cids, ..TrackerStatusCall::default() };
    Ok(call("look for other copies", PEER_DEADLINE, tracker.status(request)).await?.infos)
}
