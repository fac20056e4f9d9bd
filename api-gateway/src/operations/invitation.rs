//! Creates invitations, which contain everything that a new peer needs to join the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use multiaddr::Multiaddr;
use pinfold_common::address::{is_loopback, multiaddr_of, peer_of};
use pinfold_common::ids::peer_from_bytes;
use pinfold_common::machine::interfaces;
use pinfold_common::model::peerset::{PeerInfo, PeerSet, PeerState};
use pinfold_common::rpc::channel::call;
use pinfold_common::security::invitation::short_id;
use pinfold_common::security::tls::ServiceKind;
use pinfold_common::{Code, Error, PeerId, Result};
use pinfold_proto::types::{InvitationsCall, InvitationsReply};
use pinfold_proto::{api, types};
use tokio::time::{Instant, sleep};

use super::audit;
use super::{Operations, Permission};
use crate::auth::User;
use crate::cluster::WRITE_DEADLINE;

/// Maximum number of members in an invitation. A new peer needs only one of them.
const MAX_MEMBERS: usize = 4;
/// Maximum number of addresses of a cluster's only member.
const MAX_OWN_ADDRESSES: usize = 8;
/// Maximum time for which the invitation of a replacement waits for the new cluster secret.
const SECRET_DEADLINE: Duration = Duration::from_secs(20);
const SECRET_POLL_INTERVAL: Duration = Duration::from_millis(100);

fn secret_is_changing() -> Error {
    Error::unavailable(
        "the cluster secret is being changed, and no peer can join before the change is complete; `ctl secret rotate` shows \
         for which peers it waits",
    )
}

impl Operations {
    /// Returns an invitation. Only an administrator who has logged in gets the cluster secret.
    pub async fn invite(&self, user: &User, request: api::InviteRequest) -> Result<api::InviteReply> {
        user.require(Permission::Admin)?;
        if request.replace.is_empty() {
            let invited = self.invitation(user, None);
            audit::record(user, "invite peers", &audit::WHOLE, &invited);
            return invited;
        }
        let invited = async {
            let (replacement, coming_secret) = self.replacement(user, &request).await?;
            self.wait_for_secret(&coming_secret).await?;
            self.invitation(user, Some(replacement))
        };
        let invited = invited.await;
        audit::record(user, "invite a replacement", &audit::peer_name(&request.replace), &invited);
        invited
    }

    pub async fn invitations(&self, user: &User, request: InvitationsCall) -> Result<InvitationsReply> {
        user.require(Permission::Admin)?;
        if !request.open.is_empty() {
            return Err(Error::invalid("open: must be empty; Invite creates invitations"));
        }
        let withdrawn = request.withdraw.clone();
        let reply = self.change_invitations(request).await;
        if !withdrawn.is_empty() {
            audit::record(user, "withdraw invitations", &audit::peer_name(&withdrawn), &reply);
        }
        reply
    }

    async fn change_invitations(&self, request: InvitationsCall) -> Result<InvitationsReply> {
        call("ask for the invitations", WRITE_DEADLINE, self.cluster.peerset().invitations(request)).await
    }

    /// A change of the secret no longer waits for a peer that is to be replaced. `coming` is the fingerprint of the new
    /// secret, or empty.
    async fn wait_for_secret(&self, coming: &str) -> Result<()> {
        let deadline = Instant::now() + SECRET_DEADLINE;
        loop {
            let secrets = self.cluster.secrets();
            if secrets.accepted.len() <= 1 && (coming.is_empty() || secrets.used.fingerprint() == coming) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(secret_is_changing());
            }
            sleep(SECRET_POLL_INTERVAL).await;
        }
    }

    /// Also returns [`InvitationsReply::coming_secret`].
    async fn replacement(&self, user: &User, request: &api::InviteRequest) -> Result<(types::Replacement, String)> {
        let peer = peer_from_bytes(&request.replace)?;
        let view = self.cluster.view();
        let old = view.peerset.get(&peer).ok_or_else(|| Error::not_found(format!("peer {peer} is not a member")))?;
        if peer == self.cluster.own {
            return Err(Error::rejected("this peer is running; ask another one, and stop this one before the join"));
        }
        let open = InvitationsCall { open: request.replace.clone(), ..InvitationsCall::default() };
        let InvitationsReply { invitations: records, coming_secret } = match self.change_invitations(open).await {
            // The cluster has no leader, or one with 0.5.0.
            Err(error) if matches!(error.code, Code::Unavailable | Code::Incompatible) => InvitationsReply::default(),
            reply => reply?,
        };
        let replacement = types::Replacement {
            id: records.iter().find(|record| record.peer_id == request.replace).map_or(0, |record| record.id),
            node_id: old.node_id,
            peername: old.name.clone(),
            zone: self.zones(user).await?.remove(&request.replace).unwrap_or_default(),
            witness: old.witness,
            force: request.force,
            peer_id: request.replace.clone(),
        };
        Ok((replacement, coming_secret))
    }

    fn invitation(&self, user: &User, replacement: Option<types::Replacement>) -> Result<api::InviteReply> {
        let secrets = self.cluster.secrets();
        if secrets.accepted.len() > 1 {
            return Err(secret_is_changing());
        }
        let mut peerset = self.cluster.view().peerset.clone();
        let is_alone = peerset.peers.len() == 1;
        peerset.peers.retain(|info| replacement.as_ref().is_none_or(|old| old.node_id != info.node_id));
        let mut members = members(&peerset, &self.cluster.own);
        if let Some(listening) = self.cluster.guessed.filter(|_| is_alone) {
            add_other_interfaces(&mut members, listening, self.cluster.own);
        }
        if members.is_empty() {
            return Err(Error::unavailable("this peer is not a member of a cluster yet"));
        }
        let secret = match user {
            User::Anyone | User::Outsider | User::Nobody => Vec::new(),
            User::Named(_) => secrets.used.as_bytes().to_vec(),
        };
        let is_listed = |peer: &PeerId| members.iter().any(|member| peer_of(member) == Some(*peer));
        let others = peerset.peers.iter().map(|info| &info.peer_id).filter(|peer| !is_listed(peer));
        let invitation = types::Invitation {
            secret,
            members: members.iter().map(Multiaddr::to_vec).collect(),
            settings: self.shared_settings.to_vec(),
            replacement,
            other_members: others.map(short_id).collect(),
        };
        Ok(api::InviteReply { invitation: Some(invitation), secret_fingerprint: secrets.used.fingerprint() })
    }
}

