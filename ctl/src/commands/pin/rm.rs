//! `ctl pin rm`: unpins a CID, a path, or all pins that match `--filter`.

use pinfold_common::confirmation::{Answer, Confirm, confirm};
use pinfold_common::content_address::Content;
use pinfold_common::json::PinSource;
use pinfold_proto::{api, types};

use super::bulk::{Bulk, CidFile, Run, Selection};
use super::{is_kept, own_target, print_result, request_key};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::options::PinResult;
use crate::commands::wait::Target;
use crate::output;
use pinfold_common::pin_filter::Condition;

#[derive(Clone, Debug, clap::Args)]
pub struct PinRm {
    /// Content to unpin: a CID, the name of one of your pins, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH", required_unless_present = "filter", conflicts_with = "filter")]
    pub target: Option<String>,
    /// Unpin all pins that match name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN, where * stands for
    /// any text. If this option is repeated, a pin must match every pattern
    #[arg(long, value_name = "FIELD=PATTERN", conflicts_with_all = ["no_status", "wait"])]
    pub filter: Vec<Condition>,
    /// With --filter: list what would be unpinned, without changing anything
    #[arg(long, requires = "filter")]
    pub dry_run: bool,
    /// With --filter: unpin without asking for confirmation
    #[arg(short, long, requires = "filter")]
    pub force: bool,
    /// Delete the content at once, so that the pin cannot be restored. Also works for a pin that is removed already
    #[arg(long)]
    pub purge: bool,
    #[command(flatten)]
    pub result: PinResult,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinRm) -> Outcome {
    let Some(target) = &arguments.target else { return remove_matching(client, encoding, &arguments).await };
    let item = submit(client, target, arguments.purge).await?;
    if is_kept(&item) {
        output::note("the content stays pinned for other users");
        return Ok(());
    }
    print_result(client, encoding, item, &arguments.result, PinSource::State, |_| Target::Unpinned).await
}

/// Unpins a CID or a path.
pub async fn submit(client: &Client, target: &str, purge: bool) -> Outcome<api::PinnedItem> {
    let request_key = request_key();
    let item = match own_target(client, target).await? {
        Content::Cid(cid) => client.pins().unpin(api::UnpinRequest { cid: cid.to_bytes(), request_key, purge }).await?,
        Content::Path(path) => client.pins().unpin_path(api::UnpinPathRequest { path, request_key, purge }).await?,
    };
    Ok(item.into_inner())
}

async fn remove_matching(client: &Client, encoding: Encoding, arguments: &PinRm) -> Outcome {
    let mut selection = Selection::new(client, &arguments.filter).await?;
    if arguments.dry_run {
        let mut bulk = Bulk::new(client, encoding, Run::Dry, "removed");
        while let Some(pins) = selection.next().await? {
            bulk.unpin(pins, arguments.purge).await?;
        }
        return bulk.finish(Ok(()));
    }
    // Store the CIDs, so that the command removes exactly the pins that are counted in the question.
    let mut selected = CidFile::new()?;
    while let Some(pins) = selection.next().await? {
        pins.iter().try_for_each(|pin| selected.add(&pin.cid))?;
    }
    let fate = if arguments.purge { " for good" } else { "" };
    let question = format!("{} will be removed{fate}. Continue? [y/n]:", output::count(selected.count(), "pin"));
    let answer = confirm(Confirm::of(arguments.force), &question, &mut std::io::stdin().lock());
    if answer.map_err(|error| Failure::local("unpinning", error))? == Answer::No {
        return Ok(());
    }
    let mut bulk = Bulk::new(client, encoding, Run::Real, "removed");
    let work = remove_all(selected, arguments.purge, &mut bulk).await;
    bulk.finish(work)
}

async fn remove_all(selected: CidFile, purge: bool, bulk: &mut Bulk<'_>) -> Outcome {
    let mut batches = selected.read()?;
    while let Some(cids) = batches.next_batch()? {
        let pins = cids.into_iter().map(|cid| types::Pin { cid, ..types::Pin::default() });
        bulk.unpin(pins.collect(), purge).await?;
    }
    Ok(())
}
