//! Handles `files/mkdir`, `files/cp`, `files/mv` and `files/rm`.

use bytes::Bytes;
use ipfs_unixfs::codec;
use ipfs_unixfs::edit::{Change, EditError, IfExists, Target, path_text};
use pinfold_common::formats::json::append_go_json;
use pinfold_common::{Cid, Code, Error, Result};

use super::{MISSING, Place, TAKEN, failure, in_kubos_words, to};
use crate::api::proxy::Call;
use crate::api::proxy::files::{end_of, is_immutable};
use crate::api::proxy::respond::{self, Answer};
use crate::api::proxy::stat::visit_all;

impl Call<'_> {
    fn source_and_target(&self) -> Result<(&str, Place)> {
        match self.arguments()? {
            [source, target] => Ok((source, Place::parse(target)?)),
            _ => Err(Error::invalid("two arguments are required: the source and the destination")),
        }
    }

    pub(in crate::api::proxy) async fn files_mkdir(&self) -> Result<Answer> {
        let path = Place::parse(self.argument()?)?.path;
        let makes_parents = self.query.flag("parents", false)?;
        if path.is_empty() && !makes_parents {
            return Err(failure("cannot create directory '/': Already exists"));
        }
        let tree = self.operations.tree_to_edit(&self.user).await?;
        // Some applications ask before each file.
        if makes_parents && tree.find(&path).await?.is_some_and(|found| found.is_folder()) {
            return Ok(respond::nothing());
        }
        let if_exists = if makes_parents { IfExists::Merge } else { IfExists::Fail };
        let change = Change::MakeFolder { attributes: self.attributes()?, to: to(&path, if_exists, makes_parents) };
        match self.edit_tree(&tree, vec![change]).await {
            Ok(()) => Ok(respond::nothing()),
            Err(EditError::Exists(taken) | EditError::NotFolder(taken)) if taken == path => {
                Err(failure("file already exists"))
            }
            Err(error) => Err(in_kubos_words(error, "")),
        }
    }

    pub(in crate::api::proxy) async fn files_cp(&self) -> Result<Answer> {
        let (source, target) = self.source_and_target()?;
        let from = Place::parse(source)?.path;
        let path = target.for_entry(from.last());
        let no_source = |why: &str| failure(format!("cp: cannot get node from path {source}: {why}"));
        let tree = self.operations.tree_to_edit(&self.user).await?;

        let mut changes = Vec::new();
        let mut destination = to(&path, IfExists::Fail, self.query.flag("parents", false)?);
        if self.query.flag("force", false)?
            && let Some(existing) = tree.find(&path).await?
        {
            if existing.is_folder() {
                return Err(failure(format!("cp: cannot unlink existing file: not a file: {}", path_text(&path))));
            }
            changes.push(Change::Expect { path: path.clone(), cid: Some(existing.cid) });
            destination.if_exists = IfExists::Replace;
        }
        if is_immutable(source) {
            let cid = match self.source_cid(source).await {
                Err(error) if error.code == Code::NotFound => return Err(no_source(&error.message)),
                cid => cid?,
            };
            if ![codec::RAW, codec::DAG_PB].contains(&cid.codec()) {
                return Err(failure("cp: source must be a valid UnixFS (dag-pb or raw codec)"));
            }
            changes.push(Change::Put { target: Target { cid, dag_bytes: 0 }, to: destination });
        } else {
            changes.push(Change::Copy { from, to: destination });
        }
        match self.edit_tree(&tree, changes).await {
            Ok(()) => Ok(respond::nothing()),
            Err(EditError::Missing(_)) => Err(no_source(MISSING)),
            Err(error) => Err(in_kubos_words(error, &format!("cp: cannot put node in path {}: ", path_text(&path)))),
        }
    }

    /// The edit fetches what the cluster lacks, unless the call is offline.
    async fn source_cid(&self, source: &str) -> Result<Cid> {
        if !self.is_offline()? {
            return self.cid_of(source).await;
        }
        let blocks = self.blocks()?;
        let cid = end_of(&blocks, source).await?;
        match visit_all(blocks, cid, |_, _| Ok(())).await? {
            Some(missing) => Err(missing),
            None => Ok(cid),
        }
    }

    pub(in crate::api::proxy) async fn files_mv(&self) -> Result<Answer> {
        let (source, target) = self.source_and_target()?;
        let from = Place::parse(source)?.path;
        let name: Bytes = from.last().cloned().ok_or_else(|| failure("cannot move the root"))?;
        let mut path = target.for_entry(Some(&name));
        let tree = self.operations.tree_to_edit(&self.user).await?;
        let (moved, existing) = tokio::try_join!(tree.find(&from), tree.find(&path))?;
        let is_folder = moved.ok_or_else(|| failure(MISSING))?.is_folder();

        let mut changes = Vec::new();
        if path == from && !is_folder {
            return Ok(respond::nothing());
        } else if existing.is_some_and(|found| found.is_folder()) {
            path.push(name);
        } else {
            changes.push(Change::Remove { path: path.clone(), is_recursive: false, may_be_missing: true });
        }
        if path.starts_with(&from) {
            let why = if path == from { TAKEN } else { "cannot move a directory into itself" };
            return Err(failure(why));
        }
        changes.push(Change::Move { from, to: to(&path, IfExists::Fail, false) });
        self.edit_tree(&tree, changes).await.map_err(|error| in_kubos_words(error, ""))?;
        Ok(respond::nothing())
    }

    /// As in Kubo, a path that cannot be removed does not stop the others.
    pub(in crate::api::proxy) async fn files_rm(&self) -> Result<Answer> {
        let is_forced = self.query.flag("force", false)?;
        let is_recursive = is_forced || self.query.flag("recursive", false)?;
        let arguments = self.arguments()?;
        let tree = self.operations.tree_to_edit(&self.user).await?;
        let mut failures = Vec::new();
        for text in arguments {
            let path = match Place::parse(text) {
                Ok(place) => place.path,
                Err(error) => {
                    append_go_json(&mut failures, &format!("{text} is not a valid path: {}", error.message));
                    continue;
                }
            };
            let removal = Change::Remove { path: path.clone(), is_recursive, may_be_missing: is_forced };
            let why = if path.is_empty() {
                "cannot delete root"
            } else {
                match self.edit_tree(&tree, vec![removal]).await {
                    Ok(()) => continue,
                    Err(EditError::Missing(_)) => MISSING,
                    Err(EditError::IsFolder(_)) => "path is a directory, use -r to remove directories",
                    Err(error) => return Err(error.into()),
                }
            };
            append_go_json(&mut failures, &format!("{}: {why}", path_text(&path)));
        }
        Ok(if failures.is_empty() {
            respond::nothing()
        } else {
            respond::with_failure(failures, "can't remove some files")
        })
    }
}
