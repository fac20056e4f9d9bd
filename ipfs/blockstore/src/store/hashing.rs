//! Remembers how far the hashing of a large pin has got, so that it continues after an interruption.

use pinfold_base::Cid;

use super::Store;
use crate::Result;
use crate::clock::now;
use crate::database::{set, setting};
use crate::graph::Node;
use crate::key::Key;
use crate::lookup::{block_id, key_list};

/// Seconds without progress after which the hashing begins again.
const MAX_INTERRUPTION: i64 = 24 * 3600;

// The keys in the table `meta` consist of one of these texts and the CID.
const BEGAN_AT: &str = "hashing_began ";
const SAVED_AT: &str = "hashing_saved ";

impl Store {
    /// The Unix time at which an interrupted hashing of this pin began.
    pub async fn hashing_began_at(&self, pin: &Cid) -> Result<Option<i64>> {
        let work = async {
            let mut connection = self.shared.database.readers.acquire().await?;
            let saved_at = setting(&mut connection, &format!("{SAVED_AT}{pin}")).await?;
            if !(0..=MAX_INTERRUPTION).contains(&(now() - saved_at)) {
                return Ok(None);
            }
            let began_at = setting(&mut connection, &format!("{BEGAN_AT}{pin}")).await?;
            Ok((began_at > 0).then_some(began_at))
        };
        self.shared.run("read the progress of hashing", work).await
    }

    /// Records that these blocks have just been hashed, and forgets hashings that have been abandoned.
    pub async fn save_hashing(&self, pin: &Cid, began_at: i64, hashed: &[Cid]) -> Result<()> {
        let hashes = key_list(hashed.iter().map(Key::of));
        let work = async {
            let mut writing = self.shared.begin().await?;
            let update = concat!(
                "UPDATE blocks SET checked_at = ?
                WHERE id IN (SELECT ",
                block_id!("j.value"),
                " FROM json_each(?) j) AND size IS NOT NULL AND NOT damaged"
            );
            sqlx::query(update).bind(now()).bind(hashes).execute(&mut *writing).await?;
            set(&mut writing, &format!("{BEGAN_AT}{pin}"), began_at).await?;
            set(&mut writing, &format!("{SAVED_AT}{pin}"), now()).await?;

            let forget = "WITH old AS (SELECT key FROM meta WHERE key GLOB ?1 || '*' AND value < ?3)
                DELETE FROM meta WHERE key IN (SELECT key FROM old UNION SELECT replace(key, ?1, ?2) FROM old)";
            let forget = sqlx::query(forget).bind(SAVED_AT).bind(BEGAN_AT).bind(now() - MAX_INTERRUPTION);
            forget.execute(&mut *writing).await?;
            writing.commit().await
        };
        self.shared.run("save the progress of hashing", work).await
    }

    /// The next hashing of this pin reads all of its blocks.
    pub async fn end_hashing(&self, pin: &Cid) -> Result<()> {
        let delete = sqlx::query("DELETE FROM meta WHERE key IN (?1 || ?3, ?2 || ?3)");
        let delete = delete.bind(SAVED_AT).bind(BEGAN_AT).bind(pin.to_string());
        self.shared.run("save the progress of hashing", delete.execute(&self.shared.database.writer)).await?;
        Ok(())
    }

    /// The size of an intact block without links, if it has been hashed after this Unix time.
    pub async fn leaf_hashed_after(&self, cid: &Cid, time: i64) -> Result<Option<u64>> {
        let node = Node::of(cid);
        let query = concat!(
            "SELECT size FROM blocks b CROSS JOIN nodes n ON n.id = b.id * 8 + ?1 WHERE b.id = ",
            block_id!("?2"),
            " AND checked_at > ?3 AND checked_at <= ?4 AND state = 2 AND whole
            AND NOT EXISTS (SELECT 1 FROM links WHERE parent = n.id)"
        );
        let query = sqlx::query_scalar(query).bind(node.codec).bind(node.key.for_lookup()).bind(time).bind(now());
        self.shared.run("read the progress of hashing", query.fetch_optional(&self.shared.database.readers)).await
    }
}