/// A peer that is alone cannot know in which of its networks the others will be.
fn add_other_interfaces(members: &mut Vec<Multiaddr>, listening: SocketAddr, own: PeerId) {
    for ip in interfaces::addresses().into_iter().filter(|ip| ip.is_ipv4() || listening.is_ipv6()) {
        let address = multiaddr_of(&SocketAddr::new(ip, listening.port()).to_string()).ok();
        let full = address.and_then(|address| address.with_p2p(own).ok());
        members.extend(full.filter(|full| !members.contains(full)));
    }
    members.truncate(MAX_OWN_ADDRESSES);
}

/// The addresses through which a new peer can join: this peer's own, then those of other healthy members. Loopback
/// addresses are included only if there are no others.
fn members(peerset: &PeerSet, own: &PeerId) -> Vec<Multiaddr> {
    let is_usable = |info: &&PeerInfo| info.peer_id == *own || info.state == PeerState::Healthy;
    let mut infos: Vec<&PeerInfo> = peerset.peers.iter().filter(is_usable).collect();
    infos.sort_by_key(|info| (info.peer_id != *own, !info.voter));
    let addresses = infos.into_iter().filter_map(|info| {
        let address = info.address(ServiceKind::Consensus)?;
        let full = multiaddr_of(address).ok()?.with_p2p(info.peer_id).ok()?;
        Some((is_loopback(address), full))
    });
    let (local, mut reachable): (Vec<_>, Vec<_>) = addresses.partition(|(is_local, _)| *is_local);
    if reachable.is_empty() {
        reachable = local;
    }
    reachable.into_iter().take(MAX_MEMBERS).map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use pinfold_proto::types::ServiceAddresses;

    use super::*;

    fn peerset(peers: &[(&str, PeerState, bool)]) -> PeerSet {
        let info = |(address, state, voter): &(&str, PeerState, bool)| PeerInfo {
            peer_id: PeerId::random(),
            node_id: 1,
            name: String::new(),
            addresses: ServiceAddresses { consensus: (*address).to_owned(), ..ServiceAddresses::default() },
            multiaddresses: Vec::new(),
            version: String::new(),
            wire_version: String::new(),
            state: *state,
            voter: *voter,
            joined_index: 1,
            witness: false,
            machine_name: String::new(),
        };
        PeerSet { peers: peers.iter().map(info).collect(), ..PeerSet::default() }
    }

    fn named(peerset: &PeerSet, own: usize) -> Vec<String> {
        let members = members(peerset, &peerset.peers[own].peer_id);
        members.iter().map(|member| pinfold_common::address::host_port(member).unwrap()).collect()
    }

    #[test]
    fn an_invitation_names_this_peer_and_some_healthy_voters() {
        use PeerState::{Away, Healthy};
        let peers = peerset(&[
            ("10.0.0.1:9096", Away, true),
            ("10.0.0.2:9096", Healthy, false),
            ("127.0.0.1:9096", Healthy, true),
            ("c.example:9096", Healthy, true),
            ("10.0.0.4:9096", Healthy, true),
            ("10.0.0.5:9096", Healthy, true),
        ]);
        assert_eq!(named(&peers, 4), ["10.0.0.4:9096", "c.example:9096", "10.0.0.5:9096", "10.0.0.2:9096"]);
        let own = peers.peers[3].peer_id;
        assert!(members(&peers, &own)[0].to_string().ends_with(&format!("/p2p/{own}")));
        let local = peerset(&[("127.0.0.1:9096", Healthy, true), ("127.0.0.1:9106", Healthy, true)]);
        assert_eq!(named(&local, 1), ["127.0.0.1:9106", "127.0.0.1:9096"]);
    }
}
