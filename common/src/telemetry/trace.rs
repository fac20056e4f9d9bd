//! Distributed tracing: gRPC requests and the log entries of pins carry the W3C trace context.

use std::task::{Context, Poll};

use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator as _};
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tonic::metadata::{MetadataKey, MetadataMap};
use tower::{Layer, Service};
use tracing::Instrument as _;
use tracing::instrument::Instrumented;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// Creates a request that carries the trace context of the current span: `client.pin(traced(PinCall { .. }))`.
pub fn traced<T>(message: T) -> tonic::Request<T> {
    in_context(message, &tracing::Span::current().context())
}

fn in_context<T>(message: T, context: &opentelemetry::Context) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    TraceContextPropagator::new().inject_context(context, &mut MetadataInjector(request.metadata_mut()));
    request
}

/// Links background work, such as the download of a pin, to the span that requested it.
/// Empty if the trace is not recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cause(Option<(TraceId, SpanId)>);

impl Cause {
    pub fn current_span() -> Cause {
        let context = tracing::Span::current().context();
        let span = context.span().span_context().clone();
        Cause(span.is_sampled().then(|| (span.trace_id(), span.span_id())))
    }

    /// Encodes the IDs of the trace and the span. Empty if there is none.
    pub fn to_bytes(self) -> Vec<u8> {
        self.0.map(|(trace, span)| [&trace.to_bytes()[..], &span.to_bytes()].concat()).unwrap_or_default()
    }

    /// Decodes the result of [`Cause::to_bytes`]. Ignores invalid bytes, because a missing trace does not justify an
    /// error.
    pub fn from_bytes(bytes: &[u8]) -> Cause {
        let Some((trace, span)) = bytes.split_first_chunk() else { return Cause(None) };
        let span = span.try_into().ok();
        Cause(span.map(|span| (TraceId::from_bytes(*trace), SpanId::from_bytes(span))))
    }

    pub fn is_known(self) -> bool {
        self.0.is_some()
    }

    /// Makes `span` a child of the cause, in the same trace.
    pub fn continue_in(self, span: &tracing::Span) {
        // Setting the parent fails only if tracing is disabled.
        let _ = span.set_parent(self.context());
    }

    /// Creates a request that continues the trace of this cause.
    pub fn traced<T>(self, message: T) -> tonic::Request<T> {
        in_context(message, &self.context())
    }

    fn context(self) -> opentelemetry::Context {
        let context = opentelemetry::Context::new();
        let Some((trace, span)) = self.0 else { return context };
        let is_remote = true;
        context.with_remote_span_context(SpanContext::new(
            trace,
            span,
            TraceFlags::SAMPLED,
            is_remote,
            TraceState::default(),
        ))
    }
}

struct MetadataInjector<'a>(&'a mut MetadataMap);

impl Injector for MetadataInjector<'_> {
    fn set(&mut self, key: &str, value: String) {
        if let (Ok(key), Ok(value)) = (MetadataKey::from_bytes(key.as_bytes()), value.parse()) {
            self.0.insert(key, value);
        }
    }
}

struct HeaderExtractor<'a>(&'a http::HeaderMap);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).and_then(|value| value.to_str().ok())
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// Makes `span` a part of the caller's trace, if the headers of the request name one.
pub fn continue_caller(span: &tracing::Span, headers: &http::HeaderMap) {
    let context = TraceContextPropagator::new().extract(&HeaderExtractor(headers));
    if context.span().span_context().is_valid() {
        // Setting the parent fails only if tracing is disabled.
        let _ = span.set_parent(context);
    }
}

/// Adds the status of a response to the span of its request.
pub fn record_status(span: &tracing::Span, status: http::StatusCode) {
    span.set_attribute("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() {
        span.set_status(opentelemetry::trace::Status::error(""));
    }
}

/// Runs each request in a span of its own, as a child of the caller's span.
#[derive(Clone, Copy, Debug, Default)]
pub struct TraceLayer;

impl<S> Layer<S> for TraceLayer {
    type Service = TraceService<S>;

    fn layer(&self, inner: S) -> TraceService<S> {
        TraceService(inner)
    }
}

#[derive(Clone, Debug)]
pub struct TraceService<S>(S);

impl<S, B> Service<http::Request<B>> for TraceService<S>
where
    S: Service<http::Request<B>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Instrumented<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let span = tracing::info_span!("grpc", method = request.uri().path());
        continue_caller(&span, request.headers());
        let entered = span.enter();
        let future = self.0.call(request);
        drop(entered);
        future.instrument(span)
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::TracerProvider as _;
    use opentelemetry_sdk::trace::SdkTracerProvider;
    use tower::ServiceExt as _;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    fn current_trace() -> String {
        tracing::Span::current().context().span().span_context().trace_id().to_string()
    }

    #[test]
    fn a_request_is_handled_in_the_trace_of_its_caller() {
        assert!(traced(()).metadata().get("traceparent").is_none());
        let tracer = SdkTracerProvider::builder().build().tracer("test");
        let subscriber = tracing_subscriber::registry().with(tracing_opentelemetry::layer().with_tracer(tracer));
        tracing::subscriber::with_default(subscriber, || {
            let (sent, trace) = tracing::info_span!("sender").in_scope(|| (traced(()), current_trace()));
            let mut request = http::Request::new(());
            *request.headers_mut() = sent.into_parts().0.into_headers();
            let handler =
                tower::service_fn(|_: http::Request<()>| async { Ok::<_, std::convert::Infallible>(current_trace()) });
            let seen = futures::executor::block_on(TraceLayer.layer(handler).oneshot(request)).unwrap();
            assert_eq!(seen, trace);
            assert_ne!(seen, "0".repeat(32));
        });
    }

    #[test]
    fn work_continues_the_trace_of_its_cause() {
        assert_eq!(Cause::current_span(), Cause::default());
        let tracer = SdkTracerProvider::builder().build().tracer("test");
        let subscriber = tracing_subscriber::registry().with(tracing_opentelemetry::layer().with_tracer(tracer));
        tracing::subscriber::with_default(subscriber, || {
            let (stored, trace) =
                tracing::info_span!("request").in_scope(|| (Cause::current_span().to_bytes(), current_trace()));
            let span = tracing::info_span!("work");
            Cause::from_bytes(&stored).continue_in(&span);
            assert_eq!(span.in_scope(current_trace), trace);
            let header = Cause::from_bytes(&stored).traced(()).metadata().get("traceparent").cloned().unwrap();
            assert_eq!(header.to_str().unwrap().split('-').nth(1), Some(trace.as_str()));
        });
        for damaged in [&[][..], &[1; 23], &[1; 25]] {
            assert_eq!(Cause::from_bytes(damaged), Cause::default());
        }
    }
}
