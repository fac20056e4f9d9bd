//! Collects the lists from which an index is built: the pinset, and the statuses on each peer. They arrive in the order
//! of the CIDs and are stored in this order, each in its own part of a temporary file.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use pinfold_common::model::status::TrackerStatus;
use pinfold_proto::ids::{CidBytes, PeerBytes};
use pinfold_proto::types::{Pin, PinInfo};
use pinfold_sqlite::lists::pieces;
use prost::Message as _;
use sqlx::{Row as _, SqliteConnection};

use super::{LAST_CID, statement};
use crate::index::store::{Failure, PinsetChange, Range, Update, cid_in, schema};

/// The number of the pinset in the column `source`. The number of a peer is its position in [`Lists::peers`], plus one.
const PINSET: i64 = 0;
const COLLECTING: &str = "collect the pins for the index";

pub struct Lists {
    connection: SqliteConnection,
    peers: Vec<PeerBytes>,
    received: u64,
}

/// What a source says about a CID.
pub struct Entry {
    pub cid: CidBytes,
    /// The peer that has reported a status. `None` if the entry is a pin.
    pub peer: Option<PeerBytes>,
    /// An encoded `PinInfo` or `Pin`.
    pub value: Vec<u8>,
}

struct Row {
    cid: CidBytes,
    revision: u64,
    time: Option<i64>,
    is_queued: bool,
    value: Vec<u8>,
}

impl From<Pin> for Row {
    fn from(pin: Pin) -> Row {
        let time = pin.timestamp.map(|time| time.seconds);
        Row { revision: pin.revision, time, is_queued: false, value: pin.encode_to_vec(), cid: pin.cid.into() }
    }
}

impl From<PinInfo> for Row {
    fn from(mut info: PinInfo) -> Row {
        let cid = std::mem::take(&mut info.cid);
        let is_queued = TrackerStatus::from_proto(info.status) == TrackerStatus::PinQueued;
        Row { cid: cid.into(), revision: 0, time: None, is_queued, value: info.encode_to_vec() }
    }
}

impl Lists {
    pub async fn create() -> Result<Lists, Failure> {
        Ok(Lists { connection: schema::create_lists().await?, peers: Vec::new(), received: 0 })
    }

    /// Number of pins that have arrived. Pins that have changed since then count again.
    pub fn received(&self) -> u64 {
        self.received
    }

    pub async fn count_pins(&mut self) -> Result<u64, Failure> {
        let query = sqlx::query("SELECT count(*) FROM lists WHERE source = ?").bind(PINSET);
        let row = query.fetch_one(&mut self.connection).await.map_err(Failure::of(COLLECTING))?;
        Ok(row.get::<i64, _>(0) as u64)
    }

    /// Counts the statuses that say that a peer has still to pin something, up to `limit`.
    pub async fn count_queued(&mut self, limit: usize) -> Result<usize, Failure> {
        let sql = "SELECT count(*) FROM (SELECT 1 FROM lists WHERE source > ? AND queued LIMIT +?)";
        let query = sqlx::query(sql).bind(PINSET).bind(limit as i64);
        let row = query.fetch_one(&mut self.connection).await.map_err(Failure::of(COLLECTING))?;
        Ok(row.get::<i64, _>(0) as usize)
    }

    pub async fn add(&mut self, update: Update) -> Result<(), Failure> {
        match update {
            Update::Pinset { changes, .. } => {
                for change in changes {
                    match change {
                        PinsetChange::Put(pin) => {
                            self.received += 1;
                            self.insert(PINSET, vec![Row::from(*pin)]).await?;
                        }
                        PinsetChange::Removed { cid, index } => self.remove(&cid, index).await?,
                    }
                }
                Ok(())
            }
            Update::WholePinset { pins, range, .. } => {
                if range.after.is_empty() {
                    self.received = 0;
                }
                self.received += pins.len() as u64;
                self.clear(PINSET, range).await?;
                self.insert(PINSET, pins.into_iter().map(Row::from).collect()).await
            }
            Update::Statuses { peer, infos, .. } => {
                let source = self.source_of(&peer);
                self.insert(source, infos.into_iter().map(Row::from).collect()).await
            }
            Update::AllStatuses { peer, infos, range, .. } => {
                let source = self.source_of(&peer);
                self.clear(source, range).await?;
                self.insert(source, infos.into_iter().map(Row::from).collect()).await
            }
            Update::PeerLeft { peer } => {
                let source = self.source_of(&peer);
                self.clear(source, Range::default()).await
            }
            Update::Damaged(why) => Err(Failure::Damaged(why)),
        }
    }

