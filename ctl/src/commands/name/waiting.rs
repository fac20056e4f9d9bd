//! Waits until a name has moved, and prints where it points.

use std::time::{Duration, Instant};

use pinfold_common::names::{has_moved, text};
use pinfold_common::status::{TrackerStatus, explanation};
use pinfold_proto::api::{NameRequest, StatusRequest};
use pinfold_proto::types::Name;

use crate::cli::{self, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::commands::gateway;
use crate::{output, progress};

/// The same as for `--wait`.
const EXIT_TIMED_OUT: u8 = 62;
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Args)]
pub struct Waiting {
    /// Return at once. The name still moves only when the version is complete
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait for the name to move; 0 for no limit
    #[arg(long, value_parser = cli::duration, default_value = "0s", value_name = "DURATION")]
    pub wait_timeout: Duration,
}

impl Waiting {
    pub async fn report(&self, client: &Client, encoding: Encoding, mut name: Name) -> Outcome {
        let awaited = name.pending.clone();
        let started = Instant::now();
        if let Some(awaited) = awaited.as_ref().filter(|_| !self.no_wait) {
            let bar = progress::items(encoding, "complete copies");
            let mut is_explained = false;
            while !has_moved(&name, awaited).map_err(Failure::Api)? {
                if !self.wait_timeout.is_zero() && started.elapsed() >= self.wait_timeout {
                    bar.suspend(|| {
                        output::note("timed out: the version stays pending, and the name moves when it is complete")
                    });
                    return Err(Failure::Exit(EXIT_TIMED_OUT));
                }
                tokio::time::sleep((started.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE)).await;
                name = client.names().get(NameRequest { name: name.name }).await?.into_inner();
                if started.elapsed() > MAX_PAUSE {
                    let (complete, problem) = copies(client, &awaited.cid).await;
                    bar.set_position(complete);
                    if let Some(problem) = problem.filter(|_| !std::mem::replace(&mut is_explained, true)) {
                        bar.suspend(|| {
                            output::note(format_args!(
                                "{problem} Still waiting; see `ctl pin explain {}`",
                                text::cid(&awaited.cid)
                            ))
                        });
                    }
                }
            }
            bar.finish_and_clear();
        }
        if encoding == Encoding::Json {
            return output::print_json(&text::to_json(&name));
        }
        let Some(version) = awaited.as_ref().or(name.versions.first()) else { return Ok(()) };
        let state = if self.no_wait && awaited.is_some() { "will point" } else { "points" };
        output::print(&format!("{} {state} to {} (version {})\n", name.name, text::cid(&version.cid), version.number))?;
        if let Some(url) = gateway::url(client).await.and_then(|gateway| text::url(&name, &gateway)) {
            output::note(format_args!("open it at {url}"));
        }
        Ok(())
    }
}

/// Returns the number of complete copies, and why a peer has failed.
async fn copies(client: &Client, cid: &[u8]) -> (u64, Option<String>) {
    let request = StatusRequest { cid: cid.to_vec(), local: false, former_holders: false };
    let peers = client.pins().status(request).await.map(|info| info.into_inner().peers).unwrap_or_default();
    let with =
        |wanted: TrackerStatus| peers.iter().filter(move |peer| TrackerStatus::from_proto(peer.status) == wanted);
    let failed = with(TrackerStatus::PinError).chain(with(TrackerStatus::ClusterError)).next();
    let problem = failed.map(|peer| {
        format!(
            "{}: {}",
            peer.peername,
            explanation(TrackerStatus::from_proto(peer.status), peer.reason(), peer.next_try.is_some())
        )
    });
    (with(TrackerStatus::Pinned).count() as u64, problem)
}
