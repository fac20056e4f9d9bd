//! Tests the traces that the services send to an OpenTelemetry collector.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use ctl::local::cluster::Ipfs;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::Span;
use pinfold_test_http::Request;
use pinfold_test_support::wait::{eventually, progress};
use pinfold_tests::cluster::TestCluster;
use pinfold_tests::content;
use prost::Message as _;
use serde_json::json;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Response, Status};

/// A span and its origin.
#[derive(Clone, Debug)]
struct Received {
    peer: String,
    service: String,
    span: Span,
}

/// A simulated collector that keeps all received spans.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Received>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: tonic::Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for group in request.into_inner().resource_spans {
            let resource = group.resource.unwrap_or_default().attributes;
            let spans = group.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.0.lock().unwrap().extend(spans.map(|span| Received {
                peer: attribute(&resource, "service.instance.id"),
                service: attribute(&resource, "pinfold.service"),
                span,
            }));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn attribute(attributes: &[KeyValue], name: &str) -> String {
    let value = attributes.iter().find(|attribute| attribute.key == name).and_then(|found| found.value.clone());
    match value.and_then(|value| value.value) {
        Some(any_value::Value::StringValue(text)) => text,
        other => format!("{other:?}"),
    }
}

impl Collector {
    async fn start() -> (Collector, SocketAddr) {
        let collector = Collector::default();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let service = TraceServiceServer::new(collector.clone());
        let serving = tonic::transport::Server::builder()
            .add_service(service)
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(serving);
        (collector, address)
    }

    fn trace(&self, id: &[u8]) -> Vec<Received> {
        self.0.lock().unwrap().iter().filter(|received| received.span.trace_id == id).cloned().collect()
    }
}

/// Returns the span of a request that a service of a peer has served.
fn span_of(spans: &[Received], peer: usize, service: &str, method: &str) -> Option<Span> {
    let is_wanted = |received: &&Received| {
        let name = attribute(&received.span.attributes, "method");
        received.peer == format!("peer{peer}") && received.service == service && name == method
    };
    spans.iter().find(is_wanted).map(|received| received.span.clone())
}

/// A single trace must cover the whole path of a pin: the peer that receives the request, the leader, the Raft log, and
/// the attempts of the IPFS nodes.
#[tokio::test(flavor = "multi_thread")]
async fn one_trace_follows_a_pin_from_the_request_to_the_ipfs_nodes() {
    let (collector, address) = Collector::start().await;
    let settings = vec![
        ("observations.tracing.enable_tracing", json!(true)),
        ("observations.tracing.otlp_endpoint", json!(format!("http://{address}"))),
        ("observations.tracing.sampling_prob", json!(1.0)),
    ];
    let cluster = TestCluster::start_with(3, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
    let mut attempt: u8 = 0;
    let (cid, request, own, forwarded, pins) = loop {
        attempt += 1;
        let leader = cluster.leader(&[0, 1, 2]).await;
        let follower = (leader + 1) % 3;
        let cid = content::identity_cid(&format!("traced {attempt}")).to_string();
        // The client sends the ID of its own trace, and the peers must use the same ID.
        let parent = format!("00-{}-0101010101010101-01", format!("{attempt:02x}").repeat(16));
        let request = Request::new("POST", &format!("/pins/{cid}")).header("traceparent", &parent);
        assert_eq!(request.send(&cluster.peer(follower).api).await.unwrap().status, 200);

        // The spans arrive at different times, because each service sends its own.
        let spans = eventually("the spans of all services and both copies", || async {
            let trace = collector.trace(&[attempt; 16]);
            let request = span_of(&trace, follower, "api-gateway", "POST")?;
            let own = span_of(&trace, follower, "consensus-svc", "/pinfold.consensus.v1.Pins/Pin")?;
            let forwarded = span_of(&trace, leader, "consensus-svc", "/pinfold.consensus.v1.Forward/PinMany");
            let pins: Vec<Received> = trace.into_iter().filter(|received| received.span.name == "pin").collect();
            let is_complete =
                progress(pins.len()) == 2 && (forwarded.is_some() || cluster.leader(&[0, 1, 2]).await != leader);
            is_complete.then_some((request, own, forwarded, pins))
        })
        .await;
        // On a busy machine, the leader can change before it receives the request. Try again in this case.
        if let (request, own, Some(forwarded), pins) = spans {
            break (cid, request, own, forwarded, pins);
        }
    };
    assert_eq!(request.parent_span_id, [1; 8]);
    assert_eq!((&own.parent_span_id, &forwarded.parent_span_id), (&request.span_id, &own.span_id));
    for pin in pins {
        assert_eq!((pin.service.as_str(), &pin.span.parent_span_id), ("ipfs-connector", &own.span_id));
        assert_eq!(attribute(&pin.span.attributes, "cid"), cid);
        assert_eq!(attribute(&pin.span.attributes, "outcome"), "Pinned");
    }
}

/// A collector that rejects all spans.
struct Rejecting;

fn rejection() -> ExportTraceServiceResponse {
    let partial = ExportTracePartialSuccess { rejected_spans: 7, error_message: "the quota is used up".to_owned() };
    ExportTraceServiceResponse { partial_success: Some(partial) }
}

#[tonic::async_trait]
impl TraceService for Rejecting {
    async fn export(
        &self,
        _: tonic::Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        Ok(Response::new(rejection()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_says_that_a_collector_has_rejected_spans() {
    let over_http = async |_: axum::body::Bytes| rejection().encode_to_vec();
    let both = tonic::service::Routes::new(TraceServiceServer::new(Rejecting)).into_axum_router();
    let both = both.route("/v1/traces", axum::routing::post(over_http));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, both).await });

    for (protocol, path) in [("grpc", ""), ("http/protobuf", "/v1/traces")] {
        let settings = vec![
            ("observations.tracing.enable_tracing", json!(true)),
            ("observations.tracing.otlp_endpoint", json!(format!("http://{address}{path}"))),
            ("observations.tracing.otlp_protocol", json!(protocol)),
            ("observations.tracing.sampling_prob", json!(1.0)),
        ];
        let cluster = TestCluster::start_with(1, Ipfs::Embedded { gateways: Vec::new() }, settings).await;
        Request::new("GET", "/pins").send(&cluster.peer(0).api).await.unwrap();
        let log = || std::fs::read_to_string(cluster.peer(0).folder.join("logs/api-gateway.log")).unwrap();
        eventually(protocol, || async { log().contains("the quota is used up") }).await;
        assert_eq!(log().matches("opentelemetry").count(), 1, "{}", log());
    }
}
