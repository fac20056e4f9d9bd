//! Reads the headers of reverse proxies. Whatever they say, a client cannot choose the address that it is known by.
#![no_main]

use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use http::{HeaderValue, Request};
use pinfold_common::config::File;
use pinfold_fuzz::fuzz_target;
use pinfold_http::TrustedProxies;
use serde_json::json;

const PROXY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 7));

static TRUSTED: LazyLock<TrustedProxies> = LazyLock::new(|| {
    let file = File::defaults().with("api.trusted_proxies", json!([PROXY.to_string()]));
    TrustedProxies::from_file(&file).expect("a valid setting")
});

fn check_direct(mut request: Request<()>) {
    if let Some(forwarded) = TRUSTED.examine(&mut request, CLIENT) {
        assert_eq!(forwarded.client, CLIENT);
        assert!(!forwarded.is_https);
    }
    assert!(!request.headers().contains_key("x-forwarded-host"));
}

/// The proxy passes the headers of the client on without a change.
fn check_passed_on(mut request: Request<()>) {
    let forwarded = TRUSTED.examine(&mut request, PROXY).expect("the proxy is known");
    assert!(!forwarded.client.is_loopback());
}

/// The proxy appends the address of the client to the list that the client has sent.
fn check_appended(mut request: Request<()>) {
    let claimed = request.headers().get("x-forwarded-for").map(HeaderValue::as_bytes).unwrap_or_default();
    let list = [claimed, format!(", {CLIENT}").as_bytes()].concat();
    request.headers_mut().insert("x-forwarded-for", HeaderValue::from_bytes(&list).expect("a header"));
    let forwarded = TRUSTED.examine(&mut request, PROXY).expect("the proxy is known");
    assert_eq!(forwarded.client, CLIENT);
    assert!(forwarded.is_from_other_machine);
}

fuzz_target!(|data: &[u8]| {
    if let Some(parsed) = pinfold_fuzz::gateway::parse(data) {
        let request = parsed.map(drop);
        check_direct(request.clone());
        check_passed_on(request.clone());
        check_appended(request);
    }
});
