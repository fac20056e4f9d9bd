//! Sends requests to the IPFS proxy of a peer with an embedded node. All errors must have the same format as those of
//! Kubo.

#![no_main]

use pinfold_fuzz::fuzz_target;
use pinfold_fuzz::gateway::{self, Port};
use serde_json::Value;

fuzz_target!(|data: &[u8]| {
    let Some(request) = gateway::parse(data) else { return };
    let response = gateway::send(Port::Proxy, request);
    if response.status().as_u16() >= 400 && !response.body().is_empty() {
        let error: Value = serde_json::from_slice(response.body()).expect("a JSON document");
        assert!(error["Code"].is_u64() && error["Type"] == "error");
        gateway::check_message(error["Message"].as_str().expect("a message"));
    }
});
