//! The commands `ctl backup …`.

mod batch;
mod files;
pub mod installed;
mod lookup;
mod names;
mod objects;
mod pinset;
mod present;
mod push;
mod restore;
mod stored;
mod users;

use std::path::{Path, PathBuf};
use std::time::Duration;

use pinfold_backup::{Gaps, Keep, Manifest, Progress, Pruned, Snapshot, Target};
use pinfold_common::Error;

use self::lookup::Versions;
use crate::cli::{self, Encoding, Global};
use crate::client::{Failure, Outcome};
use crate::named::ContentArg;
use crate::{output, progress};

/// Interval between updates of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Free space below which temporary files go to [`MEMORY_FOLDER`].
const MIN_SCRATCH_BYTES: u64 = 64 << 20;
const MEMORY_FOLDER: &str = "/dev/shm";

const UNKNOWN_GAPS: &str = "this backup lacked some blocks when it was made, but has no list of them, so every block \
    that it lacks now counts as lost";

const TARGETS: &str = "A TARGET is a folder, or s3://<bucket>/<prefix>. For S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
    and AWS_ENDPOINT_URL or AWS_REGION.";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Backup {
    /// Back up the pinset, the users, the list of peers and the configuration to the contacted peer's disk
    Create(pinset::BackupCreate),
    /// Back up the pinset, the users and all content to a folder or to S3. Only new blocks are uploaded
    #[command(after_help = TARGETS)]
    Push(BackupPush),
    /// List the backups in a target, or the contacted peer's own backups, newest first
    #[command(after_help = TARGETS)]
    Ls { target: Option<String> },
    /// List the pins of a backup in a target, and the versions of names that they are
    #[command(after_help = TARGETS)]
    Pins(Choice),
    /// Read and hash everything that a backup in a target needs
    #[command(after_help = TARGETS)]
    Verify {
        #[command(flatten)]
        choice: Choice,
        /// Mark damaged blocks, so that the next `ctl backup push` uploads them again
        #[arg(long)]
        repair: bool,
    },
    /// Remove old backups from a target, and every block that the others do not need
    #[command(after_help = TARGETS)]
    Prune {
        target: String,
        /// Number of backups to keep, of all clusters together [default: all]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        #[command(flatten)]
        history: History,
    },
    /// Restore pins and their content from a target into a running cluster, or files into a folder. Or restore a backup
    /// of `ctl backup create` on the stopped local peer: this creates a new cluster, which the other peers must join again
    #[command(after_help = TARGETS)]
    Restore(BackupRestore),
}

