//! Names that point to the newest complete version of some content. A version is pinned before the name lists it, and
//! unpinned only after the name has let go of it. In between, nobody can unpin it.
//!
//! [`decide`], [`publishing`], [`bursts`] and [`settings`] compute the new state of a name. On the leader, [`upkeep`] moves
//! names, [`edits`] commits edits, and [`overlaps`] measures what versions share.

mod bursts;
mod condition;
mod decide;
mod edits;
mod mirror_pins;
mod overlaps;
mod pace;
mod publishing;
mod records;
mod settings;
mod upkeep;

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use pinfold_common::ids::{cid_from_bytes, peers_from_bytes};
use pinfold_common::model::names::{EDITS_VERSION, current, holder, key, no_such_name, pinned};
use pinfold_common::model::pin::Privacy;
use pinfold_common::model::pin::{PinOptions, PinRequest, check_requester};
use pinfold_common::model::requests::Requests;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::{ChangeNameCall, ChangeNameReply, Checked, ReadNamesCall, ReadNamesReply};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::storage::SetName;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::types::{Name, Requester, Role, User};

use self::decide::{Context, decide, removes_versions, subject};
use crate::cluster::{Cluster, Leader, Origin, Retry, unreadable};
use crate::coordinator::Coordinator;
use crate::pinset::Outcome;
use crate::pinset::names::Names;
use crate::pinset::owners::restricted_user;
use crate::pinset::{privacy, versions};
use crate::space::charges;
use crate::space::limits::account;
use crate::store::Facts;

/// Maximum time for which a reader waits for a change.
const WATCH_TIME: Duration = Duration::from_secs(10);
/// Maximum time for which a consistent read waits for the leader. Reads also work without one.
const LEADER_TIME: Duration = Duration::from_secs(2);

pub struct Registry {
    cluster: Arc<Cluster>,
    coordinator: Coordinator,
    /// Locked while a name or one of its pins changes, so that no release overtakes a new version with the same CID.
    turn: tokio::sync::Mutex<mirror_pins::LastPinned>,
    edit_turns: edits::Turns,
}

/// Returns a name as clients see it.
pub fn shown(name: &Name, with_key: bool) -> Name {
    let key = if with_key { name.key.clone() } else { Vec::new() };
    let records = if with_key { name.records.clone() } else { Vec::new() };
    Name { key, records, has_key: !name.key.is_empty(), ..name.clone() }
}

/// Returns the names of a state that has been restored, recovered or imported. The index of a purge means nothing in the
/// new log.
pub fn after_restore(names: &Names) -> Arc<Names> {
    let changed = |name: &Arc<Name>| {
        Arc::new(decide::comparing_again(Name { purged_index: 0, ..name.as_ref().clone() }, Timestamp::now()))
    };
    Arc::new(names.iter().map(|(label, name)| (label.clone(), changed(name))).collect())
}

/// Like [`shown`], with the interval of look-ups that applies now.
fn in_effect(name: &Name, with_key: bool, facts: &Facts) -> Name {
    let mut name = shown(name, with_key);
    pace::apply(&mut name, &facts.names, &facts.accounts);
    name
}

fn stamp(facts: &Facts) -> u64 {
    let mut hasher = DefaultHasher::new();
    facts.cluster_id.hash(&mut hasher);
    for user in &facts.accounts.users {
        (&user.name, user.role, user.suspended).hash(&mut hasher);
    }
    for name in facts.names.values() {
        (&name.name, name.revision).hash(&mut hasher);
    }
    hasher.finish()
}

/// The versions of an orphan are pinned under the name of its owner. If it has some already, the account that has this
/// name now has been confirmed as their heir.
fn check_heir(facts: &Facts, label: &str) -> Result<()> {
    let orphan = facts.names.get(label).filter(|name| name.orphaned && pinned(name).next().is_none());
    match orphan.and_then(|name| account(&facts.accounts, &name.owner)).filter(|user| user.role() != Role::Admin) {
        Some(User { name: heir, .. }) => Err(Error::rejected(format!(
            "the name {label} belongs to a removed user, so its pins would go to the new account {heir}; if that is the \
             same person, run `ctl name set {label} --give-back`. Otherwise, remove the name first"
        ))),
        None => Ok(()),
    }
}

fn pin_options(name: &Name) -> PinOptions {
    PinOptions {
        name: name.name.clone(),
        replication_factor_min: name.replication_factor_min,
        replication_factor_max: name.replication_factor_max,
        privacy: Some(Privacy::of(name.private)),
        ..PinOptions::default()
    }
}

