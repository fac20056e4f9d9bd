//! What the gateway does for the cluster without being asked. One peer at a time runs [`lists`] and [`notifications`], and
//! [`acting`] says which. [`backups`] run on each peer that has a target.

mod acting;
pub mod backups;
pub mod lists;
pub mod notifications;
