//! Uploads content as blocks, and continues by itself after an outage of the line or a restart of the peer.

use std::sync::Arc;
use std::time::Duration;

use pinfold_base::backoff::Backoff;
use pinfold_base::size::size_text;
use pinfold_base::{Code, Error};
use pinfold_proto::api;
use pinfold_proto::phrases::HTTP2_FOR_PROXIES;
use tokio::time::{Instant, sleep};

use super::attempt::{Attempt, Ended, Uploaded};
use super::backlog::Backlog;
use super::content::{Content, Reading};
use super::folders::LeftOut;
use super::steps::Steps;
use super::tally::Tally;
use crate::connection::Client;
use crate::failure::{Failure, Outcome};
use crate::progress::Activity;
use crate::transport::PROXY_LIMITS;

/// Time without progress after which an upload fails.
const PATIENCE: Duration = Duration::from_secs(60);
const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// From this size on, a user should know that an upload cannot be continued.
const LARGE_BYTES: u64 = 64 * 1024 * 1024;

pub enum Source<'a> {
    Files(Arc<Content>, Reading),
    /// Blocks that can be read only once.
    Blocks(Steps<'a>),
}

pub struct Sending {
    pub start: api::UploadStart,
    /// Whether the content may be incomplete, so that the peers must be able to check it.
    pub needs_check: bool,
}

/// What an upload has done.
#[derive(Default)]
pub struct Summary {
    /// `None` if the peer has built the blocks.
    pub sizes: Option<Sizes>,
    pub left_out: LeftOut,
}

pub struct Sizes {
    pub sent_bytes: u64,
    pub present_bytes: u64,
}

