//! Lists, pauses and throttles the maintenance of the peers.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::ids::shorten;
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::program::workers::change_and_list;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::PeerWorkers;
use pinfold_proto::process::WorkersCall;
use pinfold_proto::types::WorkerChange;

use super::{Operations, audit};
use crate::auth::User;
use crate::cluster::fanout::{Scope, members};

/// Timeout for one service. It is short, because the answer comes from memory, and the web page waits for it.
const DEADLINE: Duration = Duration::from_secs(2);

impl Operations {
    pub async fn workers(&self, user: &User, scope: Scope) -> Result<Vec<PeerWorkers>> {
        user.require(Permission::Read)?;
        let peers = members(&self.cluster.view(), self.cluster.own, scope);
        Ok(join_all(peers.iter().map(|peer| async { self.ask(peer, None).await.0 })).await)
    }

    pub async fn workers_of(&self, user: &User, peer: &PeerInfo) -> Result<PeerWorkers> {
        user.require(Permission::Read)?;
        Ok(self.ask(peer, None).await.0)
    }

    /// Changes a worker on each peer that has it. The result contains only this worker.
    pub async fn change_worker(&self, user: &User, scope: Scope, change: WorkerChange) -> Result<Vec<PeerWorkers>> {
        user.require(Permission::Admin)?;
        let peers = members(&self.cluster.view(), self.cluster.own, scope);
        let replies = join_all(peers.iter().map(|peer| self.ask(peer, Some(&change)))).await;
        let (answers, refusals): (Vec<_>, Vec<_>) = replies.into_iter().unzip();
        let refusal = refusals.into_iter().flatten().next();
        let changed = only_changed(answers, &change.name, refusal);
        audit::record(user, "change worker", &format!("{} {:?}", shorten(&change.name), change.change), &changed);
        changed
    }

    /// Returns the workers of a peer, and the reason if a worker has refused the change.
    async fn ask(&self, peer: &PeerInfo, change: Option<&WorkerChange>) -> (PeerWorkers, Option<Error>) {
        let asked = self.cluster.processes(peer).map(|mut process| async move {
            let request = WorkersCall { change: change.cloned() };
            Ok(call("ask for the workers", DEADLINE, process.workers(request)).await?.workers)
        });
        let mut lists: Vec<Result<_>> = join_all(asked).await;
        if peer.peer_id == self.cluster.own {
            lists.push(change_and_list(&self.workers, change));
        }

        let error = lists.iter().find_map(|list| list.as_ref().err()).cloned();
        let mut workers: Vec<_> = lists.into_iter().flatten().flatten().collect();
        workers.sort_by(|left, right| left.name.cmp(&right.name));
        let message = error.as_ref().map(ToString::to_string).unwrap_or_default();
        let answer =
            PeerWorkers { peer_id: peer.peer_id.to_bytes(), peername: peer.name.clone(), workers, error: message };
        let refusal = error.filter(|error| matches!(error.code, Code::InvalidArgument | Code::Rejected));
        (answer, refusal)
    }
}

/// Keeps the worker with this name. Fails if no peer can have changed it.
fn only_changed(mut peers: Vec<PeerWorkers>, name: &str, refusal: Option<Error>) -> Result<Vec<PeerWorkers>> {
    let mut names: Vec<&str> = peers.iter().flat_map(|peer| &peer.workers).map(|worker| worker.name.as_str()).collect();
    if !names.contains(&name) {
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        if peers.iter().all(|peer| peer.error.is_empty()) {
            names.sort_unstable();
            names.dedup();
            return Err(Error::not_found(format!(
                "there is no worker {:?}; choose one of {}",
                shorten(name),
                names.join(", ")
            )));
        }
    }
    for peer in &mut peers {
        peer.workers.retain(|worker| worker.name == name);
        // It does not matter if a service without this worker is down.
        if !peer.workers.is_empty() {
            peer.error.clear();
        }
    }
    Ok(peers)
}
