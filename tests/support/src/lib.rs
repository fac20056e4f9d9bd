//! What the tests of all crates share: how large they are, how they wait, and how they report that they cannot run.

pub mod scope;
pub mod skip;
pub mod wait;
