//! What the tests of all crates share: how large they are, how they wait, how they report that they cannot run, and a
//! disk to fill.

pub mod scope;
pub mod skip;
pub mod small_disk;
pub mod wait;
