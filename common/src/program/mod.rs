//! A running service: its `main`, its gRPC server, its workers, and what it tells systemd and `ctl doctor`.

pub mod optional_port;
pub mod process;
pub mod readiness;
pub mod runtime;
pub mod server;
pub mod service;
pub mod systemd;
pub mod used_disk;
pub mod workers;
