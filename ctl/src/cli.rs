//! The options that every command has, and the types of values that several commands take. The other arguments are
//! beside their commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
pub use pinfold_client::download::ContentPath;
use pinfold_common::content_address::to_cid;
use pinfold_common::ids::Cid;
use pinfold_common::query::parse_switch;
use pinfold_common::time::{OfDay, Timestamp, parse_duration, parse_time};

/// Default API address: a peer on this machine.
pub const DEFAULT_HOST: &str = "/ip4/127.0.0.1/tcp/9094";

#[derive(Clone, Debug, Args)]
pub struct Global {
    /// API address of the peer to contact, as a host, host:port, URL or multiaddress. If you list several, separated by
    /// commas, `ctl` contacts the first peer that responds
    #[arg(
        short = 'l',
        long,
        env = "PINFOLD_HOST",
        default_value = DEFAULT_HOST,
        value_delimiter = ',',
        global = true
    )]
    pub host: Vec<String>,
    /// Output format. -o does the same, except in `get`, `export` and `debug bundle`, where it sets the output path
    /// [default: table on a terminal, otherwise text]
    #[arg(id = "global-format", long = "enc", visible_alias = "encoding", value_name = "FORMAT", global = true)]
    pub format: Option<Format>,
    /// Request timeout, in seconds or such as 2m; 0 for no timeout
    #[arg(short = 't', long, default_value_t = 0, value_parser = seconds, global = true)]
    pub timeout: u64,
    /// API credentials as user:password. If only the user is given, `ctl` asks for the password
    #[arg(long, env = "CLUSTER_CREDENTIALS", hide_env_values = true, global = true)]
    pub basic_auth: Option<String>,
    /// API token, as printed by `ctl token create`
    #[arg(long, env = "PINFOLD_TOKEN", hide_env_values = true, global = true)]
    pub token: Option<String>,
    /// Connect to the API over TLS
    #[arg(short = 's', long, global = true)]
    pub https: bool,
    /// Connect over TLS, and trust only the certificates in this PEM file: the API's own certificate, or that of the
    /// authority that signed it
    #[arg(long, env = "PINFOLD_CA_CERT", value_name = "FILE", global = true)]
    pub ca_cert: Option<PathBuf>,
    /// Connect over TLS without verifying the API's certificate. An attacker on the network could then steal your
    /// credentials
    #[arg(long, global = true, conflicts_with = "ca_cert")]
    pub no_check_certificate: bool,
    /// Configuration folder of the peer on this machine, whose owner and root need no login. If the default has no peer,
    /// commands that neither create nor start one use the installed peer in /var/lib/pinfold [default: ~/.ipfs-cluster]
    #[arg(short = 'c', long = "config", env = "IPFS_CLUSTER_PATH", value_name = "FOLDER", global = true)]
    pub config: Option<PathBuf>,
    #[arg(skip)]
    pub given: Given,
}

/// Which options the user has given, where that differs from having their default values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Given {
    pub host: bool,
    /// As an argument, and not as a variable.
    pub config: bool,
}

impl Global {
    pub fn encoding(&self) -> Encoding {
        match self.format {
            Some(Format::Json | Format::Jsonl) => Encoding::Json,
            Some(Format::Table | Format::Text) | None => Encoding::Text,
        }
    }

    /// Whether to connect to the API over TLS.
    pub fn uses_tls(&self) -> bool {
        self.https || self.ca_cert.is_some() || self.no_check_certificate
    }
}

/// The formats of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Tables that fit the terminal
    Table,
    /// Text in the format of `ipfs-cluster-ctl`, for scripts
    Text,
    /// Indented JSON
    Json,
    /// JSON with one object per line
    Jsonl,
}

/// Whether a command prints text or JSON. [`Style`](crate::output::Style) determines the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Text,
    Json,
}

pub fn cid(text: &str) -> Result<Cid, String> {
    to_cid(text).map_err(|error| error.message)
}

pub fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).map_err(|error| error.message)
}

pub fn size(text: &str) -> Result<u64, String> {
    pinfold_common::size::parse_size(text).map_err(|error| error.message)
}

pub fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("must be key=value".to_owned()),
    }
}

fn seconds(text: &str) -> Result<u64, String> {
    text.parse().or_else(|_| duration(text).map(|duration| duration.as_secs_f64().ceil() as u64))
}

/// Parses a time, or a duration that stands for so long ago. A date stands for its first second.
pub fn start_time(text: &str) -> Result<Timestamp, String> {
    past_time(text, OfDay::Start)
}

/// Like [`start_time`], but a date stands for its last second.
pub fn end_time(text: &str) -> Result<Timestamp, String> {
    past_time(text, OfDay::End)
}

fn past_time(text: &str, of_day: OfDay) -> Result<Timestamp, String> {
    match parse_duration(text) {
        Ok(ago) => Ok(Timestamp::from_seconds(Timestamp::now().seconds - ago.as_secs().cast_signed())),
        Err(_) => parse_time(text, of_day).map_err(|error| error.message),
    }
}

pub fn switch(text: &str) -> Result<bool, String> {
    parse_switch(text).ok_or_else(|| "must be true or false".to_owned())
}
