//! Handles the option `to-files` of `add`, which links the added entries in the tree.

use bytes::Bytes;
use ipfs_unixfs::edit::{Change, IfExists, MAX_CHANGES, Target, path_text};
use pinfold_common::{Cid, Error, Result};

use super::{Place, failure, in_kubos_words, to};
use crate::api::proxy::Call;
use crate::auth::User;
use crate::operations::add::{AddParams, Event};
use crate::operations::{Edit, Operations};

pub struct ToFiles {
    operations: Operations,
    user: User,
    tree: String,
    place: Place,
    /// The top-level entries, of which an upload has a limited number.
    entries: Vec<(Bytes, Cid)>,
}

impl Call<'_> {
    /// `None` without the option. Fails before the upload if its target cannot work.
    pub(in crate::api::proxy) async fn to_files(&self, params: &mut AddParams) -> Result<Option<ToFiles>> {
        let text = self.query.get("to-files");
        if text.is_empty() {
            return Ok(None);
        }
        if params.only_hash || params.shape.wrap_with_directory {
            return Err(Error::invalid("to-files cannot be used with only-hash or wrap-with-directory"));
        }
        let place = Place::parse(text)?;
        let tree = self.operations.tree_to_edit(&self.user).await?;
        let folder = if place.is_folder { &place.path[..] } else { &place.path[..place.path.len() - 1] };
        if !tree.find(folder).await?.is_some_and(|found| found.is_folder()) {
            return Err(failure(format!("to-files: MFS directory {:?} does not exist", path_text(folder))));
        }
        params.is_private_by_default = tree.name.private;
        // The events name the entries.
        params.reports.silent = false;
        let (operations, user) = (self.operations.clone(), self.user.clone());
        Ok(Some(ToFiles { operations, user, tree: tree.name.name, place, entries: Vec::new() }))
    }
}

impl ToFiles {
    pub fn note(&mut self, event: &Event) {
        if let Event::Added { name, cid, .. } = event
            && !name.contains('/')
        {
            let name = if name.is_empty() { cid.to_string() } else { name.clone() };
            self.entries.push((name.into(), *cid));
        }
    }

    pub async fn link(self) -> Result<()> {
        let Place { path, is_folder } = self.place;
        if !is_folder && self.entries.len() > 1 {
            return Err(failure("to-files: the destination is a file; for several entries, end it with a slash"));
        }
        let context = format!("to-files: cannot put node in path {:?}: ", path_text(&path));
        let put = |(name, cid): &(Bytes, Cid)| {
            let path = Place { path: path.clone(), is_folder }.for_entry(Some(name));
            Change::Put { target: Target { cid: *cid, dag_bytes: 0 }, to: to(&path, IfExists::Fail, false) }
        };
        for entries in self.entries.chunks(MAX_CHANGES) {
            let edit = Edit::of_added(&self.tree, entries.iter().map(put).collect());
            self.operations.edit(&self.user, edit).await.map_err(|error| in_kubos_words(error, &context))?;
        }
        Ok(())
    }
}
