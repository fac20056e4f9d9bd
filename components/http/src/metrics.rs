//! The port for Prometheus. It requires no credentials, because it serves only numbers.

use std::sync::LazyLock;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use metrics_exporter_prometheus::PrometheusHandle;
use pinfold_common::shutdown::Shutdown;
use pinfold_common::{Result, VERSION, telemetry};
use tokio::net::TcpListener;

use super::browser::may_be_rebound;
use super::{ConnectionLimits, Cors, Handler, HttpConfig, TrustedProxies, serve};

/// Few programs read metrics, and each of them needs one connection.
const CONNECTIONS: ConnectionLimits = ConnectionLimits { total: 64, per_client: 16, health_checks: 0 };

/// Memory, CPU time and open files of this process.
static PROCESS: LazyLock<metrics_process::Collector> = LazyLock::new(metrics_process::Collector::default);

/// Serves `GET /metrics` until `shutdown`.
pub async fn serve_metrics(listener: TcpListener, shutdown: Shutdown) -> Result<()> {
    let page = MetricsPage(telemetry::recorder()?);
    metrics::gauge!("pinfold_build_info", "version" => VERSION).set(1.0);
    PROCESS.describe();
    serve(&port(), vec![listener], page, shutdown).await
}

/// Returns the configuration of the port. Its timeouts are the defaults of the public ports.
fn port() -> HttpConfig {
    HttpConfig {
        section: "observations.metrics",
        listen: Vec::new(),
        tls: None,
        read_timeout: Duration::ZERO,
        write_timeout: Duration::ZERO,
        read_header_timeout: Duration::from_secs(5),
        idle_timeout: Duration::from_secs(120),
        stall_timeout: Duration::from_secs(120),
        header_bytes: 8 * 1024,
        connections: CONNECTIONS,
        credentials: None,
        log_file: None,
        headers: Vec::new(),
        cors: Cors::default(),
        proxies: TrustedProxies::default(),
        scratch: std::env::temp_dir(),
    }
}

#[derive(Clone)]
struct MetricsPage(&'static PrometheusHandle);

impl Handler for MetricsPage {
    fn is_health_check<B>(_: &Request<B>) -> bool {
        false
    }

    async fn handle(self, request: Request<Body>) -> Response<Body> {
        if request.uri().path() != "/metrics" {
            return StatusCode::NOT_FOUND.into_response();
        }
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return StatusCode::METHOD_NOT_ALLOWED.into_response();
        }
        if may_be_rebound(&request) {
            let advice = "open this page with the IP address of the machine, or with localhost\n";
            return (StatusCode::FORBIDDEN, advice).into_response();
        }
        PROCESS.collect();
        ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], self.0.render()).into_response()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn metrics_are_served_until_the_shutdown() {
        let shutdown = Shutdown::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/metrics", listener.local_addr().unwrap());
        let server = tokio::spawn(serve_metrics(listener, shutdown.clone()));
        telemetry::recorder().unwrap();
        metrics::counter!("pinfold_test_total").increment(3);
        let client = pinfold_common::http_client::direct().build().unwrap();
        let page = client.get(&url).send().await.unwrap().text().await.unwrap();
        assert!(page.contains("pinfold_test_total 3") && page.contains("\nprocess_open_fds "), "{page}");
        let browse = |host: &'static str| {
            let request = client.get(&url).header("Host", host).header("Accept-Language", "en");
            async { request.send().await.unwrap().status().as_u16() }
        };
        assert_eq!((browse("localhost").await, browse("evil.example").await), (200, 403));
        shutdown.trigger();
        server.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn silent_clients_are_disconnected_if_others_need_their_room() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve_metrics(listener, Shutdown::new()));
        let mut silent = Vec::new();
        for _ in 0..=CONNECTIONS.per_client {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let client = pinfold_common::http_client::direct().build().unwrap();
        let page = client.get(format!("http://{address}/metrics")).send().await.unwrap();
        assert_eq!(page.status(), StatusCode::OK);
        let closed = timeout(Duration::from_secs(60), silent[0].read(&mut [0])).await.expect("disconnected").unwrap();
        assert_eq!(closed, 0);
    }
}
