//! The options that select pins.

use pinfold_common::time::Timestamp;

use crate::cli;
use crate::peer_names::PeerArg;

/// The conditions of a search.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
#[group(conflicts_with = "cid")]
pub struct Conditions {
    /// List only pins with exactly this label
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// List only pins whose label begins with this text
    #[arg(long, value_name = "TEXT")]
    pub name_prefix: Option<String>,
    /// List only pins whose label contains this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    pub name_contains: Option<String>,
    /// List only pins with this metadata; repeatable
    #[arg(long, value_parser = cli::key_value, value_name = "KEY=VALUE")]
    pub metadata: Vec<(String, String)>,
    /// List only pins with this status on at least one peer: pinned, pinning, pin_queued, pin_error, …; `error` for all
    /// errors, `queued` for all queued operations. Separate several statuses with commas
    #[arg(long, value_name = "STATUS,…")]
    pub status: Option<String>,
    /// List only pins that have or need a copy on this peer. With --status, only the status on this peer counts
    #[arg(long, value_name = "PEER")]
    pub peer: Option<PeerArg>,
    /// List only pins whose last change by a user was at or after this time, such as 2026-01-31, 2026-01-31T12:00:00Z
    /// or 7d for a week ago
    #[arg(long, value_parser = cli::start_time, value_name = "TIME")]
    pub since: Option<Timestamp>,
    /// List only pins whose last change by a user was at or before this time
    #[arg(long, value_parser = cli::end_time, value_name = "TIME")]
    pub until: Option<Timestamp>,
    /// List only pins of which this user is an owner
    #[arg(long, value_name = "USER")]
    pub owner: Option<String>,
    /// List only pins of at least this size, such as 1GB
    #[arg(long, value_parser = cli::size, value_name = "SIZE")]
    pub min_size: Option<u64>,
    /// List only pins of at most this size
    #[arg(long, value_parser = cli::size, value_name = "SIZE")]
    pub max_size: Option<u64>,
    /// List only private pins
    #[arg(long, conflicts_with = "public")]
    pub private: bool,
    /// List only public pins
    #[arg(long)]
    pub public: bool,
}
