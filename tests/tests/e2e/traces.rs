//! Traces of real programs, received by a collector in the test: one trace covers goatctl, the commit and the start of
//! the task.

use std::sync::{Arc, Mutex, PoisonError};

use goat_tests::cluster::{Cluster, text, until, wait_for};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, async_trait};

/// The parts of a span that the test checks.
#[derive(Debug, Clone)]
struct Span {
    program: String,
    name: String,
    trace: Vec<u8>,
    id: Vec<u8>,
    parent: Vec<u8>,
}

#[derive(Debug, Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

impl Collector {
    fn spans(&self) -> Vec<Span> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let mut spans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for resource_spans in request.into_inner().resource_spans {
            let attributes = resource_spans.resource.map(|resource| resource.attributes).unwrap_or_default();
            let program = attributes.into_iter().find(|attribute| attribute.key == "service.name");
            let program = program.and_then(|attribute| attribute.value).map(|value| format!("{value:?}"));
            for span in resource_spans.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                spans.push(Span {
                    program: program.clone().unwrap_or_default(),
                    name: span.name,
                    trace: span.trace_id,
                    id: span.span_id,
                    parent: span.parent_span_id,
                });
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// Names of the spans from the start of the task up to the command that caused it.
const EXPECTED_ANCESTRY: [&str; 8] = [
    "start",
    "task",
    "assign",
    "commit",
    "/goat.v1.Raft/Propose",
    "propose",
    "/goat.v1.Control/CreateService",
    "goatctl service create",
];

/// Returns the names of the span and its ancestors, up to the root of the trace.
fn ancestry(spans: &[Span], from: &Span) -> Vec<String> {
    let parent = |span: &&Span| spans.iter().find(|other| other.trace == span.trace && other.id == span.parent);
    std::iter::successors(Some(from), parent).map(|span| span.name.clone()).collect()
}

#[test]
fn a_trace_leads_from_goatctl_through_commit_to_the_start_of_the_task() {
    let runtime = tokio::runtime::Runtime::new().expect("threads can be started");
    let collector = Collector::default();
    let listener = {
        let _inside = runtime.enter();
        TcpIncoming::bind("127.0.0.1:0".parse().expect("an address")).expect("a port is free")
    };
    let endpoint = format!("http://{}", listener.local_addr().expect("it is bound"));
    let server = tonic::transport::Server::builder().add_service(TraceServiceServer::new(collector.clone()));
    let server = runtime.spawn(server.serve_with_incoming(listener));
    let cluster = Cluster::up_with(3, 1, &format!("--runtime process --otlp-endpoint {endpoint}"));
    // A follower receives the request and forwards it to the leader.
    let leader = cluster.leader();
    let follower = cluster.list("manager ls").into_iter().find(|manager| manager["name"] != leader);
    let follower = text(&follower.expect("there are two followers")["address"]);
    let create = "service create --name traced --driver process --on-disconnect keep /bin/sleep 1000";
    cluster.run_at(&follower, &format!("--otlp-endpoint {endpoint} {create}")).ok();

    let find_start = || collector.spans().into_iter().find(|span| span.name == "start");
    let start = wait_for("the span of the worker arrives", find_start);
    until("the other spans arrive", || ancestry(&collector.spans(), &start) == EXPECTED_ANCESTRY);
    let spans = collector.spans();
    for program in ["goatctl", "goat-manager", "goat-worker"] {
        assert!(spans.iter().any(|span| span.program.contains(program)), "{program} in {spans:?}");
    }
    let traces: std::collections::BTreeSet<_> = spans.iter().map(|span| &span.trace).collect();
    assert_eq!(traces.len(), 1, "only the requested command must be traced: {spans:#?}");

    // Commands succeed without the collector.
    server.abort();
    cluster.ok(&format!("--otlp-endpoint {endpoint} service rm traced"));
}
