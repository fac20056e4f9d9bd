//! What the gateway does for the cluster without being asked.

pub mod backups;
pub mod lists;
pub mod notifications;
