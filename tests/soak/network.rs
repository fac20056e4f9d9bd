//! The machines of the peers, and the lines between them and the clients.

use std::net::Ipv4Addr;
use std::sync::Arc;

use pinfold_tests::needs;
use pinfold_tests::wan::{self, Host, Line, Wan};

/// The line of each peer while no event affects it.
pub const USUAL_LINE: Line = Line::new(30, 100.0);
/// A host for each peer, and a spare host to which a peer can move.
const HOSTS: u8 = 5;

pub enum Network {
    Lines(Wan),
    /// The text names what this machine lacks for lines.
    Loopback(String),
}

impl Network {
    pub fn start() -> Network {
        if let Some(missing) = needs::missing(&wan::NEEDS) {
            return Network::Loopback(missing);
        }
        let wan = Wan::with_this_process(HOSTS);
        wan.set_lines(USUAL_LINE);
        Network::Lines(wan)
    }

    pub fn describe(&self) -> String {
        let Line { round_trip, megabits, .. } = USUAL_LINE;
        match self {
            Network::Lines(_) => format!("the peers are {round_trip:?} apart, on lines of {megabits} Mbit/s"),
            Network::Loopback(missing) => format!("the peers run on loopback, because this machine lacks {missing}"),
        }
    }

    pub fn hosts(&self) -> Vec<Arc<Host>> {
        match self {
            Network::Lines(wan) => wan.hosts.clone(),
            Network::Loopback(_) => Vec::new(),
        }
    }

    /// The address at which the peers reach this process.
    pub fn own_address(&self) -> Ipv4Addr {
        match self {
            Network::Lines(Wan { own_address: Some(address), .. }) => *address,
            Network::Lines(_) | Network::Loopback(_) => Ipv4Addr::LOCALHOST,
        }
    }
}
