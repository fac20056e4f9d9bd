//! The commands `ctl ipfs …`.

pub mod gc;
pub mod peering;
pub mod scrub;

use crate::commands::ipfs::gc::IpfsGc;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Ipfs {
    /// Run garbage collection on all IPFS nodes.
    ///
    /// Garbage collection removes the blocks that no pin needs. It keeps running uploads, and the blocks of pins that
    /// are not complete yet.
    Gc(IpfsGc),
    /// Hash every block on all embedded nodes now, and repair what is damaged.
    ///
    /// The nodes do this by themselves once in 30 days, more slowly.
    Scrub(scrub::IpfsScrub),
    /// Print a Peering section for Kubo's configuration. It keeps the cluster's Kubo nodes connected to each other
    Peering,
}
