//! `ctl pin set --filter …`: changes the options of all pins that match.

use pinfold_common::model::pin_filter::Condition;
use pinfold_proto::api;

use super::bulk::{Bulk, Chosen, Run, Selection};
use super::change;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::options::PinOptions;
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct PinSet {
    /// Change all pins that match name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN, where * stands for
    /// any text. If this option is repeated, a pin must match every pattern. With owner=, the pins of other users stay as they are
    #[arg(long, value_name = "FIELD=PATTERN", required = true)]
    pub filter: Vec<Condition>,
    /// List the matching pins, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Number of copies; 0 for the configured default, -1 for a copy on every peer. Sets both --replication-min and
    /// --replication-max
    #[arg(short, long, allow_negative_numbers = true, value_name = "N")]
    pub replication: Option<i32>,
    #[command(flatten)]
    pub options: PinOptions,
    /// Remove the existing metadata before applying --metadata
    #[arg(long)]
    pub clear_metadata: bool,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinSet) -> Outcome {
    let change = change(client, arguments.replication, &arguments.options).await?;
    let change = api::PinRequest { clear_metadata: arguments.clear_metadata, ..change };
    if change == api::PinRequest::default() {
        return Err(Failure::local("changing pins", "specify at least one option to change, such as --replication 3"));
    }
    super::notes::expiry("the pins", change.expire_at_seconds.unwrap_or(0));

    let selection = Selection::new(client, &arguments.filter).await?;
    let run = Run::of(arguments.dry_run);
    let mut bulk = Bulk::new(client, encoding, run, "changed");
    let work = change_all(selection, &change, run, &mut bulk).await;
    bulk.finish(work)
}

async fn change_all(mut selection: Selection, change: &api::PinRequest, run: Run, bulk: &mut Bulk<'_>) -> Outcome {
    let mut owes_warning = change.private() && matches!(run, Run::Real);
    while let Some(pins) = selection.next_chosen().await? {
        for Chosen { pin, owner } in pins {
            if std::mem::take(&mut owes_warning) {
                output::note("Whoever has fetched a pin while it was public keeps that copy, and may pass it on.");
            }
            let name = match run {
                // A dry run lists the current names, because the user may not recognise the pins by a new name.
                Run::Dry => pin.options.map(|options| options.name),
                Run::Real => change.name.clone(),
            };
            bulk.pin(api::PinRequest { cid: pin.cid, name, owner, inherit: true, ..change.clone() }).await?;
        }
    }
    bulk.flush().await
}
