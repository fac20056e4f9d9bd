//! Tries every route, every gRPC method and every call of the IPFS proxy with every role. The lists come from the
//! tables of the APIs and the protobuf descriptors, so new routes, methods and calls are covered automatically.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::Full;
use pinfold_common::security::password;
use pinfold_proto::types::{self, Role};
use pinfold_proto::{PERMISSIONS, Permission, api};
use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use prost::Message as _;
use serde_json::json;
use tokio::net::TcpStream;

use super::{CID, Gateway, header, send};
use crate::api::{CALLS, KUBO_READS, PINNING_ROUTES, ROUTES};

/// The users of these tests, whose names and passwords are their roles.
const ROLES: [(&str, Permission, Role); 3] = [
    ("read", Permission::Read, Role::Read),
    ("pin", Permission::Pin, Role::Pin),
    ("admin", Permission::Admin, Role::Admin),
];
const STRANGER: &str = "";
/// A call that the proxy forwards to Kubo only for administrators, and only because the configuration allows it.
const ALLOWED_CALL: &str = "files/write";

async fn start() -> Gateway {
    start_with_users(&ROLES.map(|(name, _, role)| (name, role))).await
}

/// The password of each user is the name.
pub async fn start_with_users(users: &[(&str, Role)]) -> Gateway {
    let gateway = Gateway::start_with(&[("api.ipfsproxy.allowed_calls", json!([ALLOWED_CALL]))]).await;
    let users = users.iter().map(|(name, role)| types::User {
        name: (*name).to_owned(),
        role: (*role).into(),
        password_hash: password::hash(name).unwrap(),
        ..types::User::default()
    });
    gateway.accounts.0.send_modify(|accounts| {
        accounts.revision += 1;
        accounts.users = users.collect();
        accounts.session_key = vec![1; 32];
    });
    eventually("the users", || async { progress(gateway.send("GET /id").await.status) == 401 }).await;
    gateway
}

pub fn basic(name: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{name}")))
}

#[derive(Debug, PartialEq)]
pub enum Access {
    Allowed,
    Unauthenticated,
    Forbidden,
}

/// Whether a request that needs the permission `needed` must succeed for this user.
fn expected(name: &str, needed: Option<Permission>) -> Access {
    let Some(needed) = needed else { return Access::Allowed };
    match ROLES.iter().find(|(role, ..)| *role == name) {
        None => Access::Unauthenticated,
        Some((_, own, _)) if *own < needed => Access::Forbidden,
        Some(_) => Access::Allowed,
    }
}

pub fn access(status: u16) -> Access {
    match status {
        401 => Access::Unauthenticated,
        403 => Access::Forbidden,
        _ => Access::Allowed,
    }
}

/// Fills in the placeholders of a route.
pub fn path_for(gateway: &Gateway, pattern: &str) -> String {
    let id = pinfold_common::formats::pin_object::id_text(7);
    let values = [("{cid}", CID), ("{path}", CID), ("{peer}", &gateway.own), ("{name}", "ping"), ("{requestid}", &id)];
    values.iter().fold(pattern.to_owned(), |path, (name, value)| path.replace(name, value))
}

fn callers() -> impl Iterator<Item = &'static str> {
    [STRANGER].into_iter().chain(ROLES.map(|(name, ..)| name))
}

// guarantees: S2
#[tokio::test]
async fn every_http_route_is_open_only_to_its_roles() {
    let gateway = start().await;
    let (rest, pinning) = (&ROUTES, &PINNING_ROUTES);
    let rest = rest.iter().map(|entry| (&gateway.address, &entry.method, entry.pattern, entry.permission));
    let pinning = pinning.iter().map(|entry| (&gateway.pinning, &entry.method, entry.pattern, entry.permission));
    for (address, method, pattern, permission) in rest.chain(pinning) {
        let path = path_for(&gateway, pattern);
        for name in callers() {
            let line = format!("{method} {path}");
            let reply = match name {
                STRANGER => send(address, &line, "").await,
                name => send(address, &format!("{line}\nAuthorization: {}", basic(name)), "").await,
            };
            let expected = expected(name, permission);
            assert_eq!(access(reply.status), expected, "{line} as {name:?}: {}", reply.text());
        }
    }
}

#[tokio::test]
async fn every_http_api_refuses_requests_with_the_same_status_and_login_headers() {
    let gateway = start().await;
    let (valid, wrong) = (basic("admin"), basic("nobody"));
    for (headers, status, challenges) in [
        (String::new(), 401, 2),
        (format!("\nAuthorization: {wrong}"), 401, 1),
        (format!("\nAuthorization: {valid}\nAuthorization: {valid}"), 400, 0),
        (format!("\nAuthorization: {valid}\nSec-Fetch-Site: cross-site"), 403, 0),
    ] {
        for address in [&gateway.address, &gateway.pinning, &gateway.proxy] {
            let reply = send(address, &format!("POST /api/v0/version{headers}"), "").await;
            let found = (reply.status, reply.header("Www-Authenticate").len());
            assert_eq!(found, (status, challenges), "{address} {headers:?}: {}", reply.text());
        }
    }
    // The IPFS proxy has the same allowed origins as the REST API.
    for (address, section) in
        [(&gateway.address, "restapi"), (&gateway.pinning, "pinsvcapi"), (&gateway.proxy, "restapi")]
    {
        let headers = format!("Authorization: {valid}\nOrigin: http://{}.example", "x".repeat(5000));
        let refused = send(address, &format!("POST /api/v0/version\n{headers}"), "").await.text();
        assert!(refused.contains(&format!("add the origin to api.{section}.cors_allowed_origins")), "{refused}");
        assert!(refused.len() < 400, "{refused}");
    }
}

