//! The list of commands, and how the command line is parsed. Commands and flags keep the names that they have in
//! `ipfs-cluster-ctl`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Arg;
use clap::ArgAction;
use clap::ArgMatches;
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use pinfold_common::arguments::without_empty_variables;
use pinfold_common::query::parse_switch;

use super::add::arguments::Add;
use super::approve::Approve;
use super::backup::Backup;
use super::config::Config;
use super::daemon::Daemon;
use super::debug::Debug;
use super::diff::Diff;
use super::disks::DisksCommand;
use super::export::Export;
use super::files::Files;
use super::get::Get;
use super::health::HealthPage;
use super::help::{self, FIRST_STEPS, GLOBAL_OPTIONS};
use super::import::Import;
use super::init::Init;
use super::install::Install;
use super::ipfs::Ipfs;
use super::join::Join;
use super::link::Link;
use super::log::Log;
use super::ls::Ls;
use super::migrate::arguments::Migrate;
use super::mirror::Mirror;
use super::name::NameCommand;
use super::new_disk::NewDisk;
use super::peers::Peers;
use super::pin::PinArguments;
use super::publish::Publish;
use super::rebalance::Rebalance;
use super::recover::Recover;
use super::rejoin::Rejoin;
use super::repin::Repin;
use super::secret::Secret;
use super::share::Share;
use super::state::State;
use super::status::Status;
use super::token::Token;
use super::up::Up;
use super::uploads::Uploads;
use super::user::User;
use super::watch::Watch;
use super::workers::Workers;
use crate::cli::DEFAULT_HOST;
use crate::cli::Format;
use crate::cli::Global;
use crate::named::ContentArg;

/// What `--version` prints after the name of the program. Scripts read the number, so it stays the second word.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (Pinfold)");

/// Manages a Pinfold cluster, which keeps content pinned on a set of IPFS nodes.
#[derive(Debug, Parser)]
#[command(name = "ctl", version = VERSION, after_help = FIRST_STEPS, propagate_version = true)]
pub struct Cli {
    #[command(flatten, next_help_heading = GLOBAL_OPTIONS)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

/// ID of the flag `-o`.
const FORMAT_FLAG: &str = "format-of-output";

impl Cli {
    /// The definition of the command line. Every command has `-o FORMAT`, unless it uses `-o` for something else.
    pub fn definition() -> clap::Command {
        help::with_examples(with_format_flag(Cli::command()))
    }

    /// Parses the arguments. The first one is the name of the program.
    pub fn parse_arguments(arguments: impl IntoIterator<Item = OsString>) -> Result<Cli, clap::Error> {
        let mut definition = without_empty_variables(help::shorten(Cli::definition()));
        let arguments = without_switch_values(&definition, arguments);
        let matches = match definition.try_get_matches_from_mut(&arguments) {
            Err(error) if help::asks_for_all(&error, &arguments) => {
                return Err(Cli::definition().try_get_matches_from(["ctl", "--help"]).err().unwrap_or(error));
            }
            parsed => parsed?,
        };
        let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut definition))?;
        cli.global.format = format_flag(&matches).or(cli.global.format);
        cli.global.given = crate::cli::Given {
            host: matches.value_source("host") != Some(ValueSource::DefaultValue),
            config: matches.value_source("config") == Some(ValueSource::CommandLine),
        };
        // `doctor` examines only one peer. If both --config and PINFOLD_HOST name one, --config takes precedence.
        if matches!(cli.command, Command::Doctor(_))
            && cli.global.given.config
            && matches.value_source("host") == Some(ValueSource::EnvVariable)
        {
            cli.global.host = vec![DEFAULT_HOST.to_owned()];
            cli.global.given.host = false;
        }
        Ok(cli)
    }
}

