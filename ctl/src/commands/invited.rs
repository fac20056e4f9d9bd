//! Applies an invitation to the folder of a peer that is not a member.

use std::path::Path;

use pinfold_common::Result;
use pinfold_common::config::{Args, File, Overrides, shared_setting};
use pinfold_common::machine::installation;
use pinfold_common::machine::member::{MEMBER_FILE, PlannedJoin};
use pinfold_common::security::invitation::Invitation;
use serde_json::json;

use crate::output;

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

/// Makes the peer join at its next start. What earlier commands have planned stays, because a service unit repeats its
/// invitation at every start.
pub fn plan_join(folder: &Path, invitation: &Invitation) -> Result<()> {
    let mut planned = PlannedJoin::load(folder)?.unwrap_or_default();
    for member in members(invitation) {
        if !planned.members.contains(&member) {
            planned.members.push(member);
        }
    }
    let loaded = File::load_valid_part(&Args { folder: Some(folder.to_owned()), ..Args::default() });
    let has_other_secret = loaded.is_ok_and(|(file, _)| file.secret().is_ok_and(|secret| secret != invitation.secret));

    // The invitation may be left over from an earlier cluster, and its node ID may now belong to an unrelated peer.
    if !planned.returns && !has_other_secret {
        let replacement = invitation.replacement.clone().unwrap_or_default();
        planned.replaces = replacement.node_id;
        planned.invitation = replacement.id;
        planned.force = replacement.force;
    }
    if !planned.returns && has_other_secret {
        output::note(format_args!(
            "Warning: the invitation has another cluster secret than this peer, which keeps its own. To take that of \
                 the invitation, run `{}`.",
            installation::with_config("ctl rejoin", folder)
        ));
    }
    planned.save_and_keep_content(folder)
}

#[cfg(test)]
mod tests {
    use pinfold_common::config::write_new;
    use pinfold_common::security::tls::ClusterSecret;
    use pinfold_proto::types::Replacement;

    use super::*;

    #[test]
    fn a_left_over_invitation_replaces_no_peer() {
        let replacement = Some(Replacement { node_id: 5, force: true, ..Replacement::default() });
        let invitation =
            Invitation { secret: ClusterSecret::generate(), members: Vec::new(), settings: Vec::new(), replacement };
        let replaced_node = |secret: &ClusterSecret, earlier: PlannedJoin| {
            let folder = tempfile::tempdir().unwrap();
            write_new(folder.path(), vec![("cluster.secret", json!(secret.to_hex()))]).unwrap();
            earlier.save(folder.path()).unwrap();
            plan_join(folder.path(), &invitation).unwrap();
            PlannedJoin::load(folder.path()).unwrap().unwrap().replaces
        };
        assert_eq!(replaced_node(&invitation.secret, PlannedJoin::default()), 5);
        assert_eq!(replaced_node(&invitation.secret, PlannedJoin { returns: true, ..PlannedJoin::default() }), 0);
        assert_eq!(replaced_node(&ClusterSecret::generate(), PlannedJoin::default()), 0);
    }
}
