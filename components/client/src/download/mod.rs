//! Reads content, and saves it as files. Every block is verified, so the peer need not be trusted.
//!
//! [`Client::download`](crate::Client::download) is enough for most programs. `ClusterBlocks` reads single blocks, and
//! `Download` saves files from any source of blocks.

mod attributes;
mod blocks;
mod destination;
mod disk;
mod names;
mod parts;
mod path;
mod places;
mod save;
#[cfg(test)]
mod tests;
mod verify;

pub use path::ContentPath;
pub use save::Saved;

// For `ctl`.
#[doc(hidden)]
pub use self::{
    blocks::{ClusterBlocks, explain, resolve},
    destination::{Download, Output, expected_bytes, file_name},
    disk::Conflict,
    places::{Merged, Place},
    save::{AfterFailure, Links},
    verify::{is_leaf_with, verified_bytes},
};
