//! The public APIs of a peer whose other services do not respond. Requests are authenticated, parsed and checked as
//! usual. Valid requests then fail, because the gateway cannot pass them on.

use std::cell::LazyCell;
use std::time::Duration;

use api_gateway::{Config, public_apis};
use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use pinfold_common::config::File;
use pinfold_common::security::identity::Identity;
use pinfold_common::security::tls::ClusterSecret;
use pinfold_common::shutdown::Shutdown;
use pinfold_http::Handler;
use serde_json::json;

/// Maximum duration of a request, on the clock of [`run`](crate::run).
const DEADLINE: Duration = Duration::from_secs(3600);
/// Maximum length of an error message in bytes. A message quotes at most 64 characters of the input, and escaping can
/// turn each of them into ten bytes.
const MAX_MESSAGE_BYTES: usize = 1000;

type Api = Box<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>>>;

/// The API that receives a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// REST and gRPC.
    Main,
    /// The Pinning Service API.
    Pinning,
    /// The IPFS proxy.
    Proxy,
}

struct Apis {
    main: Api,
    pinning: Api,
    proxy: Api,
}

fn start() -> Apis {
    let folder = tempfile::tempdir().expect("a folder");
    Identity::generate().save(folder.path()).expect("save the identity");
    let closed_port = json!("/ip4/127.0.0.1/tcp/1");
    let mut file = File::defaults()
        .in_folder(folder.path())
        .with("cluster.secret", json!(ClusterSecret::generate().to_hex()))
        .with("ipfs.backend", json!("embedded"))
        .with("api.restapi.basic_auth_credentials", json!({"a": "b"}))
        .with("api.pinsvcapi.basic_auth_credentials", json!({"a": "b"}));
    for key in [
        "services.consensus.listen_multiaddress",
        "services.monitor.listen_multiaddress",
        "services.connector.listen_multiaddress",
        "api.pinsvcapi.http_listen_multiaddress",
        "api.ipfsproxy.http_listen_multiaddress",
    ] {
        file = file.with(key, closed_port.clone());
    }
    let config = Config::from_file(&file).expect("a valid configuration");
    let (main, pinning, proxy) = public_apis(&config, Shutdown::new()).expect("the public APIs");
    Apis {
        main: boxed(main),
        pinning: boxed(pinning.expect("the Pinning Service API is on")),
        proxy: boxed(proxy.expect("the IPFS proxy is on")),
    }
}

fn boxed(api: impl Handler) -> Api {
    Box::new(move |request| api.clone().handle(request).boxed())
}

/// Parses a request: `METHOD target`, then header lines, an empty line, and the body.
pub fn parse(data: &[u8]) -> Option<Request<Body>> {
    let end = data.windows(2).position(|pair| pair == b"\n\n")?;
    let mut lines = std::str::from_utf8(&data[..end]).ok()?.lines();
    let (method, target) = lines.next()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(target).header(HOST, "localhost");
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value);
    }
    request.body(Body::from(data[end + 2..].to_vec())).ok()
}

/// Checks that an error message is neither empty nor too long.
pub fn check_message(message: &str) {
    assert!(!message.is_empty() && message.len() <= MAX_MESSAGE_BYTES, "{} bytes: {message}", message.len());
}

/// Sends a request and reads the whole response. Panics if there is none. Adds the credentials of an administrator if
/// the request has none.
pub fn send(port: Port, mut request: Request<Body>) -> Response<Bytes> {
    request.headers_mut().entry(AUTHORIZATION).or_insert(HeaderValue::from_static("Basic YTpi")); // a:b
    thread_local! {
        static APIS: LazyCell<Apis> = LazyCell::new(start);
    }
    crate::run(async {
        let answering = async {
            let responding = APIS.with(|apis| match port {
                Port::Main => (apis.main)(request),
                Port::Pinning => (apis.pinning)(request),
                Port::Proxy => (apis.proxy)(request),
            });
            let (head, body) = responding.await.into_parts();
            // Reading the body fails if the gateway ends the response early, for example when a stream exceeds its
            // deadline.
            let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            Response::from_parts(head, body)
        };
        tokio::time::timeout(DEADLINE, answering).await.expect("a response")
    })
}
