//! Accepts connections of public clients and passes their requests to a [`Handler`]. Supports HTTP/1 and HTTP/2 on the
//! same port, with or without TLS.

mod deadline;
mod local;
mod plain_http;

use std::convert::Infallible;
use std::future::{Future, pending};
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use bytes::BytesMut;
use futures::future::join_all;
use http::header::CONTENT_TYPE;
use http::{Extensions, HeaderValue, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
pub use local::{LocalUser, serve_local};
use pinfold_common::Result;
use pinfold_common::formats::json::{ErrorJson, to_go_json};
use pinfold_common::program::server;
use pinfold_common::security::acme::CHALLENGE_PROTOCOL;
use pinfold_common::shutdown::Shutdown;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::task::TaskTracker;

use self::deadline::body_with_deadline;
use self::plain_http::RedirectToHttps;
use super::HttpConfig;
use super::access_log::{Access, AccessLog};
use super::activity::{Activity, ResponseBody, Unused};
use super::certificate::acceptor;
use super::client_stream::{ClientStream, TE_TRAILERS};
use super::connections::{Connection, Connections, Purpose, Refused};
use super::proxies::headers::{Forwarded, TrustedProxies};
use super::proxies::holding::{answer_after_request, forbid_buffering};
use super::proxies::reset::Socket;
use super::read_ahead::answer_during_request;
use super::request_body::RequestBody;
use super::spool::Spools;

/// Pause after a failed `accept`, which usually means that no file descriptors are left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const TLS_HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time for running requests to finish after a shutdown.
const DRAIN_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum time to write the rest of the access log after the last response.
const LOG_DEADLINE: Duration = Duration::from_secs(5);

/// Initial size of the read buffer. Usually enough for the headers of a request.
const FIRST_READ_BYTES: usize = 1024;
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HTTP2_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
const HTTP2_MAX_STREAMS: u32 = 1024;
const HTTP2_STREAM_WINDOW_BYTES: u32 = 3 * 1024 * 1024;
const HTTP2_CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Processes the requests of a port.
pub trait Handler: Clone + Send + Sync + 'static {
    /// Whether the request is a health check, which is served even if all connections are in use.
    fn is_health_check<B>(request: &Request<B>) -> bool;

    fn handle(self, request: Request<Body>) -> impl Future<Output = Response<Body>> + Send + 'static;
}

/// Binds every address of a port.
pub async fn bind(config: &HttpConfig) -> Result<Vec<TcpListener>> {
    let key = format!("{}.http_listen_multiaddress", config.section);
    let mut listeners = Vec::with_capacity(config.listen.len());
    for address in &config.listen {
        listeners.push(server::bind(&key, address).await?);
    }
    Ok(listeners)
}

/// Fails if the files of a port would keep it from starting.
pub fn check_files(config: &HttpConfig) -> Result<()> {
    if let Some(source) = &config.tls {
        super::certificate::check(config.section, source)?;
    }
    if let Some(file) = &config.log_file {
        let key = format!("{}.http_log_file", config.section);
        pinfold_common::files::check_writable(&file.path).map_err(|error| error.context(&key))?;
    }
    Ok(())
}

/// Serves requests until `shutdown`, then waits up to `DRAIN_DEADLINE` for running requests.
pub async fn serve<H: Handler>(
    config: &HttpConfig,
    listeners: Vec<TcpListener>,
    handler: H,
    shutdown: Shutdown,
) -> Result<()> {
    let tls = config.tls.as_ref().map(|files| acceptor(config.section, files, shutdown.clone())).transpose()?;
    let open_log = |file| AccessLog::open(config.section, file, shutdown.clone());
    let (log, log_writer) = config.log_file.as_ref().map(open_log).transpose()?.unzip();

    let port = Port {
        handler,
        limits: Limits::of(config),
        log,
        connections: Connections::new(config.connections),
        proxies: config.proxies.clone(),
        spools: Spools::new(&config.scratch),
    };

    let mut accepting = Vec::new();
    for listener in listeners {
        match listener.local_addr() {
            Ok(address) => tracing::info!(%address, section = config.section, tls = tls.is_some(), "listening"),
            Err(error) => tracing::warn!(%error, section = config.section, "cannot determine the listen address"),
        }
        accepting.push(accept_all(listener, tls.clone(), port.clone(), shutdown.clone()));
    }
    join_all(accepting).await;

    // `port` holds the last reference to the access log. Dropping it lets the writer of the log end.
    drop(port);
    if let Some(writer) = log_writer
        && timeout(LOG_DEADLINE, writer).await.is_err()
    {
        tracing::warn!(section = config.section, "the access log may be incomplete, because the disk is too slow");
    }
    Ok(())
}

