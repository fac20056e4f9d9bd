//! Lets root use the backup target of the local peer as the peer does: with its credentials for S3, and with files that
//! the peer can still change.

use std::os::unix::process::CommandExt as _;
use std::path::Path;

use pinfold_common::machine::{installation, owner};

use super::{Backup, BackupPush, Choice};
use crate::cli::Global;
use crate::commands::config;
use crate::output;

const S3_PREFIX: &str = "AWS_";

pub fn prepare(global: &Global, command: &Backup) {
    let (target, writes) = match command {
        Backup::Create(_) | Backup::Ls { target: None } => return,
        Backup::Push(BackupPush { target, .. })
        | Backup::Prune { target, .. }
        | Backup::Verify { choice: Choice { target, .. }, .. } => (target.clone(), true),
        Backup::Ls { target: Some(target) } | Backup::Pins(Choice { target, .. }) => (target.clone(), false),
        Backup::Restore(arguments) => (arguments.backup.to_string_lossy().into_owned(), false),
    };
    let Ok(folder) = config::folder(global) else { return };
    if target.contains("://") {
        return restart_with_credentials(&folder);
    }
    let user_of = |folder: &Path| owner::other_than_root(folder).map(|(user, _)| user);
    let target = Path::new(&target);
    if writes
        && user_of(target) == user_of(&folder)
        && let Err(error) = owner::act_as_owner_of(target)
    {
        output::note(owner::warning(target, &error));
    }
}

/// Returns if the caller has credentials of its own, or if the peer has none.
fn restart_with_credentials(folder: &Path) {
    let mut variables = installation::variables(folder);
    variables.retain(|(name, _)| name.starts_with(S3_PREFIX) && std::env::var_os(name).is_none());
    if std::env::var_os("AWS_ACCESS_KEY_ID").is_some() || variables.is_empty() {
        return;
    }
    let Ok(program) = std::env::current_exe() else { return };
    let error = std::process::Command::new(program).args(std::env::args_os().skip(1)).envs(variables).exec();
    output::note(format_args!("cannot use the variables in {}: {error}", installation::VARIABLES_FILE));
}
