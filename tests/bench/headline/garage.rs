//! Three nodes of Garage that keep two copies, and sync data and metadata before they answer.

use std::path::Path;

use pinfold_common::time::Timestamp;
use pinfold_test_http::Request;
use ring::{digest, hmac};
use tokio::process::{Child, Command};

use super::process::{free_ports, spawn, when_ready};
use crate::node::run;
use crate::rest::BenchError;

const NODES: usize = 3;
const BUCKET: &str = "bench";

pub struct Garage {
    nodes: Vec<Child>,
    pub bucket: Bucket,
}

#[derive(Clone)]
pub struct Bucket {
    pub authority: String,
    key: String,
    secret: String,
}

impl Garage {
    /// Returns `None` if `garage` is not on the PATH.
    pub async fn start(folder: &Path) -> Result<Option<Garage>, BenchError> {
        let Some(program) = ctl::local::on_path("garage") else { return Ok(None) };
        let secret = hex::encode(rand::random::<[u8; 32]>());
        let ports = free_ports(2 * NODES)?;
        let own_folder = |node: usize| folder.join(format!("garage{node}"));
        let command = |node: usize, arguments: &[&str]| {
            let mut command = Command::new(&program);
            command.arg("-c").arg(own_folder(node).join("garage.toml")).args(arguments).env("RUST_LOG", "warn");
            command
        };
        let call =
            async |node: usize, arguments: &[&str]| when_ready(async || run(&mut command(node, arguments)).await).await;

        let mut nodes = Vec::new();
        for node in 0..NODES {
            std::fs::create_dir(own_folder(node))?;
            let config = config(&own_folder(node), &secret, ports[node], ports[NODES + node]);
            std::fs::write(own_folder(node).join("garage.toml"), config)?;
            nodes.push(spawn(&mut command(node, &["server"]), &own_folder(node).join("log"))?);

            call(node, &["status"]).await?;
            let address = call(node, &["node", "id", "-q"]).await?;
            if node > 0 {
                call(0, &["node", "connect", &address]).await?;
            }
            let id = address.split('@').next().unwrap_or_default();
            call(0, &["layout", "assign", "-z", &format!("zone{node}"), "-c", "10G", id]).await?;
        }

        let bucket =
            Bucket { authority: format!("127.0.0.1:{}", ports[0]), key: format!("GK{}", &secret[..24]), secret };
        call(0, &["layout", "apply", "--version", "1"]).await?;
        call(0, &["bucket", "create", BUCKET]).await?;
        call(0, &["key", "import", "--yes", &bucket.key, &bucket.secret]).await?;
        call(0, &["bucket", "allow", "--read", "--write", BUCKET, "--key", &bucket.key]).await?;
        Ok(Some(Garage { nodes, bucket }))
    }

    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(Child::id).collect()
    }
}

fn config(folder: &Path, secret: &str, s3_port: u16, rpc_port: u16) -> String {
    let folder = folder.display();
    format!(
        "metadata_dir = '{folder}/meta'
        data_dir = '{folder}/data'
        db_engine = 'lmdb'
        replication_factor = 2
        metadata_fsync = true
        data_fsync = true
        compression_level = 'none'
        rpc_secret = '{secret}'
        rpc_bind_addr = '127.0.0.1:{rpc_port}'
        rpc_public_addr = '127.0.0.1:{rpc_port}'
        [s3_api]
        s3_region = 'garage'
        api_bind_addr = '127.0.0.1:{s3_port}'"
    )
}

impl Bucket {
    /// A request that stores an object, with an AWS signature of version 4.
    pub fn put(&self, name: u64, data: Vec<u8>) -> Request {
        const SIGNED: &str = "host;x-amz-content-sha256;x-amz-date";
        const PAYLOAD: &str = "UNSIGNED-PAYLOAD";

        let Bucket { authority, key, secret } = self;
        let time = Timestamp::from_seconds(Timestamp::now().seconds).to_string().replace(['-', ':'], "");
        let scope = format!("{}/garage/s3/aws4_request", &time[..8]);
        let path = format!("/{BUCKET}/{name}");
        let headers = format!("host:{authority}\nx-amz-content-sha256:{PAYLOAD}\nx-amz-date:{time}\n");
        let canonical = format!("PUT\n{path}\n\n{headers}\n{SIGNED}\n{PAYLOAD}");
        let hash = hex::encode(digest::digest(&digest::SHA256, canonical.as_bytes()));
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}");

        let sign = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        let signature =
            hex::encode(scope.split('/').chain([text.as_str()]).fold(format!("AWS4{secret}").into_bytes(), sign));
        let authorization =
            format!("AWS4-HMAC-SHA256 Credential={key}/{scope},SignedHeaders={SIGNED},Signature={signature}");
        let request = Request::new("PUT", &path).header("x-amz-content-sha256", PAYLOAD).header("x-amz-date", &time);
        request.header("Authorization", &authorization).body("application/octet-stream", data)
    }
}
