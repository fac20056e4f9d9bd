//! Applies an invitation to the folder of a peer.

use std::path::Path;
use std::process::{Command, Stdio};

use pinfold_common::address::peer_of;
use pinfold_common::config::{self, Args, File, Origin, Overrides, shared_setting};
use pinfold_common::files::{PRIVATE, write_atomically};
use pinfold_common::machine::installation;
use pinfold_common::machine::member::{self, MEMBER_FILE, PREDECESSOR_FILE, PlannedJoin, Predecessor};
use pinfold_common::machine::owner::as_owner_of;
use pinfold_common::model::zone;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::invitation::Invitation;
use pinfold_common::security::secret::SECRETS_FILE;
use pinfold_common::{Error, Result};
use serde_json::json;

use crate::local::Programs;
use crate::output;

/// Has the fingerprints of the last invitations that the peer was given, one in each line.
const SEEN_FILE: &str = "invitations.seen";
const MAX_SEEN: usize = 64;

pub fn is_member(folder: &Path) -> bool {
    folder.join(MEMBER_FILE).exists()
}

/// The secret and the members of the cluster, and the settings that must be the same on all peers.
pub fn settings(invitation: &Invitation) -> Overrides {
    let mut keys =
        vec![("cluster.secret", json!(invitation.secret.to_hex())), ("cluster.bootstrap", json!(invitation.members))];
    for setting in &invitation.settings {
        match shared_setting(setting) {
            Some((key, value)) => {
                output::note(format_args!("{key} is {value}, as in the rest of the cluster"));
                keys.push((key, value));
            }
            None => output::note(format_args!(
                "ignored the cluster's setting {}, because this release does not know it",
                setting.key
            )),
        }
    }
    keys
}

pub fn members(invitation: &Invitation) -> Vec<String> {
    invitation.members.iter().map(ToString::to_string).collect()
}

/// Lets a peer that has a configuration follow an invitation at its next start, or says why it does not.
///
/// A service unit repeats its invitation at every start, perhaps years after the join. Therefore only an invitation that
/// the peer has not seen before changes its cluster or its secret.
pub fn follow(folder: &Path, invitation: &Invitation) -> Result<()> {
    let (file, _) = File::load_valid_part(&Args { folder: Some(folder.to_owned()), ..Args::default() })?;
    let is_new = match seen(folder) {
        // The configuration is older than the list, or was restored without it. It shows whether it was ever invited.
        seen if seen.is_empty() => file.strings("cluster.bootstrap")?.is_empty(),
        seen => !seen.contains(&fingerprint(invitation)),
    };
    let has_same_secret = file.secret().is_ok_and(|secret| secret == invitation.secret);
    let rejoin = installation::with_config("ctl rejoin", folder);
    let mut planned = PlannedJoin::load(folder)?.unwrap_or_default();
    let can_switch = is_new && !planned.returns;
    if can_switch && let Err(error) = check_secret(&file, invitation) {
        output::note(format_args!("Warning: the invitation is not used: {error}"));
        return if is_member(folder) { Ok(()) } else { save_plan(folder, invitation, planned) };
    }

    if is_member(folder) {
        let own = Identity::load(folder)?.peer_id;
        let names_others = invitation.members.iter().any(|member| peer_of(member) != Some(own));
        match (can_switch && names_others).then(|| is_cluster_empty(folder)) {
            Some(Ok(true)) => {
                output::note("this peer gives up its own empty cluster, and follows the invitation");
                return switch(&file, invitation, PlannedJoin::default());
            }
            Some(Err(error)) => output::note(format_args!("Warning: the invitation is not used: {error}")),
            Some(Ok(false)) | None => {
                output::note(format_args!(
                    "This peer is a member of a cluster already, and does not join with the invitation. If that is another \
                     cluster, `{rejoin}` moves the peer."
                ));
                remember(folder, invitation)?;
            }
        }
        return Ok(());
    }
    if can_switch {
        return switch(&file, invitation, PlannedJoin { founds: false, ..planned });
    }

    // The node ID in an invitation without a record may be that of an unrelated peer by now.
    let is_recorded = invitation.replacement.as_ref().is_some_and(|old| old.id != 0);
    if has_same_secret && (!planned.returns && planned.replaces == 0 || is_new && is_recorded) {
        planned = with_replacement(planned, invitation);
    }
    if !has_same_secret {
        output::note(format_args!(
            "Warning: the invitation has another cluster secret than this peer, which keeps its own. To take that of the \
             invitation, run `{rejoin}`."
        ));
    }
    plan(folder, invitation, planned)
}

