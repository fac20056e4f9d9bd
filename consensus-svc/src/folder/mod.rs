//! The files of a peer: whether it may start with them, and how they are checked, repaired and backed up.

pub mod repair;
pub mod scrub;
pub mod startup;
pub mod state_backup;
pub mod state_folder;