/// Leaves out what a member with the previous release could not store, and what no user has asked for.
fn forget_edit_fields(name: &mut Name) {
    name.is_keep_chosen = false;
    name.is_only_listed = false;
    for version in name.versions.iter_mut().chain(&mut name.pending).chain(&mut name.previews) {
        version.burst = None;
        version.overlap = None;
        version.shape = None;
    }
}

impl Registry {
    pub fn new(cluster: Arc<Cluster>, coordinator: Coordinator) -> Registry {
        Registry { cluster, coordinator, turn: tokio::sync::Mutex::default(), edit_turns: edits::Turns::default() }
    }

    fn names(&self) -> Arc<Names> {
        self.cluster.state.facts().names.clone()
    }

    pub async fn read(&self, request: ReadNamesCall) -> Result<ReadNamesReply> {
        self.cluster.wait_applied(request.min_index).await?;
        if request.is_consistent && self.cluster.leadership.borrow().leader != Leader::Nobody {
            let catching_up = async { self.cluster.wait_applied(self.cluster.read_index(Origin::Own).await?).await };
            let _ = tokio::time::timeout(LEADER_TIME, catching_up).await;
        }
        let mut facts = self.cluster.state.watch_facts();
        let is_news = |facts: &Arc<Facts>| request.known_stamp != Some(stamp(facts));
        // After a timeout, the reply has the same stamp and no names.
        let _ = tokio::time::timeout(WATCH_TIME, facts.wait_for(is_news)).await;
        let facts = facts.borrow().clone();

        let mut all =
            facts.names.values().filter(|name| !name.removed || (request.with_keys && request.name.is_empty()));
        let names = if !is_news(&facts) {
            Vec::new()
        } else if request.name.is_empty() {
            let with_current_version = |name: &Arc<Name>| Name {
                versions: name.versions.iter().take(1).cloned().collect(),
                ..in_effect(name, request.with_keys, &facts)
            };
            all.map(with_current_version).collect()
        } else {
            let Some(found) = all.find(|name| name.name == request.name) else {
                return Err(no_such_name(&request.name));
            };
            vec![in_effect(found, request.with_keys, &facts)]
        };
        Ok(ReadNamesReply { names, stamp: stamp(&facts) })
    }

