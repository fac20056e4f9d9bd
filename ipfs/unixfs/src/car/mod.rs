//! CAR files (content-addressable archives), which contain a list of blocks with their CIDs.

mod links;
mod reader;
pub mod writer;

pub use links::{links, unixfs_size};
pub use reader::CarReader;
