//! The arguments of `ctl migrate`.

use std::path::PathBuf;

use pinfold_common::time::Timestamp;

#[derive(Clone, Debug, clap::Args)]
pub struct Migrate {
    /// Folder of the IPFS Cluster peer, whose files stay unchanged [default: the folder of --config]
    #[arg(long, value_name = "FOLDER")]
    pub from: Option<PathBuf>,
    /// Show what the migration would change, without changing anything
    #[arg(long, conflicts_with = "undo")]
    pub dry_run: bool,
    /// Join the cluster of a peer that has already been migrated: /ip4/…/tcp/9096/p2p/<peer ID>
    #[arg(long, value_name = "ADDRESS")]
    pub join: Option<String>,
    /// File that contains the output of `ipfs-cluster-service state export`. Required if that program is not installed
    /// here
    #[arg(long, value_name = "FILE", conflicts_with = "undo")]
    pub pinset: Option<PathBuf>,
    /// Set a value in service.json, as JSON or plain text, such as cluster.peername=peer1; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", conflicts_with = "undo")]
    pub set: Vec<String>,
    /// Expiry times to ignore, separated by commas. Pins with one of these expiry times then never expire
    #[arg(long, value_name = "TIME,…", value_delimiter = ',', value_parser = Timestamp::parse, conflicts_with = "undo")]
    pub never_expire: Vec<Timestamp>,
    /// Return this peer to IPFS Cluster, with the current pins
    #[arg(long)]
    pub undo: bool,
}
