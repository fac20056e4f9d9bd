//! The commands `ctl health …`.

pub mod alerts;
pub mod graph;
pub mod metrics;
pub mod ready;
pub mod summary;
mod verdict;
pub mod without;

use crate::commands::health::graph::HealthGraph;

#[derive(Clone, Debug, clap::Args)]
pub struct HealthPage {
    /// Exit with 1 if something needs attention
    #[arg(long)]
    pub check: bool,
    /// Say what would happen if these peers, machines or zones stopped now, and exit with 1 unless that is safe. For one
    /// disk, write PEER:FOLDER
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "check")]
    pub without: Vec<String>,
    /// If no subcommand is given, `ctl health` prints a summary.
    #[command(subcommand)]
    pub command: Option<Health>,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Health {
    /// Show whether each service of the contacted peer is ready. On the machine of the peer, this needs no credentials
    Ready,
    /// List the names of all metrics, or show the latest values of one metric
    Metrics {
        /// Metric to show. If omitted, the names of all metrics are listed
        name: Option<String>,
    },
    /// List alerts about the peers, newest first, including resolved ones
    Alerts {
        /// Post a test message from the contacted peer to the webhook in `monitor.notify_url`
        #[arg(long)]
        test: bool,
    },
    /// Print the connections between peers and IPFS nodes as a Graphviz graph
    Graph(HealthGraph),
}
