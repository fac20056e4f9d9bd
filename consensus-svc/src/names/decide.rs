//! Decides how a request changes a name. Contains only pure functions.

use pinfold_common::ids::optional_cid;
use pinfold_common::model::names::{self, keeps_by_time, no_such_name, pinned};
use pinfold_common::model::pin::Privacy;
use pinfold_common::size::size_text;
use pinfold_common::time::Timestamp;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::{Checked, Outranked, TakeOver};
use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{MirrorPart, Name, NameVersion, PublishName, PublishSettings, ReleasedVersion, Requester};

use super::bursts;
use super::publishing::{propose, publish};
use super::records::{self, next_sequence};
use super::settings::{self, MAX_VERSIONS};
use crate::pinset::names::{Names, has_edit_fields};
use crate::pinset::owners::{name_of, restricted_user};
use crate::pinset::share;

const MAX_NAMES: usize = 1000;
const MAX_PROBLEM_BYTES: usize = 300;

/// What a decision depends on.
pub struct Context<'a> {
    pub names: &'a Names,
    pub requester: Option<&'a Requester>,
    pub now: Timestamp,
    /// A key that nobody has used.
    pub new_key: &'a [u8],
    /// The privacy of a new name.
    pub default_privacy: Privacy,
}

pub fn subject(change: &Change) -> &str {
    match change {
        Change::Publish(publish) | Change::PublishList(publish) => &publish.name,
        Change::Configure(configure) => &configure.name,
        Change::Remove(name) | Change::BeginEdit(name) | Change::CloseBurst(name) => name,
        Change::CommitEdit(edit) => &edit.name,
        Change::Restore(name) => &name.name,
        Change::Checked(checked) => &checked.name,
        Change::Outranked(outranked) => &outranked.name,
        Change::Mirrored(mirrored) => &mirrored.name,
        Change::MirrorPins(pins) => &pins.name,
        Change::TakeOver(report) => &report.name,
    }
}

/// Returns the name as it is after the change.
pub fn decide(change: &Change, context: &Context) -> Result<Name> {
    let label = subject(change);
    names::check_name(label)?;
    let mut name = name_to_change(change, context)?;
    if restricted_user(context.requester).is_some_and(|user| user != name.owner || name.orphaned) {
        let why = format!("the name {label} belongs to another user; only they or an administrator can change it");
        return Err(Error::new(Code::PermissionDenied, why));
    }

    let before = name.clone();
    if name.is_only_listed && matches!(change, Change::Publish(_) | Change::Configure(_) | Change::CommitEdit(_)) {
        take_listed_key(&mut name, change, context);
    }
    apply(&mut name, change, context)?;
    if matches!(change, Change::Configure(request) if request.is_for_listing) {
        name.is_only_listed =
            stored(label, context).is_none_or(|old| old.is_only_listed) && names::key::is_default(&name);
    }
    if (name.ttl_seconds, name.private) != (before.ttl_seconds, before.private) && !name.removed {
        name.sequence = next_sequence(name.sequence, context.now);
    }
    if let Some(removed) = context.names.get(label).filter(|stored| stored.removed) {
        name.revision = removed.revision;
        name.records.extend(removed.records.iter().cloned());
    }
    records::end_link(&before, &mut name, context.now)?;
    if (name.replication_factor_min, name.replication_factor_max)
        != (before.replication_factor_min, before.replication_factor_max)
    {
        name.versions.iter_mut().for_each(|version| version.overlap = None);
    }
    let mut name = with_releases(&before, name, context.now);
    if removes_versions(change) {
        // They are due at once.
        name.released.iter_mut().for_each(|released| released.since_seconds = 0);
    }
    Ok(name)
}

/// Listing the keys must not make a name public, so the default applies again when the name is first used.
fn take_listed_key(name: &mut Name, change: &Change, context: &Context) {
    name.is_only_listed = false;
    name.private |= context.default_privacy.is_private() && !is_for_everybody(change);
}

pub fn removes_versions(change: &Change) -> bool {
    matches!(change, Change::Configure(request) if request.remove_versions || request.purge)
}

/// A removed name may stay for its records. A new name takes its place, and keeps them.
fn stored<'a>(label: &str, context: &Context<'a>) -> Option<&'a Name> {
    context.names.get(label).map(AsRef::as_ref).filter(|name: &&Name| !name.removed || !name.released.is_empty())
}

