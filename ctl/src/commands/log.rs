//! `ctl log level`: shows and changes log levels while the peers run.

use std::fmt::Write as _;
use std::time::Duration;

use pinfold_common::ids;
use pinfold_proto::api::{LogLevelsRequest, PeerLogLevels};
use serde::Serialize;

use crate::cli;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Log {
    /// Show the log levels of all peers, or change them until the peers restart.
    ///
    /// For example, `ctl log level raft:debug --for 10m` logs elections and replication in detail for ten minutes. To
    /// change the levels permanently, set logging.level in service.json.
    Level(LogLevel),
}

#[derive(Clone, Debug, clap::Args)]
pub struct LogLevel {
    /// New log levels, such as `debug` for all components, `raft:debug` for one, or `warn,raft:info`; `default`
    /// restores the configured levels
    pub levels: Option<String>,
    /// Restore the configured levels after this time, such as 10m
    #[arg(long = "for", value_parser = cli::duration, value_name = "DURATION", requires = "levels")]
    pub duration: Option<Duration>,
    /// Show or change only the levels of the contacted peer
    #[arg(long)]
    pub local: bool,
}

/// The log levels of a peer, as JSON.
#[derive(Serialize)]
struct LevelsJson<'a> {
    peer: String,
    peername: &'a str,
    configured: &'a str,
    changed: &'a str,
    error: &'a str,
}

pub async fn level(client: &Client, encoding: Encoding, arguments: LogLevel) -> Outcome {
    let LogLevel { levels, duration, local } = arguments;
    let change = levels.map(|levels| if levels == "default" { String::new() } else { levels });
    let seconds = duration.map_or(0, |duration| duration.as_secs().max(1));
    let request = LogLevelsRequest { local, change, seconds };
    let peers = client.cluster().log_levels(request).await?.into_inner().peers;
    match encoding {
        Encoding::Json => {
            let lines: Result<Vec<LevelsJson<'_>>, _> = peers.iter().map(json).collect();
            output::print_json(&lines?)?;
        }
        Encoding::Text => output::print(&text(&peers)?)?,
    }
    if peers.iter().any(|peer| !peer.error.is_empty()) { Err(Failure::Exit(2)) } else { Ok(()) }
}

fn json(peer: &PeerLogLevels) -> Outcome<LevelsJson<'_>> {
    Ok(LevelsJson {
        peer: ids::peer_from_bytes(&peer.peer_id)?.to_string(),
        peername: &peer.peername,
        configured: &peer.configured,
        changed: &peer.changed,
        error: &peer.error,
    })
}

fn text(peers: &[PeerLogLevels]) -> Outcome<String> {
    let mut text = String::new();
    for peer in peers {
        let name = match peer.peername.as_str() {
            "" => ids::peer_from_bytes(&peer.peer_id)?.to_string(),
            name => output::one_line(name),
        };
        let _ = match (peer.error.as_str(), peer.changed.as_str()) {
            ("", "") => writeln!(text, "{name:<15} | {}", peer.configured),
            ("", changed) => writeln!(text, "{name:<15} | {} | changed: {changed}", peer.configured),
            (error, _) => writeln!(text, "{name:<15} | ERROR: {error}"),
        };
    }
    Ok(text)
}
