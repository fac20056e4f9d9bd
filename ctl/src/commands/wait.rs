//! The options of `--wait`.

use std::time::Duration;

pub use pinfold_client::wait::Target;
use pinfold_client::wait::{self, Patience};
use pinfold_common::Cid;
use pinfold_proto::api::GlobalPinInfo;

use crate::client::{Client, Outcome};
use crate::{cli, output};

#[derive(Clone, Debug, clap::Args)]
pub struct Wait {
    /// With --wait: number of peers to wait for; 0 for the pin's minimum number of copies, -1 for all peers of the pin
    #[arg(long, visible_alias = "wl", default_value_t = 0, allow_negative_numbers = true, value_name = "N")]
    pub wait_limit: i32,
    /// With --wait: maximum time to wait; 0 for no limit
    #[arg(long, visible_alias = "wt", value_parser = cli::duration, default_value = "0s", value_name = "DURATION")]
    pub wait_timeout: Duration,
}

/// Waits until `target` is reached, and returns the status. `watch` receives every reply, to show the progress.
pub async fn until(
    client: &Client,
    cid: &Cid,
    target: Target,
    wait: &Wait,
    watch: impl FnMut(&GlobalPinInfo),
) -> Outcome<GlobalPinInfo> {
    let patience = Patience {
        peers: wait.wait_limit,
        timeout: Some(wait.wait_timeout).filter(|timeout| !timeout.is_zero()),
        as_ipfs_cluster: output::is_original(),
    };
    wait::until(client, cid, target, patience, watch).await
}
