//! Lists and changes the disks of the peers, and says what the loss of one would cost.

use std::time::Duration;

use futures::future::join_all;
use pinfold_common::ids::{cid_from_bytes, shorten};
use pinfold_common::model::disks;
use pinfold_common::model::peerset::PeerInfo;
use pinfold_common::model::phrases::count;
use pinfold_common::rpc::channel::call;
use pinfold_common::{Error, Result};
use pinfold_proto::Permission;
use pinfold_proto::api::{DiskLossReply, DiskLossRequest, PeerDisks};
use pinfold_proto::connector::{ListDisksCall, ListDisksReply, NeedingDiskCall};
use pinfold_proto::consensus::OnlyOnCall;
use pinfold_proto::types::data_disk::State;
use pinfold_proto::types::disk_change::Change;
use pinfold_proto::types::{DataDisk, DiskChange, DiskChangeReply};
use tokio::time::Instant;

use super::{Operations, audit};
use crate::auth::User;
use crate::cluster::fanout::{Scope, members};

/// Timeout for the list of one peer. It is short, because the web page waits for it.
const LIST_DEADLINE: Duration = Duration::from_secs(3);
/// Timeout for a change, which tries the disk, and for one step of a forecast.
const STEP_DEADLINE: Duration = Duration::from_secs(60);
/// A forecast begins no further step after this time.
const LOSS_TIME: Duration = Duration::from_secs(60);
const PINS_AT_ONCE: usize = 250;
/// Maximum number of pins that a forecast names.
const MAX_NAMED: usize = 100;

/// How a request has reached this gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entrance {
    Port,
    /// The socket in the peer's folder.
    Socket,
}

impl Operations {
    pub async fn disks(&self, user: &User, scope: Scope) -> Result<Vec<PeerDisks>> {
        user.require(Permission::Read)?;
        let (view, own) = (self.cluster.view(), self.cluster.own);
        // A replacement may need further disks before it can join.
        if view.peerset.get(&own).is_none() {
            let ListDisksReply { disks, index } =
                call("list the disks", LIST_DEADLINE, self.cluster.local_disks().list(ListDisksCall {})).await?;
            return Ok(vec![PeerDisks { peer_id: own.to_bytes(), disks, index, ..PeerDisks::default() }]);
        }
        let peers = members(&view, own, scope);
        join_all(peers.iter().map(|peer| self.disks_of(user, peer))).await.into_iter().collect()
    }

    pub async fn disks_of(&self, user: &User, peer: &PeerInfo) -> Result<PeerDisks> {
        user.require(Permission::Read)?;
        let listed = if peer.witness { Ok(ListDisksReply::default()) } else { self.list_disks(peer).await };
        let error = listed.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let ListDisksReply { disks, index } = listed.unwrap_or_default();
        Ok(PeerDisks { peer_id: peer.peer_id.to_bytes(), peername: peer.name.clone(), disks, index, error })
    }

    async fn list_disks(&self, peer: &PeerInfo) -> Result<ListDisksReply> {
        call("list the disks", LIST_DEADLINE, self.cluster.disks(peer).list(ListDisksCall {})).await
    }

    pub async fn disk_loss(&self, user: &User, request: DiskLossRequest) -> Result<DiskLossReply> {
        user.require(Permission::Read)?;
        let name = &request.peer;
        let all = members(&self.cluster.view(), self.cluster.own, Scope::of(name.is_empty()));
        let mut named =
            all.iter().filter(|peer| name.is_empty() || peer.name == *name || peer.peer_id.to_string() == *name);
        let peer = match (named.next(), named.next()) {
            (Some(peer), None) => peer,
            (Some(_), Some(_)) => return Err(Error::invalid(format!("several peers are called {name:?}; use the ID"))),
            (None, _) => {
                return Err(Error::not_found(format!("no peer is called {:?}; see `ctl peers ls`", shorten(name))));
            }
        };
        let listed = self.list_disks(peer).await?;
        self.loss_of(peer, &listed.disks, disks::find(&listed.disks, &request.disk)?).await
    }