    /// Fails if the cluster takes no such request now. Returns the change, and who asks for it.
    fn admit<'a>(&self, request: &'a ChangeNameCall) -> Result<(&'a Change, Option<Requester>)> {
        let change = request.change.as_ref().ok_or_else(|| Error::invalid("change: missing"))?;
        let requester = check_requester(request.requester.clone())?;
        let is_edit = matches!(change, Change::BeginEdit(_) | Change::CommitEdit(_));
        if is_edit {
            edits::check_members(&self.cluster.state.facts())?;
        }
        if removes_versions(change) || matches!(change, Change::Configure(request) if request.is_for_listing) {
            let facts = self.cluster.state.facts();
            versions::check_members(&facts.settings, &facts.peers, EDITS_VERSION)?;
        }
        if is_edit
            || matches!(change, Change::CloseBurst(_))
            || matches!(change, Change::Publish(_) | Change::Configure(_) | Change::Remove(_) | Change::Restore(_))
        {
            self.coordinator.check_writable()?;
            if requester.is_none() && !self.cluster.state.facts().accounts.users.is_empty() {
                return Err(Error::new(Code::Unauthenticated, "this cluster has users: the request needs credentials"));
            }
        }
        // Other users must not learn that.
        if (is_edit || matches!(change, Change::Publish(_))) && restricted_user(requester.as_ref()).is_none() {
            check_heir(&self.cluster.state.facts(), subject(change))?;
        }
        Ok((change, requester))
    }

    /// Returns the name as the change would leave it now.
    pub async fn rehearse(&self, request: ChangeNameCall) -> Result<ChangeNameReply> {
        let index = self.cluster.read_index(Origin::Own).await?;
        self.cluster.wait_applied(index).await?;
        let (change, requester) = self.admit(&request)?;
        let names = self.names();
        let new_key = key::generate()?;
        let default_privacy = Privacy::of(request.private_by_default);
        let context = Context {
            names: &names,
            requester: requester.as_ref(),
            now: Timestamp::now(),
            new_key: &new_key,
            default_privacy,
        };
        let after = decide(change, &context)?;
        self.check_privacy(&after)?;
        Ok(ChangeNameReply { name: Some(shown(&after, false)), index })
    }

    /// Fails if a name becomes private, and a member cannot keep that.
    fn check_privacy(&self, after: &Name) -> Result<()> {
        let facts = self.cluster.state.facts();
        if !after.private || facts.names.get(&after.name).is_some_and(|before| before.private) {
            return Ok(());
        }
        privacy::check_members(&facts.settings, &facts.peers)
    }

    /// A follower forwards the request to the leader. It is repeated if the leader changes, except for an edit.
    pub async fn change(&self, request: ChangeNameCall, origin: Origin) -> Result<ChangeNameReply> {
        let (change, requester) = self.admit(&request)?;
        if let Change::Publish(publish) | Change::PublishList(publish) = change {
            cid_from_bytes(&publish.cid)?;
        }

        // Removing a name for the second time would fail.
        let reply_if_removed = |facts: &Facts| {
            let is_removed = facts.names.get(subject(change)).is_none_or(|name| name.removed);
            is_removed.then(ChangeNameReply::default)
        };
        let retry = match change {
            Change::Remove(_) => Retry::UnlessDone(&reply_if_removed),
            // A repetition would look like a conflict, after which the gateway applies the edit a second time.
            Change::CommitEdit(_) => Retry::Never,
            _ => Retry::Always,
        };
        let as_leader = |term| self.change_in_turn(term, change, requester.as_ref(), &request);
        self.cluster.at_leader(origin, &request, retry, as_leader).await
    }

    async fn change_in_turn(
        &self,
        term: u64,
        change: &Change,
        requester: Option<&Requester>,
        request: &ChangeNameCall,
    ) -> Result<ChangeNameReply> {
        let begins_edit = matches!(change, Change::BeginEdit(_));
        if begins_edit {
            self.edit_turns.begin(subject(change)).await;
        }
        let changed = self.change_as_leader(term, change, requester, request).await;
        if matches!(change, Change::CommitEdit(_)) || (begins_edit && changed.is_err()) {
            self.edit_turns.end(subject(change));
        }
        changed
    }

    async fn change_as_leader(
        &self,
        term: u64,
        change: &Change,
        requester: Option<&Requester>,
        request: &ChangeNameCall,
    ) -> Result<ChangeNameReply> {
        let as_read = request.as_read.as_ref();
        let mut turn = self.turn.lock().await;
        // A refusal is right only if this peer still leads, and knows all earlier changes.
        let read_index = self.cluster.raft.read_index_in_term(term).await?;
        self.cluster.wait_applied(read_index).await?;

        let names = self.names();
        let new_key = key::generate()?;
        let default_privacy = Privacy::of(request.private_by_default);
        let context = Context { names: &names, requester, now: Timestamp::now(), new_key: &new_key, default_privacy };
        let before = names.get(subject(change)).map(Arc::as_ref);
        let mut after = decide(change, &context)?;
        if !versions::all_have(&self.cluster.state.facts().peers, EDITS_VERSION) {
            forget_edit_fields(&mut after);
        }
        if matches!(change, Change::Configure(request) if request.purge) {
            after.purged_index = read_index.max(after.revision);
        }
        self.check_privacy(&after)?;
        if let Some(read) = as_read {
            condition::check(change, read, before)?;
        }
        if let Change::MirrorPins(pins) = change {
            as_read.ok_or_else(|| Error::invalid("as_read: missing"))?;
            turn.refresh(term, &names);
            mirror_pins::change(&self.cluster, &self.coordinator, &mut turn, &after, pins).await?;
            return Ok(ChangeNameReply { name: None, index: self.cluster.state.applied_index() });
        }
        if let Change::Publish(publish) = change {
            let keeps_more = publish.settings.as_ref().is_some_and(|settings| settings.keep > Some(after.keep));
            if publish.preview || publish.is_empty || keeps_more {
                charges::check_version(&self.cluster, &after, publish.cid()).await?;
            }
        }
        let pinning = match change {
            // Restored pins keep the copies that they had, even if the default of this cluster is another one.
            Change::Restore(_) => self.pin_missing(&after).await,
            Change::CommitEdit(edit) if before != Some(&after) => self.pin_edit(edit, &mut after).await,
            _ => self.pin_changes(before, &after).await,
        };
        if let Err(error) = pinning {
            let Change::Checked(report) = change else { return Err(error) };
            // The owner has to learn why the name stays behind, for example because of a quota.
            let problem = format!("cannot pin the new version: {error}");
            after = decide(&Change::Checked(Checked { cid: Vec::new(), problem, ..report.clone() }), &context)?;
        }

        let mut index = if before == Some(&after) { read_index } else { self.commit(term, &after).await? };
        if matches!(change, Change::CommitEdit(_)) && before != Some(&after) {
            self.unpin_passing(&after).await;
        }
        if removes_versions(change) && !after.released.is_empty() {
            index = self.release(term, &after.name).await?;
        }
        if after.removed {
            // If this fails, the upkeep finishes the removal.
            index = self.release(term, &after.name).await.unwrap_or(index).max(index);
        }
        Ok(ChangeNameReply { name: Some(in_effect(&after, false, &self.cluster.state.facts())), index })
    }

    /// Pins the versions that are new, or all of them if the number of copies or the privacy has changed.
    async fn pin_changes(&self, before: Option<&Name>, after: &Name) -> Result<()> {
        if before.is_some_and(|before| before.private != after.private) {
            let mut versions: Vec<&CidBytes> = pinned(after).collect();
            if after.private {
                versions.extend(self.leftovers(after).await?);
            }
            return self.pin(after, versions).await;
        }
        let factors = |name: &Name| (name.replication_factor_min, name.replication_factor_max);
        let is_pinned = |cid: &CidBytes| {
            before.is_some_and(|before| factors(before) == factors(after) && pinned(before).any(|own| own == cid))
        };
        self.pin(after, pinned(after).filter(|cid| !is_pinned(cid)).collect()).await
    }

    /// The versions that a name has given up, but that are still pinned for it. A restore can bring back such pins.
    async fn leftovers<'a>(&self, name: &'a Name) -> Result<Vec<&'a CidBytes>> {
        let waiting = name.released.iter().filter(|version| !version.is_passing);
        let mut found: Vec<&CidBytes> = waiting.map(|version| version.cid()).collect();
        for cid in name.versions.iter().map(|version| version.cid()) {
            if found.contains(&cid) || pinned(name).any(|kept| kept == cid) {
                continue;
            }
            let pin = self.cluster.state.get(cid).await.map_err(unreadable)?;
            if pin.is_some_and(|pin| Requests::without_labels(&pin).of_owner(&holder(name).user).is_some()) {
                found.push(cid);
            }
        }
        Ok(found)
    }

    /// Pins the versions that are not pinned for this name, or with another privacy.
    async fn pin_missing(&self, name: &Name) -> Result<()> {
        for cid in pinned(name) {
            let pin = self.cluster.state.get(cid).await.map_err(unreadable)?;
            let requests = pin.as_ref().map(Requests::without_labels).unwrap_or_default();
            if requests.of_owner(&holder(name).user).is_none_or(|own| own.is_private() != name.private) {
                self.pin(name, vec![cid]).await?;
            }
        }
        Ok(())
    }

    /// Changes no pin if one is refused. The holders of the current version are preferred, because they have most of the
    /// blocks.
    async fn pin(&self, name: &Name, cids: Vec<&CidBytes>) -> Result<()> {
        let previous = self.cluster.state.get(current(name)).await.map_err(unreadable)?;
        let preferred = peers_from_bytes(&previous.unwrap_or_default().allocations)?;
        let options = pin_options(name);
        let mut seen = HashSet::new();
        let mut requests = Vec::new();
        for cid in cids.into_iter().filter(|cid| seen.insert(*cid)) {
            let is_known = name.versions.iter().any(|version| version.cid() == cid)
                || self.cluster.state.get(cid).await.map_err(unreadable)?.is_some();
            requests.push(PinRequest {
                is_known,
                options: options.clone(),
                requester: Some(holder(name)),
                user_allocations: preferred.clone(),
                ..PinRequest::new(cid_from_bytes(cid)?)
            });
        }
        self.coordinator.pin_together(requests).await
    }

    /// Writes a name whose revision is that of its previous state. Returns the log index.
    async fn commit(&self, term: u64, name: &Name) -> Result<u64> {
        let is_gone = name.removed && name.released.is_empty() && name.records.is_empty();
        let value = (!is_gone).then(|| Box::new(name.clone()));
        let command = SetName { name: name.name.clone(), expected_revision: name.revision, value };
        let (index, outcome) = self.cluster.propose(term, Kind::SetName(command)).await?;
        if !matches!(outcome, Outcome::Done) {
            return Err(Error::unavailable(format!("the name {} has changed in the meantime", name.name)));
        }
        self.cluster.wait_applied(index).await.map_err(|error| Error::outcome_unknown(error.message))?;
        Ok(index)
    }
}
