//! The options of a pin, for all commands that create or change pins.

use pinfold_common::time::{OfDay, Period, Timestamp, parse_time};

use crate::cli;
use crate::commands::privacy::PrivacyFlags;
use crate::commands::wait::Wait;
use crate::peer_names::PeerArg;

#[derive(Clone, Debug, clap::Args)]
pub struct PinOptions {
    /// Minimum number of copies; 0 for the configured default, -1 for a copy on every peer
    #[arg(long, alias = "rmin", allow_negative_numbers = true, value_name = "N")]
    pub replication_min: Option<i32>,
    /// Maximum number of copies
    #[arg(long, alias = "rmax", allow_negative_numbers = true, value_name = "N")]
    pub replication_max: Option<i32>,
    /// Names or IDs of preferred peers, separated by commas. If they are not available, other peers store the content
    #[arg(long, visible_alias = "allocs", value_delimiter = ',', value_name = "PEER,…")]
    pub allocations: Vec<PeerArg>,
    /// Label of the pin; "" for no label
    #[arg(short, long, alias = "pin-name")]
    pub name: Option<String>,
    /// Unpin automatically after this time, such as 12h, 30d, 6mo or 10y, or after a date; "never" for no expiry
    #[arg(long, value_name = "DURATION")]
    pub expire_in: Option<Expiry>,
    /// IPFS nodes to fetch the content from: multiaddresses with /p2p/<peer ID>, separated by commas; "" for none
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS,…")]
    pub origins: Option<Vec<String>>,
    /// Metadata as key=value; repeatable
    #[arg(long, value_parser = cli::key_value, value_name = "KEY=VALUE")]
    pub metadata: Vec<(String, String)>,
    #[command(flatten)]
    pub privacy: PrivacyFlags,
}

/// When a pin expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    Never,
    After(Period),
    At(Timestamp),
}

impl std::str::FromStr for Expiry {
    type Err = String;

    fn from_str(text: &str) -> Result<Expiry, String> {
        if text.eq_ignore_ascii_case("never") {
            return Ok(Expiry::Never);
        }
        let is_date = text.trim().get(4..5) == Some("-");
        if is_date {
            parse_time(text, OfDay::End).map(Expiry::At).map_err(|error| error.message)
        } else {
            Period::parse(text).map(Expiry::After).map_err(|error| error.message)
        }
    }
}

/// Options shared by the commands that change a single pin.
#[derive(Clone, Debug, clap::Args)]
pub struct PinResult {
    /// Print the pin's options and allocations instead of its status
    #[arg(long, visible_alias = "ns")]
    pub no_status: bool,
    /// Wait until the IPFS nodes have pinned or unpinned the content
    #[arg(short, long)]
    pub wait: bool,
    #[command(flatten)]
    pub waiting: Wait,
}
