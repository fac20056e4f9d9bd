//! Reads files, directories and whole DAGs from any [`BlockSource`]: a disk, other peers, or an HTTP gateway. Only a
//! few blocks are read in advance, so memory use does not depend on the size of the content.
//!
//! [`resolve`] follows a path to a CID, and [`load`] finds out whether the CID is a file, a directory or something
//! else. [`read_file`] then streams a file or a part of it, [`list`] the entries of a directory, [`write_car`] a CAR
//! file, and [`write_tar`] a TAR archive.

#[cfg(feature = "archives")]
mod archive;
mod car;
mod changes;
mod checking;
mod directory;
mod entries;
mod equality;
mod error;
mod file;
mod inventory;
mod read_ahead;
mod resolve;
mod source;
#[cfg(feature = "archives")]
mod tar;
#[cfg(test)]
mod tests;
mod traversal;
mod upcoming;
mod visited;
mod walk;

#[cfg(feature = "archives")]
pub use self::tar::write_tar;
#[cfg(feature = "archives")]
pub use archive::{Archive, DEFAULT_GZIP_LEVEL, write_archive};
pub use car::{ByteRange, Scope, write_car, write_export};
pub use changes::{Change, changes};
pub use checking::check_in_background;
pub use directory::list;
pub use entries::{Entry, EntryKind, describe, describe_with_attributes};
pub use equality::has_same_content;
pub use error::ReadError;
pub use file::{load, read_file};
pub use inventory::inventory;
pub use resolve::{MAX_SEGMENTS, Reading, Resolved, resolve, resolve_as};
pub use source::{BlockSource, read_block};
pub use traversal::{Edge, Traversal, Visited};
pub use visited::Duplicates;
