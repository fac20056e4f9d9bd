//! The arguments of `ctl add`.

use std::path::PathBuf;

use pinfold_client::upload::Selection;

use crate::cli;
use crate::commands::pin::options::PinOptions;
use crate::commands::wait::Wait;

#[derive(Clone, Debug, clap::Args)]
pub struct Add {
    /// Files, folders and http(s) URLs to add, or - for standard input
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
    /// Add folders with their contents
    #[arg(short, long)]
    pub recursive: bool,
    /// Wait until the content is pinned
    #[arg(long)]
    pub wait: bool,
    /// Print only CIDs
    #[arg(short, long)]
    pub quiet: bool,
    /// Print only the CID of the root
    #[arg(short = 'Q', long)]
    pub quieter: bool,
    /// Wrap everything in one folder
    #[arg(short, long)]
    pub wrap_with_directory: bool,
    #[command(flatten)]
    pub files: Files,
    /// Name of the file that is read from standard input
    #[arg(long, value_name = "NAME")]
    pub stdin_name: Option<String>,
    /// Print the CIDs, but store nothing
    #[arg(long)]
    pub only_hash: bool,
    /// Upload only to the contacted peer. The other peers then fetch the content over IPFS
    #[arg(long)]
    pub local: bool,
    /// Store the blocks without pinning them
    #[arg(long)]
    pub no_pin: bool,
    /// --pin=false is the same as --no-pin
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = cli::switch)]
    pub pin: Option<bool>,
    /// Input format: unixfs for files and folders, or car for CAR files, whose roots are pinned
    #[arg(long, default_value = "unixfs")]
    pub format: String,
    #[command(flatten)]
    pub shape: Shape,
    /// Number of copies; 0 for the configured default, -1 for a copy on every peer
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    #[arg(conflicts_with_all = ["replication_min", "replication_max"])]
    pub replication: Option<i32>,
    #[command(flatten)]
    pub options: PinOptions,
    #[command(flatten)]
    pub waiting: Wait,
}

impl Add {
    pub fn is_pinned(&self) -> bool {
        !self.no_pin && !self.only_hash && self.pin != Some(false)
    }
}

/// Which files are added, and with which attributes.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Files {
    /// Include files whose names begin with a dot
    #[arg(short = 'H', long)]
    pub hidden: bool,
    /// Leave out the files that match this rule, as in .gitignore; repeatable
    #[arg(long, value_name = "RULE")]
    pub ignore: Vec<String>,
    /// Leave out the files that match the rules in this file, such as .gitignore
    #[arg(long, value_name = "FILE")]
    pub ignore_rules_path: Option<PathBuf>,
    /// Add what the symlinks in folders point to, instead of the links
    #[arg(long)]
    pub dereference_symlinks: bool,
    /// Whether to include empty folders; true unless you write --empty-dirs=false
    #[arg(short = 'E', long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = cli::switch)]
    pub empty_dirs: Option<bool>,
    /// Store the permissions of files and folders; disables raw leaves
    #[arg(long)]
    pub preserve_mode: bool,
    /// Store the modification times of files, folders and symlinks; disables raw leaves
    #[arg(long)]
    pub preserve_mtime: bool,
    /// Store these permissions for everything, such as 0644; disables raw leaves
    #[arg(long, value_parser = permissions, conflicts_with = "preserve_mode")]
    pub mode: Option<u32>,
    /// Store this modification time for everything, in seconds since 1970; disables raw leaves
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true, conflicts_with = "preserve_mtime")]
    pub mtime: Option<i64>,
    /// Nanoseconds to add to --mtime
    #[arg(long, value_name = "N", requires = "mtime")]
    pub mtime_nsecs: Option<u32>,
}

impl Files {
    pub fn selection(&self) -> Selection {
        Selection {
            hidden: self.hidden,
            ignore: self.ignore.clone(),
            ignore_rules_path: self.ignore_rules_path.clone(),
            dereference_symlinks: self.dereference_symlinks,
        }
    }
}

/// How files become blocks. These options determine the CID.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Shape {
    /// Defaults for the following options, with which other programs compute the same CIDs (IPIP-499): unixfs-v0-2015
    /// or unixfs-v1-2025 [default: unixfs-v0-2015]
    #[arg(long)]
    pub profile: Option<String>,
    /// DAG layout: balanced or trickle
    #[arg(long, default_value = "balanced")]
    pub layout: String,
    /// The same as --layout trickle
    #[arg(long, hide = true, conflicts_with = "layout")]
    pub trickle: bool,
    /// Chunking algorithm: size-N, rabin, rabin-AVERAGE, rabin-MIN-AVERAGE-MAX, buzhash [default: size-262144]
    #[arg(long, value_name = "CHUNKER")]
    pub chunker: Option<String>,
    /// Store file data in raw blocks; the default for CID version 1, unless you write --raw-leaves=false
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = cli::switch)]
    pub raw_leaves: Option<bool>,
    /// CID version: 0 or 1 [default: 0]
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=1))]
    pub cid_version: Option<u32>,
    /// Hash function; any other than sha2-256 implies CID version 1
    #[arg(long, default_value = "sha2-256")]
    pub hash: String,
    /// Maximum number of children of a block in a file
    #[arg(long, value_name = "N")]
    pub max_file_links: Option<u32>,
    /// Split folders with more entries into several blocks
    #[arg(long, value_name = "N")]
    pub max_directory_links: Option<u32>,
    /// Maximum number of children of a block in a split folder
    #[arg(long, value_name = "N")]
    pub max_hamt_fanout: Option<u32>,
}

/// Parses permissions. As for `ipfs add`, they are octal only with a leading zero.
fn permissions(text: &str) -> Result<u32, String> {
    let parsed = match text.strip_prefix('0') {
        Some(octal) if !octal.is_empty() => u32::from_str_radix(octal.trim_start_matches('o'), 8),
        Some(_) | None => text.parse(),
    };
    parsed.map_err(|_| "must be a number such as 0644".to_owned())
}