    async fn loss_of(&self, peer: &PeerInfo, all: &[DataDisk], disk: &DataDisk) -> Result<DiskLossReply> {
        let mut loss =
            DiskLossReply { peername: peer.name.clone(), disk: Some(disk.clone()), ..DiskLossReply::default() };
        if disk.id.is_empty() && (disk.state() == State::Unknown || disk.folder.is_empty()) {
            return Err(Error::unavailable(format!("the peer cannot tell what is on {}: {}", disk.folder, disk.cause)));
        }
        let ids: Vec<String> =
            disks::siblings(all, disk).into_iter().chain([disk]).map(|disk| disk.id.clone()).collect();
        let deadline = Instant::now() + LOSS_TIME;
        let mut after = Vec::new();
        loop {
            let mut protection = self.cluster.protection();
            let asking = protection.only_on(OnlyOnCall { peer_id: peer.peer_id.to_bytes(), after });
            let only = call("list the only copies of the peer", STEP_DEADLINE, asking).await?;
            // Any incomplete pin may need a disk that the index has not seen, unless it has never been complete.
            let unconfirmed = if disk.id.is_empty() { Vec::new() } else { only.unconfirmed_cids };
            let mut requests = Vec::new();
            for (cids, are_direct) in [(only.cids, false), (unconfirmed, false), (only.direct_cids, true)] {
                for cids in cids.chunks(PINS_AT_ONCE) {
                    requests.push(NeedingDiskCall { disks: ids.clone(), cids: cids.to_vec(), are_direct });
                }
            }
            for request in requests {
                if Instant::now() >= deadline {
                    return Ok(DiskLossReply { at_least: true, ..loss });
                }
                let needing =
                    call("look for pins on the disk", STEP_DEADLINE, self.cluster.disks(peer).needing(request)).await?;
                loss.pins += needing.cids.len() as u64;
                loss.cids.extend(needing.cids.into_iter().take(MAX_NAMED - loss.cids.len()));
            }
            if only.next.is_empty() || Instant::now() >= deadline {
                return Ok(DiskLossReply { at_least: !only.next.is_empty(), ..loss });
            }
            after = only.next;
        }
    }

    pub async fn change_disks(&self, user: &User, entrance: Entrance, request: DiskChange) -> Result<DiskChangeReply> {
        user.require(Permission::Admin)?;
        let (action, object) = match &request.change {
            Some(Change::Add(folder)) => ("add a disk", folder.as_str()),
            Some(Change::Remove(disk)) => ("remove a disk", disk.as_str()),
            Some(Change::MoveIndex(folder)) => ("move the index", folder.as_str()),
            Some(Change::DropInherited(true)) => ("drop inherited blocks", ""),
            Some(Change::DropInherited(false)) => return Err(Error::invalid("drop_inherited: must be true")),
            None => return Err(Error::invalid("change: must be set")),
        };
        let changing = async {
            if entrance == Entrance::Port {
                return Err(Error::rejected(
                    "disks can be changed only through the socket of their peer; run ctl on its machine, as root or as \
                     the user of the peer, and without --host",
                ));
            }
            if let Some(Change::Remove(name)) = request.change.as_ref().filter(|_| !request.force) {
                self.check_removal(name).await?;
            }
            call(action, STEP_DEADLINE, self.cluster.own_disks().change(request.clone())).await
        };
        let changed = changing.await;
        audit::record(user, action, &shorten(object), &changed);
        changed
    }

    /// Refuses to give up a disk that cannot be read, and has the only copies of pins.
    async fn check_removal(&self, name: &str) -> Result<()> {
        let own = self.cluster.member(&self.cluster.own).map_err(|_| {
            Error::rejected(
                "the peer has not joined its cluster yet, or does not know its members; see `ctl health ready`",
            )
        })?;
        let listed = self.list_disks(&own).await?;
        // The connector explains what else is wrong.
        let disk = disks::find(&listed.disks, name).ok();
        let Some(disk) = disk.filter(|disk| !disks::is_readable(disk) && disk.state() != State::Unknown) else {
            return Ok(());
        };
        let loss = self.loss_of(&own, &listed.disks, disk).await?;
        if loss.pins == 0 && !loss.at_least {
            return Ok(());
        }
        let mut named = String::new();
        for cid in &loss.cids {
            named += &format!("\n  {}", cid_from_bytes(cid)?);
        }
        Err(Error::rejected(format!(
            "{} cannot be read, and has the only copy of {}{}; bring the disk back, or give up that content with --force{named}",
            disk.folder,
            if loss.at_least { "at least " } else { "" },
            count(loss.pins, "pin")
        )))
    }
}
