//! Replicates the log with Raft. Only this module uses `openraft`, because each pre-release of `openraft` may change
//! its interfaces and encodings. Data on disk is encoded as `pinfold_proto::storage`, and data on the network as
//! `pinfold.consensus.v1.Raft`.
//!
//! The rest of the service uses [`Node`]:
//!
//! - [`Node::start`] takes the opened [`Stores`](crate::store::Stores). A new node waits until [`Node::initialize`]
//!   creates a cluster, or until the leader of an existing one adds the node.
//! - [`Node::propose_in_term`] returns when a majority has the entry on disk and this node has applied it. If a
//!   proposal fails, [`ProposeError`] says whether it may still take effect.
//! - [`Node::read_index`] confirms with a majority that this node leads. [`Node::wait_applied`] then waits until the
//!   local state is recent enough. There are no lease reads, because they depend on clocks.
//! - [`Node::status`] is the latest [`RaftStatus`].
//! - [`service`] is the gRPC service that other nodes call.
//!
//! The membership changes in small steps ([`Node::add_learner`], [`Node::promote`], [`Node::demote`],
//! [`Node::remove_nodes`], [`Node::finish_joint`]). The leader makes further steps until Raft's configuration matches the peerset, so an
//! interrupted step does no harm. Node IDs are never reused: a peer that lost its data returns under a new ID.
//!
//! After a disk error, openraft stops and [`Node::failed`] returns. The process must then end. A leader
//! whose disk hangs without an error transfers its leadership.
//!
//! `docs/reference/consistency.md` explains what clients can rely on.

mod background;
mod config;
mod contact;
mod election;
mod error;
mod gate;
mod log_store;
mod network;
mod node;
mod progress;
mod proof;
mod read_index;
mod round_trip;
mod service;
mod stall;
mod state_machine;
mod status;
#[cfg(test)]
mod tests;
mod types;
mod votes;

use pinfold_common::PeerId;

pub use config::{MIN_TIMER, RaftConfig};
pub use contact::Contacts;
pub use error::{ChangeError, ProposeError};
pub use network::Links;
pub use node::{Node, Start};
pub use proof::Admitter;
pub use service::service;
pub use status::{Follower, Following, RaftStatus, Role, Straggling};

/// A member: its node ID, its peer ID and the address of its consensus service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeAndPeer {
    pub node_id: u64,
    pub peer_id: PeerId,
    /// host:port
    pub address: String,
}
