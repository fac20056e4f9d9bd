//! Keeps an edit from making private content public by omission. Content is recognized by its CID.

use std::collections::{BTreeSet, VecDeque};
use std::future::ready;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use ipfs_unixfs::content::{list, load};
use ipfs_unixfs::{Verified, codec};
use pinfold_common::{Cid, Error, Result};
use pinfold_proto::types::Name;

use super::Edit;
use crate::auth::User;
use crate::operations::Operations;
use crate::operations::inheritance::Unlinked;

/// Maximum number of the entries below a linked folder that are checked.
const MAX_CHECKED_ENTRIES: usize = 1000;
const PARALLEL_CHECKS: usize = 8;

impl Operations {
    /// Fails if linking `cid` would publish private content, and the edit does not ask for that.
    pub(super) async fn check_consent(&self, user: &User, name: &Name, edit: &Edit, cid: Cid) -> Result<()> {
        if edit.is_public || name.private || !self.has_had_private() {
            return Ok(());
        }
        let cids = if edit.follows_add { BTreeSet::from([cid]) } else { self.with_entries(cid).await };
        let requester = user.requester();
        let requester = requester.as_ref();
        let check = |cid: Cid| async move {
            if Verified::has_no_content(&cid)
                || !self.is_private_for(requester, &cid, Unlinked::IsIgnored).await?
                || self.is_within_public(requester, &cid).await
            {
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

    /// The root and its first entries, level by level, as far as the peers have them.
    async fn with_entries(&self, root: Cid) -> BTreeSet<Cid> {
        let mut found = BTreeSet::from([root]);
        let mut unopened = VecDeque::from([root]);
        let mut room = MAX_CHECKED_ENTRIES;
        while room > 0
            && let Some(cid) = unopened.pop_front()
        {
            let Ok(entity) = load(&self.stored_blocks(), &cid).await else { continue };
            let links = list(self.stored_blocks(), entity.kind).take(room).filter_map(|link| ready(link.ok()));
            for link in links.collect::<Vec<_>>().await {
                room -= 1;
                if found.insert(link.cid) && link.cid.codec() == codec::DAG_PB {
                    unopened.push_back(link.cid);
                }
            }
        }
        found
    }
}