/// Accepts `--flag=true` and `--flag=false` for every flag without a value, as programs in Go do.
fn without_switch_values(definition: &clap::Command, arguments: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut commands = vec![definition];
    let mut has_options = true;
    let mut converted = Vec::new();
    for argument in arguments {
        let text = argument.to_str().unwrap_or_default();
        if text == "--" {
            has_options = false;
        }
        if let Some(subcommand) = commands.last().and_then(|command| command.find_subcommand(text)) {
            commands.push(subcommand);
        }
        if has_options
            && let Some((name, value)) = text.strip_prefix("--").and_then(|option| option.split_once('='))
            && is_switch(&commands, name)
            && let Some(is_on) = parse_switch(value)
        {
            if is_on {
                converted.push(format!("--{name}").into());
            }
        } else {
            converted.push(argument);
        }
    }
    converted
}

/// Whether one of the commands has a flag without a value under this name or alias.
fn is_switch(commands: &[&clap::Command], name: &str) -> bool {
    let mut options = commands.iter().flat_map(|command| command.get_arguments());
    options.any(|option| {
        let has_name = option.get_long() == Some(name) || option.get_all_aliases().unwrap_or_default().contains(&name);
        has_name && matches!(option.get_action(), ArgAction::SetTrue)
    })
}

fn with_format_flag(command: clap::Command) -> clap::Command {
    let uses_flag = |arg: &Arg| arg.get_short() == Some('o') || arg.get_long() == Some("output");
    let subcommands: Vec<String> = command.get_subcommands().map(|command| command.get_name().to_owned()).collect();
    let flag = Arg::new(FORMAT_FLAG)
        .short('o')
        .long("output")
        .value_name("FORMAT")
        .value_parser(clap::value_parser!(Format))
        .hide_possible_values(true)
        .help_heading(GLOBAL_OPTIONS)
        .help("Same as --enc");
    let command = if command.get_arguments().any(uses_flag) { command } else { command.arg(flag) };
    subcommands.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_format_flag))
}

