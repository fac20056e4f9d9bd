//! The clock that decides when garbage goes. The system clock cannot, because it can jump.

use std::time::Instant;

use sqlx::SqliteConnection;

use crate::clock::now;
use crate::database::setting;

/// The key in the table `meta`. Its value is at least the newest time that a row has got from this clock.
const SAVED: &str = "clock";

/// Counts seconds while the store is open. It begins at the Unix time, because 0.3.0 has recorded that.
#[derive(Clone, Copy, Debug)]
pub struct RunningClock {
    opened_at: i64,
    opened: Instant,
}

impl RunningClock {
    /// `written_at` is the Unix time of the last change to the database.
    pub async fn load(connection: &mut SqliteConnection, written_at: i64) -> sqlx::Result<RunningClock> {
        let saved = match setting(connection, SAVED).await? {
            0 => written_at.min(now()),
            saved => saved,
        };
        // 0.3.0 may have used the store in between.
        let query = "SELECT ifnull(max(released_at), 0) FROM blocks INDEXED BY garbage
            WHERE holds = 0 AND size IS NOT NULL AND released_at <= ?";
        let newest: i64 = sqlx::query_scalar(query).bind(now()).fetch_one(connection).await?;
        // The values 0 and 1 of `released_at` have a meaning of their own.
        Ok(RunningClock { opened_at: saved.max(newest).max(2), opened: Instant::now() })
    }

    pub fn time(&self) -> i64 {
        self.opened_at.saturating_add_unsigned(self.opened.elapsed().as_secs())
    }

    /// Returns the time for a row. The clock never goes back behind it, once the caller's transaction is committed.
    pub async fn stamp(&self, connection: &mut SqliteConnection) -> sqlx::Result<i64> {
        let time = self.time();
        let save = "INSERT INTO meta VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = ?2 WHERE value < ?2";
        sqlx::query(save).bind(SAVED).bind(time).execute(connection).await?;
        Ok(time)
    }
}
