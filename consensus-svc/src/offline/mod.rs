//! `consensus-svc state …` and `consensus-svc user …`: commands for a stopped peer.
//!
//! Every command locks the state folder, and therefore fails while the peer is running. No command contacts other
//! peers. Commands that replace the state build the new one completely before they move the old one to `raft.old.0`
//! ([`Replacement`]).

mod export;
mod import;
mod recover;
mod uploads;
mod user;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use pinfold_common::config::File;
use pinfold_common::ids;
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_common::machine::member;
use pinfold_common::model::phrases::count;
pub use user::{UserCommand, run as run_user_command};

use crate::config::{Config, OfflineConfig};
use crate::error::{Error, Result};
use crate::folder::state_backup;
use crate::folder::state_folder::{StateFolder, finish_replacement, set_aside};

/// Manage the state of this peer while it is stopped.
#[derive(Clone, Debug, Subcommand)]
pub enum StateCommand {
    /// Export the pinset as one JSON object per line, in the format of ipfs-cluster-service
    Export(ExportArgs),
    /// Replace the state with a pinset. This peer becomes a new cluster of one; the old state is kept as raft.old.0
    Import(ImportArgs),
    /// Forget this peer's cluster, so that the peer can create or join another one; the old state is kept as raft.old.0
    #[command(visible_alias = "cleanup")]
    Clean(CleanArgs),
    /// Continue with this peer's state as a new cluster of one, after the majority was lost for good
    Recover(RecoverArgs),
    /// Restore a backup made by ctl backup create, as a new cluster of one; the old state is kept as raft.old.0
    Restore(RestoreArgs),
    /// Print whether this peer's cluster is empty, so that `ctl` may let the peer follow an invitation
    #[command(hide = true)]
    IsEmpty,
}

impl StateCommand {
    /// The option `--force`, if the command replaces the state.
    pub fn force(&mut self) -> Option<&mut bool> {
        match self {
            StateCommand::Export(_) | StateCommand::IsEmpty => None,
            StateCommand::Import(ImportArgs { force, .. })
            | StateCommand::Clean(CleanArgs { force })
            | StateCommand::Recover(RecoverArgs { force, .. })
            | StateCommand::Restore(RestoreArgs { force, .. }) => Some(force),
        }
    }
}

#[derive(Clone, Debug, Default, Args)]
pub struct ExportArgs {
    /// Write to this file instead of standard output. The file appears only when the export is complete
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Folder to read instead of raft/, such as raft.old.0 or a backup
    #[arg(long, value_name = "FOLDER")]
    pub from: Option<PathBuf>,
    /// Write private pins like public ones. Whoever imports this export makes them public
    #[arg(long)]
    pub without_privacy: bool,
}

#[derive(Clone, Debug, Default, Args)]
pub struct ImportArgs {
    /// File with JSON objects, as written by state export; standard input if omitted or -
    pub file: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Do not copy pins to other peers until all peers that hold them have joined. Use this if the peers of an IPFS
    /// Cluster join one by one
    #[arg(long)]
    pub await_holders: bool,
    /// Confirm that these users, whose accounts were created anew, are the same people as the owners of the pins in the file
    #[arg(long, value_name = "USER,…", value_delimiter = ',')]
    pub give_back: Vec<String>,
    /// Number of copies of every pin; overrides the file
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    #[arg(conflicts_with_all = ["replication_min", "replication_max"])]
    pub replication: Option<i32>,
    /// Minimum number of copies of every pin; overrides the file
    #[arg(long, alias = "rmin", default_value_t = 0, allow_negative_numbers = true, value_name = "N")]
    pub replication_min: i32,
    /// Maximum number of copies of every pin; overrides the file
    #[arg(long, alias = "rmax", default_value_t = 0, allow_negative_numbers = true, value_name = "N")]
    pub replication_max: i32,
    /// Peers to allocate every pin to; overrides the file
    #[arg(long, visible_alias = "allocs", value_delimiter = ',', value_name = "PEER,…")]
    pub allocations: Vec<String>,
}