impl Summary {
    /// One line for the user. `None` if there is nothing to say.
    pub fn text(&self) -> Option<String> {
        let mut parts = Vec::new();
        if let Some(Sizes { sent_bytes, present_bytes }) = self.sizes {
            parts.push(format!("sent {}", size_text(sent_bytes)));
            parts.extend((present_bytes > 0).then(|| format!("{} were there already", size_text(present_bytes))));
        }
        parts.extend(self.left_out.text());
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}

impl Sending {
    /// Returns `None` if the peer cannot take this upload as blocks. Then nothing has been shown, and only content on a
    /// disk may have been read. `client` is replaced if its connection fails.
    pub async fn run(
        &self,
        client: &mut Client,
        source: Source<'_>,
        tally: &mut Tally<'_>,
    ) -> Outcome<Option<(Uploaded, Summary)>> {
        if !client.has_http2() {
            if self.start.options.as_ref().is_some_and(|options| options.expected_bytes >= LARGE_BYTES) {
                tally.progress.warn(&format!(
                    "without HTTP/2 in the proxy, all content is sent, and an interrupted upload starts again; \
                     {HTTP2_FOR_PROXIES}"
                ));
            }
            return Ok(None);
        }
        let (steps, rereadable, mut reading) = match source {
            Source::Files(content, reading) => {
                (content.steps(reading), Some(content).filter(|content| content.can_be_read_again()), reading)
            }
            Source::Blocks(steps) => (steps, None, Reading::All),
        };
        let mut backlog = Backlog::new(steps);
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        let mut can_continue = None;
        let mut may_be_pinned = false;
        let mut has_begun_again = false;
        // Whether an earlier attempt is charged too. It may have had other content, or blocks that never arrived.
        let mut has_leftovers = false;
        let mut refusal = None;
        loop {
            let mut attempt = Attempt::new(&self.start, &mut backlog, tally);
            attempt.needs_check = self.needs_check;
            attempt.skips_files = rereadable.is_some() && reading == Reading::Changed;
            let ended = attempt.run(client).await;
            has_leftovers |= attempt.started.as_ref().is_some_and(|started| started.is_continued);
            can_continue = attempt.started.map(|started| started.can_continue).or(can_continue);
            may_be_pinned |= attempt.has_sent_end;
            let heard_at = attempt.heard_at;

            match (ended, &rereadable) {
                (Ok(Ended::Done(uploaded)), _) => return Ok(Some((uploaded, finish(backlog, tally)?))),
                (Ok(Ended::Unsupported), _) if can_continue.is_none() => return Ok(None),
                (Ok(Ended::WithoutRoots), _) => return Ok(None),
                (Ok(Ended::Incomplete(_)), _) if self.needs_check => return Ok(None),
                (Ok(Ended::NeedsAllFiles | Ended::Incomplete(_)), Some(content)) if reading == Reading::Changed => {
                    reading = Reading::All;
                    backlog = Backlog::new(content.steps(reading));
                    tally.begin_again();
                }
                (Ok(Ended::Incomplete(error)), _) if has_begun_again => return Err(Failure::Api(error)),
                (Ok(ended @ (Ended::NeedsBeginning | Ended::Incomplete(_))), Some(content)) => {
                    has_begun_again = matches!(ended, Ended::Incomplete(_));
                    backlog = Backlog::new(content.steps(reading));
                }
                (Ok(_), _) => {
                    let lost =
                        "the peers have lost a part of the upload; nothing is pinned yet, so run the command again";
                    let advice = "an earlier attempt counted too, and has been given up; run the command again";
                    return Err(match refusal {
                        Some(refusal) => with_advice(Failure::Api(refusal), advice.to_owned()),
                        None => Failure::Api(Error::unavailable(lost)),
                    });
                }
                // The peers have discarded the upload with its leftovers.
                (Err(Failure::Api(error)), _)
                    if error.code == Code::OverQuota && has_leftovers && refusal.is_none() =>
                {
                    refusal = Some(error)
                }
                (Err(failure), _) if can_continue.is_none() || !may_pass(&failure) => return Err(failure),
                (Err(failure), _) => {
                    let deadline = *tally.failing_since.get_or_insert(heard_at) + PATIENCE;
                    tally.progress.set_activity(Activity::Interrupted);
                    if !reconnect(client, &mut backoff, deadline).await {
                        let failure = with_advice(failure, advice(may_be_pinned, can_continue == Some(true)));
                        let may_be_limit = client.has_proxy() && !matches!(failure, Failure::Api(_));
                        return Err(if may_be_limit { with_advice(failure, PROXY_LIMITS.to_owned()) } else { failure });
                    }
                }
            }
        }
    }
}

fn finish(backlog: Backlog<'_>, tally: &mut Tally<'_>) -> Outcome<Summary> {
    let built = backlog.built.unwrap_or_default();
    tally.show(built.last)?;
    if let Some(Err(problem)) = built.recorder.map(|recorder| recorder.save(tally.read_bytes)) {
        tally.progress.warn(&problem.to_string());
    }
    let sizes = Sizes { sent_bytes: tally.sent_bytes, present_bytes: tally.present_bytes + built.unread_bytes };
    Ok(Summary { sizes: Some(sizes), left_out: built.left_out })
}

/// Peers count as too few while one of them restarts.
fn may_pass(failure: &Failure) -> bool {
    failure.is_temporary() || matches!(failure, Failure::Api(error) if error.code == Code::NotEnoughPeers)
}

/// Returns false if the deadline passes first.
async fn reconnect(client: &mut Client, backoff: &mut Backoff, deadline: Instant) -> bool {
    while Instant::now() < deadline {
        sleep(backoff.pause()).await;
        if let Ok(connected) = client.reconnect().await {
            *client = connected;
            return true;
        }
    }
    false
}

fn advice(may_be_pinned: bool, can_continue: bool) -> String {
    let state = if may_be_pinned { "the content may or may not be pinned" } else { "nothing is pinned yet" };
    let effect = if can_continue { " within 24 hours, and it continues with what is missing" } else { "" };
    format!("no progress for {PATIENCE:?}; {state}; run the same command again{effect}")
}

fn with_advice(failure: Failure, advice: String) -> Failure {
    let extended = |error: Error| Error::new(error.code, format!("{}; {advice}", error.message));
    match failure {
        Failure::Network(why) => Failure::Network(format!("{why}; {advice}")),
        Failure::Broken(error) => Failure::Broken(extended(error)),
        Failure::Api(error) => Failure::Api(extended(error)),
        other @ (Failure::Local { .. } | Failure::WaitTimedOut | Failure::Exit(_)) => other,
    }
}
