//! The commands `ctl config …`.

pub mod check;
pub mod get;
pub mod set;
pub mod show;
mod warnings;

use std::path::{Path, PathBuf};

use pinfold_common::Error;
use pinfold_common::config::keys::{Key, SECTION_ALIASES, Use};
use pinfold_common::config::{Args, FILE_NAME, File, PEER_OF_UP, closest_name};

use crate::cli::{DEFAULT_HOST, Global};
use crate::client::{Failure, Outcome};

/// Stands for the tag that holds the zone of the peer.
const ZONE: &str = "zone";
/// Stands for both [`FACTORS`], which often cannot be changed one after the other.
const REPLICATION: &str = "replication";
const FACTORS: [&str; 2] = ["cluster.replication_factor_min", "cluster.replication_factor_max"];
pub const DATA_FOLDER: &str = "ipfs.embedded.folder";
pub const DISKS: &str = "ipfs.embedded.disks";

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
        /// Print the value with which the peer was started, and where it came from
        #[arg(long)]
        effective: bool,
    },
    /// Change settings in service.json. Checks the values first, and says whether the peer must be restarted
    Set {
        /// A key, such as `repin.grace`; `zone`; or `replication`, the default number of copies
        key: String,
        /// The new value. Separate the items of a list by commas, or use JSON. Use - to read a secret from standard
        /// input
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Further keys, each followed by its value. Either all settings change, or none
        #[arg(allow_negative_numbers = true, value_name = "KEY VALUE")]
        more: Vec<String>,
    },
    /// Check the configuration for errors and for settings without effect. The exit code is 1 if the peer could not
    /// start
    Check,
}

/// Returns the location of the local peer's configuration, which may be that of the installed peer.
pub fn args(global: &Global) -> Args {
    own_args(global).or_installed()
}

/// For commands that create or start a peer, which never choose the installed one by themselves.
pub fn own_args(global: &Global) -> Args {
    Args { folder: global.config.clone(), ..Args::default() }
}

pub fn own_folder(global: &Global) -> Outcome<PathBuf> {
    own_args(global).folder().map_err(|error| Failure::local("reading --config", error))
}

/// For commands that replace the state of a peer. Also returns whether they may still skip their question.
pub fn folder_to_replace(global: &Global, force: bool) -> Outcome<(PathBuf, bool)> {
    let Some(found) = own_args(global).installed() else { return Ok((own_folder(global)?, force)) };
    pinfold_common::machine::installation::announce_found(&found)
        .map_err(|error| Failure::local("choosing the peer", error))?;
    Ok((found, false))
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

fn load(global: &Global) -> Result<(File, Vec<Error>), Error> {
    let args = args(global);
    if global.config.is_none() && !args.folder()?.join(FILE_NAME).exists() && Path::new(PEER_OF_UP).exists() {
        return Err(Error::invalid(format!(
            "`ctl up` has given each of its peers settings of their own; choose one, as in `ctl --config {PEER_OF_UP} config show`"
        )));
    }
    File::load_valid_part(&args)
}

/// Returns the key with this name. For an old name, returns the current key.
fn key_named(name: &str) -> Result<&'static Key, Error> {
    let renamed = SECTION_ALIASES.iter().find_map(|(old, new)| Some(format!("{new}{}", name.strip_prefix(old)?)));
    let Some(key) = Key::find(renamed.as_deref().unwrap_or(name)) else {
        return Err(Error::invalid(match closest_name(name) {
            Some(known) if known == name => format!("this is a section; `ctl config show {name}` lists its keys"),
            Some(known) => format!("no such key; did you mean {known}?"),
            None => "no such key; `ctl config show` lists all keys".to_owned(),
        }));
    };
    match key.usage {
        Use::Alias(current) => key_named(current),
        Use::Ignored => Err(Error::invalid(format!("this key has no effect. {}", key.description()))),
        Use::Shown | Use::Hidden => Ok(key),
    }
}
