//! Telemetry of a service: its log, traces over OTLP, and metrics for Prometheus. If the trace collector is unreachable,
//! traces are lost, but the service is not affected.

mod format;
pub mod levels;
pub mod logs;
mod metric_help;
pub mod output;
pub mod trace;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use tonic::transport::ClientTlsConfig;
use tracing_subscriber::Layer as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::security::tls::ServiceKind;
use crate::{Error, Result};
use logs::LogOptions;

/// Maximum time to send the remaining traces when the process ends.
const FLUSH_DEADLINE: Duration = Duration::from_secs(2);
/// Timeout of a request to the trace collector.
const EXPORT_DEADLINE: Duration = Duration::from_secs(5);
/// Interval at which the samples of histograms are aggregated.
const HISTOGRAM_INTERVAL: Duration = Duration::from_secs(5);
/// Upper bounds of the histogram buckets, in seconds.
const BUCKETS: [f64; 14] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0];

/// Telemetry options.
#[derive(Clone, Debug, PartialEq)]
pub struct Telemetry {
    pub log: LogOptions,
    /// Address of the trace collector, such as `http://collector:4317`. With `https`, a public authority must have signed
    /// its certificate. `None` disables tracing.
    pub otlp_endpoint: Option<String>,
    /// Fraction of traces to record, from 0 to 1. Applies only to traces that start in this service.
    pub sampling: f64,
    pub service_name: String,
    /// Display name of the peer, which distinguishes services of different peers in traces.
    pub peername: String,
}

impl Default for Telemetry {
    fn default() -> Telemetry {
        Telemetry {
            log: LogOptions::default(),
            otlp_endpoint: None,
            sampling: 1.0,
            service_name: "pinfold".to_owned(),
            peername: String::new(),
        }
    }
}

/// Sends the remaining traces when dropped.
#[derive(Debug)]
#[must_use = "traces end when this guard is dropped"]
pub struct TelemetryGuard {
    traces: Option<Traces>,
}

/// The trace exporter.
#[derive(Debug)]
struct Traces {
    provider: SdkTracerProvider,
    /// Runtime of the exporter. It starts before the service's runtime and ends after it.
    runtime: Option<tokio::runtime::Runtime>,
}

impl Drop for TelemetryGuard {
    fn drop(&mut self) {
        if let Some(traces) = &mut self.traces {
            // If the collector is unreachable, this fails and the remaining traces are lost.
            let _ = traces.provider.shutdown_with_timeout(FLUSH_DEADLINE);
            if let Some(runtime) = traces.runtime.take() {
                runtime.shutdown_background();
            }
        }
    }
}

/// Starts logging, tracing and metrics. Must be called only once per process.
pub fn init(service: ServiceKind, options: &Telemetry) -> Result<TelemetryGuard> {
    recorder()?;
    describe(metric_help::TEXTS);
    let traces = match &options.otlp_endpoint {
        Some(endpoint) => Some(export_traces(service, options, endpoint)?),
        None => None,
    };

    // The log level does not affect traces.
    let spans = traces.as_ref().map(|traces| {
        tracing_opentelemetry::layer()
            .with_tracer(traces.provider.tracer(service.name()))
            .with_filter(tracing_subscriber::filter::LevelFilter::INFO)
    });
    tracing_subscriber::registry()
        .with(logs::layer(service, &options.log)?)
        .with(spans)
        .try_init()
        .map_err(|error| Error::internal(format!("start logging: {error}")))?;
    std::panic::set_hook(Box::new(log_panic));
    Ok(TelemetryGuard { traces })
}

/// Writes panics to the log, in the same format as everything else.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let backtrace = Backtrace::capture();
    let backtrace = (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
    let message = panic.payload_as_str().unwrap_or("no message");
    let thread = std::thread::current();
    tracing::error!(
        at = panic.location().map(tracing::field::display),
        thread = thread.name(),
        backtrace,
        "panicked: {message}"
    );
}

fn export_traces(service: ServiceKind, options: &Telemetry, endpoint: &str) -> Result<Traces> {
    let failed = |error: &dyn std::fmt::Display| Error::invalid(format!("tracing: export to {endpoint}: {error}"));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("traces")
        .enable_all()
        .build()
        .map_err(|error| failed(&error))?;
    let entered = runtime.enter();
    let exporter = opentelemetry_otlp::SpanExporter::builder()
        .with_tonic()
        .with_endpoint(endpoint)
        .with_tls_config(ClientTlsConfig::new().trust_anchors(crate::http_client::authorities().roots))
        .with_timeout(EXPORT_DEADLINE)
        .build()
        .map_err(|error| failed(&error))?;
    let resource = Resource::builder()
        .with_service_name(options.service_name.clone())
        .with_attribute(KeyValue::new("pinfold.service", service.name()))
        .with_attribute(KeyValue::new("service.instance.id", options.peername.clone()))
        .build();
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(options.sampling))))
        .with_resource(resource)
        .build();
    drop(entered);
    Ok(Traces { provider, runtime: Some(runtime) })
}

/// Sets the help texts of metrics, given as pairs of name and text.
pub fn describe(texts: &[(&'static str, &'static str)]) {
    for (name, text) in texts {
        // This macro works for all types of metrics.
        metrics::describe_gauge!(*name, *text);
    }
}

/// Aggregates the samples of histograms. Otherwise, they would accumulate until somebody reads the metrics. Never
/// returns.
pub async fn aggregate_histograms() {
    loop {
        tokio::time::sleep(HISTOGRAM_INTERVAL).await;
        if let Ok(recorder) = recorder() {
            recorder.run_upkeep();
        }
    }
}

/// Returns the metrics recorder of this process. The first call installs it.
pub fn recorder() -> Result<&'static PrometheusHandle> {
    static RECORDER: OnceLock<std::result::Result<PrometheusHandle, String>> = OnceLock::new();
    let installed = RECORDER.get_or_init(|| {
        PrometheusBuilder::new()
            .set_buckets(&BUCKETS)
            .and_then(PrometheusBuilder::install_recorder)
            .map_err(|error| error.to_string())
    });
    installed.as_ref().map_err(|error| Error::internal(format!("start metrics: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreachable_collector_delays_neither_start_nor_shutdown() {
        let options = Telemetry { otlp_endpoint: Some("http://127.0.0.1:1".into()), ..Telemetry::default() };
        let guard = init(ServiceKind::Monitor, &options).unwrap();
        tracing::info_span!("lost").in_scope(|| tracing::info!("not collected"));
        let started = std::time::Instant::now();
        drop(guard);
        assert!(started.elapsed() < FLUSH_DEADLINE * 10);
    }

    #[test]
    fn dropping_the_guard_sends_the_remaining_spans() {
        use opentelemetry::trace::Tracer as _;
        use std::io::Read as _;
        // The beginnings of HTTP/2 and of a TLS handshake.
        for (scheme, expected) in [("http", b"PRI"), ("https", b"\x16\x03\x01")] {
            let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let endpoint = format!("{scheme}://{}", collector.local_addr().unwrap());
            let heard = std::thread::spawn(move || {
                let mut start = [0; 3];
                collector.accept().unwrap().0.read_exact(&mut start).unwrap();
                start
            });
            let traces = export_traces(ServiceKind::Monitor, &Telemetry::default(), &endpoint).unwrap();
            traces.provider.tracer("test").in_span("kept", |_| ());
            drop(TelemetryGuard { traces: Some(traces) });
            assert_eq!(&heard.join().unwrap(), expected, "{scheme}");
        }
    }
}
