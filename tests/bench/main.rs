//! `make bench`: measures the performance of local clusters and checks it against goals. Baselines such as the speed of
//! the disk are measured in the same run.

mod add;
mod backup;
mod bitswap;
mod clusters;
mod collection;
mod consensus;
mod delay;
mod disk;
mod distance;
mod etcd;
mod expiry;
mod failover;
mod headline;
mod huge_pin;
mod index_cost;
mod large;
mod load;
mod node;
mod objects;
mod outages;
mod pages;
mod pin;
mod proposals;
mod read;
mod report;
mod rest;
mod search;
mod small_files;
mod sqlite;
mod state;
mod status;
mod store;
mod sweep;
mod tenant;
mod users;

use clap::Parser;
use pinfold_tests::machine;
use pinfold_tests::process::stopped;

use report::Report;

/// Measure the performance of Pinfold, or of any running cluster with the REST API of IPFS Cluster
#[derive(Debug, Parser)]
#[command(name = "bench")]
struct Arguments {
    /// Measure the cluster whose REST API is at http://host:port, and start no other clusters; the pins of the
    /// benchmark are removed afterwards
    #[arg(long)]
    api: Option<String>,
    /// IDs of the processes that serve the REST API on one peer; the benchmark also measures their memory
    #[arg(long, value_delimiter = ',', requires = "api")]
    pids: Vec<u32>,
    /// Only measure a cluster with this number of peers: joining, loss of the leader, CPU time and memory when idle
    #[arg(long, value_name = "PEERS", value_parser = clap::value_parser!(u16).range(2..=50))]
    large: Option<u16>,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Number of pins when lists, status queries, memory and restarts are measured
    #[arg(long, default_value_t = 100_000)]
    items: usize,
    /// Size in MiB of the file to add
    #[arg(long, default_value_t = 256)]
    add_mib: usize,
    /// Size in MiB of the file to add and to copy in the comparisons with Kubo and restic
    #[arg(long, default_value_t = 1024)]
    add_kubo_mib: usize,
    /// Number of small files in the benchmarks of the block store, of backups and of collections
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    files: u64,
    /// Number of keys to announce
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Size in MiB of the file to read through the IPFS gateway
    #[arg(long, default_value_t = 1024)]
    read_mib: usize,
    /// Number of pins in the comparison with Kubo
    #[arg(long, default_value_t = 100_000)]
    pin_kubo_items: u64,
    /// Compare the results with those that an earlier run wrote with `--save`
    #[arg(long)]
    baseline: Option<std::path::PathBuf>,
    /// Also check the goals relative to IPFS Cluster, using the results that `--api` and `--save` wrote to this file
    #[arg(long, value_name = "FILE")]
    ipfs_cluster: Option<std::path::PathBuf>,
    /// Only measure the repair after failures: the parts with these names, or all parts
    #[arg(long, num_args = 0.., value_parser = failover::RUNS)]
    failover: Option<Vec<String>>,
    /// Only measure the import, listing and replication of pinsets of these sizes
    #[arg(long, num_args = 1.., value_name = "PINS")]
    state: Vec<u64>,
    /// Only measure the status endpoints, with this number of pins on each of three peers
    #[arg(long, value_name = "PINS", value_parser = clap::value_parser!(u64).range(10_000..))]
    status: Option<u64>,
    /// Only measure searches among this number of pins
    #[arg(long, value_name = "PINS", value_parser = clap::value_parser!(u64).range(1_000..))]
    search: Option<u64>,
    /// Only measure the life of one pin with this number of blocks
    #[arg(long, value_name = "BLOCKS")]
    huge_pin: Option<usize>,
    /// Write the results to this file as JSON
    #[arg(long)]
    save: Option<std::path::PathBuf>,
    /// Draw the comparisons of the default parts, and write them to this file as SVG
    #[arg(long, value_name = "FILE")]
    chart: Option<std::path::PathBuf>,
    /// Run these parts instead of the default ones, which are those from `hard-disk` to `growth`
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Run all parts
    #[arg(long, conflicts_with = "only")]
    all: bool,
    /// Numbers of concurrent clients
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256])]
    clients: Vec<usize>,
    /// Sizes of the clusters
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3])]
    peers: Vec<u16>,
}

