//! The commands `ctl ipfs …`.

pub mod gc;
pub mod peering;

use crate::commands::ipfs::gc::IpfsGc;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Ipfs {
    /// Run garbage collection on all IPFS nodes.
    ///
    /// Garbage collection removes the blocks that no pin needs. It keeps running uploads, and the blocks of pins that
    /// are not complete yet.
    Gc(IpfsGc),
    /// Print a Peering section for Kubo's configuration. It keeps the cluster's Kubo nodes connected to each other
    Peering,
}
