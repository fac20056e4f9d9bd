//! Describes the DAG of a pin from the index, without reading content. Each query reads a limited number of rows.

use pinfold_base::key_set::KeySet;
use pinfold_base::{Cid, PinMode};
use serde_json::json;
use tokio::sync::mpsc;

use super::{Presence, Store};
use crate::graph::{NODES_PER_BLOCK, Node, list};
use crate::lookup::block_id;
use crate::{Result, StoreError};

/// Limits of one query.
const PARENTS_AT_ONCE: usize = 256;
const LINKS_AT_ONCE: usize = 4096;
const FIRST_LINK: (i64, i64) = (i64::MIN, 0);
/// The number of links that can be read while somebody waits.
pub const QUICK_LINKS: u64 = 50_000;

/// What the store has of a DAG. Each block counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The blocks that count as intact, and their size.
    pub blocks: u64,
    pub bytes: u64,
    /// The size of all blocks that the store has, even if they must be hashed again.
    pub stored_bytes: u64,
    /// The blocks that are absent, damaged or not hashed yet. Those below them may be unknown.
    pub lacking: u64,
    /// Unix time since which every block has been hashed; 0 if that is unknown.
    pub verified_at: i64,
}

/// The parent and the child; whether the child is intact and has links; its size, and when it was hashed.
type Link = (i64, i64, u8, u8, u64, i64);

#[derive(Hash)]
enum Seen {
    Block(i64),
    Unhashed(i64),
    Parent(i64),
}

impl Store {
    /// Describes a finished or unfinished pin. Returns `None` if it has more than `max_links` links.
    pub async fn contents(&self, pin: &Cid, max_links: u64) -> Result<Option<Contents>> {
        self.describe(self.links_after(Some(pin), &[], FIRST_LINK).await?, max_links).await
    }

    /// The same for a DAG without a pin. Also returns `None` if its root is not stored.
    pub async fn contents_below(&self, root: &Cid, max_links: u64) -> Result<Option<Contents>> {
        self.contents_below_all(&[*root], max_links).await
    }

    /// The same for a few DAGs together.
    pub async fn contents_below_all(&self, roots: &[Cid], max_links: u64) -> Result<Option<Contents>> {
        let mut links = Vec::new();
        for root in roots {
            let [root] = &Node::roots(root, PinMode::Recursive)[..] else { return Ok(None) };
            let query = concat!(
                "SELECT 0, n.id, state = 2, EXISTS (SELECT 1 FROM links WHERE parent = n.id), ifnull(size, 0), checked_at
                FROM blocks b CROSS JOIN nodes n ON n.id = b.id * 8 + ?1 WHERE b.id = ",
                block_id!("?2")
            );
            let query = sqlx::query_as(query).bind(root.codec).bind(root.key.for_lookup());
            match self.shared.run("describe a DAG", query.fetch_optional(&self.shared.database.readers)).await? {
                Some(link) => links.push(link),
                None => return Ok(None),
            }
        }
        self.describe(links, max_links).await
    }

    /// `links` are those of a pin, which fit into one query.
    async fn describe(&self, mut links: Vec<Link>, max_links: u64) -> Result<Option<Contents>> {
        let mut contents = Contents::default();
        let mut oldest_check: Option<i64> = None;
        let mut seen = KeySet::new(self.scratch());
        let mut is_new = |key: Seen| seen.insert(key).map_err(|error| StoreError::Other(error.message));
        let mut count = 0;

        let mut parents: Vec<i64> = Vec::new();
        let mut pending = Vec::new();
        loop {
            count += links.len() as u64;
            if count > max_links {
                return Ok(None);
            }
            for &(_, child, is_intact, has_links, size, checked_at) in &links {
                if has_links != 0 && is_new(Seen::Parent(child))? {
                    pending.push(child);
                }
                if is_intact == 0 {
                    contents.lacking += 1;
                    if size > 0 && is_new(Seen::Unhashed(child / NODES_PER_BLOCK))? {
                        contents.stored_bytes += size;
                    }
                } else if is_new(Seen::Block(child / NODES_PER_BLOCK))? {
                    contents.blocks += 1;
                    contents.bytes += size;
                    contents.stored_bytes += size;
                }
                oldest_check = Some(oldest_check.map_or(checked_at, |oldest| oldest.min(checked_at)));
            }

            if let Some(&(parent, child, ..)) = links.get(LINKS_AT_ONCE - 1) {
                parents.retain(|other| *other >= parent);
                links = self.links_after(None, &parents, (parent, child)).await?;
            } else if pending.is_empty() {
                return Ok(Some(Contents { verified_at: oldest_check.unwrap_or(0), ..contents }));
            } else {
                parents = pending.split_off(pending.len().saturating_sub(PARENTS_AT_ONCE));
                links = self.links_after(None, &parents, FIRST_LINK).await?;
            }
        }
    }

