//! `pinfold.consensus.v1.State`: exports and backups of the whole state, for this peer's own gateway.

use std::time::Duration;

use pinfold_common::{Code, Error};
use pinfold_proto::consensus::state_server::State;
use pinfold_proto::consensus::{
    CreateBackupCall, CreateBackupReply, ExportCall, ExportReply, ListBackupsCall, ListBackupsReply,
};
use pinfold_proto::types;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::Services;
use crate::cluster::Origin;
use crate::cluster::changes;
use crate::error;
use crate::folder::state_backup::{self, Keys};
use crate::store::{self, Reading};

/// Maximum number of pins or pin objects to read at once.
const CHUNK: usize = 256;
/// Maximum number of messages queued for a slow reader.
const QUEUE: usize = 4;
/// Maximum time for which a client may stop reading. Only one export can run at a time, so a stalled client would block
/// all others.
const STALL_DEADLINE: Duration = Duration::from_secs(120);

type Replies = mpsc::Sender<Result<ExportReply, Status>>;

#[tonic::async_trait]
impl State for Services {
    type ExportStream = ReceiverStream<Result<ExportReply, Status>>;

    async fn export(&self, request: Request<ExportCall>) -> Result<Response<Self::ExportStream>, Status> {
        let call = request.into_inner();
        if call.consistent {
            let index = self.cluster.read_index(Origin::Own).await?;
            self.cluster.wait_applied(index).await?;
        }
        let permit = self.export_permit.clone().try_acquire_owned().map_err(|_| busy("exporting its pinset"))?;
        let state = self.cluster.state.clone();
        // Copy the state in a task of its own, which continues if the client disconnects. Otherwise, the next export
        // could begin while SQLite is still writing this copy.
        let copying = tokio::spawn(async move {
            let reading = async { state.copy().await?.read().await };
            (reading.await, permit)
        });
        let copied = copying.await.map_err(|_| Error::internal("export the pinset: the task was cancelled"))?;
        let (reading, permit) = copied;
        let reading = reading.map_err(failed)?;
        let (replies, stream) = mpsc::channel(QUEUE);
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move { shutdown.race(export(reading, call, replies, permit)).await });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn create_backup(&self, request: Request<CreateBackupCall>) -> Result<Response<CreateBackupReply>, Status> {
        let keys = if request.into_inner().with_keys { Keys::With } else { Keys::Without };
        if !self.cluster.state.facts().has_admitted(self.cluster.node_id) {
            let why = "create a backup: this peer is still joining its cluster; try again, or ask another peer";
            return Err(Error::unavailable(why).into());
        }
        let permit = self.backup_permit.clone().try_acquire_owned().map_err(|_| busy("creating a backup"))?;
        let config = &self.cluster.config.backup;
        // Backups created on request are never deleted automatically. Without a limit, clients could fill the disk.
        if self.backups().await?.iter().filter(|backup| !backup.automatic).count() >= config.keep {
            let keep = config.keep;
            let folder = config.folder.display();
            let message =
                format!("{folder} already has {keep} backups made on request, which is the maximum (backup.keep)");
            return Err(Error::new(Code::Exhausted, format!("{message}: move or delete some of them")).into());
        }
        let cluster = self.cluster.clone();
        // Create the backup in a task of its own, which continues if the client disconnects. Otherwise, the next backup
        // could begin before this one has ended.
        let creating = tokio::spawn(async move {
            let _permit = permit;
            state_backup::create(&cluster.config, &cluster.state, keys, state_backup::Origin::Person).await
        });
        let made = creating.await.map_err(|_| Error::internal("create a backup: the task was cancelled"))?;
        let made = made.map_err(|error| {
            let is_disk_full = matches!(&error, error::Error::Store(cause) if cause.is_disk_full());
            Error::new(if is_disk_full { Code::StorageFull } else { Code::Internal }, error.to_string())
        })?;
        Ok(Response::new(CreateBackupReply { backup: Some(made) }))
    }

