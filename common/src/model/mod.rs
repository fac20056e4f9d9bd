//! What the cluster keeps and says: pins and their requests, names, peers, and the words for them.

pub mod alert;
pub mod content_backups;
pub mod copies;
pub mod disks;
pub mod factors;
pub mod identity;
pub mod metric;
pub mod names;
pub mod peerset;
pub mod phrases;
pub mod pin;
pub mod pin_filter;
pub(crate) mod pin_owner;
pub mod privacy;
pub mod progress;
pub mod request;
pub mod requests;
pub mod reservation;
pub mod spread;
pub mod status;
pub mod viewer;
pub mod zone;
