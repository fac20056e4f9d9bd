//! Keeps an edit from making private content public by omission. Content is recognized by its CID.

use std::collections::{BTreeSet, VecDeque};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::content::{BlockSource, EntryKind, ReadError, describe, list, load};
use ipfs_unixfs::{EntityKind, Link, Verified, codec};
use pinfold_common::content_address::other_version;
use pinfold_common::memory::ReaderMemory;
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::connector::SuspectsCall;
use pinfold_proto::types::Name;

use super::Edit;
use crate::auth::User;
use crate::cluster::fanout::suspects;
use crate::cluster::private_cids::removed_cids;
use crate::operations::inheritance::own_owners;
use crate::operations::{Operations, Search};

/// Maximum number of the entries below a linked folder that are checked.
const MAX_CHECKED_ENTRIES: usize = 1000;
const PARALLEL_CHECKS: usize = 8;

/// How much of the content could be looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    All,
    /// A folder block could not be read.
    Part,
}

impl Operations {
    /// Fails if linking `cid` would publish private content, and the edit does not ask for that.
    pub(super) async fn check_consent(&self, user: &User, name: &Name, edit: &Edit, cid: Cid) -> Result<Seen> {
        self.check_consent_in(self.stored_blocks(), user, name, edit, cid).await
    }

    /// The same for a folder that the peers lack. The pin that fetches it would publish its private entries at once.
    pub(super) async fn check_before_fetch(&self, user: &User, name: &Name, edit: &Edit, cid: Cid) -> Result<()> {
        let search = Search { fetches: true, is_offline: false, has_timeout: false };
        let blocks = self.path_reader(user, ReaderMemory::default(), search)?;
        match self.check_consent_in(blocks, user, name, edit, cid).await? {
            Seen::All => Ok(()),
            Seen::Part => Err(Error::rejected(format!(
                "nothing was changed, because {cid} cannot be fetched and checked for private files; try again, or say --public"
            ))),
        }
    }

    async fn check_consent_in(
        &self,
        blocks: impl BlockSource,
        user: &User,
        name: &Name,
        edit: &Edit,
        cid: Cid,
    ) -> Result<Seen> {
        if edit.is_public || name.private || !self.cluster.confirm_had_private().await? {
            return Ok(Seen::All);
        }
        let (entries, seen) =
            if edit.follows_add { (BTreeSet::new(), Seen::All) } else { first_entries(&blocks, cid).await };
        let mut cids = self.suspect_entries(user, cid, entries).await?;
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
        stream::iter(cids).map(check).buffer_unordered(PARALLEL_CHECKS).boxed().try_collect::<()>().await?;
        Ok(seen)
    }

    /// The entries below `root` that a peer or a removal of the user gives a reason to check.
    async fn suspect_entries(&self, user: &User, root: Cid, entries: BTreeSet<Cid>) -> Result<Vec<Cid>> {
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let call = SuspectsCall { root: root.to_bytes(), entries: entries.iter().map(Cid::to_bytes).collect() };
        let stored = suspects(&self.cluster, &call).await;
        let requester = user.requester();
        let mut removed = Vec::new();
        for owner in own_owners(requester.as_ref()) {
            removed.push(removed_cids(&self.cluster, owner).await?);
        }
        let was_removed =
            |cid: Cid| removed.iter().any(|cids| cids.as_ref().is_none_or(|cids| cids.contains(&cid.to_bytes())));
        let is_suspect = |cid: &Cid| {
            stored.contains(&cid.to_bytes()) || was_removed(*cid) || other_version(cid).is_some_and(was_removed)
        };
        Ok(entries.into_iter().filter(is_suspect).collect())
    }
}

/// Goes through a folder level by level, as far as it can be read.
async fn first_entries(blocks: &impl BlockSource, root: Cid) -> (BTreeSet<Cid>, Seen) {
    let (mut found, mut seen) = (BTreeSet::new(), Seen::All);
    let mut unopened = VecDeque::from([root]);
    let mut room = MAX_CHECKED_ENTRIES;
    while room > 0
        && let Some(cid) = unopened.pop_front()
    {
        let Ok(mut links) = entries_of(blocks, &cid, room).await else {
            seen = Seen::Part;
            continue;
        };
        room -= links.len();
        links.retain(|link| found.insert(link.cid));
        match describe(blocks, &links).await {
            Ok(entries) => {
                unopened.extend(entries.iter().filter(|one| one.kind == EntryKind::Folder).map(|one| one.cid));
            }
            Err(_) => unopened.extend(links.iter().map(|link| link.cid)),
        }
    }
    (found, seen)
}

/// Only folders have entries.
async fn entries_of(blocks: &impl BlockSource, cid: &Cid, limit: usize) -> Result<Vec<Link>, ReadError> {
    if cid.codec() == codec::RAW {
        return Ok(Vec::new());
    }
    match load(blocks, cid).await?.kind {
        folder @ (EntityKind::Directory(_) | EntityKind::Shard(_)) => {
            list(blocks.clone(), folder).take(limit).try_collect().await
        }
        EntityKind::File(_) | EntityKind::Symlink { .. } | EntityKind::Other(_) => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone)]
    struct Silent;

    impl BlockSource for Silent {
        async fn blocks(&self, _: Vec<Cid>) -> Result<Vec<Verified>> {
            Err(Error::unavailable("no answer"))
        }
    }

    #[tokio::test]
    async fn a_folder_that_cannot_be_read_does_not_count_as_checked() {
        let root = "QmQM4PdHpaetHhQW1GVBcEgxC7fi9dK8wZaisDVz5x8W3F".parse().unwrap();
        assert_eq!(first_entries(&Silent, root).await, (BTreeSet::new(), Seen::Part));
    }
}
