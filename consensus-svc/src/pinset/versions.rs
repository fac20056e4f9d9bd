//! Prevents log commands from reaching peers whose release does not know them.
//!
//! Each member announces its wire version, `major.minor`. The minor number says which commands its release knows.
//! Before the leader uses commands of a higher minor number for the first time, it proposes `RequireVersion`. This
//! succeeds only if all members have announced that number. From then on, peers with a lower number can neither join
//! nor load the state.
//!
//! New fields and new enum values also need a higher minor number. Older peers would stop at a field that they do not
//! know, and would read an unknown enum value as the default value. The leader must not use new fields or values before
//! the cluster requires the version that adds them.

use std::collections::BTreeMap;

use pinfold_common::ids::shorten;
use pinfold_common::rpc::wire_version::minor;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::storage;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{PeerJoin, RequireVersion};
use pinfold_proto::{WIRE_VERSION, types};

use super::{Halt, Outcome, PeerTable, Refusal, View};

/// Key of the required minor version in the replicated settings.
const KEY: &str = "wire_version.minor";
/// Maximum number of peers that an error names. Clients of gRPC receive the error in a header, so it must be short.
const MAX_NAMES: usize = 3;

/// Minor version of the commands that change pin objects.
pub const PIN_OBJECTS: u32 = 1;
/// Minor version of the field `Accounts.ended_sessions`.
const ENDED_SESSIONS: u32 = 1;

/// Minor version of `MarkStored`, `SetName`, `Put.predecessor`, the fields of `Pin` from `owner_options` on, `Unpin.user`,
/// `Unpin.purge`, `Peer.witness`, and the limits of users.
pub const CONTENT: u32 = 2;

/// Minor version of `Put.keeps_absent_holders`.
pub const ABSENT_HOLDERS: u32 = 3;

/// Minor version of the fields of `OwnerOptions` from `labels` on, `Pin.root_bytes`, `Put.ending`,
/// `Unpin.spares_others` and `removed_owner`, tenants, suspended users, tokens for names, and orphaned names.
pub const OWN_REQUESTS: u32 = 3;

/// Minor version of the fields of `Name` from `site` on, and of the fields of its parts that [`without_site_fields`]
/// removes.
pub const SITES: u32 = 3;

/// Minor version of `Peer.machine`. Members with this version also agree on which peers vote and where copies belong, so
/// the leader rearranges votes and copies only if all members have it.
pub const PROTECTION: u32 = 4;
/// Minor version of `SetReservations`, `Put.ends_reservation` and `NameVersion.is_empty`.
pub const RESERVATIONS: u32 = pinfold_common::model::reservation::FIRST_VERSION;
/// Minor version of `Name.key_name`.
pub const KEY_NAMES: u32 = 6;
/// Minor version of `UseLink`, `ForgetLinks` and `Upload.only_adds`.
pub const UPLOAD_LINKS: u32 = 6;
/// Minor version of `Upload.link` and `Put.uses_link`.
pub const LINK_RESULTS: u32 = 7;
/// Minor version of `Pin.root_holders`.
pub const ROOT_HOLDERS: u32 = 7;

fn has_root_holders(put: &storage::Put) -> bool {
    put.pin.as_ref().is_some_and(|pin| !pin.root_holders.is_empty())
}

fn has_empty_version(name: &types::Name) -> bool {
    name.versions.iter().chain(&name.pending).chain(&name.previews).any(|version| version.is_empty)
}

/// Returns a name as a peer without [`RESERVATIONS`] can store it.
pub fn without_empty_marks(mut name: types::Name) -> types::Name {
    for version in name.versions.iter_mut().chain(&mut name.pending).chain(&mut name.previews) {
        version.is_empty = false;
    }
    name
}

fn has_site_fields(name: &types::Name) -> bool {
    // A share cannot do without this field, because it would replace the list of its link.
    let is_taking_over = name.sharing.as_ref().is_some_and(|sharing| sharing.is_taking_over);
    is_taking_over || without_site_fields(name.clone()) != *name
}

/// Returns a name as a peer without [`SITES`] can store it.
pub fn without_site_fields(mut name: types::Name) -> types::Name {
    name.site = false;
    name.previews.clear();
    for version in name.versions.iter_mut().chain(&mut name.pending) {
        version.message.clear();
        version.restores = 0;
        version.settings = None;
    }
    name.records.clear();
    if let Some(sharing) = &mut name.sharing {
        sharing.with_names = false;
    }
    if let Some(mirroring) = &mut name.mirroring {
        mirroring.slice = None;
        mirroring.part = mirroring.part.take().map(|part| types::MirrorPart {
            recent: Vec::new(),
            lacks_room: false,
            list_parts: 0,
            unread_folders: 0,
            too_large: 0,
            ..part
        });
    }
    name
}

