//! The layout of the help. `ctl --help` is an overview that fits a screen, and `ctl help all` has the details.
//! Completions and man pages use the definition without [`shorten`], so they contain every option.

mod examples;
mod groups;

use std::ffi::OsString;

use clap::Command;
use clap::error::ErrorKind;

pub use examples::with_examples;

/// Heading of the options that every command has.
pub const GLOBAL_OPTIONS: &str = "Global options";

/// The end of the program's own help.
pub const FIRST_STEPS: &str = "\
Exit codes: 0 success; 1 local or network error; 2 error from the cluster; 62 --wait timed out.

First steps:
  ctl up                        run a local cluster of three peers with a web page
  ctl add --wait picture.jpg    add a file and wait until it is pinned
  ctl status <cid>              show the status of a CID on each peer
  ctl get <cid>                 save the file on this machine";

const GLOBAL_OPTIONS_POINTER: &str = "For global options, such as --host and --enc, see `ctl --help`.";

/// Replaces the program's help with the overview, and leaves the global options out of the help of each command.
pub fn shorten(program: Command) -> Command {
    let overview = groups::overview(&program);
    without_global_options(program).override_help(overview)
}

fn without_global_options(command: Command) -> Command {
    let after_help = match command.get_after_help() {
        Some(text) => format!("{GLOBAL_OPTIONS_POINTER}\n\n{text}"),
        None => GLOBAL_OPTIONS_POINTER.to_owned(),
    };
    command
        .after_help(after_help)
        .mut_args(|arg| if arg.get_help_heading() == Some(GLOBAL_OPTIONS) { arg.hide(true) } else { arg })
        .mut_subcommands(without_global_options)
}

/// Whether parsing has failed only because the arguments are `help all`, which names no command.
pub fn asks_for_all(error: &clap::Error, arguments: &[OsString]) -> bool {
    error.kind() == ErrorKind::InvalidSubcommand && arguments.ends_with(&["help", "all"].map(OsString::from))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Cli;

    /// Returns the help that a command line prints.
    pub fn printed(line: &str) -> String {
        let error = Cli::parse_arguments(line.split(' ').map(OsString::from)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}: {error}");
        error.to_string()
    }

    #[test]
    fn the_help_of_a_command_points_to_the_global_options_instead_of_repeating_them() {
        for line in ["ctl get --help", "ctl pin rm -h", "ctl help pin rm"] {
            let help = printed(line);
            assert!(help.contains("--force") && !help.contains("--basic-auth"), "{help}");
            assert!(help.contains("For global options") && !help.contains("Same as --enc"), "{help}");
        }
    }

    #[test]
    fn help_all_explains_every_command_and_global_option() {
        for line in ["ctl help all", "ctl --host example.org help all"] {
            let help = printed(line);
            assert!(help.contains("Write the man pages") && help.contains("PINFOLD_CA_CERT"), "{help}");
        }
    }
}
