//! Completes the [`Census`]. The writer counts the pins between its transactions, so it misses no change.

use std::sync::Arc;
use std::time::Instant;

use pinfold_proto::ids::CidBytes;
use pinfold_proto::types::Pin;
use tokio::sync::oneshot;

use super::State;
use super::ops::Op;
use super::read::{self, CHUNK_ROWS};
use super::rows::decode_pin;
use super::writer::Writer;
use crate::pinset::census::Census;
use crate::store::error::Result;

impl State {
    /// The first call after a start or a snapshot reads all pins. If it is cancelled, the next one continues.
    pub async fn census(&self) -> Result<Arc<Census>> {
        loop {
            let census = self.shared.census.lock().clone();
            if census.uncounted_after().is_none() {
                return Ok(census);
            }
            // The writer would have to copy a census that is in use.
            drop(census);
            let started = Instant::now();
            let (done, counted) = oneshot::channel();
            self.send(Op::Count { done }).await?;
            counted.await.map_err(|_| self.closed())??;
            // Leave half of the writer's time to changes.
            tokio::time::sleep(started.elapsed()).await;
        }
    }
}

impl Writer {
    pub(super) async fn count_next_pins(&mut self) -> Result<()> {
        let Some(after) = self.shared.census.lock().uncounted_after().cloned() else { return Ok(()) };
        let chunk = read::chunk(&mut self.rows.connection, &after, CHUNK_ROWS, 0).await?;
        let pins = chunk.pins.iter().map(|bytes| decode_pin(bytes)).collect::<Result<Vec<Pin>>>()?;
        Arc::make_mut(&mut self.shared.census.lock()).count(&pins, chunk.next.map(CidBytes::from));
        Ok(())
    }
}
