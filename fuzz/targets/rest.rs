//! Sends REST requests. All responses must be well-formed.

#![no_main]

use bytes::Bytes;
use http::Response;
use http::header::{CONTENT_TYPE, LOCATION};
use pinfold_fuzz::fuzz_target;
use pinfold_fuzz::gateway::{self, Port};
use serde_json::Value;

fn check(response: &Response<Bytes>) {
    if let Some(location) = response.headers().get(LOCATION) {
        let location = location.as_bytes();
        assert!(location.starts_with(b"/") && !location.starts_with(b"//"), "a redirect to another host");
    }
    let is_json = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if response.status().as_u16() >= 400 && is_json {
        let error: Value = serde_json::from_slice(response.body()).expect("a JSON document");
        assert_eq!(error["code"], response.status().as_u16());
        gateway::check_message(error["message"].as_str().expect("a message"));
    }
}

fuzz_target!(|data: &[u8]| {
    if let Some(request) = gateway::parse(data) {
        check(&gateway::send(Port::Main, request));
    }
});
