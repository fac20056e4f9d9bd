//! `consensus-svc user …`: restores access to the API for operators who have locked themselves out.

use clap::Subcommand;
use pinfold_common::config::File;
use pinfold_common::security::password;

use crate::accounts::{PendingReset, check_name};
use crate::config::OfflineConfig;
use crate::error::Result;
use crate::folder::state_folder::StateFolder;

/// Manage the users of the API while this peer is stopped.
#[derive(Clone, Debug, Subcommand)]
pub enum UserCommand {
    /// Make a user an administrator with a new password. The user is added if it does not exist. The change applies to
    /// the whole cluster as soon as this peer runs again; other users and tokens stay
    Reset {
        /// Name of the administrator
        name: String,
    },
}

pub fn run(file: &File, command: UserCommand) -> Result<()> {
    let UserCommand::Reset { name } = command;
    check_name(&name)?;
    let config = OfflineConfig::of(file)?;
    // Taking the lock fails while the peer is running.
    let _folder = StateFolder::lock(&config.raft)?;
    let password_hash = password::hash(&password::read_new(&name)?)?;
    PendingReset { user: name.clone(), password_hash }.save(&config.folder)?;
    eprintln!("after the next start of this peer, {name} will be an administrator with this password");
    Ok(())
}
