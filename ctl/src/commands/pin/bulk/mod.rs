//! Changes many pins: sends requests in batches, shows the progress, and lists the pins that failed. The memory use
//! does not depend on the number of pins.

mod cid_file;
mod pending;
mod selection;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream;
use indicatif::ProgressBar;
use pinfold_common::model::pin::PinRequest;
use pinfold_common::model::privacy;
use pinfold_common::{Code, ids};
use pinfold_proto::api::pin_many_reply::result::Result as Pinned;
use pinfold_proto::{api, types};
use serde_json::json;

use super::{is_kept, request_key};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output::{self, number_text};
use crate::progress;

pub use cid_file::CidFile;
pub use pending::{Failures, complete_pins};
pub use selection::{Chosen, Selection};

/// Number of pins in one request. The request stays below the size limit even if all pins have the largest possible
/// name and metadata.
pub const BATCH_PINS: usize = 250;
const PARALLEL_STEPS: usize = 16;
const MAX_PRIVACY_NOTES: usize = 20;
/// How long a request is repeated while the cluster is unavailable, for example during the election of a leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Whether the command changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Run {
    Real,
    /// Only shows what would change.
    Dry,
}

impl Run {
    pub fn of(is_dry: bool) -> Run {
        if is_dry { Run::Dry } else { Run::Real }
    }
}

/// How pins are removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Unpinning {
    pub purge: bool,
    /// Whether the pin objects of a chosen owner go too.
    pub with_objects: bool,
}

/// A change that needs one request for each pin.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step<'a> {
    Unpin(Unpinning),
    Restore { force: bool, give_back: &'a [String] },
}

impl Step<'_> {
    async fn send(
        self,
        client: &Client,
        chosen: &Chosen,
        request_key: Vec<u8>,
    ) -> Result<tonic::Response<api::PinnedItem>, tonic::Status> {
        let cid = chosen.pin.cid.clone();
        match (self, chosen.owner.clone()) {
            (Step::Unpin(Unpinning { purge, .. }), None) => {
                client.pins().unpin(api::UnpinRequest { cid, request_key, purge }).await
            }
            (Step::Unpin(Unpinning { purge, with_objects }), Some(owner)) => {
                client.pins().unpin_for(api::UnpinForRequest { cid, owner, request_key, purge, with_objects }).await
            }
            (Step::Restore { force, give_back }, owner) => {
                client.pins().restore(api::RestoreRequest { cid, force, owner, give_back: give_back.to_vec() }).await
            }
        }
    }
}

pub struct Bulk<'a> {
    client: &'a Client,
    encoding: Encoding,
    run: Run,
    /// What the command does, as a past participle such as "pinned".
    action: &'static str,
    bar: ProgressBar,
    queue: Vec<api::PinRequest>,
    /// The accepted pins whose content [`wait`](Bulk::wait) waits for. `None` if there is no need to wait.
    accepted: Option<CidFile>,
    succeeded: u64,
    /// Pins that were not removed, because other users still need them.
    kept: u64,
    failed: u64,
    /// Pins that the cluster has accepted, but whose content it could not fetch.
    missing: u64,
    /// Pins whose request has no result yet.
    pending: u64,
    /// What the cluster has said about the privacy of the pins.
    privacy_notes: BTreeSet<String>,
}

