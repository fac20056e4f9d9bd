//! The tested cluster. Adds and removes its peers, and sends requests to their APIs.
//!
//! All clients and events run in a single task, so this module uses cells instead of locks.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ctl::client::{Client, Failure, Outcome};
use ctl::local::peer::Peer;
use ctl::local::service::Service;
use pinfold_common::address::host_port;
use pinfold_common::security::invitation::Invitation;
use pinfold_proto::api;
use pinfold_tests::certificates::write_certificate;
use pinfold_tests::cluster::{TIMEOUT, config};
use pinfold_tests::hosted;
use pinfold_tests::loop_disk::LoopDisk;
use pinfold_tests::swarm::Entrance;
use pinfold_tests::wan::Host;

use crate::access::Access;
use crate::attempts::{RECOVERY_TIMEOUT, SoakError, eventually};
use crate::messages::Messages;
use crate::new_peer::{self, CERTIFICATE, KEY, Kind, NewPeer, Place, Wrappers};

/// Timeout of a single request. Garbage collections and large uploads take several seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(50);

/// A peer, with the disk and the Kubo daemon that only this peer uses.
pub struct Member {
    pub name: String,
    pub kind: Kind,
    pub zone: &'static str,
    /// `None` if the peer runs on loopback.
    pub host: Option<Arc<Host>>,
    pub peer: Peer,
    /// The Kubo daemon. `None` if the IPFS node is embedded.
    pub kubo: Option<Service>,
    client: RefCell<Option<Client>>,
    // These fields must be dropped after the processes that use them.
    pub disk: Option<Arc<LoopDisk>>,
    wrappers: Rc<Wrappers>,
}

impl Member {
    /// The peer ID in the form that the API uses.
    pub fn id(&self) -> Vec<u8> {
        self.peer.peer_id.to_bytes()
    }

    /// The address of an HTTP API as host:port. `section` is its section in the configuration.
    pub fn address(&self, section: &str) -> Result<String, SoakError> {
        let listen = config(&self.peer).multiaddrs(&format!("{section}.http_listen_multiaddress"))?;
        Ok(host_port(listen.first().ok_or_else(|| format!("{section} is off"))?)?)
    }

    /// Kills all processes of the peer at once, as in a power failure.
    pub async fn kill(&self) {
        self.peer.kill().await;
        if let Some(kubo) = &self.kubo {
            kubo.kill().await;
        }
    }

    pub async fn resume(&self) {
        if let Some(kubo) = &self.kubo {
            kubo.resume().await;
        }
        self.peer.resume().await;
    }

    /// Stops all processes cleanly.
    async fn stop(&self) {
        self.peer.stop().await;
        if let Some(kubo) = &self.kubo {
            kubo.stop().await;
        }
    }

    /// Returns the name of the peer, and what is special about it.
    pub fn describe(&self) -> String {
        let special = match self.kind {
            Kind::Embedded => "",
            Kind::DataDisk => " (data disk)",
            Kind::SmallDisk => " (small disk)",
            Kind::Kubo => " (Kubo)",
        };
        format!("{}{special} in the zone {}", self.name, self.zone)
    }
}

pub struct Cluster {
    pub folder: PathBuf,
    pub messages: Messages,
    /// `None` if the IPFS nodes know only each other.
    swarm: Option<Entrance>,
    /// The machines for the peers. Empty if they run on loopback.
    hosts: Vec<Arc<Host>>,
    members: RefCell<Vec<Rc<Member>>>,
    access: RefCell<Access>,
    /// Number of peers created so far.
    created: Cell<usize>,
    /// Number of requests so far. Successive requests go to different peers.
    requests: Cell<usize>,
}

impl Cluster {
    /// Creates a cluster that has no peers yet. Its files are in `folder`.
    pub fn new(folder: &Path, hosts: Vec<Arc<Host>>, swarm: Option<Entrance>) -> Result<Cluster, SoakError> {
        let trusted = folder.join("trusted.pem");
        write_certificate("pinfold.example", &trusted, &folder.join(KEY));
        std::fs::copy(&trusted, folder.join(CERTIFICATE))?;
        Ok(Cluster {
            folder: folder.to_owned(),
            messages: Messages::default(),
            swarm,
            hosts,
            members: RefCell::default(),
            access: RefCell::new(Access { trusted, ..Access::default() }),
            created: Cell::new(0),
            requests: Cell::new(0),
        })
    }

