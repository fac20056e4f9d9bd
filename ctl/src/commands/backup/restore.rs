//! `ctl backup restore <target>`: brings pins back into a running cluster, each only after its content. It can be
//! repeated, and then skips the pins that have a complete copy and all their owners. A block that several pins need is
//! sent once, and the peers pass it on.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use ipfs_unixfs::Block;
use pinfold_backup::{Content, Gaps, Reader, Snapshot};
use pinfold_common::formats::export::Entry;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::Pin;
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::privacy;
use pinfold_common::model::requests::{Requests, is_direct};
use pinfold_common::time::Timestamp;
use pinfold_common::{Cid, Code};
use pinfold_proto::{api, types};
use prost::Message as _;
use serde_json::json;

use super::batch::Batch;
use super::lookup::{self, Versions};
use super::names::SavedNames;
use super::present::{readable, statuses};
use super::{Choice, UNKNOWN_GAPS, failed, objects};
use super::{present, users};
use crate::cli::Encoding;
use crate::client::{Client, Failure, Outcome};
use crate::named::ContentArg;
use crate::output::{self, count, size_text};
use crate::progress;

/// Pins share an upload, and thus their peers, up to these limits.
const BATCH_PINS: usize = 500;
const BATCH_BYTES: u64 = 32 << 20;
/// Maximum size of the pins of one upload.
const MESSAGE_BYTES: usize = 512 << 10;

/// Number of pins whose statuses are read together, and that are then grouped into uploads.
const WINDOW_PINS: usize = 1000;
/// The errors that are about some pins, and not about the cluster or the caller.
const REFUSALS: [Code; 4] = [Code::StorageFull, Code::NotEnoughPeers, Code::Rejected, Code::InvalidArgument];

/// What the pins of one upload must have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    replication_factor_min: i32,
    replication_factor_max: i32,
    stored: bool,
    /// False for pins that had only pin objects. These come back by themselves.
    has_owners: bool,
    /// Whether the cluster has the content, and lacks only requests.
    is_complete: bool,
    /// The sorted holders of existing pins. Empty for new pins.
    holders: Vec<Vec<u8>>,
}

struct Restore {
    client: Client,
    reader: Reader,
    bar: ProgressBar,
    /// Whether the user has named the pins.
    is_chosen: bool,
    /// The chosen pins that were in the pinset already.
    existing: BTreeSet<Vec<u8>>,
    /// The CIDs that have pin objects, except those that the cluster has refused.
    requested: BTreeSet<Cid>,
    pins: u64,
    bytes: u64,
    skipped: u64,
    expired: u64,
    /// The pins that the cluster has refused.
    refused: u64,
    gaps: Gaps,
    /// The missing blocks of pins that the cluster once had in full.
    lost_blocks: u64,
    damaged_blocks: u64,
}

fn chosen_cids(target: &str, snapshot: &mut Snapshot, chosen: &[ContentArg]) -> Outcome<BTreeSet<Cid>> {
    let paths = lookup::resolve(target, snapshot, chosen)?;
    if let Some(path) = paths.iter().find(|path| !path.segments.is_empty()) {
        let why = format!("{path} is not a pin; to save it as a file, add --to <folder>");
        return Err(Failure::local("restoring", why));
    }
    Ok(paths.into_iter().map(|path| path.root).collect())
}

