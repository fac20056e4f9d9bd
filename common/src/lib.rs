//! Code shared by the services: domain types with their JSON and protobuf encodings, configuration, identity and TLS,
//! gRPC channels and servers, and telemetry. It includes the basic types of `pinfold-base`.
//!
//! Code that only one service needs belongs in that service.

pub mod acme;
pub mod admin_socket;
pub mod alert;
pub mod audience;
pub mod channel;
pub mod config;
pub mod confirmation;
pub mod content_backups;
pub mod departure;
pub mod export;
pub mod factors;
pub mod gateway_url;
pub mod identity;
pub mod installation;
pub mod interfaces;
pub mod invitation;
pub mod json;
pub mod json_objects;
pub mod line;
pub mod member;
pub mod metric;
mod metric_help;
pub mod names;
pub mod optional_port;
pub mod owner;
pub mod partial_file;
pub mod password;
pub mod peerset;
pub mod phrases;
pub mod pin;
pub mod pin_filter;
pub mod pin_object;
mod pin_owner;
pub mod process;
pub mod readiness;
pub mod request;
pub mod requests;
pub mod rotating_file;
pub mod runtime;
pub mod secret;
pub mod server;
pub mod service;
pub mod shared_list;
pub mod spread;
pub mod status;
pub mod systemd;
pub mod telemetry;
pub mod terminal;
pub mod tls;
pub mod trace;
pub mod viewer;
pub mod wire_version;

pub mod workers;
pub mod zone;

pub use pinfold_base::{Cid, Code, Error, PeerId, Result, VERSION};
pub use pinfold_base::{
    address, backoff, byte_rate, content_address, disk, domain, error, files, http_client, ids, key_set, memory, pace,
    query, server_address, shutdown, size, tasks, text, time,
};
