//! `ctl rejoin`: sets the state of this peer aside, and makes it join the cluster of an invitation with its content.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use pinfold_common::address::{host_port, peer_of};
use pinfold_common::config::{Args, File};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::machine::confirmation::{Answer, Confirm, confirm};
use pinfold_common::machine::installation;
use pinfold_common::machine::member::{Member, PlannedJoin};
use pinfold_common::rpc::channel::{Channels, MAX_MESSAGE_BYTES, call};
use pinfold_common::security::identity::Identity;
use pinfold_common::security::invitation::{INVITATION_VARIABLE, Invitation};
use pinfold_common::security::tls::{ServiceKind, Tls};
use pinfold_common::{Error, PeerId, Result};
use pinfold_proto::consensus::membership_client::MembershipClient;
use pinfold_proto::consensus::peers_client::PeersClient;
use pinfold_proto::consensus::{IdentifyCall, StatusCall, StatusReply, VetCall};

use super::{config, init, invited};
use crate::cli::Global;
use crate::client::{Failure, Outcome};
use crate::local;
use crate::output;

/// A member without a leader answers after 15 seconds.
const MEMBER_DEADLINE: Duration = Duration::from_secs(25);
const STATUS_DEADLINE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, clap::Args)]
pub struct Rejoin {
    /// Invitation from `ctl peers invite` [default: read the invitation from standard input]
    #[arg(env = INVITATION_VARIABLE, hide_env_values = true)]
    pub invitation: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
}

pub async fn run(global: &Global, arguments: Rejoin) -> Outcome {
    let failed = |error: Error| Failure::local("rejoining", error);
    let unchanged = |error: Error| Failure::local("rejoining", format_args!("{error}\nNothing was changed."));
    let (folder, force) = config::folder_to_replace(global, arguments.force)?;
    let invitation = init::read_invitation(arguments.invitation.as_deref())?;
    let file = File::load(&Args { folder: Some(folder.clone()), ..Args::default() }).map_err(failed)?;
    invited::check_secret(&file, &invitation).map_err(unchanged)?;

    let status = own_status(&file).await;
    let cluster = find_cluster(&file, &invitation).await.map_err(unchanged)?;
    if status.as_ref().is_some_and(|status| status.ready && status.cluster_id == cluster.id) {
        return output::print("This peer is a working member of that cluster already.\n");
    }
    let is_its_member = Member::load(&folder).is_ok_and(|own| own.is_some_and(|own| own.cluster_id == cluster.id));
    if is_its_member && invitation.replacement.is_some() {
        return Err(unchanged(Error::invalid("this invitation is for a new machine; print one without --replace")));
    }
    if !cluster.obstacle.is_empty() {
        return Err(unchanged(Error::rejected(format!(
            "the cluster needs the state of this peer: {}",
            cluster.obstacle
        ))));
    }
    let units = Units::of(&folder);
    if status.is_some() && units.is_none() {
        return Err(unchanged(Error::rejected("this peer is running; stop it first")));
    }
    let question = "This peer will set its state aside, keep its content, and join as a new member. Continue? [y/n]:";
    if confirm(Confirm::of(force), question, &mut std::io::stdin().lock()).map_err(failed)? == Answer::No {
        return Ok(());
    }

    if let Some(units) = &units {
        units.stop().map_err(unchanged)?;
    }
    invited::switch(&file, &invitation, PlannedJoin { returns: true, ..PlannedJoin::default() }).map_err(failed)?;

    let Some(units) = units else {
        return output::print(&format!("The peer joins when you start it: {}\n", installation::start_command(&folder)));
    };
    output::note("starting the peer; `systemctl status pinfold` shows what it waits for");
    units.start().map_err(failed)?;
    output::print("The peer has rejoined. `ctl approve` lists the pins that wait for your decision.\n")
}

/// `None` if the peer does not run.
async fn own_status(file: &File) -> Option<StatusReply> {
    let channels = local::channels(file).ok()?;
    let channel = channels.to(ServiceKind::Consensus, &channels.own(), &file.local(ServiceKind::Consensus).ok()?);
    let mut client = PeersClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    call("read the status", STATUS_DEADLINE, client.status(StatusCall {})).await.ok()
}

/// The cluster of an invitation. It has a leader, and accepts the secret.
struct Cluster {
    id: Vec<u8>,
    /// Why this peer must not give up its state. Usually empty.
    obstacle: String,
}

async fn find_cluster(file: &File, invitation: &Invitation) -> Result<Cluster> {
    let channels = Channels::new(Tls::new(&invitation.secret, &Identity::load(file.folder())?, ServiceKind::Ctl)?);
    let mut first_error = None;
    for member in &invitation.members {
        let Some(peer) = peer_of(member).filter(|peer| *peer != channels.own()) else { continue };
        match ask_member(&channels, &peer, &host_port(member)?).await {
            Ok(cluster) => return Ok(cluster),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error
        .unwrap_or_else(|| Error::invalid("the invitation names only this peer; print it on a working member")))
}

async fn ask_member(channels: &Channels, peer: &PeerId, address: &str) -> Result<Cluster> {
    let client =
        |peer: &PeerId, address: &str| MembershipClient::new(channels.to(ServiceKind::Consensus, peer, address));
    let what = "ask the cluster of the invitation";
    let id = call(what, MEMBER_DEADLINE, client(peer, address).identify(IdentifyCall {})).await?.cluster_id;
    let vet =
        async |peer: &PeerId, address: &str| call(what, MEMBER_DEADLINE, client(peer, address).vet(VetCall {})).await;
    let mut reply = vet(peer, address).await?;
    if let Some(leader) = reply.leader {
        reply = vet(&peer_from_bytes(&leader.peer_id)?, &leader.address).await?;
    }
    match reply.leader {
        None => Ok(Cluster { id, obstacle: reply.obstacle }),
        Some(_) => Err(Error::unavailable("the cluster is electing a leader; try again")),
    }
}

/// The units of systemd that run the installed peer.
struct Units {
    main: &'static str,
}

impl Units {
    fn of(folder: &Path) -> Option<Units> {
        if !installation::is_installed(folder) || !rustix::process::geteuid().is_root() {
            return None;
        }
        let says_yes = |arguments: [&str; 2]| {
            let status = Command::new("systemctl").args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.is_ok_and(|status| status.success())
        };
        if says_yes(["is-active", "pinfold.target"]) || says_yes(["is-enabled", "pinfold.target"]) {
            return Some(Units { main: "pinfold.target" });
        }
        (Path::new("/run/systemd/system").exists() && says_yes(["cat", "pinfold.service"]))
            .then_some(Units { main: "pinfold.service" })
    }

    fn stop(&self) -> Result<()> {
        // Stopping the target does not wait for its services.
        let services = ["consensus", "monitor", "connector", "gateway"].map(|name| format!("pinfold-{name}.service"));
        execute(Command::new("systemctl").args(["stop", self.main]).args(services))
    }

    fn start(&self) -> Result<()> {
        execute(Command::new("systemctl").args(["start", self.main]))
    }
}

fn execute(command: &mut Command) -> Result<()> {
    let program = Path::new(command.get_program()).display().to_string();
    match command.stdin(Stdio::null()).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Error::internal(format!("{program} has failed ({status})"))),
        Err(error) => Err(Error::internal(format!("run {program}: {error}"))),
    }
}
