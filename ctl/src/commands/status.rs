//! The command `ctl status [cid]…`.

use pinfold_common::status::Filter;
use pinfold_proto::api::{HeldRequest, StatusAllRequest, StatusRequest};

use super::pin::note_other_version;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::named::PinArg;
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct Status {
    /// CIDs or names to show. If omitted, all pins are listed
    pub cids: Vec<PinArg>,
    /// Ask only the contacted peer
    #[arg(long)]
    pub local: bool,
    /// Show only pins with one of these statuses, separated by commas: pinned, pinning, pin_queued, pin_error, …;
    /// `error` for all errors, `queued` for all queued operations
    #[arg(long, default_value = "", hide_default_value = true)]
    pub filter: String,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: Status) -> Outcome {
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
    let filter =
        Filter::parse(&arguments.filter).map_err(|_| Failure::local("parsing filter flag", "invalid filter name"))?;
    let request = StatusAllRequest {
        after: Vec::new(),
        limit: 0,
        filter: filter.0,
        local: arguments.local,
        cids: cids.iter().map(|cid| cid.to_bytes()).collect(),
    };
    let mut stream = client.pins().status_all(request).await?.into_inner();
    let mut list = output::Statuses::new(encoding);
    while let Some(chunk) = stream.message().await? {
        chunk.items.iter().try_for_each(|item| list.add(item))?;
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