    /// Adds a peer, and waits until it is ready. The first peer creates the cluster, and all others join with an
    /// invitation.
    pub async fn add(&self, kind: Kind, zone: &'static str) -> Result<Rc<Member>, SoakError> {
        let invitation = if self.members().is_empty() { None } else { Some(self.invite(None).await?) };
        self.start_new(kind, zone, invitation).await
    }

    /// Adds a peer that takes the place of a lost peer, and waits until it is ready.
    pub async fn replace(&self, lost: &Member) -> Result<Rc<Member>, SoakError> {
        let invitation = self.invite(Some(lost)).await?;
        self.start_new(lost.kind, lost.zone, Some(invitation)).await
    }

    async fn start_new(
        &self,
        kind: Kind,
        zone: &'static str,
        invitation: Option<Invitation>,
    ) -> Result<Rc<Member>, SoakError> {
        let name = format!("peer{}", self.created.replace(self.created.get() + 1));
        let host = self.free_host();
        let place = Place { zone: Some(zone), host: host.as_deref(), swarm: self.swarm.as_ref() };
        let new = new_peer::create(&self.folder, &name, kind, invitation.as_ref(), place, &self.messages).await?;
        let peer = new.start(&name, &self.messages)?;
        let NewPeer { disk, kubo, wrappers, .. } = new;
        let client = RefCell::default();
        let member = Rc::new(Member { name, kind, zone, host, peer, kubo, client, disk, wrappers: Rc::new(wrappers) });
        self.wait_ready(&member).await?;
        self.members.borrow_mut().push(member.clone());
        Ok(member)
    }

    /// Asks through the API, because a peer that listens on all addresses names its services by a loopback address.
    pub async fn wait_ready(&self, member: &Member) -> Result<(), SoakError> {
        let read_health =
            |client: Client| async move { Ok(client.cluster().health(api::HealthRequest {}).await?.into_inner()) };
        eventually(RECOVERY_TIMEOUT, || async {
            let health = self.try_at(member, "ask whether the peer is ready", read_health).await?;
            match health.services.iter().find(|service| !service.ready) {
                Some(service) => Err(format!("{} of {}: {}", service.name, member.name, service.reason).into()),
                None => Ok(()),
            }
        })
        .await
    }

    /// Kills a peer with an embedded node, and starts it on another host. Nobody tells the other peers.
    pub async fn relocate(&self, member: &Member) -> Result<(), SoakError> {
        let old_host = member.host.as_ref().ok_or("the peers run on loopback")?;
        let new_host = self.free_host().ok_or("no host is free")?;
        member.kill().await;
        hosted::relocate(&member.peer.folder, old_host, &new_host)?;
        let moved = Member {
            name: member.name.clone(),
            kind: member.kind,
            zone: member.zone,
            host: Some(new_host),
            peer: member.wrappers.start(&member.peer.folder, &member.name, &self.messages)?,
            kubo: None,
            client: RefCell::default(),
            disk: member.disk.clone(),
            wrappers: member.wrappers.clone(),
        };
        self.forget(member);
        self.members.borrow_mut().push(Rc::new(moved));
        Ok(())
    }

    fn free_host(&self) -> Option<Arc<Host>> {
        let members = self.members();
        let taken: Vec<_> = members.iter().filter_map(|member| Some(member.host.as_ref()?.address)).collect();
        self.hosts.iter().find(|host| !taken.contains(&host.address)).cloned()
    }