/// Restores all pins if none is `chosen`.
pub async fn run(
    client: &Client,
    encoding: Encoding,
    choice: &Choice,
    chosen: &[ContentArg],
    add_users: Option<Vec<String>>,
    give_back: &[String],
) -> Outcome {
    let (target, manifest) = choice.open().await?;
    let mut snapshot = Snapshot::fetch(&target, manifest).await.map_err(failed)?;
    users::check(&snapshot.accounts, add_users.as_deref().unwrap_or_default())?;
    let cids = chosen_cids(&choice.target, &mut snapshot, chosen)?;
    let versions = Versions::of(&snapshot);
    let is_chosen = !cids.is_empty();
    let name = snapshot.manifest.name.clone();
    let is_wanted = |pin: &Pin| !is_chosen || cids.contains(&pin.cid);

    let mut unknown = cids.clone();
    let mut total = 0u64;
    let mut most_copies = 0;
    let mut has_private = !is_chosen && snapshot.names.names.iter().any(|name| name.private);
    let mut requested = BTreeSet::new();
    let mut owners = BTreeSet::new();
    for entry in snapshot.entries().map_err(failed)? {
        match entry.map_err(failed)? {
            Entry::Pin(pin) => {
                unknown.remove(&pin.cid);
                if is_wanted(&pin) {
                    total = total.saturating_add(pin.size_bytes);
                    has_private |= pin.options.privacy == Some(Privacy::Private)
                        || pin.owner_options.iter().any(|own| own.private);
                    most_copies = most_copies.max(pin.options.replication_factor_min);
                    owners.extend(pin.owners.iter().map(|owner| payer(owner).to_owned()));
                }
            }
            Entry::PinObject(object) => {
                if let Ok(cid) = Cid::try_from(object.cid.as_slice()) {
                    requested.insert(cid);
                    if !is_chosen || cids.contains(&cid) {
                        owners.insert(object.user);
                    }
                }
            }
        }
    }
    if let Some(cid) = unknown.first() {
        return Err(Failure::local(
            "restoring",
            format_args!(
                "backup {name} has no pin {cid}; see `ctl backup pins {target}`, or choose another backup with --name"
            ),
        ));
    }

    if has_private {
        client.require_privacy().await?;
    }
    users::check_give_back(&snapshot.accounts, &owners, give_back)?;
    users::check_handover(client, &snapshot.accounts, &owners, add_users.as_deref(), give_back).await?;
    if !snapshot.knows_its_gaps() {
        output::note(UNKNOWN_GAPS);
    }

    let mut names = SavedNames::compare(client, &snapshot.names.names, &cids).await?;
    let mut restore = Restore {
        client: client.clone(),
        reader: Reader::open(&target, &snapshot).await.map_err(failed)?,
        bar: progress::bytes(encoding, Some(total)),
        is_chosen,
        existing: BTreeSet::new(),
        requested,
        pins: 0,
        bytes: 0,
        skipped: 0,
        expired: 0,
        refused: 0,
        gaps: Gaps::default(),
        lost_blocks: 0,
        damaged_blocks: 0,
    };
    let mut window = Vec::new();
    for pin in snapshot.pins().map_err(failed)? {
        let pin = pin.map_err(failed)?;
        if is_wanted(&pin) {
            window.push(pin);
        }
        if window.len() == WINDOW_PINS {
            restore.pins(std::mem::take(&mut window)).await?;
        }
    }
    restore.pins(window).await?;
    restore.bar.finish_and_clear();

    let client = &restore.client;
    note_missing_peers(client, most_copies).await;
    let is_wanted = |cid: &Cid| restore.requested.contains(cid) && (!is_chosen || cids.contains(cid));
    objects::restore(client, &mut snapshot, is_wanted).await?;
    if !is_chosen {
        // A name would pin its versions without their content.
        if restore.refused == 0 {
            let left_out = users::left_out(client, &snapshot.accounts, add_users.as_deref()).await?;
            names.orphan_names_of(&left_out);
            names.restore(client, restore.is_incomplete()).await?;
            users::give_back_names(client, &snapshot.names.names, give_back).await?;
            users::note_orphans(client, &left_out).await?;
        } else if !names.are_all_there() {
            output::note("the names come back when all pins are restored");
        }
    }
    // This comes last, because all later requests need credentials.
    let mut users = 0;
    if !is_chosen || add_users.is_some() {
        users = users::restore(client, snapshot.accounts, add_users.as_deref()).await?;
    }
    // A version may be among the refused pins. The next restore lists them all.
    if restore.refused == 0 {
        names.note_versions();
    }
    restore.report(encoding, &name, users, &versions)
}

impl Restore {
    /// Restores at most [`WINDOW_PINS`] pins. Content of an existing pin goes to its holders.
    async fn pins(&mut self, pins: Vec<Pin>) -> Outcome {
        let statuses = statuses(&self.client, pins.iter().map(|pin| pin.cid)).await?;
        let intact = if self.is_chosen { HashSet::new() } else { readable(&self.client, &statuses).await };
        let existing = present::pins(&self.client, &statuses).await?;
        let mut groups: BTreeMap<Group, Vec<Pin>> = BTreeMap::new();
        for pin in pins {
            let present = existing.get(&pin.cid.to_bytes());
            // A direct pin has a complete copy with only the root block.
            let is_complete = present.is_some_and(|present| {
                intact.contains(&present.cid) && (is_direct(pin.max_depth) || !is_direct(present.max_depth))
            });
            let Some(pin) = self.prepare(pin, present, is_complete) else { continue };

            let mut holders = present.map(|present| present.allocations.clone()).unwrap_or_default();
            holders.sort();
            let group = Group {
                replication_factor_min: pin.options.replication_factor_min,
                replication_factor_max: pin.options.replication_factor_max,
                stored: pin.stored,
                has_owners: self.has_owners(&pin),
                is_complete,
                holders,
            };
            groups.entry(group).or_default().push(pin);
        }

        for (group, mut pins) in groups {
            while !pins.is_empty() {
                let length = batch_length(&pins);
                let batch: Vec<Pin> = pins.drain(..length).collect();
                self.upload_or_report(batch, &group).await?;
            }
        }
        Ok(())
    }