#[derive(Clone, Debug, clap::Args)]
pub struct Choice {
    pub target: String,
    /// Name of the backup [default: the newest]
    #[arg(long)]
    pub name: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub struct History {
    /// Also keep the newest backup of each of the last N weeks that have one
    #[arg(long, value_name = "N")]
    pub keep_weekly: Option<u32>,
    /// The same for months
    #[arg(long, value_name = "N")]
    pub keep_monthly: Option<u32>,
}

impl History {
    fn with_last(&self, last: Option<u32>) -> Keep {
        let number = |option: Option<u32>| option.map(|number| number as usize);
        Keep {
            last: number(last),
            weekly: number(self.keep_weekly),
            monthly: number(self.keep_monthly),
            interval: None,
        }
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct BackupPush {
    pub target: String,
    /// Number of this cluster's backups to keep in the target [default: 7, or more if the previous backup kept more]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    #[command(flatten)]
    pub history: History,
    /// Raise an alert whenever the last good backup is older than this, such as 2d; 0 for never [default: unchanged]
    #[arg(long, value_name = "DURATION", value_parser = cli::duration)]
    pub alert_after: Option<Duration>,
    /// Include the private keys of the names. Whoever can read the target can then publish under them
    #[arg(long)]
    pub with_keys: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub struct BackupRestore {
    /// A target. Or the folder of a backup of the pinset, or its name as shown by `ctl backup ls`
    pub backup: PathBuf,
    /// Restore only these pins from the target: CIDs, or names such as photos or photos@3 [default: all pins, and the
    /// users if the cluster has none]. With --to, a path such as photos@3/2026/one.jpg is allowed too
    #[arg(value_name = "CID")]
    pub cids: Vec<ContentArg>,
    /// Save files instead of restoring pins; this needs no cluster. A single folder is saved as DIR, and everything else
    /// as DIR/<name>
    #[arg(long, value_name = "DIR", requires = "cids")]
    pub to: Option<PathBuf>,
    /// With --to, also create symlinks that lead out of the folder
    #[arg(long, requires = "to")]
    pub all_links: bool,
    /// Name of the backup in the target [default: the newest]
    #[arg(long)]
    pub name: Option<String>,
    /// Add the users of the backup that the cluster lacks, with their passwords but without their tokens: all of them, or
    /// those named after an equals sign. A cluster without users gets all of them, with their tokens
    #[arg(long, value_name = "USER,…", num_args = 0.., require_equals = true, value_delimiter = ',', conflicts_with = "to")]
    pub add_users: Option<Vec<String>>,
    /// Confirm that these users, whose accounts were created anew, are the same people as in the backup. They get their
    /// pins, names and keys back
    #[arg(long, value_name = "USER,…", value_delimiter = ',', conflicts_with = "to")]
    pub give_back: Vec<String>,
    /// Do not ask for confirmation. With --to, replace what differs, as `ctl get --force` does
    #[arg(short, long)]
    pub force: bool,
}

pub async fn run(global: &Global, command: Backup) -> Outcome {
    let encoding = global.encoding();
    match command {
        Backup::Create(arguments) => pinset::create(&global.connect().await?, encoding, arguments).await,
        Backup::Push(arguments) => push::run(&global.connect().await?, encoding, arguments).await,
        Backup::Ls { target: None } => pinset::ls(&global.connect().await?, encoding).await,
        Backup::Ls { target: Some(target) } => stored::ls(encoding, &target).await,
        Backup::Pins(choice) => stored::pins(encoding, &choice).await,
        Backup::Verify { choice, repair } => stored::verify(encoding, &choice, repair).await,
        Backup::Prune { target, keep, history } => stored::prune(encoding, &target, history.with_last(keep)).await,
        Backup::Restore(arguments) => run_restore(global, encoding, arguments).await,
    }
}

/// Restores from a target or from a backup of the pinset, depending on what the arguments name.
async fn run_restore(global: &Global, encoding: Encoding, arguments: BackupRestore) -> Outcome {
    let target = arguments.backup.to_string_lossy().into_owned();
    // A mistyped target must not be taken for a backup of the pinset, which needs a stopped peer.
    if target.contains('/') && !Target::is_named_by(&target) && matches!(arguments.backup.try_exists(), Ok(false)) {
        return Err(Failure::local("restoring", format_args!("the folder {target} does not exist")));
    }
    if let Some(folder) = &arguments.to {
        return files::run(encoding, &open(&target).await?, &arguments, folder).await;
    }
    if !Target::is_named_by(&target)
        && arguments.cids.is_empty()
        && arguments.name.is_none()
        && arguments.add_users.is_none()
        && arguments.give_back.is_empty()
    {
        return pinset::restore(global, &arguments);
    }
    let choice = Choice { target, name: arguments.name };
    let client = global.connect().await?;
    restore::run(&client, encoding, &choice, &arguments.cids, arguments.add_users, &arguments.give_back).await
}

fn failed(error: Error) -> Failure {
    Failure::local("using the backup", error)
}

async fn open(target: &str) -> Outcome<Target> {
    Target::open(target, &scratch_folder()).await.map_err(failed)
}

/// The folder for temporary files. The usual one may be on the full disk that pruning is to free.
fn scratch_folder() -> PathBuf {
    let free_bytes = |folder: &Path| {
        rustix::fs::statvfs(folder).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)).unwrap_or_default()
    };
    let usual = std::env::temp_dir();
    let memory = Path::new(MEMORY_FOLDER);
    if free_bytes(&usual) < MIN_SCRATCH_BYTES.min(free_bytes(memory)) && tempfile::tempfile_in(memory).is_ok() {
        return memory.to_owned();
    }
    usual
}

impl Choice {
    async fn open(&self) -> Outcome<(Target, Manifest)> {
        let target = open(&self.target).await?;
        let manifest = pinfold_backup::choose(&target, self.name.as_deref()).await.map_err(failed)?;
        Ok((target, manifest))
    }
}

/// Shows the bytes that `progress` counts until `work` ends.
async fn with_bar<T>(encoding: Encoding, total: Option<u64>, progress: &Progress, work: impl Future<Output = T>) -> T {
    let bar = progress::bytes(encoding, total);
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(result) => {
                bar.finish_and_clear();
                return result;
            }
            Err(_) => bar.set_position(progress.bytes()),
        }
    }
}

/// The versions in a backup, to describe its gaps. Without a readable list, the CIDs must do.
async fn versions_for(gaps: [&Gaps; 2], target: &Target, manifest: &Manifest) -> Versions {
    if gaps.iter().all(|gaps| gaps.blocks == 0) {
        return Versions::default();
    }
    Snapshot::fetch(target, manifest.clone()).await.map(|snapshot| Versions::of(&snapshot)).unwrap_or_default()
}

fn gap_pins(gaps: &Gaps) -> Vec<String> {
    gaps.pins.iter().map(ToString::to_string).collect()
}

fn note_unfinished(gaps: &Gaps, versions: &Versions) {
    if gaps.blocks > 0 {
        output::note(format_args!("without content that the cluster did not have: {}", versions.gaps_text(gaps)));
    }
}

fn note_kept_blocks(pruned: &Pruned) {
    if pruned.unreadable_packs > 0 {
        let packs = output::count(pruned.unreadable_packs, "archived or damaged pack");
        output::note(format_args!("removed content stays in {packs}; see `ctl backup verify`"));
    }
    if pruned.locked_packs > 0 {
        output::note(format_args!(
            "removed content stays in {}, because the bucket is locked or this key may not delete files; a later \
             `ctl backup prune` tries again",
            output::count(pruned.locked_packs, "pack")
        ));
    }
    if let Some(name) = &pruned.blocks_kept_for {
        output::note(format_args!(
            "no blocks are deleted until backup {name} has expired: it lacks blocks, and has no list of those that it never had"
        ));
    }
}