/// Returns the stored name that a change is about, or a new one if the change may create it.
fn name_to_change(change: &Change, context: &Context) -> Result<Name> {
    let label = subject(change);
    let existence = match change {
        Change::Configure(configure) => configure.existence(),
        Change::Publish(_) | Change::Restore(_) => Existence::Any,
        Change::Remove(_)
        | Change::BeginEdit(_)
        | Change::CommitEdit(_)
        | Change::CloseBurst(_)
        | Change::PublishList(_)
        | Change::Checked(_)
        | Change::Outranked(_)
        | Change::Mirrored(_)
        | Change::MirrorPins(_)
        | Change::TakeOver(_) => Existence::MustExist,
    };

    match (stored(label, context), existence) {
        (Some(name), Existence::Any | Existence::MustBeNew) if name.removed => {
            Err(Error::unavailable(format!("the name {label} is still being removed; try again in a moment")))
        }
        (Some(_), Existence::MustBeNew) => Err(Error::rejected(format!("the name {label} exists already"))),
        (Some(name), Existence::MustExist) if name.removed => Err(no_such_name(label)),
        (Some(name), Existence::Any | Existence::MustExist) => Ok(name.clone()),
        (None, Existence::MustExist) => Err(no_such_name(label)),
        (None, Existence::Any | Existence::MustBeNew) if names::is_tree(label) => new_tree(change, context),
        (None, Existence::Any | Existence::MustBeNew) => {
            check_room(context)?;
            if names::is_preview_label(label) {
                return Err(Error::invalid(format!("the name {label} is reserved for previews")));
            }
            let mut name = settings::new_name(label, name_of(context.requester), context.new_key)?;
            name.private = context.default_privacy.is_private() && !is_for_everybody(change);
            // This key name marks the default key that all administrators share, whatever becomes of its owner.
            if label == names::key::DEFAULT && context.requester.is_some_and(|requester| requester.is_admin) {
                label.clone_into(&mut name.key_name);
            }
            settings::avoid_taken_key_name(&mut name, context.names);
            Ok(name)
        }
    }
}

/// Only its user makes a tree, so that there is one for each user at most.
fn new_tree(change: &Change, context: &Context) -> Result<Name> {
    let (label, user) = (subject(change), name_of(context.requester));
    if label != names::tree_label(user) && !matches!(change, Change::Restore(_)) {
        return Err(Error::invalid(format!("the name {label} is reserved for the mutable files of another user")));
    }
    let name = settings::new_name(label, user, context.new_key)?;
    Ok(Name { id: Vec::new(), key: Vec::new(), private: context.default_privacy.is_private(), ..name })
}

/// Whether a change makes a name share or mirror pins.
fn is_for_everybody(change: &Change) -> bool {
    matches!(change, Change::Configure(request) if request.sharing.is_some() || request.mirror_space_bytes.is_some())
}

fn check_room(context: &Context) -> Result<()> {
    let counted = || context.names.values().filter(|name| !names::is_tree(&name.name));
    let free = MAX_NAMES.saturating_sub(counted().count());
    if free == 0 {
        return Err(Error::rejected(format!("there are {MAX_NAMES} names already, which is the maximum")));
    }
    let Some(user) = restricted_user(context.requester) else { return Ok(()) };
    let own = counted().filter(|name| name.owner == user && !name.orphaned).count();
    if !share::has_room(own, free) {
        let why = format!("{user} has {own} names, and the other {free} are kept for other users; remove one first");
        return Err(Error::rejected(why));
    }
    Ok(())
}

