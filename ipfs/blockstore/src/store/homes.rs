//! Finds the data of a block, wherever its format has put it.

use std::io;

use sqlx::SqliteConnection;

use super::{Shared, Store};
use crate::Result;
use crate::files::{BlockFiles, is_shortage};
use crate::graph::from_json;
use crate::key::Key;
use crate::lookup::{block_id, key_list};
use crate::packs::{PackReader, Place};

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
    files: &'a BlockFiles,
    packs: PackReader<'a>,
}

impl HomeReader<'_> {
    pub fn new(shared: &Shared) -> HomeReader<'_> {
        HomeReader { files: &shared.files, packs: PackReader::new(&shared.packs) }
    }

    /// Returns the data unchecked, or `None` if there is none.
    pub fn read(&mut self, key: &Key, home: Home) -> io::Result<Option<Vec<u8>>> {
        match home {
            Home::Pack { place, size } => self.packs.read(place, key, size),
            Home::Row(data) => Ok(Some(data)),
            Home::File => self.files.read(key),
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
            Home::File => Ok(self.files.size(key)?.is_some()),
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
    /// find such a place erased.
    pub(super) async fn without_moved(&self, suspects: Vec<Suspect>) -> Result<Vec<(Key, String)>> {
        if suspects.is_empty() {
            return Ok(Vec::new());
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
