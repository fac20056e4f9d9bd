//! The names of the cluster as the keys of Kubo's API. A key whose name cannot be a host belongs to a name with a random
//! label. The errors have the texts of Kubo, because clients compare them.

use pinfold_common::ids::{cid_from_bytes, shorten};
use pinfold_common::model::names::{self, key};
use pinfold_common::model::pin::{PinOptions, PinRequest};
use pinfold_common::model::request::Depth;
use pinfold_common::model::requests::Requests;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Name, Requester};

use super::{DEFAULT_KEY, Operations, Permission};
use crate::auth::User;

pub struct Key {
    /// What this user calls it.
    pub title: String,
    pub name: Name,
}

impl Operations {
    /// The user's own keys come first. Those of others go by their labels, so that nobody can imitate a key.
    pub async fn keys(&self, user: &User) -> Result<Vec<Key>> {
        let own_default = self.default_key(user).await?;
        let mut names = self.names(user).await?;
        names.retain(|name| name.has_key && (name.name != DEFAULT_KEY || name.name == own_default));
        names.sort_by_key(|name| (name.is_foreign, name.key_name.is_empty()));
        let key_of = |name: Name| {
            let title = if name.name == own_default {
                DEFAULT_KEY
            } else if name.is_foreign {
                &name.name
            } else {
                key::name_of(&name)
            };
            Key { title: title.to_owned(), name }
        };
        Ok(names.into_iter().map(key_of).collect())
    }

    async fn find_key(&self, user: &User, title: &str) -> Result<Option<Name>> {
        Ok(self.keys(user).await?.into_iter().find(|key| key.title == title).map(|key| key.name))
    }

    async fn existing_key(&self, user: &User, title: &str) -> Result<Name> {
        let missing = || Error::not_found(format!("no key named {} was found", shorten(title)));
        self.find_key(user, title).await?.ok_or_else(missing)
    }

    /// Generates a key, unless `imported` has one.
    pub async fn create_key(&self, user: &User, title: &str, imported: Option<Vec<u8>>) -> Result<Name> {
        key::check_name(title)?;
        user.require_role(Permission::Pin)?;
        if self.find_key(user, title).await?.is_some() {
            return Err(key::exists(title));
        }
        let mut request = ConfigureName {
            name: title.to_owned(),
            existence: Existence::MustBeNew.into(),
            key: imported,
            ..ConfigureName::default()
        };
        if title == DEFAULT_KEY {
            request.name = self.default_key(user).await?;
        } else if !self.is_free_label(title).await? {
            request.name = format!("key-{:016x}", rand::random::<u64>());
            request.key_name = Some(title.to_owned());
        }
        self.configure_name(user, request).await
    }

    async fn is_free_label(&self, label: &str) -> Result<bool> {
        let is_label = names::check_name(label).is_ok() && !names::is_preview_label(label);
        Ok(is_label && self.all_names().await?.iter().all(|name| name.name != label))
    }

    /// Returns the name, and whether it has replaced another one.
    pub async fn rename_key(&self, user: &User, old: &str, new: &str, may_replace: bool) -> Result<(Name, bool)> {
        user.require_role(Permission::Pin)?;
        key::check_name(new)?;
        if old == DEFAULT_KEY {
            return Err(Error::rejected("cannot rename key with name 'self'"));
        }
        if new == DEFAULT_KEY {
            return Err(Error::rejected("cannot overwrite key with name 'self'"));
        }
        let name = self.existing_key(user, old).await?;
        if name.is_foreign || (name.owner != user.name() && !user.is_admin()) {
            return Err(Error::new(Code::PermissionDenied, format!("the key {old} belongs to another user")));
        }
        let replaces = old != new && self.find_key(user, new).await?.is_some();
        if replaces && !may_replace {
            return Err(Error::rejected("key by that name already exists, refusing to overwrite"));
        }
        let request = |title: &str| ConfigureName {
            name: name.name.clone(),
            existence: Existence::MustExist.into(),
            key_name: Some(title.to_owned()),
            ..ConfigureName::default()
        };
        if replaces {
            // No key may be lost for a rename that the cluster would refuse.
            self.configure_name(user, request(old)).await?;
            self.remove_key(user, new).await?;
        }
        Ok((self.configure_name(user, request(new)).await?, replaces))
    }

    /// Removes the name of a key. Its versions become pins of its owner.
    pub async fn remove_key(&self, user: &User, title: &str) -> Result<Name> {
        user.require_role(Permission::Pin)?;
        if title == DEFAULT_KEY {
            return Err(Error::rejected("cannot remove key with name 'self'"));
        }
        let label = self.existing_key(user, title).await?.name;
        self.check_may_remove(user, &label).await?;
        let name = self.name(user, &label).await?;
        if name.sharing.is_some() {
            return Err(Error::rejected(format!("the key signs a share; end it with `ctl name rm {label}`")));
        }
        for version in names::pinned(&name) {
            self.keep_version(user, &name, cid_from_bytes(version)?).await?;
        }
        self.remove_name(user, &label).await?;
        Ok(name)
    }

    async fn keep_version(&self, user: &User, name: &Name, cid: Cid) -> Result<()> {
        let owner = if name.is_foreign && !name.orphaned { &name.owner } else { user.name() };
        let Some(pin) = self.cluster.get(cid.to_bytes(), Consistency::Linearizable).await?.pin else { return Ok(()) };
        if Requests::of(&pin).of_owner(owner).is_some_and(|own| own.needs.depth == Depth::Recursive) {
            return Ok(());
        }
        let options = PinOptions {
            name: key::name_of(name).to_owned(),
            replication_factor_min: name.replication_factor_min,
            replication_factor_max: name.replication_factor_max,
            ..PinOptions::default()
        };
        let requester =
            Some(Requester { user: owner.to_owned(), ..Requester::default() }).filter(|_| !owner.is_empty());
        self.pin(user, PinRequest { options, requester, ..PinRequest::new(cid) }, Vec::new()).await.map(drop)
    }
}
