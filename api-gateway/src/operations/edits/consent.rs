//! Keeps an edit from making private content public by omission. Content is recognized by its CID.

use std::collections::{BTreeSet, VecDeque};
use std::future::ready;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::content::{EntryKind, describe, list, load};
use ipfs_unixfs::{Link, Verified};
use pinfold_common::content_address::other_version;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::connector::SuspectsCall;
use pinfold_proto::types::Name;

use super::Edit;
use crate::auth::User;
use crate::cluster::fanout::suspects;
use crate::cluster::private_cids::removed_cids;
use crate::operations::Operations;

/// Maximum number of the entries below a linked folder that are checked.
const MAX_CHECKED_ENTRIES: usize = 1000;
const PARALLEL_CHECKS: usize = 8;

impl Operations {
    /// Fails if linking `cid` would publish private content, and the edit does not ask for that.
    pub(super) async fn check_consent(&self, user: &User, name: &Name, edit: &Edit, cid: Cid) -> Result<()> {
        if edit.is_public || name.private || !self.has_had_private() {
            return Ok(());
        }
        let mut cids = if edit.follows_add { Vec::new() } else { self.suspect_entries(user, cid).await? };
        cids.push(cid);
        let requester = user.requester();
        let requester = requester.as_ref();
        let check = |cid: Cid| async move {
            if Verified::has_no_content(&cid) || !self.needs_consent(requester, &cid).await? {
                return Ok(());
            }
            let label = &name.name;
            Err(Error::rejected(format!(
                "nothing was changed, because {cid} is private, and the name {label} is public; say --public \
                 to `ctl files cp` or `put`"
            )))
        };
        stream::iter(cids).map(check).buffer_unordered(PARALLEL_CHECKS).boxed().try_collect().await
    }

    /// The entries below `root` that a peer or a removal of the user gives a reason to check.
    async fn suspect_entries(&self, user: &User, root: Cid) -> Result<Vec<Cid>> {
        let entries = self.first_entries(root).await;
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let call = SuspectsCall { root: root.to_bytes(), entries: entries.iter().map(Cid::to_bytes).collect() };
        let stored = suspects(&self.cluster, &call).await;
        let removed = removed_cids(&self.cluster, user.name()).await?;
        let was_removed = |cid: Cid| removed.as_ref().is_none_or(|removed| removed.contains(&cid.to_bytes()));
        let is_suspect = |cid: &Cid| {
            stored.contains(&cid.to_bytes()) || was_removed(*cid) || other_version(cid).is_some_and(was_removed)
        };
        Ok(entries.into_iter().filter(is_suspect).collect())
    }

    /// Goes through a folder level by level, as far as the peers have it.
    async fn first_entries(&self, root: Cid) -> BTreeSet<Cid> {
        let blocks = self.stored_blocks();
        let mut found = BTreeSet::new();
        let mut unopened = VecDeque::from([root]);
        let mut room = MAX_CHECKED_ENTRIES;
        while room > 0
            && let Some(cid) = unopened.pop_front()
        {
            let Ok(entity) = load(&blocks, &cid).await else { continue };
            let links = list(blocks.clone(), entity.kind).take(room).filter_map(|link| ready(link.ok()));
            let mut links: Vec<Link> = links.collect().await;
            room -= links.len();
            links.retain(|link| found.insert(link.cid));
            match describe(&blocks, &links).await {
                Ok(entries) => {
                    unopened.extend(entries.iter().filter(|one| one.kind == EntryKind::Folder).map(|one| one.cid));
                }
                Err(_) => unopened.extend(links.iter().map(|link| link.cid)),
            }
        }
        found
    }
}
