//! The command `ctl pin ls [cid]`.

use pinfold_common::formats::json::PinSource;
use pinfold_common::model::pin::PinType;
use pinfold_common::model::pin_filter::selects;
use pinfold_common::model::privacy::is_private;
use pinfold_common::model::status::Filter;
use pinfold_proto::api::search_request::Order;
use pinfold_proto::{api, types};

use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::commands::pin::conditions::Conditions;
use crate::commands::pin::filter::{self, FilterArg, Filters};
use crate::named::PinArg;
use crate::output;
use crate::peer_names::PeerArg;

/// Number of pins per page of a search.
const PAGE: u32 = 1000;

#[derive(Clone, Debug, clap::Args)]
pub struct PinLs {
    /// CID of the pin to show. If omitted, all pins are listed
    pub cid: Option<PinArg>,
    /// List only pins that match name=PATTERN, file=PATTERN, owner=PATTERN or meta.<key>=PATTERN, where * stands for
    /// any text, as in `ctl pin rm`. If this option is repeated, a pin must match every pattern. A value without = names
    /// the types of pins to list: all, pin, meta-pin, clusterdag-pin, shard-pin
    #[arg(long, default_value = "all", value_name = "FIELD=PATTERN|TYPE")]
    pub filter: Vec<FilterArg>,
    /// List the pins that were removed or have expired in the last 30 days, the newest first
    #[arg(long, conflicts_with_all = ["cid", "filter", "Conditions"])]
    pub removed: bool,
    /// Sort the pins
    #[arg(long, conflicts_with_all = ["cid", "removed"])]
    pub sort: Option<Sort>,
    #[command(flatten)]
    pub conditions: Conditions,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Sort {
    /// The last changed first
    Time,
    /// The largest first
    Size,
    /// By the name of the first owner
    Owner,
}

pub async fn run(client: &Client, encoding: Encoding, arguments: PinLs) -> Outcome {
    if arguments.removed {
        return super::removed::list(client, encoding).await;
    }
    let filters = Filters::of(arguments.filter);
    if let Some(cid) = arguments.cid {
        filters.refuse_conditions()?;
        let request = api::GetRequest { cid: cid.to_read(client).await?.to_bytes(), consistent: false };
        let pin = client.pins().get(request).await?.into_inner().pin;
        let pin = pin.ok_or_else(|| Failure::Api(pinfold_common::Error::not_in_pinset()))?;
        return output::print_pin(encoding, pin, PinSource::State);
    }
    if arguments.conditions != Conditions::default() || arguments.sort.is_some() {
        let order = match arguments.sort {
            None | Some(Sort::Time) => Order::Newest,
            Some(Sort::Size) => Order::Largest,
            Some(Sort::Owner) => Order::Owner,
        };
        return search(client, encoding, arguments.conditions, order, &filters).await;
    }
    let request = api::ListRequest { types: pin_types(&filters)?, ..api::ListRequest::default() };
    let mut stream = client.pins().list(request).await?.into_inner();
    let mut list = output::Pins::new(encoding);
    while let Some(chunk) = stream.message().await? {
        chunk.pins.into_iter().filter(|pin| selects(&filters.conditions, pin)).try_for_each(|pin| list.add(pin))?;
    }
    list.finish()
}

/// Returns the types of pins to list. An empty result stands for all types.
fn pin_types(filters: &Filters) -> Outcome<Vec<i32>> {
    // Like `ctl pin rm --filter`, skip the internal pins of sharded content.
    if filters.keywords.is_empty() && !filters.conditions.is_empty() {
        return Ok(vec![types::PinType::Data.into()]);
    }
    let kinds = PinType::parse_filter(&filters.keywords).map_err(|_| filter::invalid())?;
    Ok(kinds.into_iter().map(|kind| kind.to_proto() as i32).collect())
}

async fn search(
    client: &Client,
    encoding: Encoding,
    conditions: Conditions,
    order: Order,
    filters: &Filters,
) -> Outcome {
    let types = pin_types(filters)?;
    let peer = PeerArg::bytes(conditions.peer.as_ref(), client).await?;
    let mut request = request(conditions, peer)?;
    request.set_order(order);
    let mut list = output::Pins::new(encoding);
    loop {
        let reply = client.pins().search(request.clone()).await?.into_inner();
        let pins = reply.pins.into_iter().filter_map(|found| found.pin);
        for pin in pins.filter(|pin| types.is_empty() || types.contains(&pin.r#type)) {
            // A peer before 0.6.0 ignores that condition.
            let has_privacy = request.private.is_none_or(|private| private == is_private(&pin));
            if has_privacy && selects(&filters.conditions, &pin) {
                list.add(pin)?;
            }
        }
        if reply.next.is_empty() {
            list.finish()?;
            if reply.stale {
                output::note("recent changes may be missing, because the index of this peer is not up to date");
            }
            return Ok(());
        }
        request.after = reply.next;
    }
}

fn request(conditions: Conditions, peer: Vec<u8>) -> Outcome<api::SearchRequest> {
    let statuses = Filter::parse(&conditions.status.unwrap_or_default())
        .map_err(|_| Failure::local("reading --status", "unknown status"))?;
    let metadata = conditions.metadata.into_iter().map(|(key, value)| types::KeyValue { key, value });
    Ok(api::SearchRequest {
        name: conditions.name.unwrap_or_default(),
        name_prefix: conditions.name_prefix.unwrap_or_default(),
        name_contains: conditions.name_contains.unwrap_or_default(),
        metadata: metadata.collect(),
        statuses: statuses.0,
        peer,
        since_seconds: conditions.since.map(|time| time.seconds),
        until_seconds: conditions.until.map(|time| time.seconds),
        after: String::new(),
        limit: PAGE,
        owner: conditions.owner,
        min_size_bytes: conditions.min_size,
        max_size_bytes: conditions.max_size,
        order: Order::Newest.into(),
        private: (conditions.private || conditions.public).then_some(conditions.private),
    })
}
