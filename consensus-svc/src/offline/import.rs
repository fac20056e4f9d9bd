//! `state import`: replaces the state with the pins of an export.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pinfold_common::formats::export::{Entry, Pins};
use pinfold_common::formats::pin_object;
use pinfold_common::ids;
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_common::machine::member::Member;
use pinfold_common::model::factors::Factors;
use pinfold_common::model::names::payer;
use pinfold_common::model::pin::Pin;
use pinfold_common::model::privacy::has_private_request;
use pinfold_common::model::requests::Requests;
use pinfold_common::model::{identity, phrases};
use pinfold_common::size::number_text;
use pinfold_proto::types;
use rand::Rng as _;

use super::{ImportArgs, io_failed, parse_peers, uploads};
use crate::config::Config;
use crate::error::Result;
use crate::folder::state_folder::{Replacement, StateFolder, has_data};
use crate::membership::{CLUSTER_ID_BYTES, founder_node_id};
use crate::pinset::names::Names;
use crate::pinset::privacy;
use crate::pinset::versions;
use crate::repin::plan::AWAITED;
use crate::store::{InitialState, LogId, Membership, OfflineState, StateBuilder};

/// The connector creates this folder at its first start.
const TRACKER_FOLDER: &str = "tracker";

/// Number of pins written at once.
const BATCH_PINS: usize = 1000;
/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of peers that `--await-holders` waits for. No cluster is that large.
const MAX_HOLDERS: usize = 1000;

/// The indexes of two virtual log entries, one for the membership and one for the pins. The new log starts after them.
const MEMBERSHIP_INDEX: u64 = 1;
const PINS_INDEX: u64 = 2;
const TERM: u64 = 1;

pub async fn run(config: &Config, folder: &StateFolder, arguments: &ImportArgs) -> Result<()> {
    let overrides = Overrides::of(config, arguments)?;
    let OldState { accounts, names, pin_count: old_pins, has_had_private } = existing(folder).await?;
    let path = arguments.file.as_deref().filter(|path| *path != Path::new("-"));
    let mut stdin = io::stdin().lock();
    let question = "The pinset (state) of this peer will be replaced. Continue? [y/n]:";
    // An export on standard input follows the answer. A file is read first, so that the user knows what is in it.
    if path.is_none() && confirm(Confirm::of(arguments.force), question, &mut stdin)? == Answer::No {
        return Ok(());
    }

    let replacement = Replacement::begin(folder.path())?;
    let mut initial = new_cluster(config, LogId { term: TERM, node: 0, index: PINS_INDEX }, 1);
    initial.accounts = accounts;
    let has_stored_content =
        || config.has_used_disk || (!config.stores_in_kubo && config.folder.join(TRACKER_FOLDER).exists());
    keep_mark_of_privacy(&mut initial, has_had_private.unwrap_or_else(has_stored_content));
    initial.names = crate::names::after_restore(&names);
    let name = path.unwrap_or(Path::new("stdin"));
    let filled = match path {
        Some(path) => {
            let file = File::open(path).map_err(|error| io_failed("open", path, &error))?;
            fill(folder, &replacement, file, &overrides, &mut initial).await
        }
        None => {
            eprintln!("reading from stdin, press Ctrl-D to finish");
            fill(folder, &replacement, &mut stdin, &overrides, &mut initial).await
        }
    };
    let pins = filled.map_err(|error| error.in_file(name))?;

    if pins == 0 && old_pins > 0 {
        let warning =
            format!("{} is empty: it would replace {} by none", name.display(), phrases::count(old_pins, "pin"));
        if path.is_none() && !arguments.force {
            return Err(crate::error::Error::Refused(format!(
                "{warning}; nothing was changed. If you mean it, use --force"
            )));
        }
        eprintln!("warning: {warning}");
    }
    if path.is_some() && confirm(Confirm::of(arguments.force), question, &mut stdin)? == Answer::No {
        return Ok(());
    }

    let member = Member { cluster_id: initial.cluster_id.clone(), node_id: initial.own.node_id, ..Member::default() };
    let old = replacement.commit(&config.folder, &member, config.backups_rotate)?;
    let number = phrases::count(pins, "pin");
    let cluster = hex::encode(&initial.cluster_id);
    eprintln!("imported {number} into the new cluster {cluster}, whose only member is this peer");
    if let Some(old) = old {
        eprintln!("the old state is in {}", old.display());
    }
    Ok(())
}

/// What an import needs from the state that it replaces.
#[derive(Default)]
struct OldState {
    /// The new state keeps the users, because without them, everyone may use the API.
    accounts: Arc<types::Accounts>,
    names: Arc<Names>,
    pin_count: u64,
    /// `None` if the state is missing or damaged.
    has_had_private: Option<bool>,
}

/// The disks may have private content that the new state does not know. Without the marks, a new pin would publish it.
pub fn keep_mark_of_privacy(initial: &mut InitialState, may_have_had_private: bool) {
    if may_have_had_private {
        let marks = [privacy::mark_of_use(), privacy::unlisted_mark(initial.own.peer_id(), true)];
        initial.settings.extend(marks.map(|mark| (mark.key, mark.value)));
    }
}

