//! HTTP clients whose TLS settings a test chooses.

/// Starts a client with reqwest's own TLS settings.
pub fn builder() -> reqwest::ClientBuilder {
    // This fails only if another test has done it.
    let _ = std::sync::Arc::unwrap_or_clone(pinfold_common::http_client::crypto_provider()).install_default();
    reqwest::Client::builder().no_proxy()
}
