//! Adds up the uploads without a pin. Each of these functions reads all their rows.

use std::collections::HashMap;

use crate::Result;
use crate::store::Store;

/// Blocks that several uploads have brought count several times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnpinnedSums {
    pub kept_bytes: u64,
    pub expiring_bytes: u64,
    /// The running time at which the oldest expiring upload began; 0 if there is none.
    pub expiring_since: i64,
    /// The number of uploads that lack a block, or have a damaged one.
    pub damaged: u64,
    /// The hold of one of them.
    pub damaged_hold: Option<u64>,
}

/// The size of the blocks that only kept uploads hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeptSizes {
    pub total: u64,
    /// By hold. A block that several of these uploads have counts for each.
    pub of_holds: HashMap<u64, u64>,
}

impl Store {
    pub async fn unpinned_sums(&self) -> Result<UnpinnedSums> {
        let query =
            "WITH unpinned AS (SELECT *, is_closed AND EXISTS (SELECT 1 FROM links CROSS JOIN nodes n ON n.id = child
                    WHERE parent = -h.id AND NOT whole AND state != 3) AS is_incomplete
                FROM holds h WHERE stage BETWEEN 3 AND 6)
            SELECT ifnull(sum(bytes * is_kept), 0), ifnull(sum(bytes * NOT is_kept), 0),
                ifnull(min(since) FILTER (WHERE NOT is_kept), 0),
                count(*) FILTER (WHERE is_incomplete), min(id) FILTER (WHERE is_incomplete)
            FROM unpinned";
        let query = sqlx::query_as(query).fetch_one(&self.shared.database.readers);
        let (kept_bytes, expiring_bytes, expiring_since, damaged, damaged_hold): (_, _, _, _, Option<i64>) =
            self.shared.run("add up uploads", query).await?;
        let damaged_hold = damaged_hold.map(i64::cast_unsigned);
        Ok(UnpinnedSums { kept_bytes, expiring_bytes, expiring_since, damaged, damaged_hold })
    }

    /// This reads all links of the kept uploads.
    pub async fn measure_kept(&self) -> Result<KeptSizes> {
        let query = "WITH RECURSIVE kept (id) AS (SELECT -id FROM holds WHERE stage = 6 AND is_kept),
            dag (node) AS (
                SELECT child FROM kept CROSS JOIN links ON parent = kept.id
                UNION SELECT child FROM dag CROSS JOIN links ON parent = node),
            shared (node) AS (
                SELECT node FROM dag CROSS JOIN links l INDEXED BY parents ON l.child = node LEFT JOIN nodes p ON p.id = l.parent
                WHERE l.parent < 0 AND l.parent NOT IN kept OR p.needed AND l.parent NOT IN dag
                UNION SELECT child FROM shared CROSS JOIN links ON parent = node),
            freed (block, size) AS MATERIALIZED (
                SELECT block, size FROM (SELECT node / 8 AS block, count(*) AS own FROM dag WHERE node NOT IN shared GROUP BY 1)
                CROSS JOIN blocks b ON b.id = block WHERE holds <= own),
            held (hold, node) AS (
                SELECT -kept.id, child FROM kept CROSS JOIN links ON parent = kept.id
                UNION SELECT hold, child FROM held CROSS JOIN links ON parent = node WHERE node NOT IN shared)
            SELECT 0, ifnull(sum(size), 0) FROM freed
            UNION ALL
            SELECT hold, ifnull(sum(size), 0) FROM (SELECT DISTINCT hold, node / 8 AS block FROM held) JOIN freed USING (block)
            GROUP BY hold";
        let rows = sqlx::query_as::<_, (i64, u64)>(query).fetch_all(&self.shared.database.readers);
        let rows = self.shared.run("measure uploads", rows).await?;
        let mut of_holds: HashMap<u64, u64> =
            rows.into_iter().map(|(hold, bytes)| (hold.cast_unsigned(), bytes)).collect();
        Ok(KeptSizes { total: of_holds.remove(&0).unwrap_or(0), of_holds })
    }

    /// Returns the size of the garbage that no pin has left behind, and the running time at which its oldest part was
    /// released. This reads the rows of all garbage.
    pub async fn never_pinned_garbage(&self) -> Result<(u64, i64)> {
        let query = "SELECT ifnull(sum(size), 0), ifnull(min(released_at), 0) FROM blocks INDEXED BY garbage
            WHERE holds = 0 AND size IS NOT NULL AND released_at > 1 AND NOT removed";
        self.shared.run("look for garbage", sqlx::query_as(query).fetch_one(&self.shared.database.readers)).await
    }
}
