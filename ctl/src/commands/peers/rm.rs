//! `ctl peers rm`: starts the removal of a peer and shows the progress until it is done. The cluster completes the
//! removal even if this command is interrupted.

use std::time::{Duration, Instant};

use pinfold_common::{Code, PeerId};
use pinfold_proto::api::{HeldRequest, RemovePeerRequest, SummaryRequest};
use pinfold_proto::types::departure::Phase;

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::unfinished;
use crate::output;
use crate::peer_names::Members;

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long to retry while the cluster is unavailable, for example during a leader election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);

/// When to remove the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Remove the peer after its pins have been copied to other peers.
    AfterDraining,
    /// Remove the peer at once. Pins whose only copy is on this peer are lost.
    Immediate,
}

pub async fn run(client: &Client, encoding: Encoding, peer: &PeerId, mode: Mode) -> Outcome {
    let mut request = RemovePeerRequest {
        peer_id: peer.to_bytes(),
        force: mode == Mode::Immediate,
        wait_ms: u32::try_from(PROGRESS_INTERVAL.as_millis()).unwrap_or(u32::MAX),
        only_wait: false,
    };
    let label = Members::for_results(client).await.label(peer);
    let ((), mut has_warned) = tokio::join!(warn_of_content_left_behind(client, peer), warn_if_silent(client, peer));
    let mut shown = None;
    let mut last_reply = Instant::now();
    let mut last_error = String::new();
    loop {
        if request.only_wait && !has_warned {
            has_warned = warn_if_silent(client, peer).await;
        }
        let departure = match client.cluster().remove_peer(request.clone()).await {
            Ok(reply) => reply.into_inner().departure.unwrap_or_default(),
            Err(status) => match Failure::from(status) {
                Failure::Api(error) if error.code == Code::Unavailable && last_reply.elapsed() < RETRY_TIMEOUT => {
                    if error.message != last_error {
                        output::note(format_args!("{}; retrying", error.message));
                        last_error = error.message;
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                failure => return Err(failure),
            },
        };
        last_reply = Instant::now();
        // From now on, only wait: repeating the order would override a `ctl peers undrain` in the meantime.
        request.only_wait = true;
        if shown.as_ref() != Some(&departure) {
            output::print_removal(encoding, &label, &departure)?;
        }
        match departure.phase() {
            Phase::Removed => return Ok(()),
            _ if !departure.removing => {
                return Err(Failure::local("removing the peer", "the removal was cancelled in the meantime"));
            }
            Phase::Unspecified | Phase::Draining | Phase::Reallocating | Phase::Drained => shown = Some(departure),
        }
    }
}

/// The removal of a silent peer does not wait for its unpins that need approval. Returns whether it is silent.
async fn warn_if_silent(client: &Client, peer: &PeerId) -> bool {
    let asking = async {
        let request = HeldRequest { peer: peer.to_bytes(), only_count: true };
        client.pins().held(request).await?.into_inner().message().await
    };
    let is_silent = match tokio::time::timeout(VERDICT_TIMEOUT, asking).await {
        Ok(Ok(reply)) => reply.is_some_and(|reply| !reply.error.is_empty()),
        // The removal itself reports a wrong peer, or a lack of permission.
        Ok(Err(_)) => false,
        Err(_) => true,
    };
    if is_silent {
        output::note(format_args!(
            "warning: the peer does not say whether it has content that waits for approval, such as pins that a restore \
             has lost. Such content is not copied, so keep the disks of this peer if you still have them."
        ));
    }
    is_silent
}

/// Only pins move to other peers. The removal does not depend on this check, because the peer may be gone already.
async fn warn_of_content_left_behind(client: &Client, peer: &PeerId) {
    const WARNING: &str = "warning: content without a pin is not copied, and stays only on the disk of this peer.";
    let mut only_copies = 0;
    let listing = unfinished::list(client, |upload| {
        only_copies += usize::from(matches!(&upload.copies[..], [copy] if copy.peer_id == peer.to_bytes()));
        Ok(())
    });
    let _ = tokio::time::timeout(VERDICT_TIMEOUT, listing).await;
    if only_copies > 0 {
        let uploads = output::count(only_copies, "upload");
        output::note(format_args!("{WARNING} It has the only copy of {uploads}; see `ctl uploads ls`."));
    }

    let asked = tokio::time::timeout(VERDICT_TIMEOUT, client.cluster().summary(SummaryRequest {})).await;
    let Ok(Ok(summary)) = asked else { return };
    let findings = summary.into_inner().verdict.unwrap_or_default().findings;
    for finding in findings.iter().filter(|finding| finding.peer_id == peer.to_bytes()) {
        match finding.kind.as_str() {
            // While a member has 0.5.0, most such content is not listed.
            "unpinned" if only_copies == 0 => output::note(format_args!("{WARNING} {}", finding.what)),
            "approval" | "inherited" => output::note(format_args!("{WARNING} {} {}", finding.what, finding.action)),
            _ => {}
        }
    }
}