    fn has_owners(&self, pin: &Pin) -> bool {
        !pin.owners.is_empty() || !self.requested.contains(&pin.cid)
    }

    /// Returns a pin as it is restored, or counts it as skipped. `present` is what the pinset has for its CID.
    fn prepare(&mut self, mut pin: Pin, present: Option<&types::Pin>, is_complete: bool) -> Option<Pin> {
        if pin.options.is_expired(Timestamp::now()) && self.requested.contains(&pin.cid) {
            // Only the requests of its owners have expired, and not its objects.
            pin.owners.clear();
            pin.owner_options.clear();
            pin.options.expire_at = Timestamp::default();
        }
        let is_expired = pin.options.is_expired(Timestamp::now());

        if self.is_chosen {
            if let Some(present) = present {
                self.existing.insert(present.cid.clone());
            }
            if is_expired {
                pin.options.expire_at = Timestamp::default();
                for entry in &mut pin.owner_options {
                    entry.expire_at_seconds = 0;
                }
            }
            return Some(pin);
        }

        let lacks_owners = self.has_owners(&pin) && present.is_some_and(|present| lacks_requests(present, &pin));
        if (!is_complete || lacks_owners) && !is_expired {
            return Some(pin);
        }
        if is_complete {
            self.skipped += 1;
        } else {
            self.expired += 1;
        }
        self.bar.inc(pin.size_bytes);
        None
    }

    /// Goes on if the cluster refuses these pins, because it may take others.
    async fn upload_or_report(&mut self, pins: Vec<Pin>, group: &Group) -> Outcome {
        let cids: Vec<Cid> = pins.iter().map(|pin| pin.cid).collect();
        let bytes_before = self.bytes;
        let error = match self.upload(pins, group).await {
            Err(Failure::Api(error)) if REFUSALS.contains(&error.code) => error,
            uploaded => return uploaded,
        };
        self.reader.take_back().await.map_err(failed)?;
        self.bytes = bytes_before;
        self.refused += cids.len() as u64;
        for cid in cids {
            self.requested.remove(&cid);
            self.bar.suspend(|| output::note(format_args!("cannot restore {cid}: {error}")));
        }
        Ok(())
    }

    async fn upload(&mut self, pins: Vec<Pin>, group: &Group) -> Outcome {
        let count = pins.len() as u64;
        let mut expected_bytes = pins.iter().fold(0u64, |sum, pin| sum.saturating_add(pin.size_bytes));
        let mut peers = group.holders.clone();
        let merge = group.has_owners;
        if group.is_complete {
            let batch = Batch { pins, peers, expected_bytes: 0, new_bytes: 0, merge };
            batch.send(&mut self.client, stream::empty().boxed(), &self.bar).await?;
            self.bar.inc(expected_bytes);
            self.pins += count;
            return Ok(());
        }

        let Content { missing, unfinished, bytes: new_bytes, closest_pin, blocks: runs } =
            self.reader.read(&pins).await.map_err(failed)?;
        self.lost_blocks += missing.blocks;
        self.gaps.merge(missing);
        self.gaps.merge(unfinished);

        let shared_bytes = expected_bytes.saturating_sub(new_bytes);
        // Versions of the same content go to the same peers, where they share their space.
        if peers.is_empty()
            && shared_bytes > new_bytes
            && let Some(info) = statuses(&self.client, closest_pin).await?.into_values().next()
        {
            peers = info.allocations;
            expected_bytes = new_bytes;
        }
        self.bar.inc(shared_bytes);

        let runs = runs.map_err(failed).map_ok(|run| {
            self.damaged_blocks += run.iter().filter(|block| block.is_none()).count() as u64;
            self.bytes += run.iter().flatten().map(|block| block.data().len() as u64).sum::<u64>();
            stream::iter(
                run.into_iter().flatten().map(|block| Ok(Block { cid: *block.cid(), data: block.into_data() })),
            )
        });
        let batch = Batch { pins, peers, expected_bytes, new_bytes, merge };
        batch.send(&mut self.client, runs.try_flatten().boxed(), &self.bar).await?;
        self.pins += count;
        Ok(())
    }

