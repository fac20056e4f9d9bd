//! Tests how the REST API handles methods, unknown paths, redirects and CORS.

use ctl::local::cluster::Ipfs;
use pinfold_test_http::Request;
use pinfold_tests::cluster::TestCluster;
use serde_json::json;

use super::{ask, code, send};

// guarantees: J2
#[tokio::test(flavor = "multi_thread")]
async fn methods_paths_and_redirects_match_ipfs_cluster() {
    let cluster = TestCluster::start(1).await;
    for line in [
        "PUT /id",
        "HEAD /id",
        "PATCH /pins",
        "POST /pins",
        "GET /add",
        "DELETE /peers",
        "GET /token",
        "OPTIONS /pins",
        "POST /health",
    ] {
        let reply = ask(&cluster, line).await;
        assert_eq!((reply.status, reply.text().as_str()), (405, ""), "{line}");
        assert!(
            reply.header("content-type").is_empty() && reply.header("allow").is_empty(),
            "{line}: {:?}",
            reply.headers
        );
        assert_eq!(reply.header("vary"), ["Origin"], "{line}");
    }
    for line in [
        "GET /nope",
        "GET /",
        "POST /pins/bafkqaaa/sync",
        "GET /api/v0/id",
        "GET /id/x",
        "OPTIONS /nope",
        "GET /ID",
        "GET /metrics",
        "GET /debug/pprof",
    ] {
        let reply = ask(&cluster, line).await;
        assert_eq!(code(&reply), (404, json!("not found")), "{line}");
        assert_eq!(reply.text(), "{\"code\":404,\"message\":\"not found\"}\n", "{line}");
    }
    for (line, status, location) in [
        ("GET /id/", 307, "/id"),
        ("POST /pins/bafkqaaa/?name=x", 307, "/pins/bafkqaaa?name=x"),
        ("GET /nope/", 307, "/nope"),
        ("GET //id", 301, "/id"),
        ("GET /pins//bafkqaaa", 301, "/pins/bafkqaaa"),
        ("GET /pins/../id", 301, "/id"),
        ("GET /./id?local=true", 301, "/id?local=true"),
    ] {
        let reply = ask(&cluster, line).await;
        assert_eq!((reply.status, reply.header("location")), (status, vec![location]), "{line}");
        if status == 301 || !line.starts_with("GET") {
            assert!(reply.body.is_empty(), "{line}: {}", reply.text());
        }
    }
    // Redirects must not lead to another host or to the same path.
    for line in ["GET //", "GET ///", "GET //example.com/", "GET //example.com/..", "GET /%2f%2fexample.com/"] {
        let reply = ask(&cluster, line).await;
        for location in reply.header("location") {
            assert!(location.starts_with('/') && !location.starts_with("//"), "{line} redirects to {location}");
            assert_ne!(location, line.split_once(' ').unwrap().1, "{line} redirects to itself");
        }
    }
    // Routes that existed in older versions of IPFS Cluster.
    assert_eq!(ask(&cluster, "POST /pins/sync").await.status, 400);
    assert_eq!(ask(&cluster, "GET /pins/recover").await.status, 400);
    let reply = send(
        &cluster,
        0,
        &Request::line("GET /id?stream-channels=true&unknown=%zz").header("X-HTTP-Method-Override", "DELETE"),
    )
    .await;
    assert_eq!(reply.status, 200, "unknown query parameters and headers are ignored");
}

/// Web pages of other origins must neither change pins nor read responses.
#[tokio::test(flavor = "multi_thread")]
async fn only_pages_of_configured_origins_may_use_the_api() {
    const FRIEND: &str = "http://friend.example";
    let settings = vec![("api.restapi.cors_allowed_origins", json!([FRIEND]))];
    let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let from_page = |line: &str, origin: &str| Request::line(line).header("Origin", origin);
    let preflight = |path: &str, origin: &str| {
        from_page(&format!("OPTIONS {path}"), origin).header("Access-Control-Request-Method", "GET")
    };
    let reply = send(&cluster, 0, &from_page("GET /version", FRIEND)).await;
    assert_eq!(reply.header("access-control-allow-origin"), [FRIEND]);
    assert_eq!(reply.header("access-control-allow-credentials"), ["true"]);
    let exposed = "content-type,x-stream-output,x-chunked-output,x-content-length";
    assert_eq!(reply.header("access-control-expose-headers"), [exposed]);
    assert_eq!(send(&cluster, 0, &from_page("POST /pins/nope", FRIEND)).await.status, 400);
    for path in ["/pins", "/nope"] {
        let reply = send(&cluster, 0, &preflight(path, FRIEND)).await;
        assert_eq!((reply.status, reply.text().as_str()), (200, ""), "{path}");
        assert_eq!(reply.header("access-control-allow-methods"), ["GET"], "{path}");
        assert_eq!(reply.header("access-control-allow-headers"), ["accept,content-type,x-requested-with"], "{path}");
    }
    for origin in ["http://example.com", "null"] {
        for request in [from_page("GET /version", origin), preflight("/pins", origin)] {
            let reply = send(&cluster, 0, &request).await;
            assert_eq!((reply.status, reply.header("access-control-allow-origin").len()), (200, 0), "{request:?}");
        }
        for line in ["POST /pins/nope", "DELETE /pins/bafkqaaa"] {
            let reply = from_page(line, origin).send(&cluster.peer(0).api).await.unwrap();
            assert_eq!((reply.status, reply.header("access-control-allow-origin").len()), (403, 0), "{line}");
        }
    }
}
