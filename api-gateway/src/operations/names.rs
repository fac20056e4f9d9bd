//! Reads and changes names, and resolves those of others.

use std::time::Duration;

use futures::Stream;
use pinfold_common::channel::call;
use pinfold_common::names::{self, check_current, current, holder, text};
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::connector::ResolveCall;
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::consensus::{ReadNamesCall, UnpinCall};
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Name, PublishName, Role};
use tokio::time::{Instant, timeout_at};

use super::add::AddParams;
use super::add::version::{self, Piece};
use super::{MAX_WAIT, Operations, Permission, audit, privacy};
use crate::auth::User;
use crate::cluster::RESOLVE_DEADLINE;

/// The key that Kubo uses by default.
pub const DEFAULT_KEY: &str = "self";
const USER_HASH_BYTES: usize = 6;

impl Operations {
    /// Returns all names, each with only its current version.
    pub async fn names(&self, user: &User) -> Result<Vec<Name>> {
        let viewer = user.require_own(Permission::Read)?;
        Ok(self.all_names().await?.into_iter().filter_map(|name| privacy::name(&viewer, name)).collect())
    }

    async fn all_names(&self) -> Result<Vec<Name>> {
        Ok(self.cluster.read_names(ReadNamesCall::default()).await?.names)
    }

    pub async fn name(&self, user: &User, name: &str) -> Result<Name> {
        let viewer = user.require_own(Permission::Read)?;
        privacy::name(&viewer, self.cluster.name(name, false).await?).ok_or_else(|| names::no_such_name(name))
    }

    async fn change_name(&self, user: &User, operation: &'static str, object: String, change: Change) -> Result<Name> {
        match &change {
            Change::Publish(request) => user.require_publisher(&request.name)?,
            Change::Configure(request) if only_creates(request) => user.require_publisher(&request.name)?,
            _ => drop(user.require_own(Permission::Pin)?),
        }
        let changed = self.cluster.change_name(user.requester(), change).await;
        audit::record(user, operation, &object, &changed);
        let viewer = user.viewer();
        let changed = changed.map_err(|error| privacy::error(&viewer, error))?;
        Ok(privacy::name(&viewer, changed).unwrap_or_default())
    }

    pub async fn publish(&self, user: &User, request: PublishName) -> Result<Name> {
        names::check_name(&request.name)?;
        pinfold_common::ids::cid_from_bytes(&request.cid)?;
        let object = format!("{} {}", request.name, text::cid(&request.cid));
        self.change_name(user, "publish", object, Change::Publish(request)).await
    }

    pub async fn configure_name(&self, user: &User, request: ConfigureName) -> Result<Name> {
        names::check_name(&request.name)?;
        if request.key.is_some() && request.existence() != Existence::MustBeNew {
            self.check_may_end(user, &request.name, "replace the key of a name", may_end_key).await?;
        }
        if !request.remove_domains.is_empty() {
            self.check_may_end(user, &request.name, "remove a domain", may_end_domains).await?;
        }
        let operation = if request.key.is_some() { "set the key of a name" } else { "configure a name" };
        self.change_name(user, operation, request.name.clone(), Change::Configure(request)).await
    }

    /// A token for deployments must not take away what it could not bring back.
    async fn check_may_end(
        &self,
        user: &User,
        name: &str,
        operation: &'static str,
        may_end: fn(&User, &Name) -> Result<()>,
    ) -> Result<()> {
        user.require_own(Permission::Pin)?;
        let allowed = match self.name(user, name).await {
            Ok(name) => may_end(user, &name),
            Err(error) if error.code == Code::NotFound => Ok(()),
            Err(error) => return Err(error),
        };
        if allowed.is_err() {
            audit::record(user, operation, &name, &allowed);
        }
        allowed
    }

