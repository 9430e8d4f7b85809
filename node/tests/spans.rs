//! Tests the tracing spans that a collector receives.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use quorate_api::etcdserverpb as pb;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

use crate::calls::put;
use crate::process::{cluster, free_port, run, wait_for};

/// Keeps what it gets.
struct Collector(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.send(request.into_inner()).unwrap();
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// Attributes with text values.
fn texts(attributes: &[KeyValue]) -> BTreeMap<&str, &str> {
    fn text(attribute: &KeyValue) -> Option<(&str, &str)> {
        match &attribute.value.as_ref()?.value {
            Some(any_value::Value::StringValue(text)) => Some((&attribute.key, text)),
            _ => None,
        }
    }
    attributes.iter().filter_map(text).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_has_a_span_that_continues_its_clients_trace() {
    let (port, folder) = (free_port(), tempfile::tempdir().unwrap());
    let (sender, mut exports) = mpsc::unbounded_channel();
    let collector = tonic::transport::Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(collector.serve(([127, 0, 0, 1], port).into()));

    let mut node = cluster(folder.path(), 1).remove(0);
    // Without a rate, only calls whose clients trace them have spans.
    let address = format!("dns:///127.0.0.1:{port}");
    node.add_flags(&["--enable-distributed-tracing", "--distributed-tracing-address", &address]);
    node.add_flags(&["--distributed-tracing-service-name", "store", "--distributed-tracing-instance-id", "one"]);
    node.start_and_wait();
    let mut kv = node.kv().await;
    kv.put(put("k", "")).await.unwrap();
    let (trace, parent) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
    let mut get = Request::new(pb::RangeRequest { key: "k".into(), revision: 99, ..Default::default() });
    get.metadata_mut().insert("traceparent", format!("00-{trace}-{parent}-01").parse().unwrap());
    kv.range(get).await.unwrap_err();
    // It sends what is left before it ends.
    tokio::task::spawn_blocking(move || node.terminate()).await.unwrap();

    let resource = exports.recv().await.unwrap().resource_spans.remove(0);
    let names = resource.resource.unwrap().attributes;
    assert_eq!(texts(&names), [("service.instance.id", "one"), ("service.name", "store")].into());
    let [span] = &resource.scope_spans[0].spans[..] else { panic!("{:?}", resource.scope_spans) };
    assert_eq!((hex::encode(&span.trace_id), hex::encode(&span.parent_span_id)), (trace.to_owned(), parent.to_owned()));
    assert_eq!(span.name, "etcdserverpb.KV/Range");
    assert_eq!(texts(&span.attributes)["rpc.response.status_code"], "OUT_OF_RANGE");
    assert!(span.end_time_unix_nano > span.start_time_unix_nano);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collector_may_have_a_unix_socket_and_its_absence_is_logged() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("collector.sock");
    let mut node = cluster(folder.path(), 1).remove(0);
    node.add_flags(&["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000000"]);
    node.flag("--distributed-tracing-address", &format!("unix://{}", socket.display()));
    node.start_with_variables(&[("OTEL_RESOURCE_ATTRIBUTES", "zone=a"), ("OTEL_BSP_SCHEDULE_DELAY", "50")]);
    node.wait_ready(1);
    let (mut kv, put) = (node.kv().await, pb::PutRequest { key: "k".into(), ..Default::default() });
    kv.put(put.clone()).await.unwrap();
    node.wait_log("cannot export spans");

    let (sender, mut exports) = mpsc::unbounded_channel();
    let collector = tonic::transport::Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    let incoming = futures_util::stream::unfold(tokio::net::UnixListener::bind(socket).unwrap(), async |listener| {
        Some((listener.accept().await.map(|(stream, _)| stream), listener))
    });
    tokio::spawn(collector.serve_with_incoming(incoming));
    wait_for("an export", &node, async || kv.put(put.clone()).await.is_ok() && !exports.is_empty()).await;
    let resource = exports.recv().await.unwrap().resource_spans.remove(0).resource.unwrap();
    assert_eq!(texts(&resource.attributes)["zone"], "a");
}

#[test]
fn a_rate_that_is_none_is_refused() {
    let (code, _, stderr) =
        run(&["--enable-distributed-tracing", "--distributed-tracing-sampling-rate", "1000001"], &[]);
    assert_eq!(code, 1);
    assert!(stderr.contains("--distributed-tracing-sampling-rate=1000001 is not between 0 and 1000000"), "{stderr}");
}