/// Timeouts and limits of a port. Zero means no limit.
#[derive(Clone, Copy, Debug)]
struct Limits {
    header_bytes: usize,
    read_header: Duration,
    idle: Duration,
    read: Duration,
    write: Duration,
    stall: Duration,
}

impl Limits {
    fn of(config: &HttpConfig) -> Limits {
        Limits {
            header_bytes: config.header_bytes,
            read_header: config.read_header_timeout,
            idle: config.idle_timeout,
            read: config.read_timeout,
            write: config.write_timeout,
            stall: config.stall_timeout,
        }
    }
}

#[derive(Clone)]
struct Port<H> {
    handler: H,
    limits: Limits,
    log: Option<AccessLog>,
    connections: Connections,
    proxies: TrustedProxies,
    spools: Spools,
}

/// Whether the request is a gRPC call. gRPC needs HTTP/2, except for gRPC-Web, which web pages can use over HTTP/1.1.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    (request.version() == Version::HTTP_2 && content_type.starts_with(b"application/grpc")) || is_grpc_web(request)
}

/// Whether the request uses gRPC-Web, the variant of gRPC for web pages, which cannot read trailers.
pub fn is_grpc_web<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    content_type.starts_with(b"application/grpc-web")
}

impl<H: Handler> Port<H> {
    async fn handle(self, mut request: Request<Body>) -> Response<Body> {
        // Clients of gRPC read while they send, and so do the proxies that pass it.
        if request.body().is_end_stream() || (is_grpc(&request) && !is_grpc_web(&request)) {
            return self.handler.handle(request).await;
        }
        let is_duplex = request.extensions().get::<Forwarded>().is_none();
        if !is_duplex {
            request.extensions_mut().insert(self.spools.clone());
        }
        let handle = |request| self.handler.handle(request);
        if is_duplex {
            return Box::pin(answer_during_request(request, &self.spools, handle)).await;
        }
        let answered = Box::pin(answer_after_request(request, &self.spools, handle)).await;
        answered.unwrap_or_else(|error| overloaded(&error.message))
    }

    /// Passes a request to the handler. The configured timeouts and the access log apply only to REST requests, because
    /// gRPC streams may run for any length of time.
    async fn answer(self, request: Request<Incoming>, client: SocketAddr, activity: Arc<Activity>) -> Response<Body> {
        let request = request.map(|body| RequestBody::new(body, self.limits.stall, activity));
        if is_grpc(&request) {
            return self.handle(sent_by(client, request.map(Body::new))).await;
        }

        let log = self.log.clone().map(|log| (log, request.method().clone(), request.uri().clone(), request.version()));
        let request = request.map(|body| match self.limits.read {
            Duration::ZERO => Body::new(body),
            limit => body_with_deadline(body, Instant::now() + limit),
        });
        let write_limit = self.limits.write;
        let answering = self.handle(sent_by(client, request));
        let answer = match write_limit {
            Duration::ZERO => answering.await,
            limit => {
                let deadline = Instant::now() + limit;
                match timeout_at(deadline, answering).await {
                    Ok(answer) => answer.map(|body| body_with_deadline(body, deadline)),
                    Err(_) => {
                        let mut answer = Response::new(Body::empty());
                        *answer.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
                        answer
                    }
                }
            }
        };

        if let Some((log, method, uri, version)) = &log {
            let status = answer.status();
            let bytes = answer.body().size_hint().exact();
            log.record(&Access { client, method, uri, version: *version, status, bytes });
        }
        answer
    }
}

/// The address of the client, also behind a trusted proxy. Handlers find it in the extensions of each request.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// A signal that closes the client's connection. Handlers find it in the extensions of each request.
#[derive(Clone, Debug)]
pub struct CloseConnection(pub Shutdown);

impl CloseConnection {
    /// Returns the signal from the extensions of a request. In tests without a connection, it has no effect.
    pub fn signal_of(extensions: &Extensions) -> Shutdown {
        extensions.get().map(|CloseConnection(close)| close.clone()).unwrap_or_default()
    }
}

fn sent_by(client: SocketAddr, mut request: Request<Body>) -> Request<Body> {
    request.extensions_mut().insert(ClientAddress(client.ip()));
    request
}

