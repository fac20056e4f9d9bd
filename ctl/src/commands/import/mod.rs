//! `ctl import`: copies the pins of a hosted pinning service, a Kubo node or a shared list to the cluster.
//!
//! The command reads the list of pins page by page, and pins each page before it reads the next one. It is safe to
//! repeat an interrupted command, because pins that already exist in the cluster keep their options.

mod besides_pins;
mod complete_part;
mod copy;
mod http;
mod kubo;
mod mirror;
mod mutable_files;
mod service;
mod tree;

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use futures::TryStreamExt as _;
use futures::{StreamExt as _, stream};
use multiaddr::{Multiaddr, Protocol};
use pinfold_common::address::parse_multiaddr;
use pinfold_common::model::pin::{MAX_ORIGINS, PinMode};
use pinfold_common::model::privacy;
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code, ids};
use pinfold_proto::{api, types};

use self::kubo::Kubo;
use self::mirror::SharedList;
use self::service::Service;
use super::pin::bulk::{Bulk, Failures, Run};
use super::pin::find;
use crate::cli;
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::output;

const PARALLEL_LOOKUPS: usize = 16;
const COMPLETE_PART_NAME: &str = "mutable files (complete part)";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Import {
    /// Import pins from a service that supports the IPFS Pinning Service API, such as Pinata or Filebase
    Service(ImportService),
    /// Import the pins of a Kubo node, and copy their content through its RPC API
    Kubo(ImportKubo),
    /// Import the pins of a shared list, and fetch their content from its mirrors
    Mirror(ImportMirror),
}

