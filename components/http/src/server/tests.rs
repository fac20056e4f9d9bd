//! Tests of the public HTTP server with raw sockets.

mod late_readers;

use std::net::SocketAddr;

use bytes::Bytes;
use futures::StreamExt as _;
use http::HeaderMap;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use pinfold_common::config::File;
use pinfold_common::machine::rotating_file;
use pinfold_common::memory::held;
use pinfold_common::telemetry::output::LogFile;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Notify;

use super::*;
use crate::ConnectionLimits;

/// Tells the handler to close the connection of a request for `/large`.
static CLOSE: Notify = Notify::const_new();
/// Notified when the server has dropped the response data of `/large`.
static DROPPED: Notify = Notify::const_new();

struct NotifyDropped;

impl Drop for NotifyDropped {
    fn drop(&mut self) {
        DROPPED.notify_one();
    }
}

/// A handler that returns the body of the request, and its length in a trailer.
#[derive(Clone)]
struct Echo;

impl Handler for Echo {
    fn is_health_check<B>(request: &Request<B>) -> bool {
        request.uri().path() == "/health"
    }

    async fn handle(self, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        if path == "/large" {
            let CloseConnection(close) = request.extensions().get().cloned().unwrap();
            tokio::spawn(async move {
                CLOSE.notified().await;
                close.trigger();
            });
            return Response::new(Body::from(held(vec![0_u8; 64 * 1024 * 1024].into(), NotifyDropped)));
        }
        if path == "/abort" {
            crate::StopReading::of(request.extensions()).0.trigger();
        }
        if path == "/refuse" || path == "/abort" {
            return Response::new(Body::from("refused"));
        }
        if path == "/stream" {
            return Response::new(Body::from_stream(request.into_body().into_data_stream()));
        }
        if path == "/half" {
            let mut left = late_readers::UPLOAD_BYTES / 2;
            let half = request.into_body().into_data_stream().take_while(move |data| {
                left = left.saturating_sub(data.as_ref().map_or(0, Bytes::len));
                std::future::ready(left > 0)
            });
            return Response::new(Body::from_stream(half));
        }
        let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        if path == "/broken" {
            let pieces = futures::stream::iter([Ok("half"), Err("failed")]).then(|piece| async move {
                tokio::task::yield_now().await;
                piece
            });
            return Response::new(Body::from_stream(pieces));
        }
        if path == "/plain" {
            return Response::new(Body::from(body));
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("x-stream-error", body.len().to_string().parse().unwrap());
        let data = bytes::Bytes::from(format!("{path} {}\n", String::from_utf8_lossy(&body)));
        let frames = futures::stream::iter([Frame::data(data), Frame::trailers(trailers)]);
        let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
        response.headers_mut().insert("trailer", "X-Stream-Error".parse().unwrap());
        response
    }
}

const TEST_DEADLINE: Duration = Duration::from_secs(10);

async fn start() -> (SocketAddr, Shutdown, tokio::task::JoinHandle<()>) {
    start_with(|_| {}).await
}

async fn start_with(change: impl FnOnce(&mut HttpConfig)) -> (SocketAddr, Shutdown, tokio::task::JoinHandle<()>) {
    let file = File::defaults().with("api.restapi.http_listen_multiaddress", json!("/ip4/127.0.0.1/tcp/0"));
    let mut config = HttpConfig::from_file(&file, "api.restapi").unwrap();
    change(&mut config);
    let listeners = bind(&config).await.unwrap();
    let address = listeners[0].local_addr().unwrap();
    let shutdown = Shutdown::new();
    let stop = shutdown.clone();
    let server = tokio::spawn(async move { serve(&config, listeners, Echo, stop).await.unwrap() });
    (address, shutdown, server)
}

async fn read_until(socket: &mut TcpStream, end: &str) -> String {
    let mut read = Vec::new();
    let work = async {
        while !String::from_utf8_lossy(&read).ends_with(end) {
            assert!(socket.read_buf(&mut read).await.unwrap() > 0, "closed: {:?}", String::from_utf8_lossy(&read));
        }
    };
    if timeout(TEST_DEADLINE, work).await.is_err() {
        panic!("no {end:?} in {:?}", String::from_utf8_lossy(&read));
    }
    String::from_utf8(read).unwrap()
}

async fn read_to_close(socket: &mut TcpStream) -> String {
    let mut read = Vec::new();
    timeout(TEST_DEADLINE, socket.read_to_end(&mut read)).await.expect("the connection is closed").unwrap();
    String::from_utf8(read).unwrap()
}

/// Sends several requests over one connection: with and without a body, sized and chunked, in pieces of different
/// sizes.
#[tokio::test]
async fn clients_get_trailers_without_asking_for_them() {
    let (address, ..) = start().await;
    let requests = "GET /a HTTP/1.1\r\nHost: x\r\n\r\n\
        POST /b HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nGET /\
        \r\nPOST /c HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n4\r\n\r\n\r\n\r\n3;x=y\r\nabc\r\n0\r\nA: b\r\n\r\n\
        GET /d HTTP/1.1\r\nHost: x\r\nTE: trailers\r\n\r\n";
    for step in [1, 7, requests.len()] {
        let mut socket = TcpStream::connect(address).await.unwrap();
        for part in requests.as_bytes().chunks(step) {
            socket.write_all(part).await.unwrap();
            socket.flush().await.unwrap();
        }
        let mut answers = String::new();
        while answers.matches("X-Stream-Error: ").count() < 4 {
            answers.push_str(&read_until(&mut socket, "\r\n\r\n").await);
        }
        assert_eq!(answers.matches("HTTP/1.1 200 OK\r\n").count(), 4, "{answers}");
        for expected in
            ["/a \n\r\n0\r\nX-Stream-Error: 0\r\n", "/b GET /\n\r\n0\r\nX-Stream-Error: 5\r\n", "X-Stream-Error: 7\r\n"]
        {
            assert!(answers.contains(expected), "{expected:?} in {answers}");
        }
        assert!(answers.contains("\r\nTrailer: X-Stream-Error\r\n"), "title case: {answers}");
    }
}

#[tokio::test]
async fn bodies_that_look_like_requests_arrive_unchanged() {
    let (address, ..) = start().await;
    let body = "GET /x HTTP/1.1\r\nContent-Length: 3\r\n\r\n".repeat(20_000);
    let mut socket = TcpStream::connect(address).await.unwrap();
    let (mut reader, mut writer) = socket.split();
    let send = async {
        writer
            .write_all(format!("POST /plain HTTP/1.1\r\nContent-Length: {}\r\n\r\n", body.len()).as_bytes())
            .await
            .unwrap();
        writer.write_all(body.as_bytes()).await.unwrap();
        writer
            .write_all(b"POST /plain HTTP/1.1\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n")
            .await
            .unwrap();
        for chunk in body.as_bytes().chunks(10_007) {
            writer.write_all(format!("{:x}\r\n", chunk.len()).as_bytes()).await.unwrap();
            writer.write_all(chunk).await.unwrap();
            writer.write_all(b"\r\n").await.unwrap();
        }
        writer.write_all(b"0\r\n\r\n").await.unwrap();
    };
    let mut answers = Vec::new();
    let read = reader.read_to_end(&mut answers);
    let (_, read) = timeout(TEST_DEADLINE, async { tokio::join!(send, read) }).await.unwrap();
    read.unwrap();
    let answers = String::from_utf8(answers).unwrap();
    assert_eq!(answers.matches(&body).count(), 2);
}

#[tokio::test]
async fn clients_that_expect_100_continue_get_it_before_they_send_the_body() {
    let (address, ..) = start().await;
    let mut socket = TcpStream::connect(address).await.unwrap();
    for _ in 0..2 {
        socket.write_all(b"POST /e HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n").await.unwrap();
        assert_eq!(read_until(&mut socket, "\r\n\r\n").await, "HTTP/1.1 100 Continue\r\n\r\n");
        socket.write_all(b"body").await.unwrap();
        let answer = read_until(&mut socket, "X-Stream-Error: 4\r\n\r\n").await;
        assert!(answer.contains("/e body\n"), "{answer}");
    }
}

#[tokio::test]
async fn invalid_and_ambiguous_requests_are_refused_and_the_connection_is_closed() {
    let (address, ..) = start().await;
    for (head, status) in [
        (
            "POST / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n".to_owned(),
            "400 Bad Request",
        ),
        ("GET / HTTP/1.1\nHost: x\r\n\r\n".to_owned(), "400 Bad Request"),
        ("GET / HTTP/1.1\r\nA: b\r\n folded\r\n\r\n".to_owned(), "400 Bad Request"),
        (format!("GET / HTTP/1.1\r\nA: {}\r\n\r\n", "x".repeat(8200)), "431 Request Header Fields Too Large"),
        (format!("GET /{}", "x".repeat(20_000)), "431 Request Header Fields Too Large"),
        ("GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n".to_owned(), "400 Bad Request"),
    ] {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(head.as_bytes()).await.unwrap();
        let answer = read_to_close(&mut socket).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{head:.60}: {answer}");
        assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{answer}");
    }
}

/// Tests incomplete headers in the first request of a connection and in a later one.
// guarantees: C8
#[tokio::test]
async fn connections_with_incomplete_headers_time_out() {
    let (address, ..) = start_with(|config| config.read_header_timeout = Duration::from_millis(300)).await;
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(b"GET /a HTTP/1.1\r\nHost: ").await.unwrap();
    assert_eq!(read_to_close(&mut socket).await, "");
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    read_until(&mut socket, "X-Stream-Error: 0\r\n\r\n").await;
    socket.write_all(b"G").await.unwrap();
    assert_eq!(read_to_close(&mut socket).await, "");
}

// guarantees: C8
#[tokio::test]
async fn a_request_whose_client_stops_sending_times_out() {
    let (address, ..) = start_with(|config| config.stall_timeout = Duration::from_millis(300)).await;
    for head in ["Content-Length: 10\r\n\r\nhalf", "Transfer-Encoding: chunked\r\n\r\n4\r\nhalf"] {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(format!("POST /plain HTTP/1.1\r\n{head}").as_bytes()).await.unwrap();
        read_to_close(&mut socket).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_always_has_more_data_ends_at_its_deadline() {
    let data = futures::stream::repeat_with(|| Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"x"))));
    let mut body = body_with_deadline(StreamBody::new(data), Instant::now() + Duration::from_secs(60));
    assert!(body.frame().await.unwrap().is_ok());
    tokio::time::sleep(Duration::from_secs(61)).await;
    assert!(body.frame().await.unwrap().is_err());
}