impl<'a> Bulk<'a> {
    pub fn new(client: &'a Client, encoding: Encoding, run: Run, action: &'static str) -> Bulk<'a> {
        let bar = progress::pins(encoding, None);
        Bulk {
            client,
            encoding,
            run,
            action,
            bar,
            queue: Vec::new(),
            accepted: None,
            succeeded: 0,
            kept: 0,
            failed: 0,
            missing: 0,
            pending: 0,
            privacy_notes: BTreeSet::new(),
        }
    }

    /// Records the pins that are added from now on, so that [`wait`](Bulk::wait) waits for their content.
    pub fn track_content(&mut self) -> Outcome {
        self.accepted = Some(CidFile::new()?);
        Ok(())
    }

    /// Waits until the cluster is no longer fetching the content of the tracked pins, or until `timeout` has passed. A
    /// `timeout` of zero means no limit. Then prints the pins whose content is missing.
    pub async fn wait(&mut self, timeout: Duration, failures: Failures) -> Outcome {
        let Some(accepted) = self.accepted.take() else { return Ok(()) };
        // Waiting has its own progress bar.
        self.bar.finish_and_clear();
        let client = self.client;
        let missing = pending::wait(accepted, client, self.encoding, timeout, failures).await?;
        pending::report(missing, client, self).await
    }

    /// Queues a request, and sends the queue if it is full.
    pub async fn pin(&mut self, request: api::PinRequest) -> Outcome {
        let cid = ids::cid_from_bytes(&request.cid)?.to_string();
        if self.run == Run::Dry {
            return self.preview(&cid, request.name.as_deref().unwrap_or_default());
        }
        // Validate the request here, because one invalid request makes the whole batch fail.
        if let Err(error) = PinRequest::try_from(request.clone()) {
            return self.refuse(&cid, &error.message);
        }
        self.queue.push(request);
        if self.queue.len() < BATCH_PINS { Ok(()) } else { self.flush().await }
    }

    /// Pins the content at a path at once.
    pub async fn pin_path(&mut self, path: String, request: api::PinRequest) -> Outcome {
        if self.run == Run::Dry {
            return self.preview(&path, request.name.as_deref().unwrap_or_default());
        }
        // Of two requests for the same content, the later one counts.
        self.flush().await?;
        let call = api::PinPathRequest { path, request: Some(request), request_key: request_key() };
        let send = || {
            let mut pins = self.client.pins();
            let call = call.clone();
            async move { pins.pin_path(call).await }
        };
        match retrying(send).await {
            Ok(reply) => {
                let cid = reply.into_inner().pin.unwrap_or_default().cid;
                self.accept(&cid)?;
                let request = api::PinRequest { cid, ..call.request.unwrap_or_default() };
                self.wait_for_privacy(&[request]).await
            }
            Err(Failure::Api(error)) => self.refuse(&call.path, &error.message),
            Err(failure) => Err(failure),
        }
    }

    /// Counts a pin that the cluster has accepted.
    fn accept(&mut self, cid: &[u8]) -> Outcome {
        self.succeeded += 1;
        if let Some(accepted) = &mut self.accepted {
            accepted.add(cid)?;
        }
        Ok(())
    }

    /// Shows what the command is doing between two requests.
    pub fn set_activity(&self, activity: String) {
        self.bar.set_message(activity);
    }

    /// Sends the queued requests.
    pub async fn flush(&mut self) -> Outcome {
        let requests = std::mem::take(&mut self.queue);
        if requests.is_empty() {
            return Ok(());
        }
        self.pending = requests.len() as u64;
        let call = api::PinManyRequest { requests, request_key: request_key() };
        let send = || {
            let mut pins = self.client.pins();
            let call = call.clone();
            async move { pins.pin_many(call).await }
        };
        let results = retrying(send).await?.into_inner().results;
        let mut results = results.into_iter();
        self.pending = 0;
        for request in &call.requests {
            match results.next().and_then(|result| result.result) {
                Some(Pinned::Pin(_)) => self.accept(&request.cid)?,
                Some(Pinned::Failure(failure)) => {
                    self.refuse(&ids::cid_from_bytes(&request.cid)?.to_string(), &failure.message)?;
                }
                None => return Err(Failure::local("reading the answer", "the result of a pin is missing")),
            }
        }
        self.show_progress();
        self.wait_for_privacy(&call.requests).await
    }

    /// Waits until the peers obey those requests that state their privacy.
    async fn wait_for_privacy(&mut self, requests: &[api::PinRequest]) -> Outcome {
        let stating = requests.iter().filter(|request| request.private.is_some());
        let cids: Vec<_> = stating.map(|request| ids::cid_from_bytes(&request.cid)).collect::<Result<_, _>>()?;
        if cids.is_empty() {
            return Ok(());
        }

        let report = self.client.wait_for_privacy(&cids).await?;
        let room = MAX_PRIVACY_NOTES.saturating_sub(self.privacy_notes.len());
        self.privacy_notes.extend(privacy::sentences(&report).into_iter().rev().take(room));
        Ok(())
    }

    /// Unpins at once.
    pub async fn unpin(&mut self, pins: Vec<Chosen>, how: Unpinning) -> Outcome {
        self.change_each(pins, Step::Unpin(how)).await
    }

    /// Restores removed pins at once.
    pub async fn restore(&mut self, pins: Vec<Chosen>, force: bool, give_back: &[String]) -> Outcome {
        self.change_each(pins, Step::Restore { force, give_back }).await
    }

    async fn change_each(&mut self, pins: Vec<Chosen>, step: Step<'_>) -> Outcome {
        if self.run == Run::Dry {
            let name = |pin: &types::Pin| pin.options.as_ref().map(|options| options.name.clone()).unwrap_or_default();
            return pins.iter().try_for_each(|Chosen { pin, .. }| {
                self.preview(&ids::cid_from_bytes(&pin.cid)?.to_string(), &name(pin))
            });
        }
        self.pending = pins.len() as u64;
        let client = self.client;
        let is_unpin = matches!(step, Step::Unpin(_));
        let mut results = stream::iter(pins)
            .map(|chosen| async move {
                let request_key = request_key();
                let result = retrying(|| step.send(client, &chosen, request_key.clone())).await;
                (chosen, result)
            })
            .buffer_unordered(PARALLEL_STEPS);
        while let Some((Chosen { pin, owner }, result)) = results.next().await {
            match result {
                Ok(reply) if is_unpin && owner.is_none() && is_kept(reply.get_ref()) => self.kept += 1,
                Ok(reply) => {
                    let warning = &reply.get_ref().warning;
                    if !warning.is_empty() {
                        let cid = ids::cid_from_bytes(&pin.cid)?;
                        self.bar.suspend(|| output::note(format_args!("{cid}: {warning}")));
                    }
                    self.accept(&pin.cid)?;
                }
                // The pin was already removed by somebody else.
                Err(Failure::Api(error)) if error.code == Code::NotFound && is_unpin => self.succeeded += 1,
                Err(Failure::Api(error)) => {
                    self.refuse(&ids::cid_from_bytes(&pin.cid)?.to_string(), &error.message)?;
                }
                Err(failure) => return Err(failure),
            }
            self.pending -= 1;
            self.show_progress();
        }
        Ok(())
    }

    fn show_progress(&self) {
        self.bar.set_position(self.succeeded + self.kept + self.failed);
    }

    /// Prints a pin that could not be changed.
    pub fn refuse(&mut self, cid: &str, error: &str) -> Outcome {
        self.failed += 1;
        self.print_error(cid, error)
    }

    /// Prints a pin whose content could not be fetched.
    fn lose(&mut self, cid: &str, error: &str) -> Outcome {
        self.missing += 1;
        self.print_error(cid, error)
    }

    fn print_error(&self, cid: &str, error: &str) -> Outcome {
        let printed = self.bar.suspend(|| match self.encoding {
            Encoding::Json => output::print_json(&json!({"cid": cid, "error": error})),
            Encoding::Text => {
                output::print(&format!("{} | ERROR: {}\n", output::one_line(cid), output::one_line(error)))
            }
        });
        match printed {
            // Nobody reads the output any more. Continue nevertheless, because the other pins must be changed too.
            Err(Failure::Exit(_)) => Ok(()),
            printed => printed,
        }
    }

    /// Prints a pin that would be changed.
    fn preview(&mut self, cid: &str, name: &str) -> Outcome {
        self.succeeded += 1;
        self.bar.suspend(|| match self.encoding {
            Encoding::Json => output::print_json(&json!({"cid": cid, "name": name})),
            Encoding::Text => output::print(&format!("{cid} | {}\n", output::one_line(name))),
        })
    }

    /// Prints a summary, even if `work` has ended with an error. If any pin has failed, returns the exit code for
    /// errors of the cluster.
    pub fn finish(self, work: Outcome) -> Outcome {
        self.bar.finish_and_clear();
        let has_begun = self.succeeded + self.kept + self.failed + self.pending > 0;
        match &work {
            Err(Failure::Exit(_)) => return work,
            Err(_) if !has_begun => return work,
            Ok(()) | Err(_) => {}
        }
        self.privacy_notes.iter().for_each(output::note);
        output::note(self.summary(&work));
        work?;
        if self.failed + self.missing > 0 { Err(Failure::Exit(2)) } else { Ok(()) }
    }

    fn summary(&self, work: &Outcome) -> String {
        let mut summary = match self.run {
            Run::Dry => {
                format!("{} would be {}; nothing was changed", output::count(self.succeeded, "pin"), self.action)
            }
            Run::Real => format!("{} {}", output::count(self.succeeded, "pin"), self.action),
        };
        if self.kept > 0 {
            summary.push_str(&format!("; {} kept for other users", number_text(self.kept)));
        }
        if self.failed > 0 {
            summary.push_str(&format!("; {} failed", number_text(self.failed)));
        }
        if self.missing > 0 {
            summary.push_str(&format!("; the content of {} is missing", number_text(self.missing)));
        }
        if self.pending > 0 {
            summary.push_str(&format!("; the result of {} is unknown", number_text(self.pending)));
        }
        if work.is_err() {
            summary.push_str(". An error has stopped the command. To continue, run it again");
        }
        summary
    }
}

/// Repeats a request while the cluster is unavailable. The request must be safe to repeat.
pub async fn retrying<T, F>(mut send: impl FnMut() -> F) -> Outcome<T>
where
    F: Future<Output = Result<T, tonic::Status>>,
{
    let started = Instant::now();
    loop {
        let failure = match send().await {
            Ok(reply) => return Ok(reply),
            Err(status) => Failure::from(status),
        };
        if !failure.is_temporary() || started.elapsed() >= RETRY_TIMEOUT {
            return Err(failure);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
