//! The gRPC services. Each service decodes a request, passes it to the task that owns the state, and encodes the
//! response.

mod allocation;
mod gossip;
mod lifetime;
mod monitor;
mod troubles;
mod witness;

use std::path::Path;

use pinfold_common::program::process;
use pinfold_common::rpc::channel::MAX_MESSAGE_BYTES;
use pinfold_common::shutdown::Shutdown;
use pinfold_proto::monitor::allocation_server::AllocationServer;
use pinfold_proto::monitor::gossip_server::GossipServer;
use pinfold_proto::monitor::lifetime_server::LifetimeServer;
use pinfold_proto::monitor::monitor_server::MonitorServer;
use pinfold_proto::monitor::troubles_server::TroublesServer;
use pinfold_proto::monitor::witness_server::WitnessServer;
use tonic::service::Routes;

use crate::state_task::StateHandle;

/// Returns all gRPC services. `server::serve` checks which callers may use them.
pub fn routes(state: &StateHandle, folder: &Path, shutdown: &Shutdown) -> Routes {
    let monitor = monitor::MonitorService { state: state.clone(), shutdown: shutdown.clone() };
    let gossip = gossip::GossipService { state: state.clone() };
    let allocation = allocation::AllocationService { state: state.clone() };
    let witness = witness::WitnessService { state: state.clone() };
    let troubles = troubles::TroublesService { state: state.clone() };
    Routes::new(
        MonitorServer::new(monitor)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES),
    )
    .add_service(process::service(folder, Vec::new()))
    .add_service(LifetimeServer::new(lifetime::LifetimeService(shutdown.clone())))
    .add_service(TroublesServer::new(troubles).max_encoding_message_size(MAX_MESSAGE_BYTES))
    .add_service(
        GossipServer::new(gossip)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES),
    )
    .add_service(
        WitnessServer::new(witness)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES),
    )
    .add_service(
        AllocationServer::new(allocation)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES),
    )
}