/// Returns the format that the last `-o` flag selects. The flag may be anywhere after the name of the program.
fn format_flag(matches: &ArgMatches) -> Option<Format> {
    let of_subcommand = matches.subcommand().and_then(|(_, matches)| format_flag(matches));
    of_subcommand.or_else(|| matches.try_get_one::<Format>(FORMAT_FLAG).ok().flatten().copied())
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a local cluster with several peers on this machine
    Up(Up),
    /// Run a peer in the foreground, and restart its services if they fail
    Daemon(Daemon),
    /// Create a peer's configuration (service.json) and identity (identity.json)
    Init(Init),
    /// Show and check the configuration of the local peer
    #[command(subcommand)]
    Config(Config),
    /// Create a new peer that joins a cluster, and run it.
    ///
    /// To get an invitation, run `ctl peers invite` on an existing peer. If the new peer will run under systemd or in a
    /// container, use `ctl init --join` instead, or set PINFOLD_INVITATION.
    Join(Join),
    /// Make this peer a member again: after its removal, a missed change of the secret, or a recovery of the cluster.
    ///
    /// The peer sets its old state aside and keeps its content. Pins that the cluster does not assign to it wait for
    /// `ctl approve`. An installed peer is stopped and started; stop any other one first.
    Rejoin(Rejoin),
    /// Find problems with a peer and its cluster, and explain how to solve them.
    ///
    /// By default, examines the local peer, even if it is stopped. With --host, examines the running peer at that
    /// address. The exit code is 1 if a problem needs action.
    Doctor(super::doctor::Examine),
    /// Collect information for a bug report
    #[command(subcommand)]
    Debug(Debug),
    /// Set up this machine to start a peer at boot
    #[command(subcommand)]
    Install(Install),
    /// Convert a stopped IPFS Cluster peer to Pinfold, with its configuration, identity and pins.
    ///
    /// Run this command on one peer first, then with --join on each of the others. All content stays on the IPFS nodes,
    /// and the files of IPFS Cluster are kept. To return to IPFS Cluster with the current pins, use --undo.
    ///
    /// If the command is interrupted, run it again.
    Migrate(Migrate),
    /// Import pins from a hosted pinning service, a Kubo node or the mirrors of a shared list.
    ///
    /// The content comes from the old service or node, which must stay online until the command ends. If
    /// the command is interrupted, run it again: pins that already exist keep their options. If some content cannot be
    /// fetched, the command lists it and ends with exit code 2, and the cluster keeps trying.
    #[command(subcommand)]
    Import(Import),
    /// Show the ID, the addresses and the IPFS node of the contacted peer
    Id,
    /// Show the version of the contacted peer
    Version,
    /// List, add, drain and remove peers of the cluster
    #[command(subcommand)]
    Peers(Peers),
    /// Change the cluster secret, which all peers share
    #[command(subcommand)]
    Secret(Secret),
    /// Add files and folders to IPFS, and pin them in the cluster.
    ///
    /// If the content is already pinned, only the options that you specify are changed.
    Add(Box<Add>),
    /// Point a name to a new version of a website or other content.
    ///
    /// The name moves only when the version has its minimum of complete copies. Each IPFS gateway serves it at
    /// <name>.localhost, and a public cluster publishes it with IPNS. Only what has changed is sent.
    Publish(Box<Publish>),
    /// List, change and remove names, and go back to an earlier version
    #[command(subcommand)]
    Name(NameCommand),
    /// Make a link with which somebody without an account can download one file or folder.
    ///
    /// The link works on every peer, also for private content. It names the content as it is now.
    Link(Link),
    /// Change single files of a name
    ///
    /// Each command is one edit, which happens wholly or not at all. Edits that follow each other closely make one
    /// version.
    #[command(subcommand)]
    Files(Files),
    /// Publish a list of pins that volunteers can mirror, and keep it current.
    ///
    /// The list has CIDs and sizes, names only on request, and no metadata or owners. A filter does not hide the
    /// other public pins, because a public cluster serves and announces all of them. Private pins are never listed.
    /// To stop sharing, use `ctl name rm`.
    Share(Share),
    /// Give some disk space to the content that another cluster shares.
    ///
    /// Runs a public peer of its own, which needs no secret and no open port, and can change nothing in that cluster. If
    /// the list does not fit, the mirror keeps a part of it. Everybody on IPFS can see what it stores.
    Mirror(Mirror),
    /// Download a file or a folder from the cluster.
    ///
    /// You can contact any peer, even if the content is stored on others. `ctl` verifies that every block matches its
    /// CID. To resume an interrupted download, run the same command again.
    Get(Get),
    /// Write the content of a file to standard output, as in `ctl cat <cid>/notes.txt | less`
    Cat {
        /// CID or name of the file, or a path to it, such as <cid>/notes.txt
        path: ContentArg,
    },
    /// List the files and subfolders of a folder, with their CIDs and sizes
    Ls(Ls),
    /// List the files that differ between two versions, or between the cluster and a folder on this machine.
    ///
    /// `ctl diff letters@3 letters` shows what has changed since version 3. `ctl diff letters ./letters` compares every
    /// byte, including hidden files. The exit code is 0 if both are equal, 3 if they differ, and 1 or 2 after a failure.
    Diff(Diff),
    /// Export content as a CAR file, which `ctl add --format car` and other IPFS software can read
    Export(Export),
    /// Pin, unpin and list content; `ctl pin <cid>` is short for `ctl pin add <cid>`
    Pin(Box<PinArguments>),
    /// Show the status of pins on each peer
    Status(Status),
    /// Show changes to pins and their status as they happen, until you press Ctrl-C.
    ///
    /// If the connection breaks, the command reconnects and continues after the last change.
    Watch(Watch),
    /// Retry failed pin and unpin operations
    Recover(Recover),
    /// Inspect and control automatic re-replication
    #[command(subcommand)]
    Repin(Repin),
    /// Show the space that users and peers take up, the largest pins, and when the cluster will be full
    Usage,
    /// List and cancel unfinished uploads, and create upload links
    #[command(subcommand)]
    Uploads(Uploads),
    /// Fill the peers evenly, and spread copies over the failure domains
    Rebalance(Rebalance),
    /// List and approve unpin operations that the cluster has held back as possible mistakes
    Approve(Approve),
    /// Maintain the IPFS nodes of the cluster
    #[command(subcommand)]
    Ipfs(Ipfs),
    /// Say whether the cluster is well, and which failures it would survive
    Health(HealthPage),
    /// List the maintenance that runs in the background, and pause or throttle it.
    ///
    /// A pause or a throttle applies to all peers, and ends when a peer restarts. The search index is shown and changed
    /// only on the contacted peer.
    Workers(Workers),
    /// List the disks of the peers, and add or remove those of the peer on this machine
    #[command(subcommand)]
    Disks(DisksCommand),
    /// Say that a data folder or a backup target is empty because its disk is new.
    ///
    /// If such a place has been used and is now empty, Pinfold assumes that its disk is not mounted, and writes nothing
    /// there. `ctl doctor` names the place.
    NewDisk(NewDisk),
    /// Show and change the log levels of running peers
    #[command(subcommand)]
    Log(Log),
    /// Export the pinset of a running peer; for a stopped peer, use `consensus-svc state export`
    #[command(subcommand)]
    State(State),
    /// Back up content and the pinset, and restore them
    #[command(subcommand)]
    Backup(Backup),
    /// Manage the cluster's users. Once there is a user, every request needs credentials
    #[command(subcommand)]
    User(User),
    /// Manage the API tokens that programs use to log in
    #[command(subcommand)]
    Token(Token),
    /// Print a shell completion script.
    ///
    /// For bash, add this line to ~/.bashrc: source <(ctl completions bash)
    Completions { shell: clap_complete::Shell },
    /// Write the man pages of all commands to a folder
    #[command(name = "man-pages")]
    ManPages {
        /// Folder for the pages, which is created if it does not exist
        folder: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Encoding;
    use crate::commands::pin::PinCommand;

    fn parse(words: &[&str]) -> Result<Cli, clap::Error> {
        Cli::parse_arguments(words.iter().map(OsString::from))
    }

    #[test]
    fn every_command_has_a_flag_for_its_format_except_those_that_write_files() {
        for words in [&["ctl", "pin", "ls", "-o", "jsonl"][..], &["ctl", "-o", "jsonl", "pin", "ls"]] {
            assert_eq!(parse(words).unwrap().global.format, Some(Format::Jsonl), "{words:?}");
        }
        let get = parse(&["ctl", "--enc", "json", "get", "bafkqaaa", "-o", "photos"]).unwrap();
        assert_eq!(get.global.encoding(), Encoding::Json);
        let Command::Get(arguments) = get.command else { panic!() };
        assert_eq!(arguments.output, Some("photos".into()));
        assert_eq!(parse(&["ctl", "id"]).unwrap().global.format, None);
    }

    #[test]
    fn add_and_pin_update_take_a_number_of_copies() {
        let Command::Add(add) = parse(&["ctl", "add", "-r", "--replication", "-1", "photos"]).unwrap().command else {
            panic!()
        };
        assert!(add.recursive && add.replication == Some(-1));
        let both = parse(&["ctl", "add", "--replication", "2", "--rmin", "1", "photos"]).unwrap_err();
        assert_eq!(both.kind(), clap::error::ErrorKind::ArgumentConflict);
        assert!(parse(&["ctl", "pin", "update", "bafkqaaa", "bafkqaaa", "--replication", "-1"]).is_ok());
    }

    #[test]
    fn the_command_tree_is_valid_and_pin_defaults_to_pin_add() {
        Cli::definition().debug_assert();
        let cid = "QmYwAPJzv5CZsnA625s3Xf2nemtYgPpHdWEz79ojWnPbdG";
        for words in [vec!["ctl", "pin", cid], vec!["ctl", "pin", "add", cid], vec!["ctl", "pin", cid, "-r", "-1"]] {
            let cli = Cli::try_parse_from(&words).unwrap_or_else(|error| panic!("{words:?}: {error}"));
            let Command::Pin(pin) = cli.command else { panic!() };
            let add = match pin.command {
                Some(PinCommand::Add(add)) => add,
                Some(other) => panic!("{other:?}"),
                None => pin.add,
            };
            assert_eq!(add.target.as_deref(), Some(cid));
        }
        assert!(Cli::try_parse_from(["ctl", "status", "/ipfs/nonsense"]).is_err());
    }
}
