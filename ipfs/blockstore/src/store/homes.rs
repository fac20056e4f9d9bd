//! Finds the data of a block, wherever its format has put it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use sqlx::SqliteConnection;

use super::{Shared, Store};
use crate::Result;
use crate::catalog::PackReader;
use crate::disks::trial::is_of_disk;
use crate::disks::{DataDisk, Status};
use crate::files::{BlockFiles, is_shortage};
use crate::graph::{BlockRow, from_json};
use crate::key::Key;
use crate::lookup::{block_id, key_list};
use crate::packs::Place;

/// Where the data of a block is.
#[derive(Clone, Debug)]
pub(super) enum Home {
    Pack {
        place: Place,
        size: u64,
    },
    /// The data of a row in the table `small`.
    Row(Vec<u8>),
    /// Also for a block that the index does not know, because its file may not have been adopted yet.
    File,
}

impl Home {
    /// From the columns `blocks.place`, `blocks.size` and `small.data`.
    pub fn of(place: Option<i64>, size: Option<u64>, data: Option<Vec<u8>>) -> Home {
        match (place.zip(size), data) {
            (Some((place, size)), _) => Home::Pack { place: Place::of_number(place), size },
            (None, Some(data)) => Home::Row(data),
            (None, None) => Home::File,
        }
    }

    pub fn place(&self) -> Option<Place> {
        match self {
            Home::Pack { place, .. } => Some(*place),
            Home::Row(_) | Home::File => None,
        }
    }
}

/// Does blocking I/O.
pub(super) struct HomeReader<'a> {
    files: Option<BlockFiles>,
    packs: PackReader<'a>,
}

impl HomeReader<'_> {
    pub fn new(shared: &Shared) -> HomeReader<'_> {
        HomeReader { files: shared.disks.with_files().map(|disk| disk.files()), packs: PackReader::new(&shared.packs) }
    }

    /// Returns the data unchecked, or `None` if there is none.
    pub fn read(&mut self, key: &Key, home: Home) -> io::Result<Option<Vec<u8>>> {
        match home {
            Home::Pack { place, size } => self.packs.read(place, key, size),
            Home::Row(data) => Ok(Some(data)),
            Home::File => self.files.as_ref().map_or(Ok(None), |files| files.read(key)),
        }
    }

    /// Whether a record has lost its header. Readers do not need it, but a rebuild does.
    pub fn lacks_header(&mut self, key: &Key, place: Option<Place>) -> io::Result<bool> {
        match place.map_or(Ok(true), |place| self.packs.describes(place, key)) {
            Err(error) if is_shortage(&error) => Err(error),
            described => Ok(!described.unwrap_or(false)),
        }
    }

    /// Whether there is data. This reads none.
    pub fn has(&mut self, key: &Key, home: &Home) -> io::Result<bool> {
        match home {
            Home::Pack { place, size } => self.packs.has(*place, key, *size),
            Home::Row(_) => Ok(true),
            Home::File => self.files.as_ref().map_or(Ok(false), |files| Ok(files.size(key)?.is_some())),
        }
    }
}

impl Shared {
    /// `None` for a row, and if the disk has been removed.
    pub(super) fn disk_at(&self, home: &Home) -> Option<Arc<DataDisk>> {
        match home {
            Home::Pack { place, .. } => self.packs.disk(place.pack),
            Home::Row(_) => None,
            Home::File => self.disks.with_files(),
        }
    }

    pub(super) fn disk_with(&self, block: &BlockRow) -> Option<Arc<DataDisk>> {
        let home = Home::of(block.place, block.size, block.small.map(|_| Vec::new()));
        self.disk_at(&home)
    }

