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
    /// Limit how fast the whole cluster repairs and rebalances. Takes effect at once
    #[command(group = clap::ArgGroup::new("limits").required(true).multiple(true))]
    Rate {
        /// Maximum number of pins per second, at least 1, or "default" for the configured rate
        #[arg(group = "limits")]
        pins_per_second: Option<Rate>,
        /// Maximum number of bytes per second, such as 50MB; "none", or "default" for the configured limit
        #[arg(long, group = "limits", value_name = "SIZE", value_parser = byte_rate)]
        bytes: Option<ByteRate>,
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
        if text == "default" {
            return Ok(Rate::Default);
        }
        match text.parse::<u32>() {
            Ok(rate) if rate > 0 => Ok(Rate::PerSecond(rate)),
            Ok(_) | Err(_) => {
                Err("must be `default` or a number of at least 1; to stop re-replication, use `ctl repin pause`"
                    .to_owned())
            }
        }
    }
}

/// `None` stands for the configured limit, and 0 for no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteRate(Option<u64>);

fn byte_rate(text: &str) -> Result<ByteRate, String> {
    match text {
        "default" => Ok(ByteRate(None)),
        "none" => Ok(ByteRate(Some(0))),
        size => match crate::cli::size(size.strip_suffix("/s").unwrap_or(size))? {
            0 => Err("to remove the limit, use `none`; to stop, use `ctl repin pause`".to_owned()),
            rate => Ok(ByteRate(Some(rate))),
        },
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
        Repin::Rate { pins_per_second, bytes } => RepinChangeCall {
            pins_per_second: if let Some(Rate::PerSecond(rate)) = pins_per_second { rate } else { 0 },
            default_rate: pins_per_second == Some(Rate::Default),
            bytes_per_second: bytes.and_then(|rate| rate.0),
            default_bytes_per_second: bytes == Some(ByteRate(None)),
            ..RepinChangeCall::default()
        },
    };
    let reply = client.repin().change(change).await?.into_inner();
    status::print(encoding, &reply)
}
