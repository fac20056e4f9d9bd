//! Sends arbitrary messages to every method of the public gRPC API. `pinfold_fuzz::grpc` describes the format of the
//! input.

#![no_main]

use std::sync::LazyLock;

use axum::body::Body;
use http::header::CONTENT_TYPE;
use http::{Request, StatusCode, Version};
use pinfold_fuzz::fuzz_target;
use pinfold_fuzz::gateway::{self, Port};
use pinfold_fuzz::grpc;
use pinfold_proto::Audience;

static METHODS: LazyLock<Vec<String>> = LazyLock::new(|| grpc::methods(&[Audience::Public]));

fuzz_target!(|data: &[u8]| {
    let Some((path, body)) = grpc::request(&METHODS, data) else { return };
    // Send each message twice: over HTTP/2 like other gRPC clients, and over HTTP/1.1 in the gRPC-Web format of web
    // pages.
    for (version, media_type) in
        [(Version::HTTP_2, "application/grpc"), (Version::HTTP_11, "application/grpc-web+proto")]
    {
        let request = Request::post(format!("http://localhost{path}"))
            .version(version)
            .header(CONTENT_TYPE, media_type)
            .body(Body::from(body.clone()))
            .expect("a request");
        let response = gateway::send(Port::Main, request);
        assert_eq!(response.status(), StatusCode::OK, "gRPC reports errors in its own status");
    }
});
