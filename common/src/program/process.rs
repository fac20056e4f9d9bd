//! Describes the running process for `ctl doctor`: its release, clock, open files and disk. Also lists its workers.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use pinfold_proto::process::process_server::{Process, ProcessServer};
use pinfold_proto::process::{DescribeCall, DescribeReply, MetricsCall, MetricsReply};
use pinfold_proto::process::{WorkersCall, WorkersReply};
use rustix::process::{Resource, getrlimit};
use tonic::{Request, Response, Status};

use crate::disk::Disk;
use crate::program::workers::{self, Worker};
use crate::rpc::channel::MAX_MESSAGE_BYTES;
use crate::time::Timestamp;
use crate::{VERSION, telemetry};

pub struct ProcessService {
    folder: PathBuf,
    started: Instant,
    workers: Vec<Worker>,
}

/// Creates the gRPC service `Process`. `folder` contains the data of this program.
pub fn service(folder: &Path, workers: Vec<Worker>) -> ProcessServer<ProcessService> {
    let service = ProcessService { folder: folder.to_owned(), started: Instant::now(), workers };
    ProcessServer::new(service).max_encoding_message_size(MAX_MESSAGE_BYTES)
}

#[tonic::async_trait]
impl Process for ProcessService {
    async fn describe(&self, _: Request<DescribeCall>) -> Result<Response<DescribeReply>, Status> {
        let disk = Disk::of(&self.folder).ok();
        Ok(Response::new(DescribeReply {
            version: VERSION.to_owned(),
            uptime_ms: u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX),
            wall_clock: Some(Timestamp::now().into()),
            open_files: std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
            max_open_files: getrlimit(Resource::Nofile).current.unwrap_or(0),
            folder: self.folder.display().to_string(),
            disk_free_bytes: disk.map_or(0, |disk| disk.free_bytes),
            disk_size_bytes: disk.map_or(0, |disk| disk.size_bytes),
            disk_id: std::fs::metadata(&self.folder).map_or(0, |folder| folder.dev()),
        }))
    }

    async fn workers(&self, request: Request<WorkersCall>) -> Result<Response<WorkersReply>, Status> {
        let workers = workers::change_and_list(&self.workers, request.get_ref().change.as_ref())?;
        Ok(Response::new(WorkersReply { workers }))
    }

    async fn metrics(&self, _: Request<MetricsCall>) -> Result<Response<MetricsReply>, Status> {
        Ok(Response::new(MetricsReply { text: telemetry::recorder()?.render() }))
    }
}