    /// Returns the links of a pin and of nodes that follow the link `after`, in their order.
    async fn links_after(&self, pin: Option<&Cid>, parents: &[i64], after: (i64, i64)) -> Result<Vec<Link>> {
        let query = "SELECT json_group_array(json_array(parent, child, state = 2,
                EXISTS (SELECT 1 FROM links below WHERE below.parent = l.child), ifnull(size, 0), checked_at) ORDER BY parent, child)
            FROM (SELECT parent, child FROM links
                WHERE parent IN (SELECT value FROM json_each(?2) UNION ALL SELECT -id FROM pins WHERE cid = ?1)
                AND (parent > ?3 OR child > ?4) ORDER BY parent, child LIMIT +?5) l
            CROSS JOIN nodes n ON n.id = child CROSS JOIN blocks b ON b.id = child / 8";
        let query = sqlx::query_scalar(query).bind(pin.map(Cid::to_bytes)).bind(list(parents));
        let query = query.bind(after.0).bind(after.1).bind(LINKS_AT_ONCE as i64);
        let work = async {
            let links: String = query.fetch_one(&self.shared.database.readers).await?;
            serde_json::from_str(&links).map_err(|error| sqlx::Error::Decode(error.into()))
        };
        self.shared.run("describe a pin", work).await
    }

    /// Sends the blocks of a DAG that the store has, with CID version 1, until the receiver is gone. Returns whether it
    /// lacks none.
    pub async fn list_below(&self, root: &Cid, found: &mpsc::Sender<Vec<Cid>>) -> Result<bool> {
        let roots = Node::roots(root, PinMode::Recursive);
        let roots = roots.iter().map(|root| json!([root.key.for_lookup(), root.codec])).collect::<Vec<_>>();
        let query =
            concat!("SELECT ifnull(", block_id!("j.value ->> 0"), ", 0) * 8 + (j.value ->> 1) FROM json_each(?) j");
        let query = sqlx::query_scalar(query).bind(json!(roots).to_string()).fetch_all(&self.shared.database.readers);
        let mut pending: Vec<i64> = self.shared.run("list a DAG", query).await?;

        let mut seen = KeySet::new(self.scratch());
        let mut lacks_none = true;
        while !pending.is_empty() {
            let nodes = pending.split_off(pending.len().saturating_sub(PARENTS_AT_ONCE));
            let query = "SELECT j.value, hash, (SELECT json_group_array(child) FROM links WHERE parent = j.value)
                FROM json_each(?) j CROSS JOIN blocks b ON b.id = j.value / 8 WHERE size IS NOT NULL";
            let query = sqlx::query_as(query).bind(list(&nodes)).fetch_all(&self.shared.database.readers);
            let rows: Vec<(i64, Vec<u8>, String)> = self.shared.run("list a DAG", query).await?;
            lacks_none &= rows.len() == nodes.len();

            let mut cids = Vec::with_capacity(rows.len());
            for (node, hash, children) in rows {
                cids.extend(Node::cid(node, hash));
                for child in serde_json::from_str::<Vec<i64>>(&children).unwrap_or_default() {
                    if seen.insert(child).map_err(|error| StoreError::Other(error.message))? {
                        pending.push(child);
                    }
                }
            }
            if found.send(cids).await.is_err() {
                return Ok(false);
            }
        }
        Ok(lacks_none)
    }

    /// Whether the DAGs below these roots are whole and held. Waits for pending changes only until they are.
    pub async fn become_whole(&self, roots: &[Cid]) -> Result<bool> {
        self.mark_below(roots).await?;
        let mut is_settled = false;
        loop {
            let are_whole = self.presence(roots).await?.iter().all(|presence| *presence == Presence::Whole);
            if are_whole || is_settled {
                return Ok(are_whole);
            }
            is_settled = self.shared.settle_some().await?.is_settled();
        }
    }

    /// Whether all blocks of a finished or unfinished pin count as intact. This does not visit them.
    pub async fn is_whole(&self, pin: &Cid) -> Result<bool> {
        self.mark_below(&[*pin]).await?;
        self.settle().await?;
        let query = "SELECT ifnull(min(whole), 1) FROM pins
            CROSS JOIN links ON parent = -pins.id CROSS JOIN nodes ON nodes.id = child WHERE cid = ?";
        let query = sqlx::query_scalar(query).bind(pin.to_bytes()).fetch_one(&self.shared.database.readers);
        self.shared.run("describe a pin", query).await
    }
}
