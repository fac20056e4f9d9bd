//! `ctl join`: creates the configuration of a new peer from an invitation, then runs the peer like `ctl daemon`.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use pinfold_common::config::{Args, FILE_NAME, File};
use pinfold_common::machine::owner::as_owner_of;
use pinfold_common::security::invitation::INVITATION_VARIABLE;

use super::init::{self, NewPeer, Origin};
use super::{config, invited};
use crate::cli::Global;
use crate::client::{Failure, Outcome};
use crate::commands::init::Machine;
use crate::local::as_kubo;
use crate::output;

#[derive(Clone, Debug, clap::Args)]
pub struct Join {
    /// Invitation from `ctl peers invite` [default: read the invitation from standard input]
    #[arg(env = INVITATION_VARIABLE, hide_env_values = true)]
    pub invitation: Option<String>,
    #[command(flatten)]
    pub machine: Machine,
}

pub fn run(global: &Global, arguments: Join) -> Outcome {
    let failed = |error: pinfold_common::Error| Failure::local("joining the cluster", error);
    let invitation = init::read_invitation(arguments.invitation.as_deref())?;
    let folder = config::own_folder(global)?;
    let path = folder.join(FILE_NAME);
    let members = invited::members(&invitation);
    if path.exists() {
        let load = || File::load(&Args { folder: Some(folder.clone()), ..Args::default() }).map_err(failed);
        let file = load()?;
        if arguments.machine.witness && !file.bool("cluster.witness").map_err(failed)? {
            return Err(Failure::local(
                "joining the cluster",
                format_args!(
                    "{} belongs to a peer that stores content; for a witness, choose another folder with --config",
                    path.display()
                ),
            ));
        }
        output::note(format_args!("using the existing configuration in {}", path.display()));
        let Machine { zone, data, capacity, .. } = &arguments.machine;
        if zone.is_some() || !data.is_empty() || capacity.is_some() {
            output::note("--zone, --data and --capacity apply only to a new peer; use `ctl config set` for this one");
        }
        if arguments.machine.as_kubo && !as_kubo::is_on(&file) {
            output::note(as_kubo::ONLY_FOR_NEW_PEERS);
        }
        as_owner_of(&folder, || invited::follow(&folder, &invitation)).map_err(failed)?;
        if load()?.secret().map_err(failed)? != invitation.secret {
            return Err(Failure::local(
                "joining the cluster",
                format_args!(
                    "{} exists and has another cluster secret. If this peer has joined already, start it with `ctl \
                     daemon`. If it has missed a change of the secret, use `ctl rejoin`. For a second peer, choose another \
                     folder with --config",
                    path.display()
                ),
            ));
        }
    } else {
        let origin = Origin::Invitation(invitation);
        let settings = init::environment();
        as_owner_of(&folder, || {
            init::create(&folder, NewPeer { origin, machine: &arguments.machine, founders: &[], settings })
        })?;
    }

    // Replace this process, because other users of the machine can see its arguments, which contain the cluster secret.
    let program = std::env::current_exe().map_err(|error| Failure::local("finding this program", error))?;
    let mut daemon = Command::new(program);
    daemon.arg("--config").arg(&folder).args(["daemon", "--bootstrap", &members.join(",")]);
    Err(Failure::local("starting the peer", daemon.env_remove(INVITATION_VARIABLE).exec()))
}