// guarantees: S2
#[tokio::test]
async fn every_call_of_the_ipfs_proxy_is_open_only_to_its_roles() {
    let gateway = start().await;
    // This peer has a Kubo, and the proxy leaves these calls to it.
    let of_kubo = ["key/", "name/", "diag/", "block/rm", "routing/provide", "provide/", "files/"];
    let own = CALLS.iter().filter(|entry| !of_kubo.iter().any(|start| entry.name.starts_with(start)));
    let own = own.map(|entry| (entry.name, entry.permission)).chain([("files/stat", Permission::Read)]);
    let forwarded = KUBO_READS.into_iter().map(|call| (call, Permission::Read));
    let forwarded = forwarded.chain([("ping", Permission::Admin)]);
    for (call, permission) in own.chain(forwarded).chain([(ALLOWED_CALL, Permission::Admin)]) {
        for name in callers() {
            // With `stream-errors`, failures of the IPFS nodes do not break the connection.
            let line = format!("POST /api/v0/{call}?arg={CID}&stream-errors=true");
            let reply = match name {
                STRANGER => gateway.call(&line).await,
                name => gateway.call(&format!("{line}\nAuthorization: {}", basic(name))).await,
            };
            let expected = expected(name, Some(permission));
            assert_eq!(access(reply.status), expected, "{line} as {name:?}: {}", reply.text());
        }
    }
}

pub fn grpc_access(status: Option<&str>) -> Access {
    match status {
        Some("16") => Access::Unauthenticated,
        Some("7") => Access::Forbidden,
        Some(_) | None => Access::Allowed,
    }
}

/// Calls a method with an empty message over gRPC-web, and returns the value of `grpc-status`.
async fn call_from_web_page(gateway: &Gateway, path: &str, name: &str) -> String {
    let request = Request::new("POST", path).header("X-Grpc-Web", "1");
    let request = if name == STRANGER { request } else { request.header("Authorization", &basic(name)) };
    let reply = request.body("application/grpc-web+proto", [0; 5]).send(&gateway.address).await.unwrap();
    header(&reply, "Grpc-Status").to_owned()
}

/// Sends a request with one message. Returns the value of `grpc-status` if the method failed at once.
pub async fn call(gateway: &Gateway, path: &str, name: &str, message: &[u8]) -> Option<String> {
    let socket = hyper_util::rt::TokioIo::new(TcpStream::connect(&gateway.address).await.unwrap());
    let executor = hyper_util::rt::TokioExecutor::new();
    let (mut sender, connection) = hyper::client::conn::http2::handshake(executor, socket).await.unwrap();
    tokio::spawn(connection);
    let mut body = vec![0];
    body.extend((message.len() as u32).to_be_bytes());
    body.extend(message);
    let request = http::Request::post(format!("http://{}{path}", gateway.address));
    let request = request.header("content-type", "application/grpc");
    let request = if name == STRANGER { request } else { request.header("authorization", basic(name)) };
    let request = request.body(Full::<bytes::Bytes>::from(body)).unwrap();
    let reply = sender.send_request(request).await.unwrap();
    reply.headers().get("grpc-status").map(|status| status.to_str().unwrap().to_owned())
}

// guarantees: S2
#[tokio::test]
async fn every_grpc_method_is_open_only_to_its_roles() {
    let gateway = start().await;
    for (path, needed) in PERMISSIONS {
        for name in callers() {
            // Users may change only their own password.
            let own = api::SetPasswordRequest { name: name.to_owned(), password: String::new() };
            let message = if path.ends_with("/SetPassword") { own.encode_to_vec() } else { Vec::new() };
            let status = call(&gateway, path, name, &message).await;
            let expected = expected(name, Some(*needed));
            assert_eq!(grpc_access(status.as_deref()), expected, "{path} as {name:?}: {status:?}");
            // Test gRPC-web only with rejected calls, because the responses to accepted ones may never end.
            if expected != Access::Allowed {
                let status = call_from_web_page(&gateway, path, name).await;
                assert_eq!(grpc_access(Some(&status)), expected, "{path} as {name:?} with gRPC-web: {status:?}");
            }
        }
    }
}

#[tokio::test]
async fn the_user_of_a_request_is_recorded_as_the_owner_of_the_pin() {
    let gateway = start().await;
    let posted = gateway.send(&format!("POST /pins/{CID}\nAuthorization: {}", basic("pin"))).await;
    assert_eq!(posted.status, 200, "{}", posted.text());
    let channel = tonic::transport::Endpoint::new(format!("http://{}", gateway.address)).unwrap().connect_lazy();
    let cid = pinfold_common::ids::parse_cid(CID).unwrap().to_bytes();
    let mut request = tonic::Request::new(api::GetRequest { cid, consistent: false });
    request.metadata_mut().insert("authorization", basic("read").parse().unwrap());
    let pin = api::pins_client::PinsClient::new(channel).get(request).await.unwrap().into_inner().pin.unwrap();
    assert_eq!(pin.owners, ["pin"]);
}