fn apply(name: &mut Name, change: &Change, context: &Context) -> Result<()> {
    let label = subject(change);
    let now = context.now;
    let user = name_of(context.requester);
    match change {
        Change::PublishList(_) if name.sharing.is_none() => return Err(no_such_name(label)),
        // The list was written before the key was imported.
        Change::PublishList(_) if name.sharing.as_ref().is_some_and(|sharing| sharing.is_taking_over) => {
            return Err(Error::rejected(format!("{label} has got another key in the meantime")));
        }
        Change::PublishList(request) => publish(name, request, user, now)?,
        Change::Publish(request) => {
            names::check_published(name)?;
            let settings = apply_due_settings(name, request, context)?;
            publish(name, &PublishName { settings, ..request.clone() }, user, now)?;
        }
        Change::BeginEdit(_) => bursts::check_editable(name)?,
        Change::CommitEdit(edit) => bursts::commit(name, edit, user, now)?,
        Change::CloseBurst(_) => bursts::close(name),
        Change::Configure(request) => {
            settings::configure(name, request, context.names, context.requester, context.new_key)?;
        }
        Change::Remove(_) => {
            let old = std::mem::take(name);
            *name = Name {
                name: old.name,
                owner: old.owner,
                revision: old.revision,
                released: old.released,
                private: old.private,
                records: if old.mirroring.is_some() { Vec::new() } else { old.records },
                removed: true,
                ..Name::default()
            };
        }
        Change::Restore(saved) => {
            let existing = stored(label, context);
            if existing.is_none_or(|existing| existing.is_only_listed && existing.id != saved.id) {
                let revision = existing.map_or(0, |existing| existing.revision);
                *name = comparing_again(Name { revision, ..settings::restored(saved, context.names)? }, now);
                name.sequence = next_sequence(saved.sequence, now);
            } else if name.key.is_empty() && !saved.key.is_empty() && name.id == saved.id {
                name.key = settings::restored(saved, &Names::new())?.key;
                *name = comparing_again(std::mem::take(name), now);
            }
        }
        Change::Checked(_) if name.orphaned => {}
        Change::Checked(report) => {
            records::keep_found(name, report, now);
            checked(name, report, now)?;
        }
        Change::TakeOver(report) => take_over(name, report, now)?,
        Change::Outranked(Outranked { own_sequence, found_sequence, .. }) => {
            if *own_sequence == name.sequence {
                name.sequence = next_sequence(name.sequence.max(*found_sequence), now);
                // Mirrors may have a list that is newer than all that this cluster knows.
                *name = comparing_again(std::mem::take(name), now);
            }
        }
        Change::MirrorPins(_) => {}
        Change::Mirrored(report) => {
            let mirroring = name.mirroring.as_mut().ok_or_else(|| no_such_name(label))?;
            mirroring.part = report.part.clone().map(|part| MirrorPart { problem: cut(&part.problem), ..part });
        }
    }
    Ok(())
}

/// Checks the settings of a deployment, and returns those that wait for its version. A deployment that never becomes
/// complete must not cost the versions before it.
fn apply_due_settings(name: &mut Name, request: &PublishName, context: &Context) -> Result<Option<PublishSettings>> {
    let Some(asked) = &request.settings else { return Ok(None) };
    let mut configured = name.clone();
    let all = names::configuration(&name.name, asked);
    settings::configure(&mut configured, &all, context.names, context.requester, context.new_key)?;
    if request.preview && name.private != configured.private && names::pinned(name).next().is_some() {
        let (label, privacy) = (&name.name, Privacy::of(name.private).name());
        return Err(Error::rejected(format!(
            "a preview is {privacy} like its name; `ctl name set {label}` changes that for all versions"
        )));
    }

    // A name becomes private at once. It becomes public only when it has left its private version.
    let becomes_public = name.private && !configured.private && !request.preview;
    name.private = configured.private || becomes_public;
    let asked = &PublishSettings { private: becomes_public.then_some(false), ..asked.clone() };
    if request.preview {
        settings::check_privacy(name)?;
        return Ok(Some(asked.clone()));
    }
    if name.versions.is_empty() || request.cid == names::current(name) {
        *name = configured;
        return Ok(None);
    }
    settings::check_privacy(name)?;
    name.replication_factor_min = configured.replication_factor_min;
    name.replication_factor_max = configured.replication_factor_max;
    Ok(Some(PublishSettings { replication_factor_min: None, replication_factor_max: None, ..asked.clone() }))
}

/// Makes a share give up its lists, because they may be outdated. It publishes none until it has compared its pins with the
/// list that its link has on the network. Other names stay as they are.
pub fn comparing_again(before: Name, now: Timestamp) -> Name {
    let mut name = before.clone();
    let Some(sharing) = &mut name.sharing else { return before };
    sharing.is_taking_over = true;
    name.versions.clear();
    name.pending = None;
    with_releases(&before, name, now)
}

fn cut(problem: &str) -> String {
    problem[..problem.floor_char_boundary(MAX_PROBLEM_BYTES)].to_owned()
}

fn take_over(name: &mut Name, report: &TakeOver, now: Timestamp) -> Result<()> {
    let Some(sharing) = name.sharing.as_mut().filter(|sharing| sharing.is_taking_over && name.id == report.id) else {
        return Ok(());
    };
    sharing.is_taking_over = !report.problem.is_empty();
    sharing.problem = cut(&report.problem);
    match optional_cid(&report.list)? {
        Some(_) => propose(name, NameVersion { cid: report.list.clone(), ..NameVersion::default() }, now),
        None => Ok(()),
    }
}

