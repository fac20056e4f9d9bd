//! The commands `ctl peers …`.

pub mod add;
pub mod connect;
pub mod digest;
pub mod drain;
pub mod invitations;
pub mod invite;
pub mod ls;
pub mod maintenance;
pub mod rm;

use std::time::Duration;

use pinfold_common::ids::{PeerId, parse_peer_id};

use crate::cli;
use crate::peer_names::PeerArg;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Peers {
    /// List all peers with their addresses and IPFS nodes
    Ls,
    /// Print the command that adds a new machine to the cluster.
    ///
    /// The printed command contains the cluster secret. Treat it like a password: anyone who has it can join the
    /// cluster, until you change the secret with `ctl secret rotate`.
    Invite(invite::Invite),
    /// List the peers for which an invitation with --replace is open
    Invitations {
        /// End the invitations that replace this peer
        #[arg(long, value_name = "PEER")]
        withdraw: Option<PeerArg>,
    },
    /// Tell the peer on this machine where the others are, after their addresses have changed.
    ///
    /// This needs no leader. Run it on one peer, with the new addresses of all others.
    Connect {
        /// Host name or IP address of another peer, with the port of its consensus service if that has changed too
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
    },
    /// Add a running peer to the cluster. The peer must not have any pins, names or users yet
    Add {
        /// ID of the peer
        #[arg(value_parser = |text: &str| parse_peer_id(text.trim()))]
        peer: PeerId,
        /// Multiaddress of the new peer's consensus service (/ip4/…/tcp/9096); not needed if the contacted peer has it
        /// in cluster.peer_addresses
        address: Option<String>,
    },
    /// Remove a peer from the cluster after copying its pins to other peers.
    ///
    /// The cluster carries out the removal even if this command is interrupted. `ctl peers undrain` cancels the
    /// removal.
    Rm {
        /// Name or ID of the peer, or a beginning that only this peer has
        peer: PeerArg,
        /// Remove the peer at once, even if it has the only copy of a pin
        #[arg(long)]
        force: bool,
    },
    /// Print a hash of the contacted peer's pinset, and its log index. If two peers print different hashes for the same
    /// index, their pinsets differ
    Digest,
    /// Move all pins from a peer to other peers, and place no new pins on it. The peer stays a member
    Drain {
        /// Name or ID of the peer, or a beginning that only this peer has
        peer: PeerArg,
    },
    /// Stop draining a peer, and cancel its removal if one is pending
    Undrain {
        /// Name or ID of the peer, or a beginning that only this peer has
        peer: PeerArg,
    },
    /// Announce planned downtime of a peer, during which its pins are not copied to other peers
    Maintenance {
        /// Name or ID of the peer, or a beginning that only this peer has
        peer: PeerArg,
        /// Expected downtime, starting now, such as 2h or 30m
        #[arg(long = "for", value_parser = cli::duration, value_name = "DURATION", required_unless_present = "end")]
        duration: Option<Duration>,
        /// End the maintenance now
        #[arg(long, conflicts_with = "duration")]
        end: bool,
    },
}
