//! Calls between services: the channels of clients, and who may call what.

pub mod audience;
pub mod channel;
pub mod line;
pub mod monitor_starts;
pub mod wire_version;