/// Makes a new peer join at its first start.
pub fn plan_first_join(folder: &Path, invitation: &Invitation) -> Result<()> {
    plan(folder, invitation, with_replacement(PlannedJoin::default(), invitation))
}

/// Makes a stopped peer join the cluster of the invitation at its next start. Its state is set aside.
pub fn switch(file: &File, invitation: &Invitation, planned: PlannedJoin) -> Result<()> {
    let folder = file.folder();
    let mut keys = settings(invitation);
    if let Some(old) = &invitation.replacement {
        output::note(format_args!("this peer takes the place of {}", output::one_line(&old.peername)));
        keys.push(("cluster.peername", json!(old.peername)));
        if old.witness && !planned.returns {
            keys.push(("cluster.witness", json!(true)));
        }
        if !old.zone.is_empty() && zone::configured(file)?.is_none() {
            keys.push(zone::setting(file, &old.zone)?);
        }
    }
    // The plan comes first, so that the peer never lacks both a state and a cluster to join.
    as_owner_of(folder, || save_plan(folder, invitation, with_replacement(planned.clone(), invitation)))?;
    if planned.returns || is_member(folder) {
        run_state_command(folder, &["clean", "--force"], Stdio::inherit())?;
    }
    as_owner_of(folder, || {
        member::remove(folder, SECRETS_FILE)?;
        config::update(folder, keys)?;
        remember(folder, invitation)
    })
}

/// Fails if the peer could not take the secret of the invitation.
pub fn check_secret(file: &File, invitation: &Invitation) -> Result<()> {
    if file.secret().is_ok_and(|secret| secret == invitation.secret) {
        return Ok(());
    }
    if let Origin::Variable(variable) = file.origin("cluster.secret") {
        return Err(Error::invalid(format!(
            "the variable {variable} has another secret than the invitation; remove it"
        )));
    }
    if !file.string("source")?.is_empty() {
        return Err(Error::invalid("the configuration at the URL in `source` has another secret than the invitation"));
    }
    Ok(())
}

fn plan(folder: &Path, invitation: &Invitation, planned: PlannedJoin) -> Result<()> {
    save_plan(folder, invitation, planned)?;
    remember(folder, invitation)
}

fn save_plan(folder: &Path, invitation: &Invitation, planned: PlannedJoin) -> Result<()> {
    match invitation.replacement.as_ref().filter(|old| old.node_id == planned.replaces) {
        Some(old) => Predecessor { peer_id: old.peer_id.clone() }.save(folder)?,
        None if planned.replaces == 0 => member::remove(folder, PREDECESSOR_FILE)?,
        None => {}
    }
    with_members(planned, invitation).save_and_keep_content(folder)
}

fn with_members(mut planned: PlannedJoin, invitation: &Invitation) -> PlannedJoin {
    for member in members(invitation) {
        if !planned.members.contains(&member) {
            planned.members.push(member);
        }
    }
    planned
}

fn with_replacement(planned: PlannedJoin, invitation: &Invitation) -> PlannedJoin {
    let old = invitation.replacement.clone().unwrap_or_default();
    PlannedJoin { replaces: old.node_id, invitation: old.id, force: old.force, ..planned }
}

fn is_cluster_empty(folder: &Path) -> Result<bool> {
    Ok(run_state_command(folder, &["is-empty"], Stdio::piped())?.trim() == "true")
}

