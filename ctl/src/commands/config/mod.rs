//! The commands `ctl config …`.

pub mod check;
pub mod set;
pub mod show;

use std::path::PathBuf;

use pinfold_common::config::{Args, FILE_NAME};

use crate::cli::{DEFAULT_HOST, Global};
use crate::client::{Failure, Outcome};

/// The first peer that `ctl up` creates in the current folder.
pub const PEER_OF_UP: &str = ".pinfold/peer0";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Config {
    /// Show all settings with their values, and where each value comes from: service.json, an environment variable, or
    /// the default. Secrets are hidden
    Show {
        /// Show and explain only these keys or sections, such as `repin` or `cluster.peername`
        keys: Vec<String>,
    },
    /// Print the value of one setting. Secrets are hidden
    Get {
        /// A key, such as `repin.grace`; `zone`; or `replication`, the default number of copies
        key: String,
    },
    /// Change one setting in service.json. Checks the value first, and says whether the peer must be restarted
    Set {
        /// A key, such as `repin.grace`; `zone`; or `replication`, the default number of copies
        key: String,
        /// The new value. Separate the items of a list by commas, or use JSON. Use - to read a secret from standard
        /// input
        #[arg(allow_negative_numbers = true)]
        value: String,
    },
    /// Check the configuration for errors and for settings without effect. The exit code is 1 if the peer could not
    /// start
    Check,
}

/// Returns the location of the local peer's configuration.
pub fn args(global: &Global) -> Args {
    Args { folder: global.config.clone(), ..Args::default() }
}

/// Returns the folder of the local peer.
pub fn folder(global: &Global) -> Outcome<PathBuf> {
    args(global).folder().map_err(|error| Failure::local("reading --config", error))
}

/// Returns the location of the local peer's configuration. Returns `None` if `--host` selects another peer, or if this
/// machine has no peer.
pub fn args_of_local_peer(global: &Global) -> Outcome<Option<Args>> {
    let is_local =
        global.host == [DEFAULT_HOST] && (global.config.is_some() || folder(global)?.join(FILE_NAME).exists());
    Ok(is_local.then(|| args(global)))
}
