//! Tests HTTP/2 connections with malformed frames, headers and gRPC messages, which client libraries never send.

use bytes::{BufMut as _, BytesMut};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::raw::Connection;

use super::RefusalChecks;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PRIORITY: u8 = 2;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PUSH_PROMISE: u8 = 5;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

/// Flags.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const HAS_PRIORITY: u8 = 32;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = BytesMut::new();
    frame.put_uint(payload.len() as u64, 3);
    frame.put_u8(kind);
    frame.put_u8(flags);
    frame.put_u32(stream);
    frame.put_slice(payload);
    frame.to_vec()
}

/// Encodes headers without compression, as HPACK literals without indexing. Names and values must be shorter than 127
/// bytes.
fn headers(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    block
}

const GET: [(&str, &str); 4] = [(":method", "GET"), (":scheme", "http"), (":path", "/id"), (":authority", "localhost")];

/// A request with valid headers, followed by the headers in `more`.
fn get_with(more: &[(&str, &str)]) -> Vec<u8> {
    frame(HEADERS, END_STREAM | END_HEADERS, 1, &headers(&[GET.as_slice(), more].concat()))
}

/// Sequences of invalid frames. The server must close the connection or the stream.
fn bad_frames() -> Vec<(&'static str, Vec<u8>)> {
    let get = || get_with(&[]);
    let block = headers(&GET);
    let setting = |id: u16, value: u32| [id.to_be_bytes().as_slice(), &value.to_be_bytes()].concat();
    vec![
        ("data before any request", frame(DATA, 0, 1, b"x")),
        ("data on the connection", frame(DATA, 0, 0, b"x")),
        ("headers on the connection", frame(HEADERS, END_STREAM | END_HEADERS, 0, &block)),
        ("a request on a stream of the server", frame(HEADERS, END_STREAM | END_HEADERS, 2, &block)),
        (
            "a request on a closed stream",
            [frame(HEADERS, END_STREAM | END_HEADERS, 5, &block), frame(HEADERS, END_STREAM | END_HEADERS, 3, &block)]
                .concat(),
        ),
        ("a frame above the maximum size", frame(DATA, 0, 1, &[0; 16_385])),
        ("padding longer than the frame", frame(HEADERS, END_STREAM | END_HEADERS | PADDED, 1, &[255, 0, 0])),
        ("a stream that depends on itself", frame(HEADERS, END_HEADERS | HAS_PRIORITY, 1, &[0, 0, 0, 1, 0])),
        ("a priority of 4 bytes", frame(PRIORITY, 0, 1, &[0; 4])),
        ("the reset of a stream that does not exist", frame(RST_STREAM, 0, 1, &[0; 4])),
        ("a reset of 3 bytes", [get(), frame(RST_STREAM, 0, 1, &[0; 3])].concat()),
        ("settings of 5 bytes", frame(SETTINGS, 0, 0, &[0; 5])),
        ("settings on a stream", frame(SETTINGS, 0, 1, &[])),
        ("confirmed settings with content", frame(SETTINGS, ACK, 0, &setting(3, 1))),
        ("a window of 2^31 bytes", frame(SETTINGS, 0, 0, &setting(4, 1 << 31))),
        ("a maximum frame size of 1 byte", frame(SETTINGS, 0, 0, &setting(5, 1))),
        ("a ping of 7 bytes", frame(PING, 0, 0, &[0; 7])),
        ("a ping on a stream", frame(PING, 0, 1, &[0; 8])),
        ("a window that grows by 0", frame(WINDOW_UPDATE, 0, 0, &[0; 4])),
        ("a window that overflows", frame(WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff])),
        ("a push from the client", frame(PUSH_PROMISE, END_HEADERS, 1, &[&[0, 0, 0, 2][..], &block].concat())),
        ("continued headers without a start", frame(CONTINUATION, END_HEADERS, 1, &block)),
        (
            "headers continued on another stream",
            [frame(HEADERS, END_STREAM, 1, &block), frame(CONTINUATION, END_HEADERS, 3, b"")].concat(),
        ),
        ("a ping between headers", [frame(HEADERS, END_STREAM, 1, &block), frame(PING, 0, 0, &[0; 8])].concat()),
        (
            "headers without end",
            [frame(HEADERS, END_STREAM, 1, &block), frame(CONTINUATION, 0, 1, &headers(&[("a", "b")])).repeat(20_000)]
                .concat(),
        ),
        ("10,000 requests that are cancelled at once", rapid_reset(10_000)),
        ("a header with index 0", frame(HEADERS, END_STREAM | END_HEADERS, 1, &[0x80])),
        ("a header with an unknown index", frame(HEADERS, END_STREAM | END_HEADERS, 1, &[0xff, 0x7f])),
        ("a header index beyond 64 bits", frame(HEADERS, END_STREAM | END_HEADERS, 1, &[0xff; 20])),
        ("a header that is cut off", frame(HEADERS, END_STREAM | END_HEADERS, 1, &[0, 50, b'a'])),
        ("a header table of 1 GiB", frame(HEADERS, END_STREAM | END_HEADERS, 1, &[0x3f, 0xe1, 0xff, 0xff, 0xff, 0x03])),
        ("no method", frame(HEADERS, END_STREAM | END_HEADERS, 1, &headers(&GET[1..]))),
        ("two paths", get_with(&[(":path", "/peers")])),
        ("a pseudo-header after a header", get_with(&[("a", "b"), (":protocol", "x")])),
        ("an unknown pseudo-header", get_with(&[(":admin", "true")])),
        ("a header in upper case", get_with(&[("Host", "x")])),
        ("a line break in a header", get_with(&[("x", "a\r\nb: c")])),
        ("a header of HTTP/1", get_with(&[("connection", "close")])),
        ("an encoding of HTTP/1", get_with(&[("transfer-encoding", "chunked")])),
    ]
}