    fn source_of(&mut self, peer: &PeerBytes) -> i64 {
        let known = self.peers.iter().position(|known| known == peer);
        let position = known.unwrap_or_else(|| {
            self.peers.push(peer.clone());
            self.peers.len() - 1
        });
        position as i64 + 1
    }

    /// Adds rows, or replaces those of the same CIDs. Ignores pins that are older than the stored ones.
    async fn insert(&mut self, source: i64, rows: Vec<Row>) -> Result<(), Failure> {
        const TAIL: &str = " ON CONFLICT (source, cid) DO UPDATE \
            SET revision = excluded.revision, time = excluded.time, queued = excluded.queued, v = excluded.v \
            WHERE excluded.revision >= revision";
        for (_, piece) in pieces(&rows) {
            let sql = statement("INSERT INTO lists VALUES ", "(?,?,?,?,?,?)", TAIL, piece.len());
            let query = piece.iter().fold(sqlx::query(sql), |query, row| {
                let Row { cid, revision, time, is_queued, value } = row;
                let query = query.bind(source).bind(cid.as_slice()).bind(*revision as i64);
                query.bind(*time).bind(*is_queued).bind(value.as_slice())
            });
            query.execute(&mut self.connection).await.map_err(Failure::of(COLLECTING))?;
        }
        Ok(())
    }

    /// Removes a pin, unless it is newer than this log index.
    async fn remove(&mut self, cid: &CidBytes, index: u64) -> Result<(), Failure> {
        let sql = "DELETE FROM lists WHERE source = ? AND cid = ? AND revision <= ?";
        let query = sqlx::query(sql).bind(PINSET).bind(cid.as_slice()).bind(index as i64);
        query.execute(&mut self.connection).await.map(drop).map_err(Failure::of(COLLECTING))
    }

    /// Removes a part of a list.
    async fn clear(&mut self, source: i64, range: Range) -> Result<(), Failure> {
        let last = if range.last.is_empty() { LAST_CID.to_vec() } else { range.last.into() };
        let sql = "DELETE FROM lists WHERE source = ? AND cid > ? AND cid <= ?";
        let query = sqlx::query(sql).bind(source).bind(range.after.as_slice()).bind(last.as_slice());
        query.execute(&mut self.connection).await.map(drop).map_err(Failure::of(COLLECTING))
    }

    /// Reads all lists, sorted by the time at which a user last changed the pin. The entries of a CID follow each
    /// other, and the pin comes first.
    pub fn sorted(&mut self) -> BoxStream<'_, Result<Entry, Failure>> {
        let sql = "SELECT l.cid, l.source, l.v FROM lists l LEFT JOIN lists p ON p.source = 0 AND p.cid = l.cid \
                   ORDER BY p.time, l.cid, l.source";
        let peers = &self.peers;
        let rows = sqlx::query(sql).fetch(&mut self.connection);
        let entries = rows.map(move |row| -> Result<Entry, Failure> {
            let row = row.map_err(Failure::of(COLLECTING))?;
            let position = usize::try_from(row.get::<i64, _>(1) - 1).ok();
            let peer = position.and_then(|position| peers.get(position).cloned());
            Ok(Entry { cid: cid_in(&row, 0), peer, value: row.get(2) })
        });
        entries.boxed()
    }
}
