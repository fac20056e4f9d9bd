//! Rules for the arguments of all programs.

use std::path::Path;

use crate::machine::member::MEMBER_FILE;
use crate::{Error, Result};

/// Makes the options of a command and its subcommands ignore variables that are empty, as Compose files often set them.
pub fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let has_empty = |argument: &clap::Arg| argument.get_env().map(ToOwned::to_owned).is_some_and(is_empty);
    command
        .mut_args(|argument| if has_empty(&argument) { argument.env(None) } else { argument })
        .mut_subcommands(without_empty_variables)
}

/// Fails if an option that names a cluster was given without a value, which would create a new cluster. That usually
/// comes from a shell variable that is not set. For a member, the option has no effect anyway.
pub fn check_names_cluster(option: &str, values: &[String], folder: &Path) -> Result<()> {
    let is_empty = !values.is_empty() && values.iter().all(|value| value.trim_matches([' ', ',', '\n']).is_empty());
    if is_empty && !folder.join(MEMBER_FILE).exists() {
        return Err(Error::invalid(format!("{option} is empty; to create a new cluster, leave the option out")));
    }
    Ok(())
}
