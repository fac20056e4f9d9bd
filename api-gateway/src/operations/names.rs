//! Reads names, and changes their settings.

use pinfold_common::model::names::{self, current};
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::ReadNamesCall;
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Name, Role};

use super::{Operations, Permission, audit, privacy};
use crate::auth::User;

/// The key that Kubo uses by default.
pub const DEFAULT_KEY: &str = "self";
const USER_HASH_BYTES: usize = 6;

impl Operations {
    /// Returns all names, each with only its current version.
    pub async fn names(&self, user: &User) -> Result<Vec<Name>> {
        let viewer = user.require_own(Permission::Read)?;
        Ok(self.all_names().await?.into_iter().filter_map(|name| privacy::name(&viewer, name)).collect())
    }

    pub(super) async fn all_names(&self) -> Result<Vec<Name>> {
        Ok(self.cluster.read_names(ReadNamesCall::default()).await?.names)
    }

    pub async fn name(&self, user: &User, name: &str) -> Result<Name> {
        let viewer = user.require_own(Permission::Read)?;
        privacy::name(&viewer, self.cluster.name(name, false).await?).ok_or_else(|| names::no_such_name(name))
    }

    async fn change_name(&self, user: &User, operation: &'static str, object: String, change: Change) -> Result<Name> {
        match &change {
            Change::Configure(request) if is_for_publishers(request) => user.require_publisher(&request.name)?,
            _ => drop(user.require_own(Permission::Pin)?),
        }
        let changed = self.cluster.change_name(user.requester(), change).await;
        audit::record(user, operation, &object, &changed);
        let viewer = user.viewer();
        let changed = changed.map_err(|error| privacy::error(&viewer, error))?;
        Ok(privacy::name(&viewer, changed).unwrap_or_default())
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
        let makes_site = request.site();
        let mut name = self.change_name(user, operation, request.name.clone(), Change::Configure(request)).await?;
        if makes_site && !name.versions.is_empty() {
            name.warnings = self.warnings(&name, current(&name)).await?;
        }
        Ok(name)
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

    pub(super) async fn check_may_remove(&self, user: &User, name: &str) -> Result<()> {
        let may_end = |user: &User, name: &Name| may_end_key(user, name).and_then(|()| may_end_domains(user, name));
        self.check_may_end(user, name, "remove a name", may_end).await
    }

    pub async fn remove_name(&self, user: &User, name: &str) -> Result<()> {
        names::check_name(name)?;
        if user.viewer().tenant().is_some() {
            self.name(user, name).await?;
        }
        self.check_may_remove(user, name).await?;
        self.change_name(user, "remove a name", name.to_owned(), Change::Remove(name.to_owned())).await?;
        Ok(())
    }

    /// Returns the name that stands for Kubo's default key. Administrators share one, and each other user has their own.
    /// Whoever owns the name `self` keeps it.
    pub async fn default_key(&self, user: &User) -> Result<String> {
        user.require_own(Permission::Read)?;
        let all = self.all_names().await?;
        let plain = all.iter().find(|name| name.name == DEFAULT_KEY);
        // The names of users have characters that other names cannot have.
        let hash = ring::digest::digest(&ring::digest::SHA256, user.name().as_bytes());
        let usual = format!("{DEFAULT_KEY}-{}", hex::encode(&hash.as_ref()[..USER_HASH_BYTES]));
        let personal = own_or_free_label(&usual, user.name(), &all);

        let accounts = self.accounts.list()?.users;
        let is_restricted = |name: &str| accounts.iter().any(|known| known.name == name && known.role() != Role::Admin);
        let has_personal = all.iter().any(|name| name.name == personal);
        let uses_plain = match plain {
            Some(name) if name.owner == user.name() && !name.orphaned => true,
            // Neither a new role nor the removal of another user may change the key of this user.
            Some(_) | None if has_personal || is_restricted(user.name()) => false,
            Some(name) => name.orphaned || !is_restricted(&name.owner),
            None => true,
        };
        Ok(if uses_plain { DEFAULT_KEY.to_owned() } else { personal })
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
}

/// Whether a request sets nothing, and only makes sure that the name exists, or removes its previews.
fn is_for_publishers(request: &ConfigureName) -> bool {
    let ConfigureName { existence, remove_previews, .. } = *request;
    *request == ConfigureName { name: request.name.clone(), existence, remove_previews, ..ConfigureName::default() }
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

/// Anybody can take the usual label of a user's default key. That user then gets the label with a number.
fn own_or_free_label(usual: &str, user: &str, all: &[Name]) -> String {
    let is_numbered =
        |label: &str| label.rsplit_once('-').is_some_and(|(start, end)| start == usual && end.parse::<u32>().is_ok());
    let similar: Vec<&Name> = all.iter().filter(|name| name.name == usual || is_numbered(&name.name)).collect();
    let own = similar.iter().filter(|name| name.owner == user && !name.orphaned);
    if let Some(label) = own.map(|name| &name.name).min() {
        return label.clone();
    }
    let mut label = usual.to_owned();
    let mut number = 1;
    while similar.iter().any(|name| name.name == label) {
        number += 1;
        label = format!("{usual}-{number}");
    }
    label
}