    pub async fn remove_name(&self, user: &User, name: &str) -> Result<()> {
        names::check_name(name)?;
        if user.viewer().tenant().is_some() {
            self.name(user, name).await?;
        }
        let may_end = |user: &User, name: &Name| may_end_key(user, name).and_then(|()| may_end_domains(user, name));
        self.check_may_end(user, name, "remove a name", may_end).await?;
        self.change_name(user, "remove a name", name.to_owned(), Change::Remove(name.to_owned())).await?;
        Ok(())
    }

    /// Returns the name that stands for Kubo's default key. Administrators share one, and each other user has their own.
    /// Whoever owns the name `self` keeps it.
    pub async fn default_key(&self, user: &User) -> Result<String> {
        user.require_own(Permission::Read)?;
        let owner = self.all_names().await?.into_iter().find(|name| name.name == DEFAULT_KEY).map(|name| name.owner);
        let accounts = self.accounts.list()?.users;
        let is_restricted = |name: &str| accounts.iter().any(|known| known.name == name && known.role() != Role::Admin);
        let is_shared = owner.as_deref().is_none_or(|owner| !is_restricted(owner)) && !is_restricted(user.name());
        if is_shared || owner.as_deref() == Some(user.name()) {
            return Ok(DEFAULT_KEY.to_owned());
        }
        // The names of users have characters that other names cannot have.
        let hash = ring::digest::digest(&ring::digest::SHA256, user.name().as_bytes());
        Ok(format!("{DEFAULT_KEY}-{}", hex::encode(&hash.as_ref()[..USER_HASH_BYTES])))
    }

    pub async fn export_key(&self, user: &User, name: &str) -> Result<Vec<u8>> {
        let viewer = user.require_own(Permission::Pin)?;
        let name =
            privacy::name(&viewer, self.cluster.name(name, true).await?).ok_or_else(|| names::no_such_name(name))?;
        let key = match may_touch_key(user, &name) {
            Err(error) => Err(error),
            Ok(()) if name.key.is_empty() => Err(Error::not_found(format!("the name {} has no key", name.name))),
            Ok(()) => Ok(name.key.clone()),
        };
        audit::record(user, "export the key of a name", &name.name, &key);
        key
    }

    /// Publishes an earlier version again. The number 0 stands for the one before the newest, which may be pending.
    pub async fn roll_back(&self, user: &User, name: &str, number: u64) -> Result<Name> {
        let name = self.name(user, name).await?;
        let version = match number {
            0 if name.pending.is_some() => name.versions.first(),
            0 => name.versions.get(1),
            _ => name.versions.iter().find(|version| version.number == number),
        };
        let label = &name.name;
        let version = version.ok_or_else(|| {
            Error::not_found(format!("{label} has no such earlier version; see `ctl name history {label}`"))
        })?;
        let if_current = name.pending.is_none().then(|| current(&name).to_vec());
        self.publish(user, PublishName { name: label.clone(), cid: version.cid.clone(), if_current }).await
    }

    /// Returns the options for the upload of a version. Creates the name, and fails early if the user may not publish.
    pub async fn version_params(&self, user: &User, request: &PublishName) -> Result<AddParams> {
        let expects_version = request.if_current.as_ref().is_some_and(|cid| !cid.is_empty());
        let existence = if expects_version { Existence::MustExist } else { Existence::Any };
        let name =
            ConfigureName { name: request.name.clone(), existence: existence.into(), ..ConfigureName::default() };
        let name = self.configure_name(user, name).await?;
        names::check_published(&name)?;
        if let Some(expected) = &request.if_current {
            check_current(&name, expected)?;
        }
        version::params(&self.cluster, &name).await
    }

    /// Publishes the root of an upload with [`Operations::version_params`]. If that is refused, the root is unpinned.
    pub async fn publish_upload(&self, user: &User, request: PublishName, root: &Cid) -> Result<Name> {
        let label = request.name.clone();
        let published = self.publish(user, PublishName { cid: root.to_bytes(), ..request }).await;
        if published.as_ref().is_err_and(|error| error.code == Code::Rejected) {
            self.unpin_refused(&label, root).await;
        }
        published
    }