/// The response to a request that exceeds a limit.
fn overloaded(message: &str) -> Response<Body> {
    let error = ErrorJson { code: 503, message: format!("{message}; try again later") };
    let mut answer = Response::new(Body::from(to_go_json(&error)));
    *answer.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

async fn accept_all<H: Handler>(listener: TcpListener, tls: Option<TlsAcceptor>, port: Port<H>, shutdown: Shutdown) {
    let tasks = TaskTracker::new();
    // Closes the remaining connections after the drain deadline.
    let closing = Shutdown::new();
    while let Some((socket, client)) = shutdown.race(accept(&listener, &port.connections)).await {
        let close = closing.child();
        let connection = if port.proxies.contains(client.ip()) {
            port.connections.open_for_proxy(&close)
        } else {
            port.connections.open(client.ip(), &close)
        };
        if connection.as_ref().is_none_or(|connection| connection.purpose == Purpose::HealthChecks) {
            tracing::debug!(%client, "all connections are in use");
            metrics::counter!("pinfold_gateway_connections_refused_total").increment(1);
        }
        let Some(connection) = connection else { continue };
        let port = port.clone();
        let tls = tls.clone();
        let shutdown = shutdown.clone();
        tasks.spawn(async move {
            close.race(serve_socket(socket, client, tls, port, Arc::new(connection), shutdown)).await;
        });
    }

    drop(listener);
    drain(tasks, &closing).await;
}

/// Waits for running requests, and triggers `closing` if they take too long.
async fn drain(tasks: TaskTracker, closing: &Shutdown) {
    tasks.close();
    if timeout(DRAIN_DEADLINE, tasks.wait()).await.is_err() {
        tracing::info!(connections = tasks.len(), "closed connections with unfinished requests");
        closing.trigger();
        tasks.wait().await;
    }
}

async fn accept(listener: &TcpListener, connections: &Connections) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                // Closing an idle connection frees a file descriptor for the next client.
                connections.close_longest_idle();
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve_socket<H: Handler>(
    socket: TcpStream,
    client: SocketAddr,
    tls: Option<TlsAcceptor>,
    port: Port<H>,
    connection: Arc<Connection>,
    shutdown: Shutdown,
) {
    if let Err(error) = socket.set_nodelay(true) {
        tracing::debug!(%error, %client, "cannot set TCP_NODELAY");
    }
    let socket = Socket::new(socket, connection.needs_reset.clone());
    match tls {
        // Box the future of each case. Otherwise, every connection would reserve memory for the largest one.
        None => Box::pin(serve_stream(socket, client, port, connection, shutdown)).await,
        Some(acceptor) => match timeout(TLS_HANDSHAKE_DEADLINE, open(socket, &acceptor)).await {
            // A certificate authority has made this connection to check a domain. It sends no requests.
            Ok(Ok(Opened::Tls(stream))) if stream.get_ref().1.alpn_protocol() == Some(CHALLENGE_PROTOCOL) => {}
            Ok(Ok(Opened::Tls(stream))) => Box::pin(serve_stream(*stream, client, port, connection, shutdown)).await,
            Ok(Ok(Opened::Plain(socket))) => {
                let Port { limits, log, connections, proxies, spools, .. } = port;
                let port = Port { handler: RedirectToHttps, limits, log, connections, proxies, spools };
                Box::pin(serve_stream(socket, client, port, connection, shutdown)).await;
            }
            Ok(Err(error)) => tracing::debug!(%error, %client, "TLS handshake failed"),
            Err(_) => tracing::debug!(%client, "TLS handshake timed out"),
        },
    }
}

/// A new connection to a port with TLS.
enum Opened {
    Tls(Box<TlsStream<Socket>>),
    /// The client is a browser that speaks plain HTTP.
    Plain(Socket),
}

async fn open(socket: Socket, acceptor: &TlsAcceptor) -> std::io::Result<Opened> {
    if plain_http::is_used_by(&socket.tcp).await {
        return Ok(Opened::Plain(socket));
    }
    acceptor.accept(socket).await.map(|stream| Opened::Tls(Box::new(stream)))
}

async fn serve_stream<S, H>(
    mut socket: S,
    client: SocketAddr,
    port: Port<H>,
    connection: Arc<Connection>,
    shutdown: Shutdown,
) where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    H: Handler,
{
    let limits = port.limits;
    let first_deadline = if limits.read_header.is_zero() { limits.idle } else { limits.read_header };
    let first = shutdown.race(within(first_deadline, read_preface(&mut socket))).await;
    let Some(Ok(Some((received, is_http2)))) = first else { return };

    let purpose = connection.purpose;
    let activity = Arc::<Activity>::default();
    let shared_activity = activity.clone();
    // Box the future. Otherwise, idle connections would reserve memory for a running request.
    let service = service_fn(move |request| {
        Box::pin(serve_request(request, client, port.clone(), connection.clone(), shared_activity.clone()))
    });
    let result = if is_http2 {
        let io = TokioIo::new(ClientStream::http2(socket, received, limits.stall));
        let builder = http2_builder(limits);
        let ending = shutdown.child();
        let http2 = builder.serve_connection(io, service);
        tokio::select! {
            result = run_connection(http2, |connection| connection.graceful_shutdown(), &ending) => result,
            () = end_unused(&activity, limits, &ending) => {
                tracing::debug!(%client, "disconnected a client that does not use its connection");
                return;
            }
        }
    } else {
        let header_bytes = limits.header_bytes;
        let read_header = limits.read_header;
        let io = TokioIo::new(ClientStream::http1(socket, received, header_bytes, read_header, limits.stall));
        let builder = http1_builder(limits, purpose);
        let http1 = builder.serve_connection(io, service);
        run_connection(http1, |connection| connection.graceful_shutdown(), &shutdown).await
    };
    if let Err(error) = result {
        tracing::debug!(%error, %client, "connection failed");
    }
}

async fn serve_request<H: Handler>(
    mut request: Request<Incoming>,
    mut client: SocketAddr,
    port: Port<H>,
    connection: Arc<Connection>,
    activity: Arc<Activity>,
) -> Result<Response<ResponseBody>, Infallible> {
    request.extensions_mut().insert(CloseConnection(connection.close.clone()));
    let mut begun = connection.begin_request();
    let forwarded = port.proxies.examine(&mut request, client.ip());
    if let Some(forwarded) = forwarded {
        request.extensions_mut().insert(forwarded);
        client.set_ip(forwarded.client);
        if port.proxies.contains(forwarded.proxy) {
            begun = begun.and_then(|running| running.count_for(forwarded.client));
        }
    }
    let running = match begun {
        Ok(running) => running,
        // The connection is being closed, which also cancels this task.
        Err(Refused::Closed) => return pending().await,
        Err(Refused::TooManyRequests) => {
            let answer = overloaded("too many requests are running");
            return Ok(answer.map(|body| ResponseBody::new(body, activity.begin(None))));
        }
    };
    let exchange = activity.begin(Some(running));
    let version = request.version();
    let mut answer = match connection.purpose {
        Purpose::HealthChecks if !H::is_health_check(&request) => overloaded("all connections are in use"),
        Purpose::HealthChecks | Purpose::AnyRequest => port.answer(request, client, activity).await,
    };
    forbid_buffering(&mut answer, forwarded.is_some());
    if version == Version::HTTP_10 && answer.body().size_hint().exact().is_none() {
        connection.needs_reset.store(true, Ordering::Relaxed);
    }
    Ok(answer.map(|body| ResponseBody::new(body, exchange)))
}

fn http2_builder(limits: Limits) -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(HTTP2_KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(HTTP2_KEEP_ALIVE_INTERVAL)
        .max_concurrent_streams(HTTP2_MAX_STREAMS)
        .initial_stream_window_size(HTTP2_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_CONNECTION_WINDOW_BYTES)
        .max_frame_size(pinfold_common::rpc::channel::MAX_FRAME_BYTES)
        .max_header_list_size(limits.header_bytes as u32);
    builder
}

fn http1_builder(limits: Limits, purpose: Purpose) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .title_case_headers(true)
        .keep_alive(purpose == Purpose::AnyRequest)
        // `ClientStream` passes on only complete request heads, so hyper's header timeout acts as the idle timeout.
        .header_read_timeout((!limits.idle.is_zero()).then_some(limits.idle))
        .max_header_size(limits.header_bytes + TE_TRAILERS.len());
    builder
}