    async fn invite(&self, replaced: Option<&Member>) -> Result<Invitation, SoakError> {
        let request = &api::InviteRequest { replace: replaced.map(Member::id).unwrap_or_default(), force: false };
        let reply =
            self.ask("invite a peer", |client| async move {
                Ok(client.cluster().invite(request.clone()).await?.into_inner())
            })
            .await?;
        let mut invitation = reply.invitation.unwrap_or_default();
        // A cluster without users does not reveal its secret.
        if invitation.secret.is_empty() {
            invitation.secret = config(&self.steady().peer).secret()?.as_bytes().to_vec();
        }
        Ok(invitation.try_into()?)
    }

    /// Removes a peer from the list of members. Its processes are killed when the caller drops the `Member`.
    pub fn forget(&self, member: &Member) {
        self.members.borrow_mut().retain(|other| other.name != member.name);
    }

    pub fn members(&self) -> Vec<Rc<Member>> {
        self.members.borrow().clone()
    }

    /// Returns the first peer. Its processes are never killed or restarted, so that memory leaks become visible.
    pub fn steady(&self) -> Rc<Member> {
        self.members.borrow()[0].clone()
    }

    /// All peers that may fail.
    pub fn unsteady(&self) -> Vec<Rc<Member>> {
        self.members.borrow()[1..].to_vec()
    }

    pub fn of_kind(&self, kind: Kind) -> Vec<Rc<Member>> {
        self.members().into_iter().filter(|member| member.kind == kind).collect()
    }

    /// All peers with an embedded IPFS node.
    pub fn embedded(&self) -> Vec<Rc<Member>> {
        self.members().into_iter().filter(|member| member.kubo.is_none()).collect()
    }

    pub fn access(&self) -> Access {
        self.access.borrow().clone()
    }

    /// Changes the credentials and the trusted certificates of all clients.
    pub fn set_access(&self, access: Access) {
        *self.access.borrow_mut() = access;
        for member in self.members() {
            *member.client.borrow_mut() = None;
        }
    }

    /// Sends a request to one peer after the other until it succeeds. Pauses after it has tried all peers.
    pub async fn ask<T, F>(&self, what: &str, request: impl Fn(Client) -> F) -> Result<T, SoakError>
    where
        F: Future<Output = Outcome<T>>,
    {
        eventually(TIMEOUT, || async {
            let members = self.members();
            let first = self.requests.replace(self.requests.get().wrapping_add(1)) % members.len();
            let mut outcome = Err("the cluster has no peers".into());
            for member in members.iter().cycle().skip(first).take(members.len()) {
                outcome = self.try_at(member, what, &request).await;
                if outcome.is_ok() {
                    break;
                }
            }
            outcome
        })
        .await
    }

    /// Sends a request to this peer until it succeeds.
    pub async fn ask_at<T, F>(&self, member: &Member, what: &str, request: impl Fn(Client) -> F) -> Result<T, SoakError>
    where
        F: Future<Output = Outcome<T>>,
    {
        eventually(TIMEOUT, || self.try_at(member, what, &request)).await
    }

    /// Sends a request to this peer, without retries.
    pub async fn try_at<T, F>(&self, member: &Member, what: &str, request: impl Fn(Client) -> F) -> Result<T, SoakError>
    where
        F: Future<Output = Outcome<T>>,
    {
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, async { request(self.client(member).await?).await });
        let answer = answer.await.unwrap_or_else(|_| Err(Failure::Network("no answer in time".to_owned())));
        answer.map_err(|failure| {
            // Use a new connection for the next request. The peer may have been restarted, or the credentials may have
            // changed.
            *member.client.borrow_mut() = None;
            SoakError::from(format!("{what} at {}: {failure}", member.name))
        })
    }

    /// Returns a connection to this peer.
    async fn client(&self, member: &Member) -> Outcome<Client> {
        let connected = member.client.borrow().clone();
        if let Some(client) = connected {
            return Ok(client);
        }
        let access = self.access();
        let client = access.connect(&member.peer.api).await?;
        // Do not keep the connection if the credentials have changed in the meantime.
        if self.access() == access {
            *member.client.borrow_mut() = Some(client.clone());
        }
        Ok(client)
    }

    pub async fn stop(&self) {
        let members = self.members();
        futures::future::join_all(members.iter().map(|member| member.stop())).await;
    }
}
