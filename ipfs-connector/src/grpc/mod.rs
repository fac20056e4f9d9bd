//! The gRPC services of the connector. The handlers only decode, call and encode.

mod blocks;
mod challenges;
mod disks;
mod followers;
mod holdings;
mod node;
mod outside;
mod tracker;

use std::path::Path;
use std::sync::Arc;

pub use followers::ChangedStatuses;
use ipfs_network::routers::Routers;
use pinfold_common::memory::MemoryLimit;
use pinfold_common::program::process;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::connector::blocks_server::BlocksServer;
use pinfold_proto::connector::challenges_server::ChallengesServer;
use pinfold_proto::connector::disks_server::DisksServer;
use pinfold_proto::connector::holdings_server::HoldingsServer;
use pinfold_proto::connector::node_server::NodeServer;
use pinfold_proto::connector::outside_server::OutsideServer;
use pinfold_proto::connector::own_disks_server::OwnDisksServer;
use pinfold_proto::connector::tracker_server::TrackerServer;
use tonic::service::Routes;

use crate::data_folder::DataFolder;
use crate::disks::Disks;
use crate::freeing::Collector;
use crate::health::Health;
use crate::layout::Layout;
use crate::node::IpfsNode;
use crate::privacy::PrivacyFollower;
use crate::receiving::Uploads;
use crate::tracker::Tracker;
use crate::tracker::rescued::RescuedCopies;
use crate::trigger::Trigger;

/// State that all handlers share.
pub struct Shared {
    pub tracker: Tracker,
    pub uploads: Uploads,
    pub collector: Collector,
    pub privacy: PrivacyFollower,
    pub changed_statuses: ChangedStatuses,
    pub node: Arc<dyn IpfsNode>,
    pub health: Health,
    /// Multiaddresses at which other IPFS nodes reach the IPFS gateway of this peer. Empty if there is no gateway.
    pub gateway_addresses: Vec<String>,
    /// `None` if there is no gateway besides Kubo's own.
    pub gateway_url: Option<String>,
    pub routers: Option<Routers>,
    pub resolver: Arc<ipfs_network::names::Names>,
    pub caching_resolver: ipfs_network::names::Names,
    pub denylist: ipfs_gateway::Denylist,
    pub workers: Vec<pinfold_common::program::workers::Worker>,
    /// `None` with Kubo.
    pub data_folder: Option<DataFolder>,
    pub layout: Option<Layout>,
    pub disks: Disks,
    pub rescued_copies: RescuedCopies,
    pub trigger: Trigger,
    pub challenges: Option<pinfold_common::security::acme::Challenges>,
    pub peername: String,
    pub shutdown: Shutdown,
}

/// `folder` contains the data of this service.
pub fn routes(shared: Shared, folder: &Path) -> Routes {
    let shared = Arc::new(shared);
    Routes::new(NodeServer::new(node::NodeService(shared.clone())).max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(ChallengesServer::new(challenges::ChallengesService(shared.challenges.clone())))
        .add_service(OutsideServer::new(outside::OutsideService {
            shared: shared.clone(),
            memory: MemoryLimit::default(),
        }))
        .add_service(process::service(folder, shared.workers.clone()))
        .add_service(
            TrackerServer::new(tracker::TrackerService(shared.clone()))
                .max_decoding_message_size(MAX_MESSAGE_BYTES)
                .max_encoding_message_size(MAX_MESSAGE_BYTES),
        )
        .add_service(
            HoldingsServer::new(holdings::HoldingsService(shared.clone())).max_decoding_message_size(MAX_MESSAGE_BYTES),
        )
        .add_service(DisksServer::new(disks::DisksService(shared.clone())).max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(OwnDisksServer::new(disks::DisksService(shared.clone())))
        .add_service(BlocksServer::new(blocks::BlocksService(shared)).max_decoding_message_size(MAX_MESSAGE_BYTES))
}
