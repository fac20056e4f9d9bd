//! Decisions about the pins on this peer's IPFS node. The code does no I/O: callers pass in the time and random
//! numbers.

pub mod copy;
pub mod item;
pub mod listing;
pub mod operation;
pub mod reconcile;
pub mod rules;
mod weakening;
