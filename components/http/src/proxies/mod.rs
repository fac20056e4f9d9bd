//! Serves requests that come through a reverse proxy. `headers` finds out who has sent them, `holding` keeps a response
//! back until the request has been read, and `reset` shows a proxy with HTTP/1.0 that a response has broken off.

pub mod headers;
pub mod holding;
pub mod reset;