    async fn list_backups(&self, _: Request<ListBackupsCall>) -> Result<Response<ListBackupsReply>, Status> {
        Ok(Response::new(ListBackupsReply { backups: self.backups().await? }))
    }
}

impl Services {
    async fn backups(&self) -> Result<Vec<types::Backup>, Error> {
        let folder = self.cluster.config.backup.folder.clone();
        let listed = tokio::task::spawn_blocking(move || state_backup::list(&folder)).await;
        let listed = listed.map_err(|_| Error::internal("list the backups: the task was cancelled"))?;
        listed.map_err(|error| Error::internal(error.to_string()))
    }
}

fn busy(doing: &str) -> Error {
    Error::new(Code::Exhausted, format!("this peer is already {doing}; try again later"))
}

fn failed(error: store::Error) -> Error {
    let code = if error.is_disk_full() { Code::StorageFull } else { Code::Internal };
    Error::new(code, format!("export the pinset: {error}"))
}

async fn export(reading: Reading, call: ExportCall, replies: Replies, permit: OwnedSemaphorePermit) {
    let sent = send_state(reading, call, &replies).await;
    // Allow the next export now, because this client may never read the error.
    drop(permit);
    if let Err(error) = sent {
        let _ = replies.send(Err(error.into())).await;
    }
}

/// Sends the whole state. The first message is sent even if it is empty, because it contains the log index.
async fn send_state(mut reading: Reading, call: ExportCall, replies: &Replies) -> Result<(), Error> {
    let total = reading.pin_count();
    let total_objects = reading.count_objects().await.map_err(failed)?;
    let mut after = Vec::new();
    let index = loop {
        let chunk = reading.list(&after, CHUNK).await.map_err(failed)?;
        for pins in changes::decode_groups(&chunk).map_err(failed)? {
            send(replies, ExportReply { pins, index: chunk.index, total, total_objects, ..ExportReply::default() })
                .await?;
        }
        match chunk.next {
            Some(next) => after = next,
            None => break chunk.index,
        }
    };
    if call.accounts {
        let types::Accounts { users, tokens, .. } = reading.accounts().await.map_err(failed)?;
        let accounts = Some(types::Accounts { users, tokens, ..types::Accounts::default() });
        send(replies, ExportReply { index, total, total_objects, accounts, ..ExportReply::default() }).await?;
        let names = reading.names().await.map_err(failed)?;
        let names = names.values().filter(|name| !name.removed).map(|name| crate::names::shown(name, call.name_keys));
        for names in changes::group_by_size(names.map(|name| (name.encoded_len(), name))) {
            send(replies, ExportReply { index, total, total_objects, names, ..ExportReply::default() }).await?;
        }
    }
    if !call.objects {
        return Ok(());
    }
    let mut after = 0;
    loop {
        let objects = reading.list_objects(after, CHUNK).await.map_err(failed)?;
        let Some(last) = objects.last() else { return Ok(()) };
        after = last.id;
        for group in changes::group_by_size(objects.into_iter().map(|object| (object.encoded_len(), object))) {
            send(replies, ExportReply { index, total, total_objects, objects: group, ..ExportReply::default() })
                .await?;
        }
    }
}

/// Fails if the client has disconnected or stopped reading.
async fn send(replies: &Replies, reply: ExportReply) -> Result<(), Error> {
    let sent = replies.send_timeout(Ok(reply), STALL_DEADLINE).await;
    sent.map_err(|_| Error::unavailable("export the pinset: the client accepts no data"))
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantees: S12
    #[tokio::test(start_paused = true)]
    async fn an_export_ends_if_its_reader_accepts_no_data() {
        let (replies, mut reader) = mpsc::channel(QUEUE);
        let mut sent = 0;
        while send(&replies, ExportReply::default()).await.is_ok() {
            sent += 1;
        }
        assert_eq!(sent, QUEUE);
        reader.recv().await.unwrap().unwrap();
        send(&replies, ExportReply::default()).await.unwrap();
    }
}