    async fn unpin_refused(&self, label: &str, root: &Cid) {
        let Ok(name) = self.cluster.name(label, false).await else { return };
        let request = UnpinCall { cid: root.to_bytes(), requester: Some(holder(&name)), ..UnpinCall::default() };
        if let Err(error) = self.cluster.unpin(request).await {
            tracing::debug!(%error, %root, "a refused version stays pinned");
        }
    }

    /// Stores and publishes a version, whose blocks may be left out if the current version has them.
    pub async fn upload_version(
        &self,
        user: &User,
        request: PublishName,
        pieces: impl Stream<Item = Result<Piece>>,
    ) -> Result<Name> {
        let params = self.version_params(user, &request).await?;
        let root = version::store(&self.uploads.for_next_upload(user), &params, pieces).await;
        let root = root.map_err(|error| privacy::error(&user.viewer(), error))?;
        self.publish_upload(user, request, &root).await
    }

    /// Waits until the pending version of a name is no longer pending, but not longer than `limit`. Fails if another
    /// version has taken its place.
    pub async fn until_moved(&self, user: &User, mut name: Name, limit: Duration) -> Result<Name> {
        let deadline = Instant::now() + limit.min(MAX_WAIT);
        let mut known_stamp = None;
        let Some(awaited) = name.pending.clone() else { return Ok(name) };
        while !names::has_moved(&name, &awaited)? && Instant::now() < deadline {
            let request = ReadNamesCall { name: name.name.clone(), known_stamp, ..ReadNamesCall::default() };
            let Ok(reply) = timeout_at(deadline, self.cluster.read_names(request)).await else { break };
            let mut reply = reply?;
            known_stamp = Some(reply.stamp);
            if let Some(changed) = reply.names.pop().and_then(|name| privacy::name(&user.viewer(), name)) {
                name = changed;
            }
        }
        Ok(name)
    }

    /// Resolves a path that begins with `/ipns/`. The names of this cluster need no look-up.
    pub async fn look_up(&self, user: &User, path: &str) -> Result<String> {
        let path = names::parse_followed(path)?;
        user.require_own(Permission::Read)?;
        // What a name points to is public.
        for name in self.all_names().await?.iter().filter(|name| !name.versions.is_empty()) {
            if let Some(below) = text::link(name).and_then(|link| path.strip_prefix(&link)) {
                return Ok(format!("/ipfs/{}{below}", text::cid(current(name))));
            }
        }
        let reply =
            call("resolve the name", RESOLVE_DEADLINE, self.cluster.node().look_up(ResolveCall { path })).await?;
        Ok(reply.path)
    }
}

/// Whether a request sets nothing, and only makes sure that the name exists.
fn only_creates(request: &ConfigureName) -> bool {
    *request == ConfigureName { name: request.name.clone(), existence: request.existence, ..ConfigureName::default() }
}

/// Fails unless the user is an administrator, or the owner with a password.
fn require_owner(user: &User, name: &Name) -> Result<()> {
    if name.orphaned { user.require(Permission::Admin) } else { user.require_admin_or_self(&name.owner) }
}

/// A followed name has no key.
fn may_end_key(user: &User, name: &Name) -> Result<()> {
    if name.following.is_some() { Ok(()) } else { may_touch_key(user, name) }
}

fn may_end_domains(user: &User, name: &Name) -> Result<()> {
    if name.domains.is_empty() {
        return Ok(());
    }
    let only = "only administrators, and the owner with a password, can remove a domain";
    require_owner(user, name).map_err(|error| error.context(only))
}

fn may_touch_key(user: &User, name: &Name) -> Result<()> {
    let only = "the key of a name is only for administrators, and for its owner with a password";
    require_owner(user, name).map_err(|error| error.context(only))
}
