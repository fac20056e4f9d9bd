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
//!
//! A release works only beside the previous one, and does not tell the older ones apart. While a member has one of
//! those, [`needed_by`] lets through only what it takes to upgrade or to remove that member.

use std::collections::BTreeMap;

use pinfold_common::ids::shorten;
use pinfold_common::model::names::EDITS_VERSION;
use pinfold_common::model::privacy::{PRIVACY_VERSION, has_private_request};
use pinfold_common::rpc::wire_version::minor;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::storage;
use pinfold_proto::storage::command::Command as Kind;
use pinfold_proto::storage::{PeerJoin, RequireVersion};
use pinfold_proto::{WIRE_VERSION, types};

use super::names::has_edit_fields;
use super::{Halt, Outcome, PeerTable, Refusal, View};

/// Key of the required minor version in the replicated settings.
const KEY: &str = "wire_version.minor";
/// Maximum number of peers that an error names. Clients of gRPC receive the error in a header, so it must be short.
const MAX_NAMES: usize = 3;

/// Minor version of the previous release. Older peers cannot join.
pub const PREVIOUS_RELEASE: u32 = 6;
/// Minor version of `Upload.link` and `Put.uses_link`.
pub const LINK_RESULTS: u32 = 7;
/// Minor version of `Pin.root_holders`.
pub const ROOT_HOLDERS: u32 = 7;
/// Minor version of `Accounts.removed_users`.
pub const REMOVED_USERS: u32 = 7;
/// Minor version from which on peers know that votes spread over zones.
pub const VOTES_BY_ZONE: u32 = 7;
/// Minor version of `ChangeUploads`.
pub const UNPINNED_UPLOADS: u32 = pinfold_common::model::reservation::RECORDS_VERSION;

fn has_privacy(put: &storage::Put) -> bool {
    put.pin.iter().any(|pin| has_private_request(pin) || pin.asks_network)
}

fn has_privacy_settings(accounts: &types::Accounts) -> bool {
    accounts.link_generation > 0
        || accounts.users.iter().any(|user| user.default_privacy != 0 || user.link_generation > 0)
}

fn has_root_holders(put: &storage::Put) -> bool {
    put.pin.as_ref().is_some_and(|pin| !pin.root_holders.is_empty())
}

/// Returns the minor version that all members need before the leader proposes this command.
pub fn needed_by(command: &Kind) -> u32 {
    match command {
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(|put| put.uses_link.is_some()) => {
            LINK_RESULTS
        }
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(has_root_holders) => ROOT_HOLDERS,
        Kind::SetAccounts(set) if set.accounts.iter().any(|accounts| !accounts.removed_users.is_empty()) => {
            REMOVED_USERS
        }
        Kind::PutMany(many) | Kind::PutObjects(many) if many.puts.iter().any(has_privacy) => PRIVACY_VERSION,
        Kind::SetName(set) if set.value.iter().any(|name| name.private) => PRIVACY_VERSION,
        Kind::SetName(set) if set.value.iter().any(|name| has_edit_fields(name)) => EDITS_VERSION,
        Kind::UnpinMany(many) if many.unpins.iter().any(|unpin| unpin.is_passing) => EDITS_VERSION,
        Kind::SetAccounts(set) if set.accounts.iter().any(has_privacy_settings) => PRIVACY_VERSION,
        Kind::ChangeUploads(_) => UNPINNED_UPLOADS,
        Kind::RequireVersion(require) => require.minor,
        Kind::PutMany(_)
        | Kind::PutObjects(_)
        | Kind::UnpinMany(_)
        | Kind::RemoveObjects(_)
        | Kind::MarkStored(_)
        | Kind::SetName(_)
        | Kind::SetReservations(_)
        | Kind::UseLink(_)
        | Kind::ForgetLinks(_) => PREVIOUS_RELEASE,
        // An operator must be able to log in, and to remove a dead member of any release with its copies.
        Kind::Reallocate(_)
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

/// Makes a state that takes data from `source` exclude the peers that `source` excludes.
pub fn require_as(settings: &mut BTreeMap<String, String>, source: &BTreeMap<String, String>) {
    if required(source) > required(settings) {
        settings.insert(KEY.to_owned(), required(source).to_string());
    }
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
    let advice = if all_have(peers, PREVIOUS_RELEASE) { "" } else { "; if a peer is gone, run `ctl peers rm`" };
    Err(Error::new(
        Code::Incompatible,
        format!("this needs a newer release on all peers; still to be upgraded: {}{advice}", names.join(", ")),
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
        assert!(refused.message.contains("upgraded: peer2 (0.2.0), peer3 (0.3.0)"), "{refused}");
        let many = check(&["1.0"; 100], 1).unwrap_err();
        assert!(many.message.contains("peer3 (0.3.0), 97 more"), "{many}");
        let mut removed = table(&["1.2", "1.0"]);
        removed.rows.get_mut(&2).unwrap().set_state(types::peer::State::Removed);
        assert_eq!(check_members(&nothing, &removed, 2), Ok(()));
    }

    #[test]
    fn a_state_with_data_of_two_others_requires_the_higher_version() {
        let older = BTreeMap::from([(KEY.to_owned(), PREVIOUS_RELEASE.to_string())]);
        for (mut settings, source) in [(older.clone(), settings_of_new_state()), (settings_of_new_state(), older)] {
            require_as(&mut settings, &source);
            assert_eq!(settings, settings_of_new_state());
        }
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