fn checked(name: &mut Name, report: &Checked, now: Timestamp) -> Result<()> {
    let Some(following) = name.following.as_mut().filter(|following| following.path == report.path) else {
        return Ok(());
    };
    let is_older =
        !report.signer.is_empty() && report.signer == following.signer && report.sequence < following.sequence;
    if optional_cid(&report.cid)?.is_none() || is_older {
        // Another peer may have better ways to look up names.
        let interval_seconds = i64::from(following.interval_seconds);
        let is_fresh = following.resolved.is_some_and(|at| now.seconds - at.seconds < interval_seconds);
        if !is_fresh {
            following.problem = if is_older {
                format!("the record has the sequence number {}, after {}", report.sequence, following.sequence)
            } else {
                cut(&report.problem)
            };
            following.checked = Some(now.into());
        }
        return Ok(());
    }

    following.checked = Some(now.into());
    following.resolved = Some(now.into());
    if !report.signer.is_empty() {
        following.signer = report.signer.clone();
        following.sequence = report.sequence;
    }

    if following.too_large == report.cid {
        following.problem = too_large_text(following.max_size_bytes);
        return Ok(());
    }
    following.problem.clear();
    if name.pending.as_ref().is_some_and(|pending| pending.cid == report.cid) {
        Ok(())
    } else {
        propose(name, NameVersion { cid: report.cid.clone(), ..NameVersion::default() }, now)
    }
}

fn too_large_text(limit: u64) -> String {
    format!("the new version is larger than the limit of {}", size_text(limit))
}

/// Returns a followed name after its pending version has been refused.
pub fn refused(before: &Name, now: Timestamp) -> Name {
    let mut name = before.clone();
    if let Some(pending) = name.pending.take()
        && let Some(following) = &mut name.following
    {
        following.too_large = pending.cid;
        following.problem = too_large_text(following.max_size_bytes);
    }
    with_releases(before, name, now)
}

/// Returns a followed name without the version that it was fetching for a user who has been removed.
pub fn abandoned(before: &Name, now: Timestamp) -> Name {
    with_releases(before, Name { pending: None, ..before.clone() }, now)
}

/// Returns a name after its pending version has become the current one.
pub fn moved(before: &Name, all: &Names, size_bytes: u64, now: Timestamp) -> Name {
    let mut name = before.clone();
    if let Some(mut pending) = name.pending.take() {
        if let Some(asked) = pending.settings.take() {
            settings::apply_accepted(&mut name, &asked, all);
            // A member with the previous release could not store this.
            name.is_keep_chosen &= has_edit_fields(before);
        }
        name.previews.retain(|preview| preview.cid != pending.cid);
        // An approval must not apply again when a later list returns to the approved one.
        if let Some(mirroring) = name.mirroring.as_mut().filter(|mirroring| mirroring.approved != pending.cid) {
            mirroring.approved.clear();
        }
        name.versions.insert(0, NameVersion { time: Some(now.into()), size_bytes, ..pending });
        name.sequence = next_sequence(name.sequence, now);
    }
    with_releases(before, name, now)
}

/// Stops keeping the versions beyond the newest ones, and notes the CIDs that the name no longer needs. The newest version
/// with files stays in any case.
pub fn with_releases(before: &Name, mut name: Name, now: Timestamp) -> Name {
    let mut kept: Vec<CidBytes> = Vec::new();
    let with_files = name.versions.iter().find(|version| version.kept && !version.is_empty).cloned();
    let keeps_all = keeps_by_time(&name);
    if keeps_all {
        bursts::thin_out(&mut name.versions);
    }
    name.versions.truncate(MAX_VERSIONS as usize);
    if let Some(with_files) = with_files.as_ref().filter(|version| !name.versions.contains(version)) {
        name.versions.pop();
        name.versions.push(with_files.clone());
    }
    for version in &mut name.versions {
        let has_place = keeps_all || kept.len() < name.keep as usize || with_files.as_ref() == Some(version);
        if version.kept && has_place && !kept.contains(version.cid()) {
            kept.push(version.cid().clone());
        }
        version.kept = kept.contains(version.cid());
    }
    kept.extend(name.pending.iter().chain(&name.previews).map(|version| version.cid().clone()));

    name.released.retain(|released| !kept.contains(released.cid()));
    for cid in pinned(before).filter(|cid| !kept.contains(cid)) {
        if name.released.iter().all(|released| released.cid() != cid) {
            let is_passing = bursts::is_passing(before, &name, cid);
            name.released.push(ReleasedVersion { cid: cid.to_vec(), since_seconds: now.seconds, is_passing });
        }
    }
    name
}

#[cfg(test)]
mod tests;
