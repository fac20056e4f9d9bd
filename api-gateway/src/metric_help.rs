//! Help texts of this service's metrics.

pub const TEXTS: &[(&str, &str)] = &[
    ("pinfold_gateway_denied_total", "Requests with wrong, expired or revoked credentials"),
    ("pinfold_gateway_findings", "Findings of the verdict about the cluster, by kind and severity"),
    ("pinfold_gateway_request_seconds", "Time until the response to a client begins, by API"),
    ("pinfold_gateway_requests_total", "Requests of clients, by API and class of the response status"),
    ("pinfold_gateway_well", "1 if no finding about the cluster is a failure or a risk"),
];