    /// Calls `work` for each item on a thread of its disk, in order. An item gets `None` if its disk cannot be read.
    pub(super) async fn read_each<T, R>(
        self: &Arc<Self>,
        items: Vec<T>,
        home: fn(&T) -> &Home,
        work: impl Fn(&mut HomeReader<'_>, T) -> io::Result<R> + Clone + Send + 'static,
    ) -> sqlx::Result<Vec<Option<R>>>
    where
        T: Send + 'static,
        R: Send + 'static,
    {
        let mut results: Vec<Option<R>> = items.iter().map(|_| None).collect();
        for (disk, items) in self.by_disk(items.into_iter().enumerate().collect(), |(_, item)| home(item)) {
            let work = work.clone();
            let all = move |shared: &Shared| {
                let mut reader = HomeReader::new(shared);
                items.into_iter().map(|(at, item)| Ok((at, work(&mut reader, item)?))).collect::<io::Result<Vec<_>>>()
            };
            for (at, result) in self.on_disk(disk.as_ref(), all).await?.unwrap_or_default() {
                results[at] = Some(result);
            }
        }
        Ok(results)
    }

    /// Sorts items by their disks, and keeps their order.
    pub(super) fn by_disk<T>(&self, items: Vec<T>, home: impl Fn(&T) -> &Home) -> Vec<(Option<Arc<DataDisk>>, Vec<T>)> {
        if let Some(disk) = self.disks.plain().filter(|_| !items.is_empty()) {
            return vec![(Some(disk), items)];
        }
        let mut groups = BTreeMap::<Option<i64>, (Option<Arc<DataDisk>>, Vec<T>)>::new();
        for item in items {
            let disk = self.disk_at(home(&item));
            groups.entry(disk.as_ref().map(|disk| disk.id)).or_insert((disk, Vec::new())).1.push(item);
        }
        groups.into_values().collect()
    }

    /// Runs blocking work on a thread of a disk, or on any if it needs no disk. `None` if the disk cannot be read.
    pub(super) async fn on_disk<R: Send + 'static>(
        self: &Arc<Self>,
        disk: Option<&Arc<DataDisk>>,
        work: impl FnOnce(&Shared) -> io::Result<R> + Send + 'static,
    ) -> sqlx::Result<Option<R>> {
        let Some(disk) = disk else { return self.in_thread(work).await.map(Some) };
        let shared = self.clone();
        match disk.run(move |_| work(&shared)).await {
            Ok(result) => Ok(Some(result)),
            Err(error) => {
                if is_of_disk(&error) {
                    disk.wait_for_trial().await;
                }
                if disk.get(Status::is_readable) { Err(error.into()) } else { Ok(None) }
            }
        }
    }

    /// Deletes files whose blocks have other homes now. A file that stays is removed by the next scrub.
    pub(super) async fn remove_files(&self, keys: Vec<Key>) {
        if !keys.is_empty() {
            let _ = self.on_files(move |files| files.remove(&keys)).await;
        }
    }
}

/// A block that could not be read where the index had it.
pub(super) struct Suspect {
    pub key: Key,
    pub place: Option<Place>,
    pub reason: String,
}

/// The place of each block in a pack, if it has one.
pub(super) async fn places_of<'a>(
    connection: &mut SqliteConnection,
    keys: impl Iterator<Item = &'a Key>,
) -> sqlx::Result<Vec<Option<Place>>> {
    let query = concat!(
        "SELECT json_group_array(b.place + 0 ORDER BY j.key) FROM json_each(?) j LEFT JOIN blocks b ON b.id = ",
        block_id!("j.value")
    );
    let places: String = sqlx::query_scalar(query).bind(key_list(keys)).fetch_one(connection).await?;
    Ok(from_json::<Vec<Option<i64>>>(&places)?.into_iter().map(|place| place.map(Place::of_number)).collect())
}

impl Store {
    /// Leaves out the blocks that have moved or gone since their places were read. Readers take no lock, so they may
    /// find such a place erased. If a whole disk is to blame, that is known when this returns.
    pub(super) async fn without_moved(&self, suspects: Vec<Suspect>) -> Result<Vec<(Key, String)>> {
        if suspects.is_empty() {
            return Ok(Vec::new());
        }
        let homes = suspects.iter().map(|suspect| Home::of(suspect.place.map(Place::number), Some(0), None)).collect();
        for (disk, _) in self.shared.by_disk(homes, |home| home) {
            if let Some(disk) = disk
                && disk.run(DataDisk::check_presence).await.is_err()
            {
                disk.wait_for_trial().await;
            }
        }
        let work = async {
            let mut connection = self.shared.database.readers.acquire().await?;
            places_of(&mut connection, suspects.iter().map(|suspect| &suspect.key)).await
        };
        let places = self.shared.run("look up blocks", work).await?;
        let staying = suspects.into_iter().zip(places).filter(|(suspect, place)| suspect.place == *place);
        Ok(staying.map(|(suspect, _)| (suspect.key, suspect.reason)).collect())
    }
}
