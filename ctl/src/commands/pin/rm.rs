//! `ctl pin rm`: unpins a CID, a path, or all pins that match `--filter`.

use pinfold_common::content_address::Content;
use pinfold_common::formats::json::PinSource;
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_proto::{api, types};

use super::bulk::{Bulk, Chosen, CidFile, Run, Selection, Unpinning};
use super::{is_kept, own_target, print_result, request_key};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::options::PinResult;
use crate::commands::unfinished;
use crate::commands::wait::Target;
use crate::output;
use pinfold_common::model::pin_filter::Condition;

#[derive(Clone, Debug, clap::Args)]
pub struct PinRm {
    /// Content to unpin: a CID, the label of one of your pins, /ipfs/<cid>/a/b or /ipns/<name>
    #[arg(value_name = "CID|PATH", required_unless_present = "filter", conflicts_with = "filter")]
    pub target: Option<String>,
    /// Unpin all pins that match name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN, where * stands for
    /// any text. If this option is repeated, a pin must match every pattern. With owner=, other users keep their pins
    #[arg(long, value_name = "FIELD=PATTERN", conflicts_with_all = ["no_status", "wait"])]
    pub filter: Vec<Condition>,
    /// Remove only the pin of this user, including the user's objects of the Pinning Service API. Without this option,
    /// an administrator unpins the content for all users
    #[arg(long, value_name = "USER", conflicts_with = "filter")]
    pub owner: Option<String>,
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
    let item = match &arguments.owner {
        Some(owner) => submit_for(client, target, owner, arguments.purge).await?,
        None => submit(client, target, arguments.purge).await?,
    };
    if !item.warning.is_empty() {
        output::note(&item.warning);
    }
    if is_kept(&item) {
        output::note("the content stays pinned for other users, names or pin objects; see `ctl pin explain`");
        return Ok(());
    }
    print_result(client, encoding, item, &arguments.result, PinSource::State, |_| Target::Unpinned).await
}

/// Unpins a CID or a path.
pub async fn submit(client: &Client, target: &str, purge: bool) -> Outcome<api::PinnedItem> {
    let request_key = request_key();
    let item = match own_target(client, target).await? {
        (Content::Cid(cid), Some(owner)) => {
            let request = api::UnpinForRequest { cid: cid.to_bytes(), owner, request_key, purge, with_objects: false };
            client.pins().unpin_for(request).await?
        }
        (Content::Cid(cid), None) => {
            client.pins().unpin(api::UnpinRequest { cid: cid.to_bytes(), request_key, purge }).await?
        }
        (Content::Path(path), _) => {
            client.pins().unpin_path(api::UnpinPathRequest { path, request_key, purge }).await?
        }
    };
    Ok(item.into_inner())
}

async fn submit_for(client: &Client, target: &str, owner: &str, purge: bool) -> Outcome<api::PinnedItem> {
    let Ok(Content::Cid(cid)) = Content::parse(target) else {
        return Err(Failure::local("unpinning", format!("--owner needs a CID; see `ctl pin ls --owner {owner}`")));
    };
    let request = api::UnpinForRequest {
        cid: cid.to_bytes(),
        owner: owner.to_owned(),
        request_key: request_key(),
        purge,
        with_objects: true,
    };
    Ok(client.pins().unpin_for(request).await?.into_inner())
}

/// The pins that a filter has selected, so that the command removes exactly those that it has counted.
pub struct Selected {
    cids: CidFile,
    /// The owner for each CID. Empty unless the filter is for owners.
    owners: CidFile,
    /// Number of pins that are selected as a whole, although they have several owners.
    shared: u64,
}

impl Selected {
    pub async fn find(client: &Client, filter: &[Condition]) -> Outcome<Selected> {
        let mut selection = Selection::new(client, filter).await?;
        let mut selected = Selected { cids: CidFile::new()?, owners: CidFile::new()?, shared: 0 };
        while let Some(pins) = selection.next_chosen().await? {
            for Chosen { pin, owner } in pins {
                selected.cids.add(&pin.cid)?;
                selected.shared += u64::from(owner.is_none() && pin.owners.len() as u64 + pin.objects > 1);
                owner.map_or(Ok(()), |owner| selected.owners.add(owner.as_bytes()))?;
            }
        }
        Ok(selected)
    }

    pub fn count(&self) -> u64 {
        self.cids.count()
    }

    pub async fn remove(self, how: Unpinning, bulk: &mut Bulk<'_>) -> Outcome {
        let mut cids = self.cids.read()?;
        let mut owners = self.owners.read()?;
        while let Some(batch) = cids.next_batch()? {
            let mut owners = owners.next_batch()?.unwrap_or_default().into_iter();
            let chosen = |cid: Vec<u8>| Chosen {
                pin: types::Pin { cid, ..types::Pin::default() },
                owner: owners.next().map(|owner| String::from_utf8_lossy(&owner).into_owned()),
            };
            bulk.unpin(batch.into_iter().map(chosen).collect(), how).await?;
        }
        Ok(())
    }
}

async fn remove_matching(client: &Client, encoding: Encoding, arguments: &PinRm) -> Outcome {
    // Each pin object has its own labels, which a filter does not see.
    let with_objects = arguments.filter.iter().all(|condition| matches!(condition, Condition::Owner(_)));
    let how = Unpinning { purge: arguments.purge, with_objects };
    let unfinished = if with_objects { unfinished::matching(client, &arguments.filter).await? } else { Vec::new() };
    if !unfinished.is_empty() {
        let count = output::count(unfinished.len(), "upload");
        output::note(format_args!(
            "this also cancels {count} without a pin; `ctl uploads ls` lists those on present peers"
        ));
    }
    if arguments.dry_run {
        let mut selection = Selection::new(client, &arguments.filter).await?;
        let mut bulk = Bulk::new(client, encoding, Run::Dry, "removed");
        while let Some(pins) = selection.next_chosen().await? {
            bulk.unpin(pins, how).await?;
        }
        return bulk.finish(Ok(()));
    }
    let selected = Selected::find(client, &arguments.filter).await?;
    if selected.shared > 0 {
        output::note(format_args!(
            "warning: the filter selects {} with several owners; an administrator removes a pin for all of them, unless \
             there is a --filter owner=<user>",
            output::count(selected.shared, "pin")
        ));
    }
    let fate = if arguments.purge { " for good" } else { "" };
    let question = format!("{} will be removed{fate}. Continue? [y/n]:", output::count(selected.count(), "pin"));
    let answer = confirm(Confirm::of(arguments.force), &question, &mut std::io::stdin().lock());
    if answer.map_err(|error| Failure::local("unpinning", error))? == Answer::No {
        return Ok(());
    }
    unfinished::cancel_all(client, &unfinished).await?;
    let mut bulk = Bulk::new(client, encoding, Run::Real, "removed");
    let work = selected.remove(how, &mut bulk).await;
    bulk.finish(work)
}