fn has_request_fields(put: &storage::Put) -> bool {
    let is_new_entry = |entry: &types::OwnerOptions| {
        entry.labels.is_some()
            || entry.changed_seconds != 0
            || entry.objects > 0
            || entry.needs_own_successor
            || !entry.chosen_peers.is_empty()
    };
    let is_new = |pin: &types::Pin| pin.root_bytes.is_some() || pin.owner_options.iter().any(is_new_entry);
    put.ending.is_some() || put.pin.iter().chain(put.predecessor.as_deref()).any(is_new)
}

fn is_about_one_request(unpin: &storage::Unpin) -> bool {
    unpin.spares_others || unpin.removed_owner.is_some()
}

fn has_access_fields(change: &storage::SetAccounts) -> bool {
    let tenant = types::Role::Tenant;
    let is_new = |accounts: &types::Accounts| {
        accounts.users.iter().any(|user| user.suspended || user.role() == tenant)
            || accounts.tokens.iter().any(|token| !token.names.is_empty() || token.role() == tenant)
    };
    !change.orphaning.is_empty() || change.accounts.as_ref().is_some_and(is_new)
}

fn has_content_fields(put: &storage::Put) -> bool {
    let is_new = |pin: &types::Pin| {
        pin.stored
            || pin.measured
            || pin.metered
            || pin.size_bytes > 0
            || !pin.owner_options.is_empty()
            || !pin.file_name.is_empty()
    };
    put.predecessor.is_some()
        || put.pin.as_ref().is_some_and(is_new)
        || put.object.as_ref().is_some_and(|object| object.id != 0)
}

fn has_removal_fields(unpin: &storage::Unpin) -> bool {
    unpin.purge || !unpin.user.is_empty()
}

fn has_user_limits(accounts: &types::Accounts) -> bool {
    accounts.users.iter().any(|user| user.quota_bytes.is_some() || user.max_pins.is_some())
}

/// Returns the minor version that a peer needs to apply this command.
pub fn needed_by(command: &Kind) -> u32 {
    match command {
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(|put| put.uses_link.is_some()) => {
            LINK_RESULTS
        }
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(has_root_holders) => ROOT_HOLDERS,
        Kind::SetName(change) if change.value.as_ref().is_some_and(|name| !name.key_name.is_empty()) => KEY_NAMES,
        Kind::UseLink(_) | Kind::ForgetLinks(_) => UPLOAD_LINKS,
        Kind::SetReservations(_) => RESERVATIONS,
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(|put| put.ends_reservation != 0) => {
            RESERVATIONS
        }
        Kind::SetName(change) if change.value.as_deref().is_some_and(has_empty_version) => RESERVATIONS,
        Kind::PeerJoin(join) if join.peer.as_ref().is_some_and(|peer| !peer.machine.is_empty()) => PROTECTION,
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(|put| put.keeps_absent_holders) => {
            ABSENT_HOLDERS
        }
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(has_request_fields) => OWN_REQUESTS,
        Kind::UnpinMany(many) | Kind::RemoveObjects(many) if many.unpins.iter().any(is_about_one_request) => {
            OWN_REQUESTS
        }
        Kind::MarkStored(marks) if marks.pins.iter().any(|mark| mark.root_bytes.is_some()) => OWN_REQUESTS,
        Kind::SetName(change) if change.value.as_ref().is_some_and(|name| name.orphaned) => OWN_REQUESTS,
        Kind::SetName(change) if change.value.as_deref().is_some_and(has_site_fields) => SITES,
        Kind::SetAccounts(change) if has_access_fields(change) => OWN_REQUESTS,
        Kind::MarkStored(_) | Kind::SetName(_) => CONTENT,
        Kind::PeerJoin(join) if join.peer.as_ref().is_some_and(|peer| peer.witness) => CONTENT,
        Kind::SetAccounts(change) if change.accounts.as_ref().is_some_and(has_user_limits) => CONTENT,
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(has_content_fields) => CONTENT,
        Kind::UnpinMany(many) | Kind::RemoveObjects(many) if many.unpins.iter().any(has_removal_fields) => CONTENT,
        Kind::PutObjects(_) | Kind::RemoveObjects(_) => PIN_OBJECTS,
        Kind::RequireVersion(require) => require.minor,
        Kind::SetAccounts(change) if change.accounts.as_ref().is_some_and(|new| !new.ended_sessions.is_empty()) => {
            ENDED_SESSIONS
        }
        Kind::PutMany(_)
        | Kind::UnpinMany(_)
        | Kind::Reallocate(_)
        | Kind::SettleMany(_)
        | Kind::PeerJoin(_)
        | Kind::PeerAway(_)
        | Kind::PeerBack(_)
        | Kind::Drain(_)
        | Kind::Remove(_)
        | Kind::Setting(_)
        | Kind::SetAccounts(_)
        | Kind::Found(_) => 0,
    }
}

