//! Parts of error messages that servers and clients share.

/// How to let the usual reverse proxies pass gRPC.
pub const HTTP2_FOR_PROXIES: &str = "use `grpc_pass grpc://127.0.0.1:9094;` in nginx, or the address \
    `h2c://127.0.0.1:9094` in Caddy and Traefik";

/// Part of the error for a block that is out of reach. It tells clients that the other blocks may be readable.
pub const OUT_OF_REACH: &str = "not found, but some peers could not be asked";
/// End of the error for a block whose pin is being fetched. It tells clients to ask again.
pub const ON_ITS_WAY: &str = "is pinned and still on its way; try again";
