//! Sends spans to a collector, with OTLP over gRPC or HTTP. The library itself reads the `OTEL_*` variables for headers,
//! compression, timeouts, batches, the sampler and the resource.

use std::time::{Duration, Instant};

use opentelemetry::trace::SpanKind;
use opentelemetry::{Key, KeyValue};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{WithExportConfig as _, WithHttpConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};
use tonic::transport::ClientTlsConfig;
use tracing::Metadata;
use tracing::subscriber::Interest;
use tracing_subscriber::layer::{Context, Filter};

use crate::security::tls::ServiceKind;
use crate::{Error, Result, VERSION, http_client};

/// Maximum time to send the remaining traces when the process ends.
pub const FLUSH_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout of a request over HTTP.
const HTTP_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum pause that a collector can ask for.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// Number of bytes after which the rest of a collector's answer is ignored.
const MAX_ANSWER_BYTES: usize = 64 * 1024;
/// Minimum time between two warnings about lost traces.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    Http,
}

impl Protocol {
    pub fn parse(name: &str) -> Option<Protocol> {
        match name.to_ascii_lowercase().as_str() {
            "grpc" => Some(Protocol::Grpc),
            "http/protobuf" => Some(Protocol::Http),
            _ => None,
        }
    }
}

/// Where traces go. What is `None` is left to the `OTEL_*` variables.
#[derive(Clone, Debug, PartialEq)]
pub struct Export {
    pub endpoint: String,
    pub protocol: Protocol,
    /// Fraction of traces to record, from 0 to 1. Applies only to traces that start in this service.
    pub sampling: Option<f64>,
    pub service_name: Option<String>,
    /// Display name of the peer, which distinguishes services of different peers in traces.
    pub peername: String,
}

/// The running export. Sends the remaining traces when dropped.
#[derive(Debug)]
pub(super) struct Traces {
    pub provider: SdkTracerProvider,
    /// Runtime of the exporter. It starts before the service's runtime and ends after it.
    runtime: Option<Runtime>,
}

impl Traces {
    pub fn start(service: ServiceKind, export: &Export) -> Result<Traces> {
        let failed = |error: &dyn std::fmt::Display| Error::invalid(format!("no traces are sent: {error}"));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("traces")
            .enable_all()
            .build()
            .map_err(|error| failed(&error))?;
        let entered = runtime.enter();
        let builder = opentelemetry_otlp::SpanExporter::builder();
        let built = match export.protocol {
            Protocol::Grpc => builder
                .with_tonic()
                .with_protocol(opentelemetry_otlp::Protocol::Grpc)
                .with_endpoint(&export.endpoint)
                .with_tls_config(ClientTlsConfig::new().trust_anchors(http_client::authorities().roots))
                .build(),
            Protocol::Http => {
                // A redirect to a login page would look like a success.
                let client = http_client::builder().redirect(reqwest::redirect::Policy::none());
                let client = client.timeout(HTTP_DEADLINE).build().map_err(|error| failed(&error))?;
                builder
                    .with_http()
                    .with_protocol(opentelemetry_otlp::Protocol::HttpBinary)
                    .with_endpoint(&export.endpoint)
                    .with_http_client(Client {
                        client,
                        runtime: runtime.handle().clone(),
                        paused_until: Mutex::default(),
                    })
                    .build()
            }
        };
        let otlp = built.map_err(|error| failed(&error))?;
        let exporter = Exporter { otlp, protocol: export.protocol, warnings: Warnings::default() };
        let mut builder =
            SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource(service, export));
        if let Some(fraction) = export.sampling {
            builder = builder.with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(fraction))));
        }
        drop(entered);
        Ok(Traces { provider: builder.build(), runtime: Some(runtime) })
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        // If the collector is unreachable, this fails and the remaining traces are lost.
        let _ = self.provider.shutdown_with_timeout(FLUSH_DEADLINE);
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn resource(service: ServiceKind, export: &Export) -> Resource {
    let of_variables = Resource::builder().build();
    let defaults = [
        KeyValue::new("service.version", VERSION),
        KeyValue::new("host.name", rustix::system::uname().nodename().to_string_lossy().into_owned()),
    ];
    Resource::builder()
        .with_attributes(defaults.into_iter().filter(|default| of_variables.get(&default.key).is_none()))
        .with_attributes(export.service_name.clone().map(|name| KeyValue::new("service.name", name)))
        .with_attribute(KeyValue::new("pinfold.service", service.name()))
        .with_attribute(KeyValue::new("service.instance.id", export.peername.clone()))
        .build()
}

/// Limits how often one problem is logged.
#[derive(Debug, Default)]
struct Warnings {
    last_at: Mutex<Option<Instant>>,
}

impl Warnings {
    fn take_turn(&self) -> bool {
        let mut last_at = self.last_at.lock();
        let is_due = last_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last_at = Some(Instant::now());
        }
        is_due
    }
}

/// Keeps the events of the library out of the log, except that a collector has rejected spans. The library reports that in
/// no other way.
#[derive(Default)]
pub(super) struct LibraryEvents {
    rejections: Warnings,
}

fn is_of_library(metadata: &Metadata<'_>) -> bool {
    metadata.target().starts_with("opentelemetry")
}

fn is_rejection(metadata: &Metadata<'_>) -> bool {
    metadata.name().ends_with(".PartialSuccess")
}