#[derive(Clone, Debug, Default, Args)]
pub struct CleanArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Default, Args)]
pub struct RecoverArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Folder with the state to use instead of raft/, such as raft.old.0 or a backup
    #[arg(long, value_name = "FOLDER")]
    pub from: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// Folder of the backup, or its name as listed by ctl backup ls
    pub backup: PathBuf,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
}

/// Runs a command on the state of the peer that `file` configures.
pub async fn run(file: &File, command: StateCommand) -> Result<()> {
    let config = OfflineConfig::of(file)?;
    if let StateCommand::Export(arguments) = &command
        && let Some(backup) = arguments.from.as_deref().filter(|from| !from.join(crate::store::LOG_FILE).exists())
    {
        // Nothing changes a backup, so it can be read while the peer runs.
        let scratch = config.folder.join(format!("raft.scratch.{}", std::process::id()));
        return export::run_on(backup, &scratch, arguments).await;
    }
    finish_replacement(&config.raft, &config.folder, config.backups_rotate)?;
    let folder = StateFolder::lock(&config.raft)?;
    match command {
        StateCommand::Export(arguments) => export::run(&folder, &arguments).await,
        StateCommand::Import(arguments) => import::run(&Config::from_file(file, &[])?, &folder, &arguments).await,
        StateCommand::IsEmpty => {
            let state = crate::store::OfflineState::open(folder.path(), &folder.scratch()).await?;
            println!("{}", crate::membership::is_empty(state.state()));
            state.close().await;
            Ok(())
        }
        StateCommand::Clean(arguments) => clean(&config, folder, &arguments),
        StateCommand::Recover(arguments) => recover::run(&Config::from_file(file, &[])?, &folder, &arguments).await,
        StateCommand::Restore(arguments) => restore(&Config::from_file(file, &[])?, &folder, arguments).await,
    }
}

/// Restores a backup. Verifies it before any file of this peer changes.
async fn restore(config: &Config, folder: &StateFolder, arguments: RestoreArgs) -> Result<()> {
    let from = state_backup::find(config, &arguments.backup);
    let manifest = state_backup::Manifest::load(&from)?;
    manifest.verify(&from)?;
    eprintln!(
        "backup created at {} by peer {}: {}, up to log entry {}",
        manifest.created,
        manifest.peer_id,
        count(manifest.pins, "pin"),
        manifest.index
    );
    recover::run(config, folder, &RecoverArgs { force: arguments.force, from: Some(from) }).await?;
    eprintln!("{}", pinfold_common::model::privacy::AS_IN_BACKUP);
    Ok(())
}

fn clean(config: &OfflineConfig, folder: StateFolder, arguments: &CleanArgs) -> Result<()> {
    let question = "The peer state will be removed.  Existing pins may be lost. Continue? [y/n]:";
    let mut answers = std::io::stdin().lock();
    if confirm(Confirm::of(arguments.force), question, &mut answers)? == Answer::No {
        return Ok(());
    }
    let old = set_aside(&config.raft, &config.folder, config.backups_rotate)?;
    // Release the lock, because its file was moved together with the folder.
    drop(folder);
    let marker = config.folder.join(member::CLEANED_FILE);
    std::fs::write(&marker, b"").map_err(|error| io_failed("write", &marker, &error))?;
    member::forget(&config.folder)?;
    match old {
        Some(old) => {
            eprintln!("the state was moved to {}; this peer is no longer a member of a cluster", old.display())
        }
        None => eprintln!("there was no state; this peer is not a member of a cluster"),
    }
    Ok(())
}

fn io_failed(action: &str, path: &Path, error: &std::io::Error) -> Error {
    Error::Io(format!("{action} {}: {error}", path.display()))
}

fn parse_peers(texts: &[String]) -> Result<Vec<Vec<u8>>> {
    let parse = |text: &String| ids::parse_peer_id(text.trim()).map(|peer| peer.to_bytes());
    let peers: pinfold_common::Result<_> = texts.iter().map(parse).collect();
    Ok(peers.map_err(|error| error.context("--allocations"))?)
}
