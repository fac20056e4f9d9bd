//! Reads names, and changes their settings.

use pinfold_common::model::names::{self, current, key};
use pinfold_common::model::pin::Privacy;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::consensus::ReadNamesCall;
use pinfold_proto::consensus::change_name_call::Change;
use pinfold_proto::types::PublishName;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Name, Role};

use super::{Operations, Permission, audit, privacy};
use crate::auth::User;

impl Operations {
    /// Returns all names, each with only its current version.
    pub async fn names(&self, user: &User) -> Result<Vec<Name>> {
        let mut all = self.names_and_trees(user).await?;
        all.retain(|name| !names::is_tree(&name.name));
        Ok(all)
    }

    pub async fn names_and_trees(&self, user: &User) -> Result<Vec<Name>> {
        let viewer = user.require_own(Permission::Read)?;
        Ok(self.all_names().await?.into_iter().filter_map(|name| privacy::name(&viewer, name)).collect())
    }

    pub(super) async fn all_names(&self) -> Result<Vec<Name>> {
        Ok(self.cluster.read_names(ReadNamesCall::default()).await?.names)
    }

    pub async fn name(&self, user: &User, name: &str) -> Result<Name> {
        let viewer = user.require_own(Permission::Read)?;
        privacy::name(&viewer, self.cluster.newest_name(name).await?).ok_or_else(|| names::no_such_name(name))
    }

    async fn change_name(&self, user: &User, operation: &'static str, object: String, change: Change) -> Result<Name> {
        match &change {
            Change::Configure(request) if is_for_publishers(request) => user.require_publisher(&request.name)?,
            _ => drop(user.require_own(Permission::Pin)?),
        }
        let default = match &change {
            Change::Configure(request) if request.private.is_none() => {
                self.privacy_of_deployment(user, &PublishName { name: request.name.clone(), ..Default::default() })
                    .await?
            }
            _ => Privacy::Public,
        };
        let changed = self.cluster.change_name(user.requester(), change, default).await;
        audit::record(user, operation, &object, &changed);
        let viewer = user.viewer();
        let changed = changed.map_err(|error| privacy::error(&viewer, error))?;
        Ok(privacy::name(&viewer, changed).unwrap_or_default())
    }

    pub async fn configure_name(&self, user: &User, request: ConfigureName) -> Result<Name> {
        names::check_name(&request.name)?;
        if request.key.is_some() && request.existence() != Existence::MustBeNew {
            self.check_may_end(user, &request.name, "replace the key of a name", may_replace_key).await?;
        }
        if !request.remove_domains.is_empty() {
            self.check_may_end(user, &request.name, "remove a domain", may_end_domains).await?;
        }
        let operation = if request.key.is_some() { "set the key of a name" } else { "configure a name" };
        let (makes_site, purges) = (request.site(), request.purge);
        let operation = if purges || request.remove_versions { "remove the versions of a name" } else { operation };
        let mut name = self.change_name(user, operation, request.name.clone(), Change::Configure(request)).await?;
        if purges {
            self.purge_versions(user, &name).await?;
        }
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

    /// Returns the label of the name that stands for Kubo's default key, which may not exist yet. Administrators share
    /// one, unless they have their own.
    pub async fn default_key(&self, user: &User) -> Result<String> {
        user.require_own(Permission::Read)?;
        let all = self.all_names().await?;
        if let Some(own) = all.iter().find(|name| name.owner == user.name() && !name.orphaned && key::is_default(name))
        {
            return Ok(own.name.clone());
        }
        if self.shares_default_key(user).await? {
            return Ok(key::DEFAULT.to_owned());
        }
        let usual = key::default_label(user.name());
        let mut label = usual.clone();
        let mut number = 1;
        while all.iter().any(|name| name.name == label) {
            number += 1;
            label = format!("{usual}-{number}");
        }
        Ok(label)
    }

    /// The answer does not depend on the owner of the name `self`, who may be removed or get another role.
    async fn shares_default_key(&self, user: &User) -> Result<bool> {
        if self.accounts.list()?.users.iter().any(|known| known.name == user.name() && known.role() != Role::Admin) {
            return Ok(false);
        }
        let shared = match self.cluster.name(key::DEFAULT, false).await {
            Err(error) if error.code == Code::NotFound => return Ok(true),
            found => found?,
        };
        let is_for_all = shared.key_name == key::DEFAULT || shared.owner.is_empty() || user.name().is_empty();
        // Earlier releases have not marked the shared key, so whoever has published with it keeps it.
        Ok(is_for_all || shared.versions.iter().any(|version| version.user == user.name()))
    }

    pub async fn export_key(&self, user: &User, name: &str) -> Result<Vec<u8>> {
        let viewer = user.require_own(Permission::Pin)?;
        let name =
            privacy::name(&viewer, self.cluster.name(name, true).await?).ok_or_else(|| names::no_such_name(name))?;
        let exported = match may_touch_key(user, &name) {
            Err(error) => Err(error),
            Ok(()) if name.key.is_empty() => Err(Error::not_found(format!("the name {} has no key", name.name))),
            Ok(()) => Ok(name.key.clone()),
        };
        audit::record(user, "export the key of a name", &name.name, &exported);
        exported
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

/// A token may import the default key of its user, and listing the keys first must not take that right away.
fn may_replace_key(user: &User, name: &Name) -> Result<()> {
    if name.owner == user.name() && name.is_only_listed { Ok(()) } else { may_end_key(user, name) }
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
