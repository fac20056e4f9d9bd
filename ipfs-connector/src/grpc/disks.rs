//! The services `Disks` and `OwnDisks`.

use std::sync::Arc;

use ipfs_node::EmbeddedNode;
use pinfold_common::disk_label::MAX_DISKS;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::pin::PinMode;
use pinfold_common::{Error, Result};
use pinfold_proto::connector::disks_server::Disks;
use pinfold_proto::connector::own_disks_server::OwnDisks;
use pinfold_proto::connector::{ListDisksCall, ListDisksReply, NeedingDiskCall, NeedingDiskReply};
use pinfold_proto::types::data_disk::State;
use pinfold_proto::types::{DataDisk, DiskChange, DiskChangeReply};
use tonic::{Request, Response, Status};

use super::Shared;
use super::holdings::check_count;
use crate::layout::Layout;
use crate::layout::reports::{described, needs_any, state_of};

pub(super) struct DisksService(pub Arc<Shared>);

impl Shared {
    /// Fails with the reason if the embedded node does not run, or the disk of its index does not answer.
    fn running_node(&self) -> Result<&EmbeddedNode> {
        let failure = self.disks.failure().filter(|failure| failure.fault != crate::disks::Fault::ReadOnly);
        let why = self.node.absence().or(failure.map(|failure| failure.to_string()));
        let node = self.node.embedded().filter(|_| why.is_none());
        node.ok_or_else(|| Error::rejected(why.unwrap_or_else(|| "Kubo manages its own disk".to_owned())))
    }

    async fn embedded_disks(&self, layout: &Layout) -> Result<ListDisksReply> {
        let node = self.running_node();
        let index = layout.describe_index(node.as_ref().ok().copied());
        let mut disks = match &node {
            Ok(node) => described(node).await?,
            Err(why) => {
                let mut folders = layout.disks();
                if folders.is_empty() {
                    folders.push(layout.index());
                }
                let unknown = |folder: String| DataDisk { folder, cause: why.message.clone(), ..DataDisk::default() };
                folders.iter().map(|folder| unknown(folder.display().to_string())).collect()
            }
        };
        // The store does not watch the disk of its index.
        let failure = self.disks.failure().filter(|failure| failure.folder == layout.index());
        let is_absent =
            node.is_err() && self.data_folder.as_ref().is_some_and(|folder| failure.is_none() && folder.is_absent());
        for disk in disks.iter_mut().filter(|disk| disk.folder == index.folder) {
            if let Some(failure) = &failure {
                disk.set_state(state_of(Some(failure.fault)));
                disk.cause.clone_from(&failure.cause);
            } else if is_absent {
                disk.set_state(State::Absent);
            }
        }
        Ok(ListDisksReply { disks, index: Some(index) })
    }

    async fn disk_of_kubo(&self) -> DataDisk {
        if let Some(cause) = self.health.current().disk_failure {
            return DataDisk { state: State::Failed.into(), cause, ..DataDisk::default() };
        }
        match self.node.repo_stat().await {
            Ok(stat) => DataDisk {
                state: State::Working.into(),
                size_bytes: stat.disk.map_or(0, |disk| disk.size_bytes),
                free_bytes: stat.disk.map_or(0, |disk| disk.free_bytes),
                used_bytes: stat.size_bytes,
                ..DataDisk::default()
            },
            Err(error) => DataDisk { cause: error.to_string(), ..DataDisk::default() },
        }
    }
}

#[tonic::async_trait]
impl Disks for DisksService {
    async fn list(&self, _: Request<ListDisksCall>) -> Result<Response<ListDisksReply>, Status> {
        Ok(Response::new(match &self.0.layout {
            Some(layout) => self.0.embedded_disks(layout).await?,
            None => ListDisksReply { disks: vec![self.0.disk_of_kubo().await], index: None },
        }))
    }

    async fn needing(&self, request: Request<NeedingDiskCall>) -> Result<Response<NeedingDiskReply>, Status> {
        let NeedingDiskCall { disks, cids, are_direct } = request.into_inner();
        check_count(cids.len())?;
        if disks.len() > MAX_DISKS {
            return Err(Error::invalid(format!("disks: at most {MAX_DISKS} allowed")).into());
        }
        let mode = if are_direct { PinMode::Direct } else { PinMode::Recursive };
        let node = self.0.running_node()?;
        let mut reply = NeedingDiskReply::default();
        for cid in cids {
            if needs_any(node, &cid_from_bytes(&cid)?, mode, &disks).await? {
                reply.cids.push(cid);
            }
        }
        Ok(Response::new(reply))
    }
}

#[tonic::async_trait]
impl OwnDisks for DisksService {
    async fn change(&self, request: Request<DiskChange>) -> Result<Response<DiskChangeReply>, Status> {
        let shared = self.0.clone();
        // A caller that leaves must not interrupt the change.
        let changing = tokio::spawn(async move {
            let layout =
                shared.layout.as_ref().ok_or_else(|| Error::rejected("several disks need the embedded IPFS node"))?;
            layout.change(shared.running_node(), request.into_inner()).await
        });
        Ok(Response::new(changing.await.map_err(|error| Error::internal(error.to_string()))??))
    }
}
