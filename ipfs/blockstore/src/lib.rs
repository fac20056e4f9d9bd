//! The blocks and pins of the embedded IPFS node on disk. The README of this crate explains the design.
//!
//! Small blocks, the links between all blocks, and the pins are in one SQLite database. Large blocks are files. A block
//! is kept while a pin or a hold leads to it. Every block is verified when it is read. This crate does not use
//! the network: it reports missing and damaged blocks, and `ipfs-node` replaces them.
//!
//! `salvage/` reads a damaged database.

mod activity;
mod cache;
mod clock;
mod database;
mod error;
mod files;
mod graph;
pub mod key;
mod lookup;
pub mod packs;
mod pin_state;
mod readable_pages;
pub mod recent;
mod running_clock;
mod salvage;
mod schema;
pub mod stack;
pub mod store;

pub use activity::{commits, disk_errors};
pub use clock::now;
pub use error::{Result, StoreError};
pub use files::MAX_SMALL_BYTES;
pub use graph::Release;
pub use pin_state::PinState;
pub use readable_pages::ReadablePages;
