//! The gRPC services of this process, one per file. Each method decodes a request, calls another module and encodes the
//! answer.

mod accounts;
mod forward;
mod joining;
mod logs;
mod membership;
mod names;
mod objects;
mod peers;
mod pin_stream;
mod pins;
mod protection;
mod repin;
mod secret;
mod space;
mod state;

use std::sync::Arc;

pub use joining::{Joining, joining_routes};
use pinfold_common::program::process;
use pinfold_common::program::workers::Worker;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::consensus::accounts_server::AccountsServer;
use pinfold_proto::consensus::forward_server::ForwardServer;
use pinfold_proto::consensus::logs_server::LogsServer;
use pinfold_proto::consensus::membership_server::MembershipServer;
use pinfold_proto::consensus::names_forward_server::NamesForwardServer;
use pinfold_proto::consensus::names_server::NamesServer;
use pinfold_proto::consensus::peers_server::PeersServer;
use pinfold_proto::consensus::pin_objects_server::PinObjectsServer;
use pinfold_proto::consensus::pin_stream_server::PinStreamServer;
use pinfold_proto::consensus::pins_server::PinsServer;
use pinfold_proto::consensus::protection_server::ProtectionServer;
use pinfold_proto::consensus::rendezvous_server::RendezvousServer;
use pinfold_proto::consensus::repin_forward_server::RepinForwardServer;
use pinfold_proto::consensus::repin_server::RepinServer;
use pinfold_proto::consensus::secret_forward_server::SecretForwardServer;
use pinfold_proto::consensus::secret_server::SecretServer;
use pinfold_proto::consensus::space_forward_server::SpaceForwardServer;
use pinfold_proto::consensus::space_server::SpaceServer;
use pinfold_proto::consensus::standing_server::StandingServer;
use pinfold_proto::consensus::state_server::StateServer;
use pinfold_proto::consensus::{PinManyReply, PinResult, pin_result};
use tokio::sync::Semaphore;
use tonic::service::Routes;

use crate::cluster::Cluster;
use crate::coordinator::{Answer, Coordinator};
use crate::membership::{Membership, SecretRotation};
use crate::names::Registry;
use crate::raft;
use crate::repin::Repin;
use crate::settings::log_levels::LogLevels;

/// Sets the message size limits that all services share.
macro_rules! with_size_limits {
    ($server:expr) => {
        $server.max_decoding_message_size(MAX_MESSAGE_BYTES).max_encoding_message_size(MAX_MESSAGE_BYTES)
    };
}

/// The gRPC services of a member of a cluster. Each file implements one of them.
#[derive(Clone)]
pub struct Services {
    pub cluster: Arc<Cluster>,
    pub coordinator: Coordinator,
    pub membership: Arc<Membership>,
    pub repin: Arc<Repin>,
    pub allocator: Arc<crate::allocation::Allocator>,
    pub names: Arc<Registry>,
    pub secret: Arc<SecretRotation>,
    pub log_levels: LogLevels,
    pub(crate) unfinished: Arc<crate::copies::unfinished::Unfinished>,
    pub workers: Vec<Worker>,
    pub shutdown: Shutdown,
    /// Allows only one export at a time, because each needs a copy of the state on disk.
    pub export_permit: Arc<Semaphore>,
    /// Allows only one requested backup at a time. Exports have a separate permit, so that users who may only read
    /// cannot prevent backups.
    pub backup_permit: Arc<Semaphore>,
}

impl Services {
    pub fn routes(self) -> Routes {
        let mut routes = Routes::builder();
        routes
            .add_service(raft::service(&self.cluster.raft))
            .add_service(with_size_limits!(PinsServer::new(self.clone())))
            .add_service(with_size_limits!(PinStreamServer::new(self.clone())))
            .add_service(with_size_limits!(PinObjectsServer::new(self.clone())))
            .add_service(with_size_limits!(ForwardServer::new(self.clone())))
            .add_service(with_size_limits!(PeersServer::new(self.clone())))
            .add_service(with_size_limits!(RepinServer::new(self.clone())))
            .add_service(with_size_limits!(RepinForwardServer::new(self.clone())))
            .add_service(with_size_limits!(StateServer::new(self.clone())))
            .add_service(with_size_limits!(ProtectionServer::new(self.clone())))
            .add_service(StandingServer::new(self.clone()))
            .add_service(RendezvousServer::new(self.clone()))
            .add_service(LogsServer::new(self.clone()))
            .add_service(with_size_limits!(SpaceServer::new(self.clone())))
            .add_service(with_size_limits!(SpaceForwardServer::new(self.clone())))
            .add_service(with_size_limits!(NamesServer::new(self.clone())))
            .add_service(with_size_limits!(NamesForwardServer::new(self.clone())))
            .add_service(SecretServer::new(self.clone()))
            .add_service(process::service(&self.cluster.config.raft_folder, self.workers.clone()))
            .add_service(SecretForwardServer::new(self.clone()))
            .add_service(with_size_limits!(AccountsServer::new(self.clone())))
            .add_service(with_size_limits!(MembershipServer::new(self)));
        routes.routes()
    }
}

fn pin_many_reply(answer: Answer) -> PinManyReply {
    let results = answer
        .results
        .into_iter()
        .map(|result| PinResult {
            result: Some(match result {
                Ok(pin) => pin_result::Result::Pin(pin),
                Err(error) => pin_result::Result::Failure(error.into()),
            }),
        })
        .collect();
    PinManyReply { results, index: answer.index, partial: answer.is_partial }
}
