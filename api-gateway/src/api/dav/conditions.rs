//! Turns `If-Match` and `If-None-Match` into a condition of the edit, so that no other change comes in between.

use ipfs_unixfs::edit::{Change, EditError};
use pinfold_common::Cid;

use super::Call;
use super::respond::Result;
use crate::operations::Found;

pub fn etag(cid: &Cid) -> String {
    format!("\"{cid}\"")
}

/// A proxy that compresses makes tags weak, but a CID stays exact.
fn matches(tags: &str, cid: Option<&Cid>) -> bool {
    let mut tags = tags.split(',').map(|tag| tag.trim().trim_start_matches("W/"));
    cid.is_some_and(|cid| tags.any(|tag| tag == "*" || tag == etag(cid)))
}

impl Call<'_> {
    /// `found` is what the path of the request has now.
    pub(super) fn conditions(&self, found: Option<&Found>) -> Result<Vec<Change>> {
        let (required, excluded) = (self.header("if-match"), self.header("if-none-match"));
        let (path, cid) = (self.place.path.clone(), found.map(|found| found.cid));
        if required.is_none() && excluded.is_none() {
            return Ok(Vec::new());
        }
        if required.is_some_and(|tags| !matches(tags, cid.as_ref())) {
            return Err(EditError::Changed(path).into());
        }
        if excluded.is_some_and(|tags| matches(tags, cid.as_ref())) {
            return Err(EditError::Exists(path).into());
        }
        Ok(vec![Change::Expect { path, cid }])
    }
}
