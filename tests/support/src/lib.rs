//! What the tests of all crates share: how they wait, and how they report that they cannot run.

pub mod skip;
pub mod wait;
