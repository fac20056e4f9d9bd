//! CAR files (content-addressable archives), which contain a list of blocks with their CIDs.

mod reader;
mod size;
pub mod writer;

pub use reader::CarReader;
pub use size::unixfs_size;
