//! A block is public while a public pin or hold leads to it, and garbage stays as it was. [`crate::graph`] keeps the
//! counts for that. This module asks about them, and hides what only old holds or no holds make public.

use std::sync::atomic::Ordering;

use pinfold_base::Cid;
use pinfold_base::PinMode;
use pinfold_base::Privacy;
use serde_json::json;

use super::{OpenHold, Store};
use crate::graph::{Node, RESCUED_AT, Release};
use crate::key::Key;
use crate::lookup::{block_id, key_list};
use crate::{Result, StoreError};

/// What strangers can read of a DAG, as far as the store has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublicPart {
    /// The number of blocks that something public needs.
    pub blocks: u64,
    /// Whether no change of privacy is on its way through the DAG.
    pub is_settled: bool,
}

impl Store {
    /// Waits until each block has the privacy that follows from the changes so far.
    pub async fn settle_privacy(&self) -> Result<()> {
        while !self.has_all_privacy().await? {
            self.shared.settle_some().await?;
        }
        Ok(())
    }

    /// Waits only for the blocks that must become private, so it writes nothing unless there are some.
    pub async fn finish_hiding(&self) -> Result<()> {
        let query = "SELECT EXISTS (SELECT 1 FROM nodes INDEXED BY to_change_privacy
            WHERE needed AND refs > 0 AND private != (private_refs = refs) AND NOT private)";
        while self
            .shared
            .run("read the index", sqlx::query_scalar(query).fetch_one(&self.shared.database.readers))
            .await?
        {
            self.shared.settle_some().await?;
        }
        Ok(())
    }

    async fn has_all_privacy(&self) -> Result<bool> {
        let query = "SELECT NOT EXISTS (SELECT 1 FROM nodes INDEXED BY to_acquire WHERE refs > 0 AND NOT needed)
            AND NOT EXISTS (SELECT 1 FROM nodes INDEXED BY to_change_privacy
                WHERE needed AND refs > 0 AND private != (private_refs = refs))";
        self.shared.run("read the index", sqlx::query_scalar(query).fetch_one(&self.shared.database.readers)).await
    }

    /// Changes whenever a public block has become private or garbage, or is deleted. Copies in memory are valid only until then.
    pub fn hidings(&self) -> u64 {
        self.shared.hidings.load(Ordering::Acquire)
    }

    /// Whether one of these blocks is needed, but only by private pins and holds.
    pub async fn has_private(&self, cids: &[Cid]) -> Result<bool> {
        let query = concat!(
            "SELECT EXISTS (SELECT 1 FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            " WHERE b.private AND b.holds > 0)"
        );
        let query = sqlx::query_scalar(query).bind(key_list(cids.iter().map(Key::of)));
        self.shared.run("look up blocks", query.fetch_one(&self.shared.database.readers)).await
    }

    /// Whether a block is left from a private pin or upload that has ended. That of a failed upload has no time. If a
    /// new upload holds the block, the garbage that links to it still tells. A direct pin may have published only the block,
    /// so its children count too.
    pub async fn has_removed_private(&self, cid: &Cid) -> Result<bool> {
        let query = concat!(
            "SELECT EXISTS (SELECT 1 FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            " CROSS JOIN blocks g NOT INDEXED ON g.id IN (SELECT b.id UNION ALL SELECT parent / 8 FROM links INDEXED BY parents
                WHERE child BETWEEN b.id * 8 AND b.id * 8 + 7 AND parent > 0 LIMIT 1000)
            WHERE g.private AND NOT g.was_public AND g.holds = 0 AND g.size IS NOT NULL AND g.released_at > ?
                AND (b.private OR EXISTS (SELECT 1 FROM links CROSS JOIN blocks c ON c.id = child / 8
                    WHERE parent BETWEEN b.id * 8 AND b.id * 8 + 7 AND c.private)))"
        );
        let query = sqlx::query_scalar(query).bind(key_list([Key::of(cid)])).bind(RESCUED_AT);
        self.shared.run("look up blocks", query.fetch_one(&self.shared.database.readers)).await
    }

    /// Whether a block is private, and was so when it was last released. A new upload that holds it does not change that.
    pub async fn was_released_in_private(&self, cid: &Cid) -> Result<bool> {
        let query = concat!(
            "SELECT EXISTS (SELECT 1 FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            " WHERE b.private AND NOT b.was_public AND b.size IS NOT NULL AND b.released_at > ?)"
        );
        let query = sqlx::query_scalar(query).bind(key_list([Key::of(cid)])).bind(RESCUED_AT);
        self.shared.run("look up blocks", query.fetch_one(&self.shared.database.readers)).await
    }

    /// Whether any block is left from a private pin or upload that has ended by this [time](Self::running_time). This reads the
    /// rows of all garbage.
    pub async fn has_private_garbage(&self, ended_by: i64) -> Result<bool> {
        let query = "SELECT EXISTS (SELECT 1 FROM blocks INDEXED BY garbage
            WHERE holds = 0 AND size IS NOT NULL AND released_at > ? AND released_at <= ? AND private AND NOT was_public)";
        let query = sqlx::query_scalar(query).bind(RESCUED_AT).bind(ended_by);
        self.shared.run("look for garbage", query.fetch_one(&self.shared.database.readers)).await
    }

    /// Whether a rebuild has found a block, and nothing has said since whether it is public. A new upload that holds it does
    /// not change that.
    pub async fn has_lost_privacy(&self, cid: &Cid) -> Result<bool> {
        let query = concat!(
            "SELECT EXISTS (SELECT 1 FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            " WHERE b.private AND b.size IS NOT NULL AND b.released_at = ?)"
        );
        let query = sqlx::query_scalar(query).bind(key_list([Key::of(cid)])).bind(RESCUED_AT);
        self.shared.run("look up blocks", query.fetch_one(&self.shared.database.readers)).await
    }

    /// Whether the loss of the index may hide which pins need a block: the rebuild runs, has not seen one of the disks, or has
    /// found the block, and no pin has reached it since.
    pub async fn may_lack_holders(&self, cid: &Cid) -> Result<bool> {
        if self.is_rebuilding() || self.has_unknown_disk() {
            return Ok(true);
        }
        let query = concat!(
            "SELECT EXISTS (SELECT 1 FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            " WHERE b.holds = 0 AND b.size IS NOT NULL AND b.released_at = ?)"
        );
        let query = sqlx::query_scalar(query).bind(key_list([Key::of(cid)])).bind(RESCUED_AT);
        self.shared.run("look up blocks", query.fetch_one(&self.shared.database.readers)).await
    }

    /// Picks those of the `entries` below `root` that may be private for a reason of their own: they have a pin or a hold,
    /// have been released, or have a parent that is not among the private ones of these blocks.
    pub async fn suspects(&self, root: &Cid, entries: &[Cid]) -> Result<Vec<Cid>> {
        let query = concat!(
            "WITH listed AS MATERIALIZED (SELECT j.key, b.id, b.private, b.released_at
                FROM json_each(?1) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            ") SELECT key FROM listed l WHERE (private AND released_at > ?2)
                OR EXISTS (SELECT 1 FROM links INDEXED BY parents
                    WHERE child BETWEEN l.id * 8 AND l.id * 8 + 7 AND parent < 0)
                OR (private AND EXISTS (SELECT 1 FROM links INDEXED BY parents
                    WHERE child BETWEEN l.id * 8 AND l.id * 8 + 7 AND parent / 8 NOT IN (SELECT id FROM listed WHERE private)))"
        );
        let query =
            sqlx::query_scalar(query).bind(key_list(entries.iter().chain([root]).map(Key::of))).bind(RESCUED_AT);
        let found: Vec<u32> = self.shared.run("look up blocks", query.fetch_all(&self.shared.database.readers)).await?;
        Ok(found.into_iter().filter_map(|position| entries.get(position as usize).copied()).collect())
    }

    /// Looks at no more than `max_rows` nodes below `root`.
    pub async fn public_part(&self, root: &Cid, max_rows: u32) -> Result<PublicPart> {
        let has_all_privacy = self.has_all_privacy().await?;
        let roots = Node::roots(root, PinMode::Recursive);
        let roots: Vec<_> = roots.iter().map(|node| json!([node.key.for_lookup(), node.codec])).collect();
        let query = concat!(
            "WITH RECURSIVE below (id) AS (
                SELECT b.id * 8 + (j.value ->> 1) FROM json_each(?1) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value ->> 0"),
            " UNION SELECT child FROM below CROSS JOIN links ON parent = below.id LIMIT +?2)
            SELECT count(*), ifnull(sum(b.size IS NOT NULL AND b.holds > 0 AND NOT b.private), 0),
                ifnull(max(n.refs > 0 AND (NOT n.needed OR n.private != (n.private_refs = n.refs))), 0)
            FROM below CROSS JOIN blocks b ON b.id = below.id / 8 LEFT JOIN nodes n ON n.id = below.id"
        );
        let query = sqlx::query_as(query).bind(json!(roots).to_string()).bind(max_rows);
        let (rows, blocks, is_changing): (u32, u64, bool) =
            self.shared.run("look up a DAG", query.fetch_one(&self.shared.database.readers)).await?;
        let is_settled = !is_changing && (has_all_privacy || rows < max_rows) && !self.shared.is_converting();
        Ok(PublicPart { blocks, is_settled })
    }

    /// Hides what is left of these DAGs from before they became private: their garbage, and the holds that have waited
    /// for their pins. It writes nothing if the roots are private or unknown.
    pub async fn hide(&self, roots: &[Cid]) -> Result<()> {
        let query = concat!(
            "SELECT j.key, json((SELECT json_group_array(h.id) FROM links l INDEXED BY parents
                CROSS JOIN holds h ON h.id = -l.parent
                WHERE l.child BETWEEN b.id * 8 AND b.id * 8 + 7 AND l.parent < 0 AND h.stage IN (1, 2)))
            FROM json_each(?) j CROSS JOIN blocks b ON b.id = ",
            block_id!("j.value"),
            " WHERE NOT b.private"
        );
        let query = sqlx::query_as(query).bind(key_list(roots.iter().map(Key::of)));
        let public: Vec<(u32, String)> =
            self.shared.run("look up blocks", query.fetch_all(&self.shared.database.readers)).await?;
        if public.is_empty() {
            return Ok(());
        }
        let roots: Vec<Cid> = public.iter().map(|(at, _)| roots[*at as usize]).collect();
        let waiting: Vec<u64> =
            public.iter().flat_map(|(_, holds)| serde_json::from_str::<Vec<u64>>(holds).unwrap_or_default()).collect();
        let mut hidden = self.hide_below(&roots, &waiting).await;
        if matches!(hidden, Err(StoreError::DiskFull(_))) && self.use_reserve() {
            hidden = self.hide_below(&roots, &waiting).await;
        }
        hidden
    }

    async fn hide_below(&self, roots: &[Cid], waiting: &[u64]) -> Result<()> {
        // Garbage keeps the privacy of the last hold that has needed it.
        let hold = self.open_hold();
        self.hold(&hold, roots).await?;
        self.set_privacy(waiting, Privacy::Private).await?;
        self.end_holds(&[hold.id()], Release::Hidden).await
    }

    /// Makes the blocks public that an open hold has now.
    pub async fn publish(&self, hold: &OpenHold) -> Result<()> {
        self.set_privacy(&[hold.id()], Privacy::Public).await?;
        self.settle_privacy().await
    }

    pub async fn set_privacy(&self, holds: &[u64], privacy: Privacy) -> Result<()> {
        let work = async {
            let mut writing = self.shared.begin().await?;
            writing.set_privacy(&Vec::from_iter(holds.iter().map(|id| id.cast_signed())), privacy).await?;
            self.shared.commit_unsynced(writing).await?;
            Ok(())
        };
        self.shared.run("change the privacy of uploads", work).await
    }
}
