//! Telemetry of a service: its log, traces over OTLP, and metrics for Prometheus. If the trace collector is unreachable,
//! traces are lost, but the service is not affected.

pub mod export;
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
use opentelemetry::trace::TracerProvider as _;
use tracing_subscriber::Layer as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::security::tls::ServiceKind;
use crate::{Error, Result};
use export::{Export, Traces};
use logs::LogOptions;

/// Interval at which the samples of histograms are aggregated.
const HISTOGRAM_INTERVAL: Duration = Duration::from_secs(5);
/// Upper bounds of the histogram buckets, in seconds.
const BUCKETS: [f64; 14] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 60.0];

/// Telemetry options.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Telemetry {
    pub log: LogOptions,
    /// `None` disables tracing.
    pub traces: Option<Export>,
}

/// Sends the remaining traces when dropped.
#[derive(Debug)]
#[must_use = "traces end when this guard is dropped"]
pub struct TelemetryGuard {
    _traces: Option<Traces>,
}

/// Starts logging, tracing and metrics. Must be called only once per process.
pub fn init(service: ServiceKind, options: &Telemetry) -> Result<TelemetryGuard> {
    recorder()?;
    describe(metric_help::TEXTS);
    let traces = options.traces.as_ref().map(|export| Traces::start(service, export));
    // The log level does not affect traces.
    let spans = traces.as_ref().and_then(|traces| traces.as_ref().ok()).map(|traces| {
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
    // A variable that is meant for other programs must not keep a peer from starting.
    let traces = traces.and_then(|started| started.inspect_err(|error| tracing::warn!("{error}")).ok());
    Ok(TelemetryGuard { _traces: traces })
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
        let export = Export {
            endpoint: "http://127.0.0.1:1".into(),
            protocol: export::Protocol::Grpc,
            sampling: Some(1.0),
            service_name: None,
            peername: String::new(),
        };
        let options = Telemetry { traces: Some(export), ..Telemetry::default() };
        let guard = init(ServiceKind::Monitor, &options).unwrap();
        tracing::info_span!("lost").in_scope(|| tracing::info!("not collected"));
        let started = std::time::Instant::now();
        drop(guard);
        assert!(started.elapsed() < export::FLUSH_DEADLINE * 10);
    }
}