#[derive(Clone, Debug, clap::Args)]
pub struct ImportMirror {
    /// The link that `ctl share` has printed
    pub link: String,
    #[command(flatten)]
    pub options: ImportOptions,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ImportService {
    /// URL of the service's API (https://…), the same as for `ipfs pin remote service add`
    pub url: String,
    /// Import only pins that were created before this time. An interrupted import prints the value that continues it
    #[arg(long, value_name = "TIME", value_parser = cli::start_time)]
    pub before: Option<Timestamp>,
    /// File that contains your access token for the service
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    #[command(flatten)]
    pub options: ImportOptions,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ImportKubo {
    /// Address of the Kubo node's RPC API, as a multiaddress, host:port or URL
    #[arg(default_value = "/ip4/127.0.0.1/tcp/5001")]
    pub address: String,
    /// Import only the list of pins. The cluster then fetches the content over IPFS, instead of getting it from this
    /// command
    #[arg(long)]
    pub no_copy: bool,
    /// Also pin the root of the node's mutable files (`ipfs files`), in which IPFS Desktop keeps everything
    #[arg(long)]
    pub files: bool,
    /// Also copy the node's mutable files into yours, where `ipfs files` can go on changing them
    #[arg(long, conflicts_with = "no_copy")]
    pub into_files: bool,
    /// File that contains the access token, if the Kubo node requires one (API.Authorizations)
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    #[command(flatten)]
    pub options: ImportOptions,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ImportOptions {
    /// Number of copies of each pin; -1 for a copy on every peer [default: the configured replication factors]
    #[arg(short, long, allow_negative_numbers = true, value_name = "N")]
    pub replication: Option<i32>,
    /// List what would be pinned, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait until the cluster has fetched the content
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait until the cluster has fetched the content; 0 for no limit
    #[arg(long, value_parser = cli::duration, default_value = "0s", value_name = "DURATION", conflicts_with = "no_wait")]
    pub wait_timeout: Duration,
}

/// A pin to import, as described by the service or node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Found {
    cid: String,
    name: String,
    metadata: BTreeMap<String, String>,
    /// Addresses of IPFS nodes that have the content, the most reliable ones first.
    origins: Vec<String>,
    mode: PinMode,
}

/// A pin that is about to be imported.
struct Planned {
    cid: Cid,
    /// The mode that the pin has at its source.
    mode: PinMode,
    request: api::PinRequest,
    existing: Option<types::Pin>,
}

/// Where the pins come from.
enum PinProvider {
    Service(Service),
    Kubo { kubo: Kubo, copies_content: bool },
    Mirror(SharedList),
}

impl PinProvider {
    /// Returns the next pins, or `None` after the last one.
    async fn next_page(&mut self) -> Outcome<Option<Vec<Found>>> {
        match self {
            PinProvider::Service(service) => service.next_page().await,
            PinProvider::Kubo { kubo, .. } => kubo.next_page().await,
            PinProvider::Mirror(list) => list.next_page(),
        }
    }
}

pub async fn run(client: &Client, encoding: Encoding, command: Import) -> Outcome {
    let mut left_behind = Vec::new();
    let mut fills_tree = false;
    let (mut provider, options) = match command {
        Import::Service(arguments) => {
            let service = Service::new(&arguments.url, arguments.token_file.as_deref(), arguments.before)?;
            (PinProvider::Service(service), arguments.options)
        }
        Import::Kubo(arguments) => {
            let mut kubo = Kubo::connect(&arguments.address, arguments.token_file.as_deref()).await?;
            check_is_other_node(client, &kubo).await?;
            if arguments.files {
                besides_pins::include_files(&mut kubo).await?;
            }
            left_behind = besides_pins::left_behind(&kubo, arguments.files || arguments.into_files).await;
            fills_tree = arguments.into_files;
            let copies_content = !arguments.no_copy && !arguments.options.dry_run;
            (PinProvider::Kubo { kubo, copies_content }, arguments.options)
        }
        Import::Mirror(arguments) => {
            (PinProvider::Mirror(SharedList::fetch(client, encoding, &arguments.link).await?), arguments.options)
        }
    };
    let mut bulk = Bulk::new(client, encoding, Run::of(options.dry_run), "imported");
    if !options.no_wait {
        bulk.track_content()?;
    }
    let work = import_all(client, &mut provider, &options, &mut bulk).await;
    let mut outcome = bulk.finish(work);
    if let PinProvider::Kubo { kubo, .. } = &provider
        && fills_tree
    {
        outcome = outcome.and(tree::fill(client, kubo, Run::of(options.dry_run)).await);
    }
    left_behind.into_iter().for_each(output::note);
    outcome
}

/// A peer with `--as-kubo` answers at the address of the node that it has replaced.
async fn check_is_other_node(client: &Client, kubo: &Kubo) -> Outcome {
    // Tenants may not ask this.
    let own = client.cluster().id(api::IdRequest {}).await.ok().and_then(|reply| reply.into_inner().ipfs);
    let embedded = own.filter(|node| node.agent.starts_with("pinfold-embedded/"));
    if embedded.is_some_and(|node| ids::peer_from_bytes(&node.id).is_ok_and(|id| id.to_string() == kubo.id)) {
        let why = "this is the peer itself; start Kubo with its API on another port, and give that address";
        return Err(Failure::local("reading the address", why));
    }
    Ok(())
}

async fn import_all(
    client: &Client,
    provider: &mut PinProvider,
    options: &ImportOptions,
    bulk: &mut Bulk<'_>,
) -> Outcome {
    while let Some(page) = provider.next_page().await? {
        pin_page(client, provider, page, options, bulk).await?;
    }
    // Mirrors are on home lines, and may have the last copies.
    let failures = if matches!(provider, PinProvider::Mirror(_)) { Failures::Retry } else { Failures::Report };
    bulk.wait(options.wait_timeout, failures).await
}

/// Pins all CIDs of a page. CIDs that were also on an earlier page are already pinned, so they keep their options.
async fn pin_page(
    client: &Client,
    provider: &PinProvider,
    page: Vec<Found>,
    options: &ImportOptions,
    bulk: &mut Bulk<'_>,
) -> Outcome {
    let mut seen = HashSet::new();
    let mut pins = Vec::with_capacity(page.len());
    for found in page {
        match ids::parse_cid(&found.cid) {
            // If the service has several pins with this CID, import only the first one, which is the newest.
            Ok(cid) => {
                if seen.insert(cid) {
                    pins.push((cid, found));
                }
            }
            Err(error) => bulk.refuse(&found.cid, &error.message)?,
        }
    }

    let existing: Vec<_> =
        stream::iter(&pins).map(|(cid, _)| find(client, cid)).buffered(PARALLEL_LOOKUPS).try_collect().await?;
    let planned = pins.into_iter().zip(existing).map(|((cid, found), existing)| {
        // A direct pin of their root does not keep the mutable files.
        let is_files = matches!(provider, PinProvider::Kubo { kubo, .. } if kubo.files.as_ref() == Some(&found.cid));
        plan(cid, found, existing.filter(|pin| !is_files || pin.max_depth != 0), options)
    });
    let pins: Vec<Planned> = planned.collect();
    let mut uncopied_files = None;
    if let PinProvider::Kubo { kubo, copies_content: true } = provider {
        let failed = copy::all(client, kubo, &pins, bulk).await?;
        // The node may also have a pin of this root, which is on an earlier page.
        let is_files = |cid: &Cid| kubo.has_listed_all() && kubo.files == Some(cid.to_string());
        uncopied_files = failed.into_iter().find(is_files).map(|root| (kubo, root));
    }
    for pin in pins {
        bulk.pin(pin.request).await?;
    }
    bulk.flush().await?;
    match uncopied_files {
        Some((kubo, root)) => pin_complete_part(client, kubo, &root, options, bulk).await,
        None => Ok(()),
    }
}

/// Pins what Kubo has of its mutable files. The pin of their `root` stays, because the peers may find the rest elsewhere.
async fn pin_complete_part(
    client: &Client,
    kubo: &Kubo,
    root: &Cid,
    options: &ImportOptions,
    bulk: &mut Bulk<'_>,
) -> Outcome {
    let request = api::GetRequest { cid: root.to_bytes(), consistent: true };
    let whole = match client.pins().get(request).await.map_err(Failure::from) {
        Ok(reply) => reply.into_inner().pin.unwrap_or_default(),
        // The cluster has refused the pin, which has been reported.
        Err(Failure::Api(error)) if error.code == Code::NotFound => return Ok(()),
        Err(failure) => return Err(failure),
    };
    let (cid, part) = complete_part::find(kubo, root).await?;
    // Otherwise, the wait for the pin reports whether the peers have found the rest.
    if options.no_wait {
        bulk.refuse(&root.to_string(), "the mutable files were not copied completely; the pin stays")?;
    }
    if part.left_out == 0 || part.entries.is_empty() {
        return Ok(());
    }

    let found = Found { name: COMPLETE_PART_NAME.to_owned(), ..Found::default() };
    let mut pin = plan(cid, found, find(client, &cid).await?, options);
    pin.request.private = privacy::is_private(&whole).then_some(true);
    match copy::part(client, kubo, &pin, &part).await {
        Ok(()) => {
            output::note(format_args!("the other mutable files are pinned as {cid}, \"{COMPLETE_PART_NAME}\""));
            bulk.pin(pin.request).await?;
            bulk.flush().await
        }
        Err(failure @ Failure::Network(_)) => Err(failure),
        Err(failure) => bulk.refuse(&cid.to_string(), &format!("{COMPLETE_PART_NAME}: {failure}")),
    }
}

fn plan(cid: Cid, found: Found, existing: Option<types::Pin>, options: &ImportOptions) -> Planned {
    let mode = found.mode;
    let request = match existing {
        // This request changes no options, but makes the user one of the pin's owners. The pin then stays even if the
        // other owners remove it.
        Some(_) => api::PinRequest { cid: cid.to_bytes(), ..api::PinRequest::default() },
        None => request(&cid, found, options),
    };
    Planned { cid, mode, request, existing }
}

fn request(cid: &Cid, found: Found, options: &ImportOptions) -> api::PinRequest {
    let metadata = found.metadata.into_iter().map(|(key, value)| types::KeyValue { key, value }).collect();
    let origins = found.origins.iter().filter_map(|text| parse_multiaddr(text).ok()).filter(has_peer);
    let mut addresses: Vec<Vec<u8>> = Vec::new();
    for origin in origins.map(|origin| origin.to_vec()) {
        if addresses.len() < MAX_ORIGINS && !addresses.contains(&origin) {
            addresses.push(origin);
        }
    }
    api::PinRequest {
        cid: cid.to_bytes(),
        max_depth: Some(found.mode.depth()),
        replication_factor_min: options.replication,
        replication_factor_max: options.replication,
        name: Some(found.name),
        metadata,
        origins: Some(api::Origins { addresses }),
        ..api::PinRequest::default()
    }
}

/// IPFS nodes connect only to addresses with a peer ID.
fn has_peer(address: &Multiaddr) -> bool {
    address.iter().any(|part| matches!(part, Protocol::P2p(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_usable_origins_are_imported_and_each_once() {
        let peer = "12D3KooWR6QWBXs5eLoors348Mv6ky8GgupjGV6X8XbbE6hLRoP6";
        let usable = format!("/ip4/192.0.2.1/tcp/4001/p2p/{peer}");
        let found = Found {
            origins: vec![usable.clone(), "nonsense".to_owned(), "/ip4/192.0.2.1/tcp/4001".to_owned(), usable.clone()],
            name: "photos".to_owned(),
            ..Found::default()
        };
        let options = ImportOptions {
            replication: Some(2),
            dry_run: false,
            no_wait: false,
            wait_timeout: std::time::Duration::ZERO,
        };
        let request = request(&ids::parse_cid("bafkqaaa").unwrap(), found, &options);
        assert_eq!(request.origins.unwrap().addresses, [usable.parse::<Multiaddr>().unwrap().to_vec()]);
        assert_eq!((request.name.as_deref(), request.replication_factor_min), (Some("photos"), Some(2)));
    }
}