/// Whether the state of this peer has had private content. `None` if it is missing or damaged.
pub async fn has_had_private(folder: &StateFolder) -> Option<bool> {
    if !has_data(folder.path()).ok()? {
        return None;
    }
    let state = OfflineState::open(folder.path(), &folder.scratch()).await.ok()?;
    let has_had_private = privacy::was_used(&state.facts().settings);
    state.close().await;
    Some(has_had_private)
}

async fn existing(folder: &StateFolder) -> Result<OldState> {
    if !has_data(folder.path())? {
        return Ok(OldState::default());
    }
    match OfflineState::open(folder.path(), &folder.scratch()).await {
        Ok(state) => {
            // The log of the new cluster starts again at a low index. If the accounts kept their old revision, a later
            // change could get the same number, and gateways would miss that change.
            let accounts = types::Accounts { revision: PINS_INDEX, ..state.facts().accounts.as_ref().clone() };
            let renumbered = |name: &Arc<types::Name>| {
                (name.name.clone(), Arc::new(types::Name { revision: PINS_INDEX, ..name.as_ref().clone() }))
            };
            let names = state.facts().names.values().map(renumbered).collect();
            let pin_count = state.pin_count();
            let has_had_private = Some(privacy::was_used(&state.facts().settings));
            state.close().await;
            Ok(OldState { accounts: Arc::new(accounts), names: Arc::new(names), pin_count, has_had_private })
        }
        // Continue without the users and tokens, because an import must also work if the old state is damaged.
        Err(error) => {
            eprintln!("warning: the users, tokens and names of the old state are lost: {error}");
            Ok(OldState::default())
        }
    }
}

/// Describes a new cluster with a random ID and this peer as its only member. The log of the cluster starts after
/// `applied`.
pub fn new_cluster(config: &Config, applied: LogId, lineage: u64) -> InitialState {
    let mut cluster_id = vec![0; CLUSTER_ID_BYTES];
    rand::rng().fill_bytes(&mut cluster_id);
    let node_id = founder_node_id(&config.identity.peer_id);
    let applied = LogId { node: node_id, ..applied };
    let mut own = config.own_row();
    own.node_id = node_id;
    own.voter = true;
    own.joined_index = applied.index;
    own.set_state(types::peer::State::Healthy);
    let log_id = LogId { index: MEMBERSHIP_INDEX.min(applied.index), ..applied };
    let node = pinfold_proto::storage::Node {
        id: node_id,
        peer_id: own.peer_id.clone(),
        address: config.addresses.consensus.clone(),
    };
    let membership = pinfold_proto::storage::Membership {
        configs: vec![pinfold_proto::storage::NodeSet { ids: vec![node_id] }],
        nodes: vec![node],
    };
    let membership = Membership { log_id: Some(log_id), membership: membership.into() };
    let mut settings = versions::settings_of_new_state();
    crate::membership::invitations::end_earlier(&mut settings, node_id);
    settings.insert(crate::pinset::RESTORED.to_owned(), "true".to_owned());
    if config.stores_in_kubo {
        let mark = privacy::kubo_mark(own.peer_id(), true);
        settings.insert(mark.key, mark.value);
    }
    InitialState {
        cluster_id,
        lineage,
        applied,
        own,
        membership,
        settings,
        accounts: Default::default(),
        names: Default::default(),
    }
}

/// The command line options that change every pin.
struct Overrides {
    defaults: Factors,
    factors: Factors,
    allocations: Vec<Vec<u8>>,
    holders: Holders,
    give_back: Vec<String>,
}

/// Whether pins may move to other peers before the peers that hold them have joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holders {
    Awaited,
    Replaced,
}

impl Overrides {
    fn of(config: &Config, arguments: &ImportArgs) -> Result<Overrides> {
        Ok(Overrides {
            defaults: config.factors,
            factors: Factors {
                min: arguments.replication.unwrap_or(arguments.replication_min),
                max: arguments.replication.unwrap_or(arguments.replication_max),
            },
            allocations: parse_peers(&arguments.allocations)?,
            holders: if arguments.await_holders { Holders::Awaited } else { Holders::Replaced },
            give_back: arguments.give_back.clone(),
        })
    }

    /// Applies the options. Fails if the replication factors contradict each other.
    fn apply(&self, pin: Pin) -> pinfold_common::Result<types::Pin> {
        let mut pin = types::Pin::from(pin);
        let options = pin.options.get_or_insert_default();
        let override_with = |option: i32, value: i32| if option == 0 { value } else { option };
        let factors = Factors::new(
            override_with(self.factors.min, options.replication_factor_min),
            override_with(self.factors.max, options.replication_factor_max),
            self.defaults,
        )?;
        (options.replication_factor_min, options.replication_factor_max) = (factors.min, factors.max);
        if self.factors.min != 0 || self.factors.max != 0 {
            for request in &mut pin.owner_options {
                (request.replication_factor_min, request.replication_factor_max) = (factors.min, factors.max);
            }
        }
        if !self.allocations.is_empty() {
            pin.allocations = self.allocations.clone();
        }
        pin.revision = PINS_INDEX;
        Ok(pin)
    }
}