/// Only consensus-svc may read or move its files. It fails if the peer runs. Returns the output.
fn run_state_command(folder: &Path, arguments: &[&str], notes: Stdio) -> Result<String> {
    let program = Programs::find().path("consensus-svc").map_err(|error| Error::internal(error.to_string()))?;
    let mut command = Command::new(program);
    command.arg("state").args(arguments).arg("--config").arg(folder).stdin(Stdio::null()).stderr(notes);
    let output = command.output().map_err(|error| Error::internal(format!("run consensus-svc: {error}")))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(Error::internal(format!("consensus-svc has failed ({}) {}", output.status, why.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Identifies an invitation without revealing its secret.
fn fingerprint(invitation: &Invitation) -> String {
    hex::encode(&ring::digest::digest(&ring::digest::SHA256, invitation.to_string().as_bytes()).as_ref()[..16])
}

fn seen(folder: &Path) -> Vec<String> {
    std::fs::read_to_string(folder.join(SEEN_FILE)).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Records that the peer has been given this invitation.
pub fn remember(folder: &Path, invitation: &Invitation) -> Result<()> {
    let (mut seen, new) = (seen(folder), fingerprint(invitation));
    if seen.contains(&new) {
        return Ok(());
    }
    seen.insert(0, new);
    seen.truncate(MAX_SEEN);
    let path = folder.join(SEEN_FILE);
    let write = || write_atomically(&path, seen.join("\n").as_bytes(), PRIVATE);
    as_owner_of(folder, || write().map_err(|error| Error::internal(format!("write {}: {error}", path.display()))))
}

#[cfg(test)]
mod tests {
    use pinfold_common::security::tls::ClusterSecret;
    use pinfold_proto::types::Replacement;

    use super::*;

    #[test]
    fn only_a_new_invitation_changes_the_secret_and_a_left_over_one_replaces_no_peer() {
        let replacement = Some(Replacement { node_id: 5, force: true, ..Replacement::default() });
        let invitation = Invitation {
            secret: ClusterSecret::generate(),
            members: Vec::new(),
            settings: Vec::new(),
            replacement,
            other_members: Vec::new(),
        };
        let outcome = |secret: &ClusterSecret, returns: bool, is_seen: bool| {
            let folder = tempfile::tempdir().unwrap();
            let folder = folder.path();
            config::write_new(folder, vec![("cluster.secret", json!(secret.to_hex()))]).unwrap();
            PlannedJoin { returns, ..PlannedJoin::default() }.save(folder).unwrap();
            if is_seen {
                remember(folder, &invitation).unwrap();
            }
            follow(folder, &invitation).unwrap();
            let file = File::load(&Args { folder: Some(folder.to_owned()), ..Args::default() }).unwrap();
            (PlannedJoin::load(folder).unwrap().unwrap().replaces, file.secret().unwrap() == invitation.secret)
        };
        let other = ClusterSecret::generate();
        assert_eq!(outcome(&invitation.secret, false, true), (5, true));
        assert_eq!(outcome(&invitation.secret, true, false), (0, true));
        assert_eq!(outcome(&other, false, true), (0, false));
        assert_eq!(outcome(&other, true, false), (0, false));
        assert_eq!(outcome(&other, false, false), (5, true));
    }

    #[test]
    fn a_configuration_that_was_invited_once_keeps_its_secret_without_the_list_of_invitations() {
        let [old, current] = [(); 2].map(|()| ClusterSecret::generate());
        let member = "/ip4/192.0.2.1/tcp/9096/p2p/12D3KooWRN8KRjpyg9rsW2w7StbBRGper65psTZm68cjud9KAkaW";
        let folder = tempfile::tempdir().unwrap();
        let keys = vec![("cluster.secret", json!(current.to_hex())), ("cluster.bootstrap", json!([member]))];
        config::write_new(folder.path(), keys).unwrap();

        let left_over = Invitation {
            secret: old,
            members: Vec::new(),
            settings: Vec::new(),
            replacement: None,
            other_members: Vec::new(),
        };
        follow(folder.path(), &left_over).unwrap();

        let file = File::load(&Args { folder: Some(folder.path().to_owned()), ..Args::default() }).unwrap();
        assert!(file.secret().unwrap() == current);
    }
}
