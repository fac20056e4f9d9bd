//! Sends requests to the Pinning Service API. All errors must have the format that the specification of this API
//! requires.

#![no_main]

use pinfold_fuzz::fuzz_target;
use pinfold_fuzz::gateway::{self, Port};
use serde_json::Value;

fuzz_target!(|data: &[u8]| {
    let Some(request) = gateway::parse(data) else { return };
    let response = gateway::send(Port::Pinning, request);
    if response.status().as_u16() >= 400 && !response.body().is_empty() {
        let error: Value = serde_json::from_slice(response.body()).expect("a JSON document");
        assert!(error["error"]["reason"].is_string());
        gateway::check_message(error["error"]["details"].as_str().expect("a message"));
    }
});
