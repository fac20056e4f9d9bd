//! The blocks and pins of the embedded IPFS node on disk. Every block is hashed when it is read. This crate does not use
//! the network: it reports missing and damaged blocks, and `ipfs-node` replaces them.

mod error;
mod files;
pub mod index;
mod journal;
pub mod key;
pub mod keyset;
mod pin_state;
pub mod recent;
pub mod stack;
pub mod store;
pub mod uploads;

pub use error::{Result, StoreError};
pub use pin_state::PinState;
