//! The options `--private` and `--public`, and what the commands say about them.

use std::time::Duration;

use indicatif::ProgressBar;
use pinfold_common::Cid;
use pinfold_common::model::names::pinned;
use pinfold_common::model::privacy::sentences;
use pinfold_proto::api::NameRequest;
use pinfold_proto::api::PrivacyReport;
use pinfold_proto::types::Name;
use tonic::Response;

use crate::client::{Client, Outcome};
use crate::output;

const WAS_PUBLIC: &str = "It was public until now. Whoever has fetched it keeps that copy, and may pass it on.";
/// A wait is announced after this time.
const QUIET_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Default, PartialEq, clap::Args)]
pub struct PrivacyFlags {
    /// Let only users who have logged in read the content
    #[arg(long, conflicts_with = "public")]
    pub private: bool,
    /// Let everybody read the content, even if it was private or would inherit that
    #[arg(long)]
    pub public: bool,
}

impl PrivacyFlags {
    /// The value of the field `private` in a request.
    pub fn stated(self) -> Option<bool> {
        (self.private || self.public).then_some(self.private)
    }

    /// Fails if the cluster would not keep a private request private.
    pub async fn check(self, client: &Client) -> Outcome {
        if self.private { client.require_privacy().await } else { Ok(()) }
    }

    /// Waits until the peers obey, and says who can still read. `is_private` describes the result of the request.
    pub async fn report_on_pin(self, client: &Client, cid: &Cid, is_private: bool, was_public: bool) -> Outcome {
        if is_private || self.stated().is_some() {
            let report = announced(client.wait_for_privacy(&[*cid])).await?;
            self.print(&report, is_private, was_public);
        }
        Ok(())
    }

    /// Empty if the name does not exist, or if no privacy was stated.
    pub async fn name_now(self, client: &Client, name: &str) -> Name {
        if self.stated().is_none() {
            return Name::default();
        }
        client.names().get(NameRequest { name: name.to_owned() }).await.map(Response::into_inner).unwrap_or_default()
    }

    pub async fn report_on_name(self, client: &Client, name: &Name, before: &Name) -> Outcome {
        let has_versions = pinned(before).next().is_some();
        if before.private && !name.private && has_versions {
            output::note(format_args!(
                "All versions that {0} keeps are public now; see `ctl name history {0}`.",
                name.name
            ));
        }
        if name.private || self.stated().is_some() {
            let report = announced(client.wait_for_privacy_of_name(&name.name)).await?;
            self.print(&report, name.private, !before.private && has_versions);
        }
        Ok(())
    }

    fn print(self, report: &PrivacyReport, is_private: bool, was_public: bool) {
        if is_private && self.public {
            output::note("The name becomes public when it moves to this version.");
        } else if is_private && !self.private {
            output::note(
                "This content is private, by default or because an earlier pin is. Only --public changes that.",
            );
        }
        if self.private && was_public {
            output::note(WAS_PUBLIC);
        }
        // The notes say why content is not private.
        let notes = if self.public { Vec::new() } else { report.notes.clone() };
        sentences(&PrivacyReport { notes, ..report.clone() }).iter().for_each(output::note);
    }
}

async fn announced(waiting: impl Future<Output = Outcome<PrivacyReport>>) -> Outcome<PrivacyReport> {
    let mut waiting = std::pin::pin!(waiting);
    if let Ok(report) = tokio::time::timeout(QUIET_TIME, &mut waiting).await {
        return report;
    }
    let spinner = ProgressBar::new_spinner().with_message("the change is recorded; waiting until all peers obey it");
    spinner.enable_steady_tick(Duration::from_millis(200));
    let report = waiting.await;
    spinner.finish_and_clear();
    report
}
