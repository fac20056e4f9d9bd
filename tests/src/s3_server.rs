//! SeaweedFS as a server with the API of S3. It listens only on loopback.

use std::process::Stdio;

use ctl::local::ports::Ports;
use pinfold_test_http::Request;
use pinfold_test_support::wait::eventually;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::process::ProcessTree;

pub const BUCKET: &str = "backups";
pub const ACCESS_KEY: &str = "test-access-key";
pub const SECRET_KEY: &str = "test-secret-that-must-not-leak";

/// Dropping it kills the server.
pub struct S3Server {
    port: u16,
    _process: ProcessTree,
    _folder: tempfile::TempDir,
}

impl S3Server {
    /// Starts a server with the empty bucket [`BUCKET`].
    pub async fn start() -> S3Server {
        let (folder, free) = (tempfile::tempdir().expect("a temporary folder"), Ports::free().expect("free ports"));
        let credentials = json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
        let users = json!({"identities": [{"name": "test", "credentials": credentials, "actions": ["Admin"]}]});
        std::fs::write(folder.path().join("s3.json"), users.to_string()).expect("a writable folder");
        let [master, master_grpc, volume, volume_grpc] = free.metrics;
        let (filer, filer_grpc, port, grpc) = (free.gateway, free.consensus, free.monitor, free.connector);
        let arguments = format!(
            "server -dir=. -ip=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=1024 -volume.max=32 \
             -volume.minFreeSpace=0 -master.port={master} -master.port.grpc={master_grpc} -volume.port={volume} \
             -volume.port.grpc={volume_grpc} -filer.port={filer} -filer.port.grpc={filer_grpc} \
             -s3 -s3.config=s3.json -s3.port={port} -s3.port.grpc={grpc} -s3.port.iceberg=0"
        );
        let weed = |arguments: &str| {
            let mut command = Command::new("weed");
            command.args(arguments.split_whitespace()).current_dir(folder.path()).env("HOME", folder.path());
            command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
            command
        };
        let process = ProcessTree::spawn(&mut weed(&arguments));
        let get = async |port: u16, path: &str| Request::new("GET", path).send(&format!("127.0.0.1:{port}")).await.ok();
        eventually("SeaweedFS", || get(port, "/status")).await;
        let shell = format!("shell -master=127.0.0.1:{master}.{master_grpc} -filer=127.0.0.1:{filer}.{filer_grpc}");
        let mut shell = weed(&shell).stdin(Stdio::piped()).spawn().expect("weed runs");
        let (mut input, line) = (shell.stdin.take().expect("a pipe"), format!("s3.bucket.create -name {BUCKET}\n"));
        input.write_all(line.as_bytes()).await.expect("the shell reads");
        let bucket = format!("/buckets/{BUCKET}/");
        eventually("the bucket", || async { get(filer, &bucket).await.filter(|reply| reply.status == 200) }).await;
        S3Server { port, _process: process, _folder: folder }
    }

    /// The environment variables of a client.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", self.port)),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.to_owned()),
        ]
    }
}
