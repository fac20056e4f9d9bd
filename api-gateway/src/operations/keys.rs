//! The names of the cluster as the keys of Kubo's API. A key whose name cannot be a host belongs to a name with a random
//! label. The errors have the texts of Kubo, because clients compare them.

use std::collections::HashSet;

use pinfold_common::ids::{cid_from_bytes, parse_peer_id, shorten};
use pinfold_common::model::names::{self, key};
use pinfold_common::model::pin::{PinOptions, PinRequest, Privacy};
use pinfold_common::model::request::Expiry;
use pinfold_common::model::requests::Requests;
use pinfold_common::{Cid, Code, Error, Result};
use pinfold_proto::consensus::Consistency;
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Kept, Name, Requester};

use super::{Operations, Permission};
use crate::auth::User;
use crate::cluster::fanout;

/// Number of bytes of a key's ID in the title under which other users see the key.
const TITLE_ID_BYTES: usize = 4;
/// The start of the agent version of an embedded node.
const EMBEDDED_AGENT: &str = "pinfold-embedded/";

pub struct Key {
    /// What this user calls it.
    pub title: String,
    pub name: Name,
}

impl Operations {
    pub async fn keys(&self, user: &User) -> Result<Vec<Key>> {
        Ok(self.present_and_lost_keys(user).await?.into_iter().filter(|key| key.name.has_key).collect())
    }

    /// Creates the default key if it is missing, because clients hand out its ID before they publish.
    pub async fn keys_with_default(&self, user: &User) -> Result<Vec<Key>> {
        let mut keys = self.keys(user).await?;
        if keys.iter().any(|key| key.title == key::DEFAULT) {
            return Ok(keys);
        }
        let name = if user.require_own(Permission::Pin).is_ok() {
            let request = ConfigureName {
                name: self.default_key(user).await?,
                existence: Existence::MustBeNew.into(),
                is_for_listing: true,
                ..ConfigureName::default()
            };
            match self.configure_name(user, request).await {
                Ok(name) => name,
                // Another call may have created it. If not, the other keys are still of use.
                Err(error) => {
                    tracing::debug!(%error, "cannot create the default key");
                    return self.keys(user).await;
                }
            }
        } else {
            // A reader can create no key, and gets the ID that stands for it. Tenants must not learn that ID.
            match self.embedded_node_id().await.filter(|_| user.viewer().tenant().is_none()) {
                Some(id) => Name { id, ..Name::default() },
                None => return Ok(keys),
            }
        };
        keys.push(Key { title: key::DEFAULT.to_owned(), name });
        Ok(keys)
    }

    /// In Kubo, the default key is that of the node. The ID of an embedded node therefore stands for the caller's
    /// default key.
    pub async fn stands_for_default_key(&self, text: &str) -> bool {
        let Ok(id) = parse_peer_id(text) else { return false };
        self.embedded_node_id().await == Some(id.to_bytes())
    }

    async fn embedded_node_id(&self) -> Option<Vec<u8>> {
        let node = fanout::id(&self.cluster).await.ipfs?;
        node.agent.starts_with(EMBEDDED_AGENT).then_some(node.id)
    }

    /// The CID to which the user's default key points.
    pub(super) async fn default_target(&self, user: &User) -> Result<Cid> {
        let label = self.default_key(user).await?;
        match self.names(user).await?.iter().find(|name| name.name == label && !name.versions.is_empty()) {
            Some(name) => cid_from_bytes(names::current(name)),
            None => Err(Error::not_found("could not resolve name: nothing has been published with your key self")),
        }
    }

    /// A restore without keys leaves their names. The keys of other users have titles that no other key ever gets.
    async fn present_and_lost_keys(&self, user: &User) -> Result<Vec<Key>> {
        let default = self.default_key(user).await?;
        let mut names = self.names(user).await?;
        names.retain(|name| name.following.is_none());
        // If earlier releases have stored the same key name twice, the user's own key gets it.
        names.sort_by_key(|name| (name.owner != user.name(), name.key_name.is_empty()));
        let mut taken = HashSet::from([key::DEFAULT.to_owned()]);
        let key_of = |name: Name| {
            let title = if name.name == default {
                key::DEFAULT.to_owned()
            } else if !name.is_foreign && taken.insert(key::name_of(&name).to_owned()) {
                key::name_of(&name).to_owned()
            } else {
                let end_of_id = &name.id[name.id.len().saturating_sub(TITLE_ID_BYTES)..];
                format!("{}/{}/{}", name.owner, name.name, hex::encode(end_of_id))
            };
            Key { title, name }
        };
        Ok(names.into_iter().map(key_of).collect())
    }