impl<S> Filter<S> for LibraryEvents {
    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if !is_of_library(metadata) {
            Interest::always()
        } else if is_rejection(metadata) {
            Interest::sometimes()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        !is_of_library(metadata) || (is_rejection(metadata) && self.rejections.take_turn())
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(tracing::level_filters::LevelFilter::TRACE)
    }
}

#[derive(Debug)]
struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    protocol: Protocol,
    warnings: Warnings,
}

impl SpanExporter for Exporter {
    async fn export(&self, mut batch: Vec<SpanData>) -> OTelSdkResult {
        batch.iter_mut().for_each(add_conventions);
        let result = self.otlp.export(batch).await;
        if let Err(error) = &result
            && self.warnings.take_turn()
        {
            tracing::warn!(
                %error,
                protocol = ?self.protocol,
                "traces are lost; check the collector, and otlp_endpoint and otlp_protocol in observations.tracing"
            );
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.otlp.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}

/// Adds the kind and the attributes of the semantic conventions. As fields of a span, they would fill each line of the log.
fn add_conventions(span: &mut SpanData) {
    let field = |name: &'static str| {
        let found = span.attributes.iter().find(|attribute| attribute.key == Key::from_static_str(name));
        found.map(|attribute| attribute.value.to_string()).unwrap_or_default()
    };
    let method = field("method");
    let added = match span.name.as_ref() {
        "request" => vec![KeyValue::new("http.request.method", method), KeyValue::new("url.path", field("path"))],
        "grpc" => {
            let (service, name) = method.trim_start_matches('/').split_once('/').unwrap_or_default();
            vec![
                KeyValue::new("rpc.system", "grpc"),
                KeyValue::new("rpc.service", service.to_owned()),
                KeyValue::new("rpc.method", name.to_owned()),
            ]
        }
        _ => return,
    };
    span.span_kind = SpanKind::Server;
    span.attributes.extend(added);
}

/// The library exports on a thread without a runtime.
#[derive(Debug)]
struct Client {
    client: reqwest::Client,
    runtime: Handle,
    /// The library obeys `Retry-After` only within one batch.
    paused_until: Mutex<Option<Instant>>,
}

#[async_trait::async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        if self.paused_until.lock().is_some_and(|end| Instant::now() < end) {
            return Err("the collector has asked for a pause".into());
        }
        let (head, body) = request.into_parts();
        // This also turns a password in the URL into a header.
        let request = self.client.post(head.uri.to_string()).headers(head.headers).body(body);
        let response = self.runtime.spawn(exchange(request)).await??;
        if !response.status().is_success()
            && let Some(pause) = http_client::retry_after(response.headers())
        {
            *self.paused_until.lock() = Some(Instant::now() + pause.min(MAX_PAUSE));
        }
        Ok(response)
    }
}

/// The body of the answer says how many spans the collector has rejected.
async fn exchange(request: reqwest::RequestBuilder) -> reqwest::Result<Response<Bytes>> {
    let mut response = request.send().await?;
    let mut body = Vec::new();
    // The status counts even if the body breaks off.
    while body.len() < MAX_ANSWER_BYTES
        && let Ok(Some(piece)) = response.chunk().await
    {
        body.extend_from_slice(&piece);
    }
    Ok(Response::from(response).map(|_| Bytes::from(body)))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use opentelemetry::trace::{Tracer as _, TracerProvider as _};

    use super::*;

    #[test]
    fn the_remaining_spans_are_sent_at_the_end() {
        let cases: [(_, _, &[&str]); 3] = [
            ("http", Protocol::Grpc, &["PRI * HTTP/2"]),
            ("https", Protocol::Grpc, &["\x16\x03\x01"]),
            ("http", Protocol::Http, &["POST /", "application/x-protobuf", "service.version", "http.request.method"]),
        ];
        for (scheme, protocol, expected) in cases {
            let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let endpoint = format!("{scheme}://{}", collector.local_addr().unwrap());
            let export =
                Export { endpoint, protocol, sampling: Some(1.0), service_name: None, peername: String::new() };
            let traces = Traces::start(ServiceKind::Monitor, &export).unwrap();
            traces.provider.tracer("test").in_span("request", |_| ());
            drop(traces);
            let mut heard = Vec::new();
            collector.accept().unwrap().0.read_to_end(&mut heard).unwrap();
            let heard = String::from_utf8_lossy(&heard);
            assert!(expected.iter().all(|part| heard.contains(part)), "{expected:?} in {heard:?}");
        }
    }

    #[tokio::test]
    async fn a_collector_gets_the_pause_that_it_asks_for() {
        let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", collector.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut connection, _) = collector.accept().unwrap();
            assert!(connection.read(&mut [0; 4096]).unwrap() > 0);
            connection.write_all(b"HTTP/1.1 429 Busy\r\nRetry-After: 300\r\nContent-Length: 0\r\n\r\n").unwrap();
        });
        let client = Client {
            client: http_client::builder().no_proxy().build().unwrap(),
            runtime: Handle::current(),
            paused_until: Mutex::default(),
        };
        let send = || client.send_bytes(Request::post(&url).body(Bytes::new()).unwrap());
        assert_eq!(send().await.unwrap().status(), 429);
        assert!(send().await.unwrap_err().to_string().contains("pause"));
    }
}
