//! Protobuf messages and gRPC services of Pinfold, generated from the `.proto` files in this crate. Two tables say who
//! may call each service and method. [`labels`], [`phrases`] and [`status`] have what servers and clients must agree on
//! beyond the messages.

/// Version of the protocol between services and peers, as `major.minor`. Peers with different major numbers refuse each
/// other.
///
/// Increase the minor number in a release that adds log commands, or adds fields to existing ones.
/// `consensus-svc/src/pinset/versions.rs` lists the minor number that each command needs.
pub const WIRE_VERSION: &str = "1.7";

/// Maximum size of a gRPC message.
pub const MAX_MESSAGE_BYTES: usize = 8 * 1024 * 1024;

/// Who may call a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Services of the same peer.
    Own,
    /// Members of the cluster.
    Member,
    /// Nodes of this cluster. The Raft service itself checks whether the caller is one of them.
    Raft,
    /// Everyone who has the cluster secret, such as a peer that wants to join.
    Joining,
    /// Clients of the public API. The gateway authenticates them.
    Public,
}

/// Audience of each service, by the full name of the service.
pub const AUDIENCES: &[(&str, Audience)] = include!(concat!(env!("OUT_DIR"), "/audiences.rs"));

/// A permission that a user needs to call a public method. Each permission includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// View pins, peers and their status, and read content, but no secrets.
    Read,
    /// Add content, pin, and unpin one's own pins.
    Pin,
    /// Change the cluster itself.
    Admin,
}

/// Permission required by each public method, sorted by path (`/package.Service/Method`).
pub const PERMISSIONS: &[(&str, Permission)] = include!(concat!(env!("OUT_DIR"), "/permissions.rs"));

/// Encoded descriptors of all messages and services, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

mod convert;
pub mod ids;
pub mod labels;
pub mod phrases;
pub mod status;

mod generated {
    #![allow(clippy::all, clippy::pedantic)]
    include!(concat!(env!("OUT_DIR"), "/pinfold.rs"));
}

pub use generated::pinfold::api::v1 as api;
pub use generated::pinfold::connector::v1 as connector;
pub use generated::pinfold::consensus::v1 as consensus;
pub use generated::pinfold::monitor::v1 as monitor;
pub use generated::pinfold::process::v1 as process;
pub use generated::pinfold::storage::v1 as storage;
pub use generated::pinfold::types::v1 as types;
