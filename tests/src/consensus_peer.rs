//! A single consensus-svc process, without the other services of a peer. There is no monitor that could choose peers
//! for a pin, so every pin is replicated on all peers.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use ctl::local::cluster::addresses;
use pinfold_common::config::{Overrides, write_new};
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::{ClusterSecret, ServiceKind, Tls};
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::pins_client::PinsClient;
use pinfold_proto::consensus::{StatusCall, StatusReply};
use pinfold_proto::types;
use pinfold_test_support::wait::{Wait, progress};
use serde_json::json;
use tokio::process::{Child, Command};
use tonic::transport::Channel;

use crate::cluster::programs;
use crate::port_lease::PortLease;

const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// Number of log lines that failure messages contain.
const LOG_TAIL_LINES: usize = 12;

pub struct ConsensusPeer {
    pub folder: PathBuf,
    /// Other peers use this address to join the cluster.
    pub bootstrap_address: String,
    identity: Identity,
    secret: ClusterSecret,
    ports: Arc<PortLease>,
    channels: Channels,
    log: PathBuf,
}

impl ConsensusPeer {
    /// Creates the folder with an identity and a configuration that uses free ports. `settings` override the defaults.
    pub fn prepare(folder: &Path, secret: &ClusterSecret, settings: Overrides) -> ConsensusPeer {
        std::fs::create_dir_all(folder).expect("a folder");
        let identity = Identity::generate();
        identity.save(folder).expect("an identity");
        let ports = Arc::new(PortLease::take());
        let mut keys = addresses(&ports.0);
        keys.extend([
            ("cluster.secret", json!(secret.to_hex())),
            ("cluster.replication_factor_min", json!(-1)),
            ("cluster.replication_factor_max", json!(-1)),
        ]);
        keys.extend(settings);
        write_new(folder, keys).expect("a configuration");
        ConsensusPeer::at(folder, secret, identity, ports)
    }

    fn at(folder: &Path, secret: &ClusterSecret, identity: Identity, ports: Arc<PortLease>) -> ConsensusPeer {
        let port = ports.0.consensus;
        // A copy of a peer is another process, so it must not reuse the connections of the original.
        let channels = Channels::new(Tls::new(secret, &identity, ServiceKind::Gateway).expect("a certificate"));
        ConsensusPeer {
            folder: folder.to_owned(),
            bootstrap_address: format!("/ip4/127.0.0.1/tcp/{port}/p2p/{}", identity.peer_id),
            identity,
            secret: secret.clone(),
            ports,
            channels,
            log: folder.with_extension("log"),
        }
    }

    /// Returns a peer that uses `folder`, which must be a copy of this peer's folder. The original and the copy must
    /// not run at the same time.
    pub fn with_copied_folder(&self, folder: &Path, secret: &ClusterSecret) -> ConsensusPeer {
        ConsensusPeer::at(folder, secret, self.identity.clone(), self.ports.clone())
    }

    /// Sets the log file. By default it is next to the folder.
    pub fn log_to(&mut self, log: PathBuf) {
        self.log = log;
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    pub fn program() -> PathBuf {
        programs().path("consensus-svc").expect("consensus-svc is built")
    }

    /// Starts the process, which joins a cluster through the peer `bootstrap`. Without `bootstrap`, it continues with
    /// its data or creates a new cluster. Dropping the `Child` kills the process.
    pub fn start(&self, bootstrap: Option<&ConsensusPeer>) -> Child {
        let mut command = Command::new(ConsensusPeer::program());
        if let Some(member) = bootstrap {
            command.args(["--bootstrap", &member.bootstrap_address]);
        }
        self.spawn(command)
    }

    /// Runs `command` with the arguments for this folder. `command` is either the program itself, or a wrapper such as
    /// strace.
    pub fn spawn(&self, mut command: Command) -> Child {
        let log = std::fs::File::options().create(true).append(true).open(&self.log).expect("a log file");
        command
            .arg("--config")
            .arg(&self.folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log file"))
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .expect("the program starts")
    }

    /// Returns a connection that all calls of this function share.
    pub fn channel(&self) -> Channel {
        self.connect(&self.channels)
    }

    /// Returns a new connection.
    pub fn new_channel(&self) -> Channel {
        let tls = Tls::new(&self.secret, &self.identity, ServiceKind::Gateway).expect("a certificate");
        self.connect(&Channels::new(tls))
    }

    fn connect(&self, channels: &Channels) -> Channel {
        channels.to(ServiceKind::Consensus, &self.identity.peer_id, &format!("127.0.0.1:{}", self.ports.0.consensus))
    }

    pub fn pins(&self) -> PinsClient<Channel> {
        pins_client_on(self.channel())
    }

    /// Returns the status of the process, or `None` if it does not respond.
    pub async fn status(&self) -> Option<StatusReply> {
        let mut client = PeersClient::new(self.channel());
        let reply = tokio::time::timeout(CALL_DEADLINE, client.status(StatusCall {})).await;
        reply.ok()?.ok().map(tonic::Response::into_inner)
    }

    /// Waits until the process reports that it is ready.
    pub async fn ready(&self) {
        let is_ready = || async {
            let status = self.status().await?;
            progress((status.applied_index, &status.not_ready_reason));
            status.ready.then_some(())
        };
        if let Err(failure) = Wait::new(&format!("{} is ready", self.folder.display())).until(is_ready).await {
            panic!("{failure}\n{}", self.log_tail());
        }
    }

    /// The last lines of the log, for failure messages.
    pub fn log_tail(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

pub fn pins_client_on(channel: Channel) -> PinsClient<Channel> {
    PinsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// A request for a recursive pin with these options.
pub fn request(cid: &[u8], options: types::PinOptions) -> types::PinRequest {
    types::PinRequest {
        cid: cid.to_vec(),
        r#type: types::PinType::Data as i32,
        max_depth: -1,
        options: Some(options),
        ..types::PinRequest::default()
    }
}
