//! `ctl pin ls --removed` and `ctl pin restore`.

use std::collections::HashSet;

use pinfold_common::formats::json::PinSource;
use pinfold_common::ids::cid_from_bytes;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::{Pin, label};
use pinfold_common::time::Timestamp;
use pinfold_proto::api;
use pinfold_proto::types::{Removal, RemovedContent};
use serde_json::json;

use super::bulk::{Bulk, Chosen, Failures, Run};
use super::options::PinResult;
use super::print_result;
use crate::cli::{self, Encoding};

use crate::client::{Client, Outcome};
use crate::commands::wait::Target;
use crate::output::{self, List};
use pinfold_common::model::pin_filter::Condition;

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("many").multiple(true))]
pub struct PinRestore {
    /// CID of the removed pin
    #[arg(required_unless_present = "many", conflicts_with = "many")]
    #[arg(value_parser = crate::cli::cid)]
    pub cid: Option<pinfold_common::Cid>,
    /// Restore the pin of this user; only for administrators [default: your own; for administrators, what was removed
    /// last if the CID is not pinned]
    #[arg(long, value_name = "USER", conflicts_with = "many")]
    pub owner: Option<String>,
    /// Restore all removed pins that match name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN, where *
    /// stands for any text. If this option is repeated, a pin must match every pattern
    #[arg(long, value_name = "FIELD=PATTERN", group = "many")]
    pub filter: Vec<Condition>,
    /// Restore all pins that were removed since this time, such as 2h or 2026-03-01
    #[arg(long, value_name = "TIME", value_parser = cli::start_time, group = "many")]
    pub since: Option<Timestamp>,
    /// Restore all pins that this user has removed
    #[arg(long, value_name = "USER", group = "many")]
    pub by: Option<String>,
    /// List what would be restored, without changing anything
    #[arg(long, requires = "many")]
    pub dry_run: bool,
    /// Restore pins even if their content is gone, so that the peers fetch it from the IPFS network
    #[arg(long)]
    pub force: bool,
    /// Confirm that these users, whose accounts were created anew, are the same people as the owners of the removed pins
    #[arg(long, value_name = "USER,…", value_delimiter = ',')]
    pub give_back: Vec<String>,
    #[command(flatten)]
    pub result: PinResult,
}

fn time_of(removal: &Removal) -> Timestamp {
    removal.time.map(Timestamp::from).unwrap_or_default()
}

/// Passes the pages of removals to `take`, the newest first. `first` is the request for the first one.
async fn for_each_page(
    client: &Client,
    first: api::RemovedRequest,
    mut take: impl AsyncFnMut(api::RemovedReply) -> Outcome,
) -> Outcome {
    let mut request = first;
    loop {
        let page = client.pins().removed(request.clone()).await?.into_inner();
        request.after.clone_from(&page.next);
        take(page).await?;
        if request.after.is_empty() {
            return Ok(());
        }
    }
}

/// Adds to each removal what has become of its content. That is unknown if the request has not asked for it.
fn with_contents(page: &api::RemovedReply) -> impl Iterator<Item = (&Removal, RemovedContent)> {
    page.removals.iter().zip(page.contents().chain(std::iter::repeat(RemovedContent::Unknown)))
}

pub async fn list(client: &Client, encoding: Encoding) -> Outcome {
    let mut list = List::new(encoding, &["CID", "STATE", "NAME", "WHEN", "BY", "CONTENT", "OWNER"]);
    let print_page = async |page: api::RemovedReply| {
        for (removal, content) in with_contents(&page) {
            print(&mut list, encoding, removal, content)?;
        }
        Ok(())
    };
    for_each_page(client, api::RemovedRequest { with_content: true, ..Default::default() }, print_page).await?;
    list.finish()
}

fn print(list: &mut List, encoding: Encoding, removal: &Removal, content: RemovedContent) -> Outcome {
    let pin = removal.pin.clone().unwrap_or_default();
    let label = label(&pin).to_owned();
    let cid = cid_from_bytes(&pin.cid)?.to_string();
    let name = pin.options.unwrap_or_default().name;
    let state = match (removal.purged, removal.expired) {
        (true, _) => "purged",
        (false, true) => "expired",
        (false, false) => "removed",
    };
    let time = time_of(removal).to_string();
    let user = &removal.user;
    let owner = payer(&removal.owner);
    let content = match content {
        RemovedContent::Present => "present",
        RemovedContent::Unknown => "unknown",
        RemovedContent::Gone => "gone",
        RemovedContent::NeverStored => "never_stored",
    };
    let cells = || Ok([&cid, state, &label, &time, user, content, owner].map(Into::into).to_vec());
    list.add(cells, || match encoding {
        Encoding::Json => output::print_json(
            &json!({"cid": cid, "name": name, "state": state, "time": time, "user": user, "content": content, "owner": owner}),
        ),
        Encoding::Text => output::print(&format!(
            "{cid} | {} | {} | {time} | {user} | content: {content}\n",
            output::one_line(&label),
            state.to_uppercase()
        )),
    })
}

pub async fn restore(client: &Client, encoding: Encoding, arguments: PinRestore) -> Outcome {
    if let Some(cid) = &arguments.cid {
        let request = api::RestoreRequest {
            cid: cid.to_bytes(),
            force: arguments.force,
            owner: arguments.owner,
            give_back: arguments.give_back,
        };
        let item = client.pins().restore(request).await?.into_inner();
        if !item.warning.is_empty() {
            output::note(&item.warning);
        }
        let target = |pin: &Pin| Target::Pinned { minimum: pin.options.replication_factor_min };
        return print_result(client, encoding, item, &arguments.result, PinSource::State, target).await;
    }

    let is_selected = |removal: &Removal| {
        !removal.purged
            && arguments.since.is_none_or(|since| time_of(removal).seconds >= since.seconds)
            && arguments.by.as_ref().is_none_or(|user| *user == removal.user)
            && removal.pin.as_ref().is_some_and(|pin| arguments.filter.iter().all(|condition| condition.matches(pin)))
    };
    let mut bulk = Bulk::new(client, encoding, Run::of(arguments.dry_run), "restored");
    if arguments.result.wait {
        bulk.track_content()?;
    }
    let restore_page = async |page: api::RemovedReply| {
        let mut pins = Vec::new();
        let mut seen = HashSet::new();
        for (removal, content) in with_contents(&page).filter(|(removal, _)| is_selected(removal)) {
            let Some(pin) = &removal.pin else { continue };
            // One call restores all requests of a user.
            let owner = payer(&removal.owner);
            if !seen.insert((&pin.cid, owner)) {
                continue;
            }
            if content == RemovedContent::Gone && !arguments.force {
                bulk.refuse(&cid_from_bytes(&pin.cid)?.to_string(), "the content is gone; see `ctl backup restore`")?;
            } else {
                pins.push(Chosen { pin: pin.clone(), owner: Some(owner.to_owned()) });
            }
        }
        bulk.restore(pins, arguments.force, &arguments.give_back).await
    };
    // A real restore asks for the content by itself.
    let first = api::RemovedRequest { after: String::new(), with_content: arguments.dry_run, only_restorable: true };
    let mut work = for_each_page(client, first, restore_page).await;
    if work.is_ok() {
        work = bulk.wait(arguments.result.waiting.wait_timeout, Failures::Report).await;
    }
    bulk.finish(work)
}