fn rapid_reset(requests: u32) -> Vec<u8> {
    let request = |number: u32| {
        let stream = 2 * number + 1;
        let cancel = 8_u32.to_be_bytes();
        [frame(HEADERS, END_STREAM | END_HEADERS, stream, &headers(&GET)), frame(RST_STREAM, 0, stream, &cancel)]
            .concat()
    };
    (0..requests).flat_map(request).collect()
}

/// Whether the server has sent a response. Every response begins with a HEADERS frame.
fn has_response(mut received: &[u8]) -> bool {
    while let Some((head, rest)) = received.split_first_chunk::<9>() {
        let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
        if head[3] == HEADERS {
            return true;
        }
        received = rest.get(length..).unwrap_or_default();
    }
    false
}

/// A gRPC message that claims to have this length, and to be compressed if `compression` is 1.
fn grpc_message(compression: u8, length: u32, data: &[u8]) -> Vec<u8> {
    [&[compression], length.to_be_bytes().as_slice(), data].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_http2_gets_no_response() {
    let cluster = TestCluster::start(1).await;
    let mut checks = RefusalChecks::new(&cluster);
    for (what, frames) in bad_frames() {
        let mut connection = Connection::open(&checks.authority()).await.unwrap();
        connection.write(&[PREFACE, &frame(SETTINGS, 0, 0, b""), &frames].concat()).await;
        // The server may close only the stream, so the test closes the connection.
        connection.write(&frame(GOAWAY, 0, 0, &[0; 8])).await;
        connection.finish().await;
        let found = match connection.read_to_close().await {
            Some(received) if has_response(&received) => Err("the request was answered".to_owned()),
            Some(_) => Ok(()),
            None => Err("the connection stays open".to_owned()),
        };
        checks.record(what, found);
    }
    checks.finish(39).await;
}

/// Sends a gRPC request. Returns the `grpc-status` of the response, or its HTTP status if it has no `grpc-status`.
async fn call(
    client: &reqwest::Client,
    url: String,
    headers: &[(&str, &str)],
    body: Vec<u8>,
) -> Result<String, String> {
    let request = headers.iter().fold(client.post(url), |request, (name, value)| request.header(*name, *value));
    let answer = request.body(body).send().await.map_err(|error| format!("{error:?}"))?;
    let status = answer.headers().get("grpc-status").map(|status| status.to_str().unwrap_or_default().to_owned());
    Ok(status.unwrap_or_else(|| format!("http {}", answer.status().as_u16())))
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_grpc_calls_are_refused() {
    const GRPC: (&str, &str) = ("content-type", "application/grpc");
    const OUT_OF_RANGE: &str = "11";
    const UNIMPLEMENTED: &str = "12";
    const INTERNAL: &str = "13";
    let cluster = TestCluster::start(1).await;
    let mut checks = RefusalChecks::new(&cluster);
    let client = pinfold_common::http_client::direct().http2_prior_knowledge().build().unwrap();
    let empty = || grpc_message(0, 0, b"");
    for (what, path, headers, body, expected) in [
        ("a message that claims to be compressed", "Pins/Get", vec![GRPC], grpc_message(1, 1, b"x"), INTERNAL),
        (
            "an unknown compression",
            "Pins/Get",
            vec![GRPC, ("grpc-encoding", "zip")],
            grpc_message(1, 1, b"x"),
            UNIMPLEMENTED,
        ),
        ("an invalid compression flag", "Pins/Get", vec![GRPC], grpc_message(7, 1, b"x"), INTERNAL),
        ("a message of 4 GiB", "Pins/Get", vec![GRPC], grpc_message(0, u32::MAX, b"x"), OUT_OF_RANGE),
        ("a message that is cut off", "Pins/Get", vec![GRPC], grpc_message(0, 100, b"x"), INTERNAL),
        ("a length that is cut off", "Pins/Get", vec![GRPC], vec![0, 0], INTERNAL),
        ("no message", "Pins/Get", vec![GRPC], Vec::new(), INTERNAL),
        ("two messages where one belongs", "Pins/Get", vec![GRPC], empty().repeat(2), INTERNAL),
        ("no method", "Pins/", vec![GRPC], empty(), UNIMPLEMENTED),
        ("a method in lower case", "Pins/get", vec![GRPC], empty(), UNIMPLEMENTED),
        ("a path above the service", "Pins/../Pins/Get", vec![GRPC], empty(), UNIMPLEMENTED),
        ("JSON", "Pins/Get", vec![("content-type", "application/json")], b"{}".to_vec(), "http 404"),
    ] {
        let url = format!("http://{}/pinfold.api.v1.{path}", checks.authority());
        let found = match call(&client, url, &headers, body).await {
            Ok(status) if status == expected => Ok(()),
            Ok(status) => Err(format!("status {status} instead of {expected}")),
            Err(error) => Err(error),
        };
        checks.record(what, found);
    }
    checks.finish(12).await;
}
