//! The commands `ctl repin …`.

mod ls;
pub mod status;

use pinfold_proto::types::repin_change_call::Switch;
use pinfold_proto::types::{RepinChangeCall, RepinStatusCall};

use crate::cli::Encoding;
use crate::client::{Client, Outcome};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Repin {
    /// Show the progress of re-replication, the number of pins that lack copies, and the unavailable peers
    Status,
    /// Pause re-replication until `ctl repin resume`
    Pause,
    /// Resume re-replication after a pause, or after it stopped because too many peers were unavailable
    Resume,
    /// Limit how many pins the whole cluster re-replicates per second
    Rate {
        /// Maximum number of pins per second, at least 1, or "default" for the configured rate
        pins_per_second: Rate,
    },
    /// List the pins that have too few copies and cannot get more at the moment, with the reason
    Ls,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    Default,
    PerSecond(u32),
}

impl std::str::FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        match text.parse::<u32>() {
            Ok(rate @ 1..) => Ok(Rate::PerSecond(rate)),
            _ if text == "default" => Ok(Rate::Default),
            Ok(_) | Err(_) => {
                Err("must be `default` or a number of at least 1; to stop re-replication, use `ctl repin pause`"
                    .to_owned())
            }
        }
    }
}

pub async fn run(client: &Client, encoding: Encoding, command: Repin) -> Outcome {
    let change = match command {
        Repin::Ls => return ls::run(client, encoding).await,
        Repin::Status => {
            let reply = client.repin().status(RepinStatusCall::default()).await?.into_inner();
            return status::print(encoding, &reply);
        }
        Repin::Pause => RepinChangeCall { switch: Switch::Pause as i32, ..RepinChangeCall::default() },
        Repin::Resume => RepinChangeCall { switch: Switch::Resume as i32, ..RepinChangeCall::default() },
        Repin::Rate { pins_per_second: Rate::Default } => {
            RepinChangeCall { default_rate: true, ..RepinChangeCall::default() }
        }
        Repin::Rate { pins_per_second: Rate::PerSecond(pins_per_second) } => {
            RepinChangeCall { pins_per_second, ..RepinChangeCall::default() }
        }
    };
    let reply = client.repin().change(change).await?.into_inner();
    status::print(encoding, &reply)
}
