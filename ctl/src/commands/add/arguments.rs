//! The arguments of `ctl add`.

use std::path::PathBuf;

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
    /// Store the permissions of files and folders; disables raw leaves
    #[arg(long)]
    pub preserve_mode: bool,
    /// Store the modification times of files, folders and symlinks; disables raw leaves
    #[arg(long)]
    pub preserve_mtime: bool,
    /// Include files whose names begin with a dot
    #[arg(short = 'H', long)]
    pub hidden: bool,
    /// Upload only to the contacted peer. The other peers then fetch the content over IPFS
    #[arg(long)]
    pub local: bool,
    /// Store the blocks without pinning them
    #[arg(long)]
    pub no_pin: bool,
    /// Input format: unixfs for files and folders, or car for a CAR file with one root
    #[arg(long, default_value = "unixfs")]
    pub format: String,
    /// DAG layout: balanced or trickle
    #[arg(long, default_value = "balanced")]
    pub layout: String,
    /// Chunking algorithm: size-N, rabin, rabin-AVERAGE, rabin-MIN-AVERAGE-MAX, buzhash
    #[arg(long, default_value = "size-262144", value_name = "CHUNKER")]
    pub chunker: String,
    /// Store file data in raw blocks; the default for CID version 1
    #[arg(long)]
    pub raw_leaves: bool,
    /// CID version: 0 or 1
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1))]
    pub cid_version: u32,
    /// Hash function; any other than sha2-256 implies CID version 1
    #[arg(long, default_value = "sha2-256")]
    pub hash: String,
    #[command(flatten)]
    pub options: PinOptions,
    #[command(flatten)]
    pub waiting: Wait,
}
