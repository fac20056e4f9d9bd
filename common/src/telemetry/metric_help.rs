//! Help texts of the metrics that several services have.

pub const TEXTS: &[(&str, &str)] = &[
    ("pinfold_build_info", "Always 1; the label contains the version of the program"),
    ("pinfold_failed_handshakes_total", "Connections of other peers that failed in the TLS handshake"),
    (
        "pinfold_gateway_certificate_expiry_timestamp_seconds",
        "Time at which the TLS certificate of an HTTP port expires, in seconds since 1970, by configuration section",
    ),
    (
        "pinfold_gateway_connections_refused_total",
        "Connections that the HTTP ports of this service refused, because too many were open",
    ),
    ("pinfold_refused_requests_total", "Requests between services that were refused, by reason"),
    (
        "pinfold_slow_readers_ended_total",
        "Responses that were aborted to free memory, because their clients read too slowly",
    ),
];
