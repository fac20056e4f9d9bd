//! The command `ctl status [cid]…`.

use std::collections::BTreeSet;

use pinfold_common::model::pin_filter::Condition;
use pinfold_common::model::status::Filter;
use pinfold_proto::api::{HeldRequest, StatusAllRequest, StatusRequest};

use super::pin::bulk::Selection;
use super::pin::filter::{self, FilterArg, Filters};
use super::pin::note_other_version;
use crate::cli::Encoding;
use crate::client::{Client, Outcome};
use crate::named::PinArg;
use crate::output;

/// Maximum number of CIDs in one `StatusAllRequest`.
const MAX_REQUEST_CIDS: usize = 1000;

#[derive(Clone, Debug, clap::Args)]
pub struct Status {
    /// CIDs or names to show. If omitted, all pins are listed
    pub cids: Vec<PinArg>,
    /// Ask only the contacted peer
    #[arg(long)]
    pub local: bool,
    /// Show only pins that match name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN, where * stands for
    /// any text, as in `ctl pin rm`. If this option is repeated, a pin must match every pattern. A value without = names
    /// the statuses to show, separated by commas: pinned, pinning, pin_queued, pin_error, …; `error` for all errors,
    /// `queued` for all queued operations
    #[arg(long, value_name = "FIELD=PATTERN|STATUS")]
    pub filter: Vec<FilterArg>,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Status) -> Outcome {
    let filters = Filters::of(arguments.filter);
    if !arguments.cids.is_empty() {
        filters.refuse_conditions()?;
    }
    let mut cids = Vec::new();
    for named in &arguments.cids {
        cids.push(named.to_read(client).await?);
    }
    if let [cid] = cids.as_slice() {
        let request = StatusRequest { cid: cid.to_bytes(), local: arguments.local, former_holders: true };
        output::print_status(encoding, &client.pins().status(request).await?.into_inner())?;
        note_other_version(client, cid).await;
        return Ok(());
    }
    let filter = Filter::parse(&filters.keywords).map_err(|_| filter::invalid())?;
    let request = StatusAllRequest {
        after: Vec::new(),
        limit: 0,
        filter: filter.0,
        local: arguments.local,
        cids: cids.iter().map(|cid| cid.to_bytes()).collect(),
    };
    let mut list = output::Statuses::new(encoding);
    if filters.conditions.is_empty() {
        let mut stream = client.pins().status_all(request).await?.into_inner();
        while let Some(chunk) = stream.message().await? {
            chunk.items.iter().try_for_each(|item| list.add(item))?;
        }
    } else {
        add_matching(client, request, &filters.conditions, &mut list).await?;
    }
    list.finish()?;
    for cid in &cids {
        note_other_version(client, cid).await;
    }
    if arguments.cids.is_empty() {
        note_waiting_unpins(client).await?;
    }
    Ok(())
}

/// Adds the statuses of the pins that meet all conditions to the list.
async fn add_matching(
    client: &Client,
    mut request: StatusAllRequest,
    conditions: &[Condition],
    list: &mut output::Statuses,
) -> Outcome {
    let mut selection = Selection::new(client, conditions).await?;
    let mut cids = BTreeSet::new();
    while let Some(pins) = selection.next().await? {
        cids.extend(pins.into_iter().map(|pin| pin.cid));
    }
    if cids.is_empty() {
        return Ok(());
    }
    // Asking for a few CIDs is faster than listing all pins, but the peer then ignores the filter for statuses.
    if request.filter == Filter::ALL.0 && cids.len() <= MAX_REQUEST_CIDS {
        request.cids = cids.iter().cloned().collect();
    }
    let mut stream = client.pins().status_all(request).await?.into_inner();
    while let Some(chunk) = stream.message().await? {
        chunk.items.iter().filter(|item| cids.contains(&item.cid)).try_for_each(|item| list.add(item))?;
    }
    Ok(())
}

/// Tells the user about unpin operations that need approval. The list does not show them, because their pins are no
/// longer in the pinset.
async fn note_waiting_unpins(client: &Client) -> Outcome {
    let request = HeldRequest { peer: Vec::new(), only_count: true };
    let mut replies = match client.pins().held(request).await {
        // Tenants may not ask.
        Err(status) if status.code() == tonic::Code::PermissionDenied => return Ok(()),
        replies => replies?.into_inner(),
    };
    let mut waiting = 0;
    while let Some(reply) = replies.message().await? {
        waiting += reply.count;
    }
    if waiting > 0 {
        output::note(format_args!("{} for approval: run `ctl approve` to list them", output::waiting_unpins(waiting)));
    }
    Ok(())
}