    async fn find_key(&self, user: &User, title: &str) -> Result<Option<Name>> {
        Ok(self.present_and_lost_keys(user).await?.into_iter().find(|key| key.title == title).map(|key| key.name))
    }

    async fn existing_key(&self, user: &User, title: &str) -> Result<Name> {
        let missing = || Error::not_found(format!("no key named {} was found", shorten(title)));
        self.find_key(user, title).await?.ok_or_else(missing)
    }

    /// Generates a key, unless `imported` has one.
    pub async fn create_key(&self, user: &User, title: &str, imported: Option<Vec<u8>>) -> Result<Name> {
        key::check_name(title)?;
        user.require_role(Permission::Pin)?;
        let mut request = ConfigureName {
            name: title.to_owned(),
            existence: Existence::MustBeNew.into(),
            key: imported,
            ..ConfigureName::default()
        };
        if let Some(name) = self.find_key(user, title).await? {
            // The caller may not know that listing the keys has created the default key.
            let is_only_listed = title == key::DEFAULT && name.has_key && name.is_only_listed;
            if !is_only_listed && (name.has_key || name.is_foreign) {
                return Err(key::exists(title));
            }
            if !is_only_listed && request.key.is_none() {
                return Err(Error::rejected(format!(
                    "the key {title} was not in the backup; use key/import or key/rm"
                )));
            }
            request.name = name.name;
            request.set_existence(Existence::MustExist);
        } else if title == key::DEFAULT {
            request.name = self.default_key(user).await?;
        } else if title.starts_with(&key::default_label(user.name())) || !self.is_free_label(title).await? {
            request.name = format!("key-{:016x}", rand::random::<u64>());
            request.key_name = Some(title.to_owned());
        }
        self.configure_name(user, request).await
    }

    async fn is_free_label(&self, label: &str) -> Result<bool> {
        let is_label = names::check_name(label).is_ok() && !names::is_preview_label(label) && !names::is_tree(label);
        let is_taken = |name: &Name| name.name == label || (name.owner.is_empty() && name.key_name == label);
        Ok(is_label && !self.all_names().await?.iter().any(is_taken))
    }

    /// Returns the name, and whether it has replaced another one.
    pub async fn rename_key(&self, user: &User, old: &str, new: &str, may_replace: bool) -> Result<(Name, bool)> {
        user.require_role(Permission::Pin)?;
        key::check_name(new)?;
        if old == key::DEFAULT {
            return Err(Error::rejected("cannot rename key with name 'self'"));
        }
        if new == key::DEFAULT {
            return Err(Error::rejected("cannot overwrite key with name 'self'"));
        }
        let name = self.existing_key(user, old).await?;
        let replaced = self.find_key(user, new).await?.filter(|_| old != new);
        if let Some(foreign) = replaced.iter().chain([&name]).find(|name| name.is_foreign) {
            return Err(Error::new(
                Code::PermissionDenied,
                format!("the key {} belongs to another user", foreign.name),
            ));
        }
        let replaces = replaced.is_some();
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
        if title == key::DEFAULT {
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
        let requests = Requests::of(&pin);
        let Some(of_name) = requests.of_owner(&names::holder(name).user) else { return Ok(()) };
        let own = requests.of_owner(owner);
        let copies = own.map_or(of_name.needs, |own| own.needs.with(of_name.needs)).copies;
        // The pin cannot inherit from the name, which may have another owner. A public request for less must not grow.
        let is_published =
            own.is_some_and(|own| !own.is_private() && !own.is_direct() && own.needs.expiry == Expiry::Never);
        let options = PinOptions {
            privacy: (name.private && !is_published).then_some(Privacy::Private),
            name: key::name_of(name).to_owned(),
            replication_factor_min: copies.min_factor(),
            replication_factor_max: copies.max_factor(),
            ..PinOptions::default()
        };
        // The name would have kept the content beyond the expiry of its owner's pin.
        let kept = Kept { name: own.is_some(), metadata: true, origins: true, ..Kept::default() };
        let requester = (!owner.is_empty()).then_some(Requester { user: owner.to_owned(), ..Requester::default() });
        self.pin(user, PinRequest { options, kept, requester, ..PinRequest::new(cid) }, Vec::new()).await.map(drop)
    }
}
