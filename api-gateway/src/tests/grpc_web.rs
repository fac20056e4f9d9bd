//! Tests gRPC calls of web pages, over HTTP/1.1, with the headers that browsers send.

use pinfold_test_http::{Reply, Request};
use serde_json::json;

use super::{Gateway, header};

const VERSION: &str = "/pinfold.api.v1.Cluster/Version";
const ALLOWED: &str = "http://app.test";
const FOREIGN: &str = "http://evil.test";

/// Calls a method with an empty message.
async fn call(gateway: &Gateway, origin: Option<&str>) -> Reply {
    let request = Request::new("POST", VERSION).header("X-Grpc-Web", "1");
    let request = match origin {
        Some(origin) => request.header("Origin", origin),
        None => request,
    };
    request.body("application/grpc-web+proto", [0; 5]).send(&gateway.address).await.unwrap()
}

async fn preflight(gateway: &Gateway, origin: &str) -> Reply {
    let request = Request::new("OPTIONS", VERSION).header("Origin", origin);
    let request = request.header("Access-Control-Request-Method", "POST");
    request.header("Access-Control-Request-Headers", "content-type,x-grpc-web").send(&gateway.address).await.unwrap()
}

// guarantees: M4
#[tokio::test]
async fn only_web_pages_of_allowed_origins_can_call_methods() {
    let gateway = Gateway::start_with(&[("api.restapi.cors_allowed_origins", json!([ALLOWED]))]).await;
    for origin in [None, Some(ALLOWED)] {
        let reply = call(&gateway, origin).await;
        // The body contains the status after the message, because web pages cannot read trailers.
        let text = String::from_utf8_lossy(&reply.body).into_owned();
        assert!(text.contains(pinfold_common::VERSION) && text.contains("grpc-status:0"), "{origin:?}: {text:?}");
        assert_eq!(header(&reply, "Access-Control-Allow-Origin"), origin.unwrap_or_default());
    }
    let refused = call(&gateway, Some(FOREIGN)).await;
    assert_eq!(header(&refused, "Grpc-Status"), "7");
    assert_eq!(header(&refused, "Access-Control-Allow-Origin"), "");

    let allowed = preflight(&gateway, ALLOWED).await;
    assert_eq!(
        (header(&allowed, "Access-Control-Allow-Origin"), header(&allowed, "Access-Control-Allow-Methods")),
        (ALLOWED, "POST")
    );
    assert!(header(&allowed, "Access-Control-Allow-Headers").contains("x-grpc-web"));
    assert_eq!(header(&preflight(&gateway, FOREIGN).await, "Access-Control-Allow-Origin"), "");
}