    fn is_incomplete(&self) -> bool {
        self.damaged_blocks > 0 || self.lost_blocks > 0 || self.reader.withheld.is_some()
    }

    fn report(&self, encoding: Encoding, name: &str, users: usize, versions: &Versions) -> Outcome {
        match encoding {
            Encoding::Json => output::print_json(&json!({
                "name": name, "pins": self.pins, "size": self.bytes, "skipped": self.skipped, "expired": self.expired,
                "refused": self.refused, "users": users, "missing_blocks": self.gaps.blocks, "damaged_blocks": self.damaged_blocks,
                "withheld": self.reader.withheld.is_some(),
            }))?,
            Encoding::Text => output::print(&format!(
                "restored {} with {} from {name}\n",
                count(self.pins, "pin"),
                size_text(self.bytes)
            ))?,
        }

        let is_there = "the cluster has a complete copy, and all the owners";
        for (pins, why) in [(self.skipped, is_there), (self.expired, "they have expired")] {
            if pins > 0 {
                output::note(format_args!("skipped {}, because {why}", count(pins, "pin")));
            }
        }
        if self.pins > 0 {
            output::note(privacy::AS_IN_BACKUP);
        }
        if !self.existing.is_empty() {
            output::note(format_args!(
                "the owners that {} had keep their present options; change them with `ctl pin add`",
                count(self.existing.len(), "existing pin")
            ));
        }

        if self.gaps.blocks > 0 {
            output::note(format_args!("the backup lacks {}", versions.gaps_text(&self.gaps)));
        }

        if self.refused > 0 {
            let why =
                format!("the cluster has refused {}; remove the cause, and restore again", count(self.refused, "pin"));
            return Err(Failure::local("restoring", why));
        }
        if let Some(error) = &self.reader.withheld {
            return Err(Failure::local(
                "restoring",
                format_args!("some content was not restored: {error}; `ctl backup verify` lists all such files"),
            ));
        }
        if self.is_incomplete() {
            let missing = count(self.lost_blocks, "block");
            let damaged = count(self.damaged_blocks, "block");
            return Err(Failure::local(
                "restoring",
                format_args!(
                    "some content is incomplete: {missing} missing, {damaged} damaged; `ctl health` lists the pins"
                ),
            ));
        }
        Ok(())
    }
}

/// Whether the backup has a request that a pin in the pinset lacks, or has only for the root block.
fn lacks_requests(present: &types::Pin, saved: &Pin) -> bool {
    let present = Requests::without_labels(present);
    let saved = Requests::without_labels(&saved.clone().into());
    let now = Timestamp::now().seconds;
    let mut valid = saved.owners().filter(|request| !request.needs.expiry.has_passed(now));
    valid.any(|request| {
        present.of_owner(request.owner.as_str()).is_none_or(|own| own.is_direct() && !request.is_direct())
    })
}

/// Returns how many of the first pins fit into one upload, but at least one.
fn batch_length(pins: &[Pin]) -> usize {
    let mut content_bytes = 0u64;
    let mut message_bytes = 0;
    let mut length = 0;
    for pin in pins.iter().take(BATCH_PINS) {
        content_bytes = content_bytes.saturating_add(pin.size_bytes);
        message_bytes += types::Pin::from(pin.clone()).encoded_len();
        if content_bytes > BATCH_BYTES || message_bytes > MESSAGE_BYTES {
            break;
        }
        length += 1;
    }
    length.max(1)
}

async fn note_missing_peers(client: &Client, most_copies: i32) {
    let Ok(summary) = client.cluster().summary(api::SummaryRequest {}).await else { return };
    let peers = summary.into_inner().peers.len();
    if let Ok(copies) = usize::try_from(most_copies)
        && (1..copies).contains(&peers)
    {
        output::note(format_args!(
            "some pins ask for {}, but the cluster has {}; they get the others when more peers join",
            count(copies, "copy"),
            count(peers, "peer")
        ));
    }
}