/// Runs a connection until it ends. On `shutdown`, calls `close`, which ends the connection after its running requests.
async fn run_connection<C: Future>(connection: C, close: fn(Pin<&mut C>), shutdown: &Shutdown) -> C::Output {
    let mut connection = pin!(connection);
    tokio::select! {
        result = connection.as_mut() => result,
        () = shutdown.triggered() => {
            close(connection.as_mut());
            connection.await
        }
    }
}

/// Triggers `ending` when an HTTP/2 connection has been idle for too long. Requests that arrive at the same moment are
/// still answered. Returns when the client must be disconnected: it does not read its responses, or the connection is
/// still open after another idle timeout.
async fn end_unused(activity: &Activity, limits: Limits, ending: &Shutdown) {
    while activity.unused(limits.idle, limits.stall).await == Unused::Idle && !ending.is_triggered() {
        ending.trigger();
    }
}

/// Runs `work` with a timeout. Zero means no timeout.
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, tokio::time::error::Elapsed> {
    if limit.is_zero() { Ok(work.await) } else { timeout(limit, work).await }
}

/// Reads the first bytes of a connection, and detects whether the client uses HTTP/2. Returns `None` if the client
/// closes the connection without sending anything.
async fn read_preface<S: AsyncRead + Unpin>(socket: &mut S) -> Option<(BytesMut, bool)> {
    let mut received = BytesMut::with_capacity(FIRST_READ_BYTES);
    loop {
        if socket.read_buf(&mut received).await.ok()? == 0 {
            return None;
        }
        let compared = received.len().min(HTTP2_PREFACE.len());
        if received[..compared] != HTTP2_PREFACE[..compared] {
            return Some((received, false));
        }
        if compared == HTTP2_PREFACE.len() {
            return Some((received, true));
        }
    }
}

#[cfg(test)]
mod tests;