async fn send(address: SocketAddr, line: &str) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(format!("{line} HTTP/1.1\r\nConnection: close\r\n\r\n").as_bytes()).await.unwrap();
    read_to_close(&mut socket).await
}

#[tokio::test]
async fn idle_connections_are_closed_if_others_need_their_room() {
    let limits = ConnectionLimits { total: 8, per_client: 4, health_checks: 1 };
    let (address, ..) = start_with(|config| config.connections = limits).await;
    let mut idle = Vec::new();
    for _ in 0..20 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    assert!(send(address, "GET /a").await.starts_with("HTTP/1.1 200 OK\r\n"));
    assert_eq!(read_to_close(&mut idle[0]).await, "");
}

// guarantees: S9
#[tokio::test]
async fn a_port_with_only_busy_connections_still_answers_health_checks() {
    let limits = ConnectionLimits { total: 2, per_client: 2, health_checks: 1 };
    let (address, ..) = start_with(|config| config.connections = limits).await;
    let mut busy = Vec::new();
    for _ in 0..2 {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(b"POST /b HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n").await.unwrap();
        read_until(&mut socket, "100 Continue\r\n\r\n").await;
        busy.push(socket);
    }
    for _ in 0..3 {
        let refused = send(address, "GET /a").await;
        assert!(refused.starts_with("HTTP/1.1 503 ") && refused.contains("all connections are in use"), "{refused}");
        assert!(send(address, "GET /health").await.starts_with("HTTP/1.1 200 OK\r\n"));
    }
    busy[0].write_all(b"body").await.unwrap();
    assert!(read_until(&mut busy[0], "X-Stream-Error: 4\r\n\r\n").await.contains("/b body\n"));
    assert!(send(address, "GET /a").await.starts_with("HTTP/1.1 200 OK\r\n"));
}

