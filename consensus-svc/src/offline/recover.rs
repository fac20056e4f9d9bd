//! `state recover`: creates a new cluster from the state of a lost one, with this peer as its only member.

use std::time::{Duration, Instant};

use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_common::machine::member::Member;
use pinfold_common::model::phrases;
use pinfold_common::size::number_text;

use super::import::{self, new_cluster};
use super::{RecoverArgs, uploads};
use crate::cluster::changes;
use crate::config::Config;
use crate::error::Result;
use crate::folder::state_folder::{Replacement, StateFolder};
use crate::membership::{SecretChange, invitations};
use crate::store::{InitialState, LogId, OfflineState, StateBuilder};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub async fn run(config: &Config, folder: &StateFolder, arguments: &RecoverArgs) -> Result<()> {
    let from = arguments.from.as_deref().unwrap_or(folder.path());
    // A recovery of the present state keeps its settings anyway. Without a state, nobody knows what the disks have.
    let has_had_private =
        arguments.from.is_some() && import::has_had_private(folder).await.unwrap_or(!config.stores_in_kubo);
    let state = OfflineState::open(from, &folder.scratch()).await?;
    let recovered = recover(config, folder, arguments, &state, has_had_private).await;
    state.close().await;
    let Some((replacement, initial, pins)) = recovered? else { return Ok(()) };
    let member = Member { cluster_id: initial.cluster_id.clone(), node_id: initial.own.node_id, ..Member::default() };
    let old = replacement.commit(&config.folder, &member, config.backups_rotate)?;
    let cluster = hex::encode(&initial.cluster_id);
    tracing::warn!(cluster, pins, from = %from.display(), "recovered the state into a new cluster with only this peer");
    let number = phrases::count(pins, "pin");
    eprintln!("recovered {number} into the new cluster {cluster}, whose only member is this peer");
    if let Some(old) = old {
        eprintln!("the old state is in {}", old.display());
    }
    eprintln!("content that became private after this state is public again; make it private once more");
    eprintln!("next: start this peer, run `ctl peers invite` here, and `ctl rejoin <invitation>` on every other peer");
    Ok(())
}

/// Builds the new state. Returns `None` if the user did not confirm.
async fn recover(
    config: &Config,
    folder: &StateFolder,
    arguments: &RecoverArgs,
    state: &OfflineState,
    has_had_private: bool,
) -> Result<Option<(Replacement, InitialState, u64)>> {
    let facts = state.facts();
    let last = state.last().unwrap_or_default();
    let question = format!(
        "This peer will continue alone, as a new cluster, with {}, as of log entry {} in term {}.\n\
         It will then reject peers of the old cluster. Continue? [y/n]:",
        phrases::count(state.pin_count(), "pin"),
        last.index,
        last.term
    );
    if confirm(Confirm::of(arguments.force), &question, &mut std::io::stdin().lock())? == Answer::No {
        return Ok(None);
    }
    if state.unconfirmed > 0 {
        eprintln!("the last {} log entries may not have been committed; they are included", state.unconfirmed);
    }
    let replacement = Replacement::begin(folder.path())?;
    // Pins keep their revisions, which are log indexes. The new log must therefore start after the last entry of the
    // old one.
    let applied = LogId { term: last.term.max(1), node: 0, index: last.index.max(1) };
    let mut initial = new_cluster(config, applied, facts.lineage + 1);
    initial.settings = facts.settings.clone();
    initial.settings.insert(crate::pinset::RESTORED.to_owned(), "true".to_owned());
    import::keep_mark_of_privacy(&mut initial, has_had_private);
    SecretChange::forget(&mut initial.settings);
    invitations::end_earlier(&mut initial.settings, initial.own.node_id);
    initial.accounts = facts.accounts.clone();
    initial.names = crate::names::after_restore(&facts.names);
    let mut builder = StateBuilder::new(replacement.path()).await?;
    let mut after = Vec::new();
    let mut count = 0;
    let mut last_progress = Instant::now();
    loop {
        let chunk = state.list(&after).await?;
        let pins = changes::decode(&chunk)?;
        count += pins.len();
        builder.put(pins).await?;
        if last_progress.elapsed() >= PROGRESS_INTERVAL {
            last_progress = Instant::now();
            eprintln!("{} of {}", number_text(count), phrases::count(state.pin_count(), "pin"));
        }
        match chunk.next {
            Some(next) => after = next,
            None => break,
        }
    }
    let mut after = 0;
    loop {
        let objects = state.list_objects(after).await?;
        let Some(last) = objects.last() else { break };
        after = last.id;
        builder.put_objects(objects).await?;
    }
    // An earlier state may list a removal whose content has been pinned again since.
    if arguments.from.is_none() {
        copy_removals(state, &mut builder).await?;
    }
    match arguments.from {
        Some(_) => uploads::copy_present(folder, Some(state), &mut initial, &mut builder).await?,
        None => uploads::copy_own(state, &mut initial, &mut builder).await?,
    }
    let pins = builder.finish(&initial).await?;
    Ok(Some((replacement, initial, pins)))
}

/// Users can then still undo them, and a peer that rejoins learns which of its pins were private.
async fn copy_removals(state: &OfflineState, builder: &mut StateBuilder) -> Result<()> {
    let mut after = 0;
    loop {
        let (ids, mut removals): (Vec<i64>, Vec<_>) = state.list_removals(after).await?.into_iter().unzip();
        let Some(last) = ids.last() else { return Ok(()) };
        after = *last;
        // The peers would repeat a purge in the new log, although its blocks may belong to other content by now.
        removals.retain(|removal| !removal.purged);
        builder.put_removals(&removals, &state.facts().accounts).await?;
    }
}
