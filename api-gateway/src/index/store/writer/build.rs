//! Builds an index that has no pins yet.
//!
//! The pinset and the statuses arrive in the order of the CIDs, but the index is sorted by time. With millions of pins,
//! each update would change thousands of pages all over the file. So the writer first collects all lists, and then
//! writes each pin once, in the order of the file. Until the lists are complete and have stopped changing quickly, new
//! changes are applied to them. Later changes wait until the index is complete.
//!
//! After an interruption, the build starts again from the beginning.

use std::time::{Duration, Instant};

use futures::StreamExt as _;
use pinfold_common::pace::Pace;
use pinfold_common::program::workers::{Run, Worker};
use tokio::time::timeout;

use super::lists::{Entry, Lists};
use super::patience::{Backlog, MANY_STATUSES, Patience, time_to_wait};
use super::{CHUNK, MAX_UPDATES, Rows, WRITING, Writer, record_position};
use crate::index::entry;
use crate::index::store::{Contact, Failure, Positions, Request, Stage, Update, decode, schema};

/// Interval between two checks whether all lists are complete.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many pins can be collected or written in the time that one change of the index takes. While the processors are
/// busy, these numbers limit how fast the index is built.
const COLLECTED_PER_CHANGE: usize = 16;
const WRITTEN_PER_CHANGE: usize = 8;

impl Writer {
    /// Builds the index if it has no pins.
    pub(super) async fn build(&mut self, worker: &Worker) -> Result<(), Failure> {
        if *self.shared.stage.borrow() == Stage::Built {
            return Ok(());
        }
        let mut pace = Pace::default();
        let mut run = worker.begin().await;
        let lists = self.collect(&mut pace).await?;
        sqlx::raw_sql(schema::START_BUILDING).execute(&mut self.connection).await.map_err(Failure::of(WRITING))?;
        self.write_lists(lists, &mut pace, &mut run).await?;
        sqlx::raw_sql(schema::SORT_KEYS).execute(&mut self.connection).await.map_err(Failure::of(WRITING))?;
        let positions = self.shared.positions.lock().clone();
        self.execute("BEGIN IMMEDIATE").await?;
        self.store_positions(&positions, &[]).await?;
        self.execute(schema::FINISH_BUILDING).await?;
        self.execute("COMMIT").await?;
        self.shared.change.send_replace(self.change);
        self.shared.stage.send_replace(Stage::Built);
        run.finish(&Ok::<_, Failure>(()));
        Ok(())
    }

    /// Receives updates until the lists are complete, or until waiting any longer is not worthwhile.
    async fn collect(&mut self, pace: &mut Pace) -> Result<Lists, Failure> {
        let mut lists = Lists::create().await?;
        let mut patience = Patience::default();
        let mut backlog = Backlog::default();
        let mut group = Vec::with_capacity(MAX_UPDATES);
        while !patience.is_over(self.time_to_wait(lists.received(), &mut backlog), Instant::now()) {
            pace.wait().await;
            // Ignore a timeout: the group is then empty.
            let _ = timeout(POLL_INTERVAL, self.requests.recv_many(&mut group, MAX_UPDATES)).await;
            let pins: usize = group.iter().map(|request| request.update.pins()).sum();
            pace.record(pins / COLLECTED_PER_CHANGE);
            let count = |is_counted: fn(&Update) -> bool| {
                group.iter().filter(|request| is_counted(&request.update)).map(|request| request.update.pins()).sum()
            };
            let statuses = count(|update| matches!(update, Update::Statuses { .. } | Update::AllStatuses { .. }));
            let changes = count(|update| matches!(update, Update::Pinset { .. }));
            backlog.record(statuses, changes, Instant::now());

            let mut positions = Positions::default();
            let mut left = Vec::new();
            let mut callers = Vec::with_capacity(group.len());
            for Request { update, done } in group.drain(..) {
                record_position(&update, &mut positions, &mut left);
                lists.add(update).await?;
                callers.push(done);
            }
            if backlog.needs_count(Instant::now()) {
                backlog.record_count(lists.count_queued(MANY_STATUSES).await?, Instant::now());
            }
            self.publish_positions(positions, &left);
            self.shared.stage.send_replace(Stage::Building { pins: lists.received(), written: None });
            // Ignore the error: it means that the caller no longer waits.
            for done in callers {
                let _ = done.send(());
            }
        }
        Ok(lists)
    }

    fn time_to_wait(&self, pins: u64, backlog: &mut Backlog) -> Option<Duration> {
        let progress = *self.shared.progress.borrow();
        let members = self.members();
        let contacts = self.shared.contacts.lock();
        let mut peers: Vec<Option<Contact>> = members.iter().map(|peer| contacts.get(peer).copied()).collect();
        // A backlog counts like one more peer whose list is incomplete.
        if backlog.exists(members.len(), Instant::now()) {
            peers.push(Some(Contact::Incomplete));
        }
        time_to_wait(pins, progress, peers.into_iter())
    }

    /// Writes all pins in the order of their IDs.
    async fn write_lists(&mut self, mut lists: Lists, pace: &mut Pace, run: &mut Run) -> Result<(), Failure> {
        let pins = lists.count_pins().await?;
        let members = self.members();
        let mut written = 0;
        let mut rows = Rows::new();
        let mut entries = lists.sorted();
        while let Some(next) = entries.next().await {
            let Entry { cid, peer, value } = next?;
            if rows.len() >= CHUNK && !rows.contains_key(&cid) {
                self.shared.stage.send_replace(Stage::Building { pins, written: Some(written) });
                run.step(rows.len() as u64).await;
                pace.wait().await;
                pace.record(rows.len() / WRITTEN_PER_CHANGE);
                self.write_part(std::mem::take(&mut rows)).await?;
            }
            let row = rows.entry(cid.clone()).or_default();
            row.now = match peer {
                None => {
                    written += 1;
                    Some(entry::put(row.now.as_ref(), decode(&value)?, &members))
                }
                Some(peer) => entry::report(row.now.as_ref(), &cid, &peer, Some(decode(&value)?)),
            };
        }
        run.count(rows.len() as u64);
        self.write_part(rows).await
    }

    async fn write_part(&mut self, rows: Rows) -> Result<(), Failure> {
        self.execute("BEGIN IMMEDIATE").await?;
        self.write_rows(rows).await?;
        self.execute("COMMIT").await
    }
}