/// Returns the minor version that every member must have.
pub fn required(settings: &BTreeMap<String, String>) -> u32 {
    settings.get(KEY).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns the settings of a new cluster. They exclude peers with an older release, because the state may already
/// contain data that such peers do not know.
pub fn settings_of_new_state() -> BTreeMap<String, String> {
    BTreeMap::from([(KEY.to_owned(), minor(WIRE_VERSION).to_string())])
}

/// Fails if the cluster uses features that only later releases have.
pub fn check_settings(settings: &BTreeMap<String, String>) -> Result<(), String> {
    let needed = required(settings);
    let own = minor(WIRE_VERSION);
    if needed <= own {
        return Ok(());
    }
    Err(format!("the cluster uses features of a later Pinfold (minor wire version {needed}; this release has {own})"))
}

/// Fails if a member is older than the minor version `needed`, and therefore does not support its commands. The error
/// names the peers to upgrade.
pub fn check_members(settings: &BTreeMap<String, String>, peers: &PeerTable, needed: u32) -> Result<()> {
    if needed <= required(settings) {
        return Ok(());
    }
    let older: Vec<&types::Peer> = older_members(peers, needed).collect();
    if older.is_empty() {
        return Ok(());
    }
    let name = |row: &&types::Peer| format!("{} ({})", peers.name(row.peer_id()), shorten(&row.version));
    let mut names: Vec<String> = older.iter().take(MAX_NAMES).map(name).collect();
    if older.len() > MAX_NAMES {
        names.push(format!("{} more", older.len() - MAX_NAMES));
    }
    Err(Error::new(
        Code::Incompatible,
        format!("this needs a newer release on all peers; still to be upgraded: {}", names.join(", ")),
    ))
}

/// Whether all members have this minor version.
pub fn all_have(peers: &PeerTable, needed: u32) -> bool {
    older_members(peers, needed).next().is_none()
}

/// Returns the members whose minor version is lower than `needed`. Members that have never started are left out,
/// because their versions are unknown. If the release of such a member is too old, it stops when it reaches the command
/// `RequireVersion` in the log.
fn older_members(peers: &PeerTable, needed: u32) -> impl Iterator<Item = &types::Peer> {
    peers.members().filter(move |row| !row.wire_version.is_empty() && minor(&row.wire_version) < needed)
}

/// Whether the release of a joining or restarted peer lacks features that the cluster uses.
pub(super) fn is_too_old(view: &View, join: &PeerJoin) -> bool {
    join.peer.as_ref().is_some_and(|peer| minor(&peer.wire_version) < required(&view.settings))
}

pub(super) fn require(view: &mut View, index: u64, require: &RequireVersion) -> Result<Outcome, Halt> {
    // Check this first. Otherwise, a member with an older release would stop here, although the command has no effect.
    if older_members(&view.peers, require.minor).next().is_some() {
        return Ok(Outcome::Refused(Refusal::OlderMembers));
    }
    if require.minor > minor(WIRE_VERSION) {
        return Err(Halt::UnknownCommand { index });
    }
    if require.minor > required(&view.settings) {
        view.settings.insert(KEY.to_owned(), require.minor.to_string());
        view.dirty.settings.insert(KEY.to_owned());
    }
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(versions: &[&str]) -> PeerTable {
        let row = |(node_id, version): (u64, &&str)| types::Peer {
            node_id,
            peer_id: vec![node_id as u8],
            name: format!("peer{node_id}"),
            version: format!("0.{node_id}.0"),
            wire_version: (*version).to_owned(),
            ..types::Peer::default()
        };
        PeerTable { rows: (1..).zip(versions).map(row).map(|row| (row.node_id, row)).collect(), index: 1 }
    }

    #[test]
    fn new_commands_wait_for_the_oldest_member() {
        let nothing = BTreeMap::new();
        let check = |versions: &[&str], needed: u32| check_members(&nothing, &table(versions), needed);
        assert_eq!(check(&["1.0", "1.3"], 0), Ok(()));
        assert_eq!(check(&["1.2", "1.3"], 2), Ok(()));
        assert_eq!(check(&["1.2", ""], 2), Ok(()), "a founder that has never started");
        let refused = check(&["1.2", "1.1", "1.0", "1.10"], 2).unwrap_err();
        assert_eq!(refused.code, Code::Incompatible);
        assert!(refused.message.ends_with("upgraded: peer2 (0.2.0), peer3 (0.3.0)"), "{refused}");
        let many = check(&["1.0"; 100], 1).unwrap_err();
        assert!(many.message.ends_with("peer3 (0.3.0), 97 more"), "{many}");
        let mut removed = table(&["1.2", "1.0"]);
        removed.rows.get_mut(&2).unwrap().set_state(types::peer::State::Removed);
        assert_eq!(check_members(&nothing, &removed, 2), Ok(()));
    }

    #[test]
    fn a_release_loads_a_state_only_if_it_knows_all_its_features() {
        assert_eq!(check_settings(&BTreeMap::new()), Ok(()));
        let mut settings = settings_of_new_state();
        assert_eq!(check_settings(&settings), Ok(()));
        settings.insert(KEY.to_owned(), (minor(WIRE_VERSION) + 1).to_string());
        assert!(check_settings(&settings).unwrap_err().contains("later Pinfold"));
    }
}
