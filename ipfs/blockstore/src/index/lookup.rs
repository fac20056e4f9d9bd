//! Looks up the pins of single CIDs. Requests that arrive during a query are combined into the next query.

use std::collections::HashMap;

use pinfold_base::Cid;
use pinfold_sqlite::lists::pieces;
use sqlx::{Connection as _, QueryBuilder, Sqlite, SqliteConnection};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{PinRow, failed, pin_row};
use crate::Result;

/// Maximum number of CIDs in one query.
const AT_ONCE: usize = 128;

/// A request to look up the pin of one CID.
pub struct Lookup {
    pub cid: Cid,
    pub answer: oneshot::Sender<Result<Option<PinRow>>>,
}

/// Runs until all senders are gone or `closing` is cancelled. Closes the connection before `queue` is dropped, because
/// `Index::close` waits for that.
pub async fn run(mut connection: SqliteConnection, mut queue: mpsc::Receiver<Lookup>, closing: CancellationToken) {
    let mut lookups = Vec::with_capacity(AT_ONCE);
    while let Some(1..) = closing.run_until_cancelled(queue.recv_many(&mut lookups, AT_ONCE)).await {
        let found = rows(&mut connection, &lookups).await;
        for Lookup { cid, answer } in lookups.drain(..) {
            let row = found.as_ref().map(|rows| rows.get(&cid).copied()).map_err(Clone::clone);
            // The caller may be gone.
            let _ = answer.send(row);
        }
    }
    // This connection only reads, so an error on closing does not matter.
    let _ = connection.close().await;
}

async fn rows(connection: &mut SqliteConnection, lookups: &[Lookup]) -> Result<HashMap<Cid, PinRow>> {
    let mut found = HashMap::with_capacity(lookups.len());
    for (_, piece) in pieces(lookups) {
        let mut query = QueryBuilder::<Sqlite>::new("SELECT cid, mode, pinning, touched_at FROM pins WHERE cid IN (");
        let mut list = query.separated(", ");
        for lookup in piece {
            list.push_bind(lookup.cid.to_bytes());
        }
        list.push_unseparated(")");
        for row in query.build().fetch_all(&mut *connection).await.map_err(failed("read pins"))? {
            let row = pin_row(&row)?;
            found.insert(row.cid, row);
        }
    }
    Ok(found)
}
