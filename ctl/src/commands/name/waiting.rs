//! Waits until a name has moved, and prints where it points.

use std::time::{Duration, Instant};

use pinfold_common::model::names::{has_moved, text};
use pinfold_common::model::phrases::count;
use pinfold_common::model::status::{TrackerStatus, explanation};
use pinfold_common::{Code, Error};
use pinfold_proto::api::{NameRequest, PeerStatus, StatusRequest};
use pinfold_proto::types::{Name, NameVersion, Reason};

use crate::cli::{self, Encoding};
use crate::client::{Client, Failure, Outcome};
use crate::commands::gateway;
use crate::{output, progress};

/// The same as for `--wait`.
const EXIT_TIMED_OUT: u8 = 62;
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// A name moves within this time after its version has enough complete copies.
const MOVE_TIME: Duration = Duration::from_secs(15);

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
        super::show::warn(&name.warnings);
        let awaited = name.pending.clone();
        if !self.no_wait
            && let Some(awaited) = &awaited
        {
            let warnings = name.warnings.clone();
            let before = name.versions.clone();
            name = Name { warnings, ..self.until_moved(client, encoding, name, awaited).await? };
            let is_kept =
                |old: &NameVersion| name.versions.iter().any(|version| version.kept && version.cid == old.cid);
            for old in before.iter().filter(|old| old.kept && !is_kept(old) && encoding == Encoding::Text) {
                let kept = count(name.keep, "version");
                output::note(format_args!("version {} is unpinned, because {} keeps {kept}", old.number, name.name));
            }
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

    /// Polls the name until it has moved to `awaited`. Explains the first failure of a peer.
    pub async fn until_moved(
        &self,
        client: &Client,
        encoding: Encoding,
        mut name: Name,
        awaited: &NameVersion,
    ) -> Outcome<Name> {
        let started = Instant::now();
        let bar = progress::items(encoding, "complete copies");
        let mut is_explained = false;
        let mut all_complete_since: Option<Instant> = None;
        while !has_moved(&name, awaited).map_err(Failure::Api)? {
            if !self.wait_timeout.is_zero() && started.elapsed() >= self.wait_timeout {
                let message = "timed out: the version stays pending, and the name moves when it is complete";
                bar.suspend(|| output::note(message));
                return Err(Failure::Exit(EXIT_TIMED_OUT));
            }
            let pause = (started.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE);
            tokio::time::sleep(pause).await;
            name = client.names().get(NameRequest { name: name.name }).await?.into_inner();
            if started.elapsed() <= MAX_PAUSE {
                continue;
            }

            let peers = statuses(client, &awaited.cid).await;
            self.check_hope(&peers).inspect_err(|_| bar.finish_and_clear())?;
            let (complete, problem) = copies(&peers);
            bar.set_position(complete);
            let holders = peers.len() - with_status(&peers, TrackerStatus::Remote).count();
            all_complete_since =
                (complete > 0 && complete == holders as u64).then(|| all_complete_since.unwrap_or_else(Instant::now));
            let lacks_peers = all_complete_since.is_some_and(|since| since.elapsed() > MOVE_TIME);
            let problem =
                problem.or_else(|| lacks_peers.then(|| "The version needs more peers than it has.".to_owned()));
            if !is_explained && let Some(problem) = problem {
                is_explained = true;
                let cid = text::cid(&awaited.cid);
                bar.suspend(|| output::note(format_args!("{problem} Still waiting; see `ctl pin explain {cid}`")));
            }
        }
        bar.finish_and_clear();
        Ok(name)
    }

    /// Fails if the version will not become complete by itself. A user who has set a time waits for a source until then.
    fn check_hope(&self, peers: &[PeerStatus]) -> Outcome {
        let mut failed = with_status(peers, TrackerStatus::PinError);
        if let Some(peer) = failed.clone().find(|peer| peer.reason() == Reason::OverQuota) {
            let why = format!("{}; the version stays pending until it fits, or another one replaces it", peer.error);
            return Err(Failure::Api(Error::new(Code::OverQuota, why)));
        }

        let holders = peers.len() - with_status(peers, TrackerStatus::Remote).count();
        let complete = with_status(peers, TrackerStatus::Pinned).count();
        let has_no_source = failed.clone().filter(|peer| peer.reason() == Reason::NoProviders).count() == holders;
        let have_given_up = failed.clone().filter(|peer| peer.next_try.is_none()).count() + complete == holders;
        match failed.next() {
            Some(peer) if self.wait_timeout.is_zero() && (has_no_source || have_given_up) => {
                Err(Failure::Api(Error::rejected(format!(
                    "{} cannot get the content: {}. The version stays pending, and the name moves if it becomes \
                     complete. `ctl name rollback` cancels it, or `ctl name rm` if it is the first",
                    peer.peername, peer.error
                ))))
            }
            Some(_) | None => Ok(()),
        }
    }
}

async fn statuses(client: &Client, cid: &[u8]) -> Vec<PeerStatus> {
    let request = StatusRequest { cid: cid.to_vec(), local: false, former_holders: false };
    client.pins().status(request).await.map(|info| info.into_inner().peers).unwrap_or_default()
}

fn with_status(peers: &[PeerStatus], wanted: TrackerStatus) -> impl Iterator<Item = &PeerStatus> + Clone {
    peers.iter().filter(move |peer| TrackerStatus::from_proto(peer.status) == wanted)
}

/// Returns the number of complete copies, and why a peer has failed.
fn copies(peers: &[PeerStatus]) -> (u64, Option<String>) {
    let with = |wanted| with_status(peers, wanted);
    let failed = with(TrackerStatus::PinError).chain(with(TrackerStatus::ClusterError)).next();
    let problem = failed.map(|peer| {
        let why = explanation(TrackerStatus::from_proto(peer.status), peer.reason(), peer.next_try.is_some());
        format!("{}: {why}", peer.peername)
    });
    (with(TrackerStatus::Pinned).count() as u64, problem)
}
