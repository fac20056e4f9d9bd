//! The HTTP server for public APIs. It supports HTTP/1 and HTTP/2, TLS, timeouts and an access log. Each port has its
//! own section in the configuration and its own [`Handler`].

mod access_log;
mod activity;
mod browser;
mod certificate;
mod client_stream;
mod config;
mod connections;
mod cors;
pub mod framing;
mod metrics;
mod proxies;
mod read_ahead;
mod request_body;
mod server;
mod spool;
mod watched_request;

pub use axum::body::Body;
pub use browser::{BrowserPolicy, Credential, Refusal};
pub use config::HttpConfig;
pub use connections::ConnectionLimits;
pub use cors::Cors;
pub use metrics::serve_metrics;
pub use proxies::headers::{Forwarded, TrustedProxies};
pub use server::{
    ClientAddress, CloseConnection, Handler, LocalUser, bind, check_files, is_grpc, is_grpc_web, serve, serve_local,
};
pub use spool::Spools;
pub use watched_request::StopReading;
