//! Finds and creates the tree in which a user has Kubo's mutable files. Apart from that, a tree is a name.

use pinfold_common::model::names::tree_label;
use pinfold_common::{Code, Error, Result};
use pinfold_proto::types::configure_name::Existence;
use pinfold_proto::types::{ConfigureName, Name};

use super::{Folder, Operations, Permission};
use crate::auth::User;

impl Operations {
    /// A user without a tree has an empty one.
    pub async fn tree(&self, user: &User) -> Result<Folder> {
        let missing = || Name { name: tree_label(user.name()), ..Name::default() };
        self.folder_of(user, self.find_tree(user).await?.unwrap_or_else(missing))
    }

    /// Creates a missing tree, and makes a public one private if that has become the user's default.
    pub async fn tree_to_edit(&self, user: &User) -> Result<Folder> {
        user.require_own(Permission::Pin)?;
        let is_private = self.default_privacy(user.name()).is_private();
        let label = match self.find_tree(user).await? {
            Some(tree) if tree.private || !is_private => return self.folder_of(user, tree),
            Some(tree) => tree.name,
            None => tree_label(user.name()),
        };
        // Nothing is created in a cluster that cannot edit it.
        match self.check_editable(user, &label).await {
            Err(error) if error.code == Code::PermissionDenied => return Err(of_removed_user(&label)),
            Err(error) if error.code != Code::NotFound => return Err(error),
            Ok(_) | Err(_) => {}
        }
        let request = ConfigureName {
            name: label,
            existence: Existence::Any.into(),
            private: is_private.then_some(true),
            ..ConfigureName::default()
        };
        self.folder_of(user, self.configure_name(user, request).await?)
    }

    /// Administrators without a tree share the one from the time when the cluster had no users.
    async fn find_tree(&self, user: &User) -> Result<Option<Name>> {
        let shared = (user.is_admin() && !user.name().is_empty()).then_some("");
        for owner in [user.name()].into_iter().chain(shared) {
            match self.name(user, &tree_label(owner)).await {
                Ok(tree) if tree.orphaned => return Err(of_removed_user(&tree.name)),
                Ok(tree) => return Ok(Some(tree)),
                Err(error) if error.code == Code::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

fn of_removed_user(label: &str) -> Error {
    Error::rejected(format!(
        "these mutable files belong to a removed user with the same name; an administrator can run `ctl name rm {label}` \
         or `ctl name set {label} --give-back`"
    ))
}