#[tokio::test]
async fn an_http2_connection_cannot_have_more_requests_than_a_client_may_have_connections() {
    let limits = ConnectionLimits { total: 8, per_client: 2, health_checks: 1 };
    let (address, ..) = start_with(|config| config.connections = limits).await;
    let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake::<_, _, Body>(TokioExecutor::new(), socket).await.unwrap();
    tokio::spawn(connection);
    let mut send = |body| sender.send_request(Request::post(format!("http://{address}/plain")).body(body).unwrap());
    // The bodies of the first two requests never end, so their responses never begin.
    let endless = || Body::from_stream(futures::stream::pending::<std::io::Result<Bytes>>());
    let _running = [send(endless()), send(endless())];
    let refused = timeout(TEST_DEADLINE, send(Body::empty())).await.unwrap().unwrap();
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn an_idle_http2_connection_is_closed() {
    let (address, ..) = start_with(|config| config.idle_timeout = Duration::from_millis(300)).await;
    let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
    // The connection would also end if `_sender` were dropped.
    let (_sender, connection) =
        hyper::client::conn::http2::handshake::<_, _, Body>(TokioExecutor::new(), socket).await.unwrap();
    let closed = timeout(TEST_DEADLINE, connection).await;
    assert!(closed.is_ok(), "the connection is still open");
}

#[tokio::test]
async fn an_http2_client_that_does_not_read_its_response_is_disconnected() {
    let (address, ..) = start_with(|config| config.stall_timeout = Duration::from_millis(300)).await;
    let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
    // The client accepts only one byte of a response that the test does not read, but it still answers pings.
    let (mut sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(1)
        .handshake::<_, Body>(socket)
        .await
        .unwrap();
    let connection = tokio::spawn(connection);
    let request = Request::get(format!("http://{address}/a")).body(Body::empty()).unwrap();
    let _unread = sender.send_request(request).await;
    let closed = timeout(TEST_DEADLINE, connection).await;
    assert!(closed.is_ok(), "the connection is still open");
}

// guarantees: K6
#[tokio::test]
async fn closing_a_connection_drops_the_data_that_its_client_does_not_read() {
    let (address, ..) = start().await;
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(b"GET /large HTTP/1.1\r\n\r\n").await.unwrap();
    timeout(TEST_DEADLINE, socket.read_exact(&mut [0; 12])).await.unwrap().unwrap();
    CLOSE.notify_one();
    timeout(TEST_DEADLINE, DROPPED.notified()).await.expect("HTTP/1 drops the data");

    let socket = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake::<_, _, Body>(TokioExecutor::new(), socket).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get(format!("http://{address}/large")).body(Body::empty()).unwrap();
    let _unread = timeout(TEST_DEADLINE, sender.send_request(request)).await.unwrap().unwrap();
    CLOSE.notify_one();
    timeout(TEST_DEADLINE, DROPPED.notified()).await.expect("HTTP/2 drops the data");
}

#[tokio::test]
async fn a_refused_client_reads_the_response_although_it_is_still_sending() {
    let (address, ..) = start().await;
    let mut socket = TcpStream::connect(address).await.unwrap();
    let (mut reader, mut writer) = socket.split();
    let endless = format!("POST / HTTP/1.1\r\nContent-Length: 1, 2\r\n\r\n{}", "x".repeat(1024 * 1024));
    let mut answer = Vec::new();
    let (sent, read) = tokio::join!(writer.write_all(endless.as_bytes()), reader.read_to_end(&mut answer));
    sent.unwrap();
    read.unwrap();
    assert!(answer.starts_with(b"HTTP/1.1 400 "), "{:?}", String::from_utf8_lossy(&answer));
}

#[tokio::test]
async fn http2_works_on_the_same_port_and_a_shutdown_closes_its_connections() {
    let (address, shutdown, server) = start().await;
    let socket = TcpStream::connect(address).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http2::handshake::<_, _, http_body_util::Full<bytes::Bytes>>(
        TokioExecutor::new(),
        TokioIo::new(socket),
    )
    .await
    .unwrap();
    let connection = tokio::spawn(connection);
    let request =
        Request::post(format!("http://{address}/h2")).body(http_body_util::Full::from("PRI * HTTP/2.0")).unwrap();
    let answer = sender.send_request(request).await.unwrap().into_body().collect().await.unwrap();
    assert_eq!(answer.trailers().unwrap()["x-stream-error"], "14");
    let idle = TcpStream::connect(address).await.unwrap();
    shutdown.trigger();
    timeout(TEST_DEADLINE, server).await.expect("the server ends").unwrap();
    timeout(TEST_DEADLINE, connection).await.expect("the client's connection ends").unwrap().unwrap();
    drop(idle);
}

#[tokio::test]
async fn the_access_log_is_complete_when_the_server_has_ended() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("access.log");
    let log_file = LogFile { path: path.clone(), limits: rotating_file::Limits { max_bytes: 0, keep: 0 } };
    let (address, shutdown, server) = start_with(|config| config.log_file = Some(log_file)).await;
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(b"POST /last HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n").await.unwrap();
    read_until(&mut socket, "100 Continue\r\n\r\n").await;
    shutdown.trigger();
    socket.write_all(b"body").await.unwrap();
    timeout(TEST_DEADLINE, server).await.expect("the server ends").unwrap();
    let log = std::fs::read_to_string(&path).unwrap();
    assert!(log.contains("\"POST /last HTTP/1.1\" 200 "), "{log:?}");
}

#[tokio::test]
async fn with_http_1_0_only_a_complete_response_ends_without_a_reset() {
    let (address, ..) = start().await;
    for (path, expected) in [("/whole", None), ("/broken", Some(std::io::ErrorKind::ConnectionReset))] {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        assert_eq!(socket.read_to_end(&mut Vec::new()).await.err().map(|error| error.kind()), expected);
    }
}
