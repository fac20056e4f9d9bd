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
    let replacement = invitation.replacement.clone().unwrap_or_default();
    planned.replaces = replacement.node_id;
    planned.force = replacement.force;

    if let Ok((file, _)) = File::load_valid_part(&Args { folder: Some(folder.to_owned()), ..Args::default() })
        && !planned.returns
        && file.secret().is_ok_and(|secret| secret != invitation.secret)
    {
        output::note(format_args!(
            "Warning: the invitation has another cluster secret than this peer, which keeps its own. To take that of \
                 the invitation, run `{}`.",
            installation::with_config("ctl rejoin", folder)
        ));
    }
    planned.save_and_keep_content(folder)
}