/// Why an import failed. In every case, nothing was changed.
enum Failed {
    Input(pinfold_common::Error),
    Store(crate::error::Error),
}

impl Failed {
    fn in_file(self, path: &Path) -> crate::error::Error {
        match self {
            Failed::Input(error) => {
                crate::error::Error::Refused(format!("{}, nothing was changed: {error}", path.display()))
            }
            Failed::Store(error) => error,
        }
    }
}

impl From<crate::store::Error> for Failed {
    fn from(error: crate::store::Error) -> Failed {
        Failed::Store(error.into())
    }
}

/// Finds the accounts that are younger than a record of their name in the export.
struct Heirs<'a> {
    accounts: BTreeMap<&'a str, &'a types::User>,
    found: BTreeMap<&'a str, types::Role>,
}

impl Heirs<'_> {
    fn of(accounts: &types::Accounts) -> Heirs<'_> {
        Heirs {
            accounts: accounts.users.iter().map(|user| (user.name.as_str(), user)).collect(),
            found: BTreeMap::new(),
        }
    }

    /// A line without a time has not been exported, but written for the present users.
    fn note(&mut self, owner: &str, seconds: i64) {
        let Some(account) = self.accounts.get(payer(owner)).copied() else { return };
        if seconds > 0 && !identity::belongs_to(account.created, seconds) {
            self.found.insert(&account.name, account.role());
        }
    }
}

async fn fill(
    folder: &StateFolder,
    replacement: &Replacement,
    reader: impl Read,
    overrides: &Overrides,
    initial: &mut InitialState,
) -> Result<u64, Failed> {
    let mut builder = StateBuilder::new(replacement.path()).await?;
    let mut pins = Pins::new(reader, overrides.defaults);
    let mut batch: Vec<types::Pin> = Vec::with_capacity(BATCH_PINS);
    let mut objects: Vec<types::PinObject> = Vec::new();
    let mut count = 0;
    let mut object_count = 0;
    let mut last_progress = Instant::now();
    let mut holders = BTreeSet::new();
    let mut heirs = Heirs::of(&initial.accounts);
    while let Some(entry) = pins.next_entry() {
        let pin = match entry.map_err(Failed::Input)? {
            Entry::Pin(pin) => overrides.apply(*pin).map_err(Failed::Input)?,
            Entry::PinObject(object) => {
                heirs.note(&object.user, pin_object::created(object.id).seconds);
                builder.put(std::mem::take(&mut batch)).await?;
                objects.push(object);
                object_count += 1;
                if objects.len() == BATCH_PINS {
                    builder.put_objects(std::mem::take(&mut objects)).await?;
                }
                continue;
            }
        };
        if has_private_request(&pin) && privacy::stores_in_kubo(&initial.settings, initial.own.peer_id()) {
            let why = "this peer stores its blocks in Kubo, which cannot keep pins private; set ipfs.backend to embedded, \
                or export with --without-privacy";
            return Err(Failed::Input(pinfold_common::Error::invalid(why)));
        }
        for request in Requests::without_labels(&pin).0 {
            heirs.note(request.owner.as_str(), request.needs.changed_seconds);
        }
        if overrides.holders == Holders::Awaited && holders.len() < MAX_HOLDERS {
            holders.extend(pin.allocations.iter().filter(|peer| **peer != initial.own.peer_id).cloned());
        }
        batch.push(pin);
        count += 1;
        if batch.len() == BATCH_PINS {
            builder.put(std::mem::take(&mut batch)).await?;
        }
        if last_progress.elapsed() >= PROGRESS_INTERVAL {
            last_progress = Instant::now();
            eprintln!("{} objects read", number_text(count));
        }
    }
    identity::check_handover(heirs.found, &overrides.give_back).map_err(Failed::Input)?;
    builder.put(batch).await?;
    builder.put_objects(objects).await?;
    if !holders.is_empty() {
        let holders: pinfold_common::Result<Vec<String>> =
            holders.iter().map(|peer| ids::peer_from_bytes(peer).map(|peer| peer.to_string())).collect();
        initial.settings.insert(AWAITED.to_owned(), holders.map_err(Failed::Input)?.join(","));
    }
    uploads::copy_present(folder, None, initial, &mut builder).await.map_err(Failed::Store)?;
    let kept = builder.finish(initial).await?;
    if pins.without_type > 0 {
        eprintln!("{} objects have no valid type; imported them as pins", number_text(pins.without_type));
    }
    if object_count > 0 {
        eprintln!("imported {} of the Pinning Service API", phrases::count(object_count, "pin object"));
    }
    if kept < count {
        eprintln!("{} replaced an earlier object with the same CID", phrases::count(count - kept, "object"));
    }
    Ok(kept)
}
