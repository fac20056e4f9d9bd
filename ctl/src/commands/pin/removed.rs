//! `ctl pin ls --removed` and `ctl pin restore`.

use pinfold_common::ids::cid_from_bytes;
use pinfold_common::json::PinSource;
use pinfold_common::pin::{Pin, label};
use pinfold_common::time::Timestamp;
use pinfold_proto::api;
use pinfold_proto::types::Removal;
use serde_json::json;

use super::bulk::{Bulk, Run};
use super::options::PinResult;
use super::print_result;
use crate::cli::{self, CidArg, Encoding};
use crate::client::{Client, Outcome};
use crate::commands::wait::Target;
use crate::output::{self, List};
use pinfold_common::pin_filter::Condition;

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("many").multiple(true))]
pub struct PinRestore {
    /// CID of the removed pin
    #[arg(required_unless_present = "many", conflicts_with = "many")]
    pub cid: Option<CidArg>,
    /// Restore all removed pins that match name=PATTERN or meta.<key>=PATTERN, where * stands for any text. If this
    /// option is repeated, a pin must match every pattern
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
    #[command(flatten)]
    pub result: PinResult,
}

fn time_of(removal: &Removal) -> Timestamp {
    removal.time.map(Timestamp::from).unwrap_or_default()
}

/// Passes the pages of removals to `take`, the newest first.
async fn for_each_page(client: &Client, mut take: impl AsyncFnMut(Vec<Removal>) -> Outcome) -> Outcome {
    let mut after = String::new();
    loop {
        let page = client.pins().removed(api::RemovedRequest { after }).await?.into_inner();
        take(page.removals).await?;
        if page.next.is_empty() {
            return Ok(());
        }
        after = page.next;
    }
}

pub async fn list(client: &Client, encoding: Encoding) -> Outcome {
    let mut list = List::new(encoding, &["CID", "STATE", "NAME", "WHEN", "BY"]);
    let print_page = async |removals: Vec<Removal>| {
        for removal in &removals {
            print(&mut list, encoding, removal)?;
        }
        Ok(())
    };
    for_each_page(client, print_page).await?;
    list.finish()
}

fn print(list: &mut List, encoding: Encoding, removal: &Removal) -> Outcome {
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
    let cells = || Ok([&cid, state, &label, &time, user].map(Into::into).to_vec());
    list.add(cells, || match encoding {
        Encoding::Json => {
            output::print_json(&json!({"cid": cid, "name": name, "state": state, "time": time, "user": user}))
        }
        Encoding::Text => output::print(&format!(
            "{cid} | {} | {} | {time} | {user}\n",
            output::one_line(&label),
            state.to_uppercase()
        )),
    })
}

pub async fn restore(client: &Client, encoding: Encoding, arguments: PinRestore) -> Outcome {
    if let Some(cid) = &arguments.cid {
        let item = client.pins().restore(api::RestoreRequest { cid: cid.0.to_bytes() }).await?.into_inner();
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
    let restore_page = async |removals: Vec<Removal>| {
        let pins = removals.into_iter().filter(is_selected).filter_map(|removal| removal.pin);
        bulk.restore(pins.collect()).await
    };
    let mut work = for_each_page(client, restore_page).await;
    if work.is_ok() {
        work = bulk.wait(arguments.result.waiting.wait_timeout).await;
    }
    bulk.finish(work)
}
