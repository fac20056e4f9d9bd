//! Serves the requests of a Unix socket, whose clients the kernel identifies.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use http::{Request, Response};
use pinfold_common::shutdown::Shutdown;
use tokio::net::UnixListener;
use tokio_util::task::TaskTracker;

use super::{
    ACCEPT_PAUSE, Connections, Handler, HttpConfig, Limits, Port, Spools, TrustedProxies, drain, serve_stream,
};

const CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The user ID of a client. Handlers find it in the extensions of each request that came through the socket.
#[derive(Clone, Copy, Debug)]
pub struct LocalUser(pub u32);

#[derive(Clone)]
struct WithUser<H>(H, LocalUser);

impl<H: Handler> Handler for WithUser<H> {
    fn is_health_check<B>(request: &Request<B>) -> bool {
        H::is_health_check(request)
    }

    async fn handle(self, mut request: Request<Body>) -> Response<Body> {
        request.extensions_mut().insert(self.1);
        self.0.handle(request).await
    }
}

/// Serves until `shutdown`, with the limits of `config`. The socket has connections of its own, so that it works while
/// the port is overloaded.
pub async fn serve_local<H: Handler>(config: &HttpConfig, listener: UnixListener, handler: H, shutdown: Shutdown) {
    let connections = Connections::new(config.connections);
    let spools = Spools::new(&config.scratch);
    let tasks = TaskTracker::new();
    let closing = Shutdown::new();
    while let Some(accepted) = shutdown.race(listener.accept()).await {
        let (socket, user) = match accepted.and_then(|(socket, _)| Ok((socket.peer_cred()?.uid(), socket))) {
            Ok((user, socket)) => (socket, LocalUser(user)),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a local connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let close = closing.child();
        let Some(connection) = connections.open(CLIENT.ip(), &close) else { continue };
        let handler = WithUser(handler.clone(), user);
        let port = Port {
            handler,
            limits: Limits::of(config),
            log: None,
            connections: connections.clone(),
            proxies: TrustedProxies::default(),
            spools: spools.clone(),
        };
        let shutdown = shutdown.clone();
        tasks.spawn(async move {
            close.race(serve_stream(socket, CLIENT, port, Arc::new(connection), shutdown)).await;
        });
    }
    drop(listener);
    drain(tasks, &closing).await;
}