impl Arguments {
    fn wants(&self, part: Part) -> bool {
        let is_default = self.only.is_empty() && headline::PARTS.contains(&part);
        self.all || is_default || self.only.contains(&part)
    }
}

/// Parts of the benchmark. `Rest`, `Grpc` and `Batches` measure a cluster of one peer and one of three peers.
/// `Spread` to `Restart` need three peers. All other parts start their own clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Rates and seeks on a model of a hard disk; needs root
    HardDisk,
    /// Separate small uploads, beside Kubo and Garage
    Uploads,
    /// Small edits, beside separate uploads and Kubo's mutable files, and in a name of a million files
    Edits,
    /// The upload, the copy and the first read of a large file, beside Kubo
    LargeFile,
    /// The upload, the copy and the collection of 500,000 small blocks, beside the results of `--baseline`
    SmallBlocks,
    /// Accepted pins, beside IPFS Cluster
    Accepted,
    /// The processor time of three idle peers, beside IPFS Cluster
    Idle,
    /// What is written for a block while the store grows to 2 million of them
    Growth,
    Rest,
    Grpc,
    Batches,
    Spread,
    Lists,
    Add,
    Gap,
    Restart,
    /// Removal of many expired pins, with three peers
    Expiry,
    /// Pinning with and without authentication
    Users,
    /// Pages of the Pinning Service API with a million pin objects
    Objects,
    /// consensus-svc without other services, compared with the disk, SQLite and etcd
    Proposals,
    /// Adding files to embedded nodes and to Kubo, compared with `ipfs add`
    AddKubo,
    /// Pinning on Kubo, compared with `pin/add`
    PinKubo,
    /// Adding many small files to embedded nodes, compared with `ipfs add`
    SmallFiles,
    /// The block store: space, copying, collection, restart and scrubbing, compared with Kubo
    Store,
    /// Reading through the IPFS gateways of an embedded node and of Kubo
    Read,
    /// Fetching from Kubo and serving to it, compared with Kubo fetching from Kubo
    Bitswap,
    /// Announcing to DHT servers, and idle connections; needs Go
    Sweep,
    /// Backups with content and their restore, compared with restic
    Backup,
    /// The first import of a folder and its updates, compared with restic
    Collection,
    /// Peers on slow and distant lines; needs root
    Distance,
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let arguments = Arguments::parse();
    let mut report = match Report::new(arguments.baseline.as_deref(), arguments.ipfs_cluster.as_deref()) {
        Ok(report) => report,
        Err(error) => {
            eprintln!("bench: {error}");
            return std::process::ExitCode::from(2);
        }
    };
    machine::describe();
    let run = async {
        if !arguments.state.is_empty() {
            return state::run(&mut report, &arguments.state).await;
        }
        if let Some(items) = arguments.status {
            return status::run(&mut report, items).await;
        }
        if let Some(items) = arguments.search {
            return search::run(&mut report, items, &arguments).await;
        }
        if let Some(blocks) = arguments.huge_pin {
            return huge_pin::run(&mut report, blocks).await;
        }
        match (&arguments.failover, &arguments.api, arguments.large) {
            (Some(which), _, _) => failover::run(&mut report, which, arguments.items).await,
            (None, Some(api), _) => rest::run(&mut report, api, &arguments).await,
            (None, None, Some(peers)) => large::run(&mut report, peers).await,
            (None, None, None) => {
                headline::run(&mut report, &arguments).await?;
                clusters::run(&mut report, &arguments).await
            }
        }
    };
    let outcome = tokio::select! {
        outcome = run => outcome,
        signal = stopped() => {
            // Kill the processes of the clusters, because they would otherwise continue to run.
            ctl::local::service::kill_all();
            Err(format!("stopped by {signal}").into())
        }
    };
    if let Some(path) = &arguments.save {
        report.save(path);
    }
    if let Err(error) = outcome {
        eprintln!("bench: {error}");
        return std::process::ExitCode::from(2);
    }
    report.finish()
}
