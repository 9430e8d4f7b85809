//! Exports OpenTelemetry spans of gRPC calls over OTLP. (etcd: `--enable-distributed-tracing`)

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::middleware::{self, Next};
use axum::response::Response;
use http_body_util::BodyExt as _;
use opentelemetry::KeyValue;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{Span as _, SpanKind, Status as SpanStatus, Tracer as _, TracerProvider as _};
use opentelemetry_otlp::{self as otlp, SpanExporter, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{self, Sampler, SdkTracer, SdkTracerProvider, Span, SpanData};
use quorate_tls::Connector;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

/// The collector and sampling settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The collector: `host:port`, `dns:///host:port` or `unix:path`.
    pub address: String,
    /// The name of the service in every span.
    pub service_name: String,
    /// The service instance ID. It may be empty.
    pub instance_id: String,
    /// The number of calls per million that are sampled. If the client sends a sampling decision, that decision
    /// applies.
    pub sampling_rate: u32,
}

/// Exports a span for each sampled call.
#[derive(Clone)]
pub struct Spans(SdkTracerProvider);

impl Spans {
    /// Creates an exporter, which connects when it first has a span to send. Call this within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the collector's address is invalid.
    pub fn new(options: &Options) -> Result<Self, String> {
        let invalid =
            |error: &dyn std::error::Error| format!("--distributed-tracing-address={}: {error}", options.address);
        let (authority, connector) = match options.address.strip_prefix("unix:") {
            Some(path) => ("localhost", Connector::plain().to_socket(path.strip_prefix("//").unwrap_or(path))),
            None => (options.address.strip_prefix("dns:///").unwrap_or(&options.address), Connector::plain()),
        };
        let endpoint = Endpoint::from_shared(format!("http://{authority}")).map_err(|error| invalid(&error))?;
        let channel = endpoint.timeout(export_timeout()).connect_with_connector_lazy(connector);
        let exporter =
            SpanExporter::builder().with_tonic().with_channel(channel).build().map_err(|error| invalid(&error))?;
        let mut resource = Resource::builder_empty()
            .with_detector(Box::new(EnvResourceDetector::new()))
            .with_service_name(options.service_name.clone());
        if !options.instance_id.is_empty() {
            resource = resource.with_attribute(KeyValue::new("service.instance.id", options.instance_id.clone()));
        }
        let sampler = match options.sampling_rate {
            0 => Sampler::AlwaysOff,
            rate => Sampler::TraceIdRatioBased(f64::from(rate) / 1e6),
        };
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(Logged { exporter, is_failing: AtomicBool::new(false) })
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(sampler)))
            .build();
        Ok(Self(provider))
    }

    /// Wraps `routes` to create a span for each call.
    pub fn trace(&self, routes: Router) -> Router {
        let tracer = self.0.tracer("quorate");
        routes.layer(middleware::from_fn(move |request: Request, next: Next| {
            let span = start(&tracer, &request);
            async move { until_end(next.run(request).await, span) }
        }))
    }

    /// Flushes the remaining spans, waiting at most 500 ms for the collector.
    pub async fn stop(self) {
        const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
        // The shutdown blocks on the exporter's thread.
        let _ = tokio::task::spawn_blocking(move || self.0.shutdown_with_timeout(FLUSH_TIMEOUT)).await;
    }
}

/// An exporter that logs the first of consecutive failures.
#[derive(Debug)]
struct Logged {
    exporter: SpanExporter,
    is_failing: AtomicBool,
}

impl trace::SpanExporter for Logged {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.exporter.export(batch).await;
        if let (false, Err(error)) = (self.is_failing.swap(result.is_err(), Ordering::Relaxed), &result) {
            tracing::warn!(error = error.to_string(), "cannot export spans to --distributed-tracing-address");
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

/// Returns the time limit of one export. The exporter applies OpenTelemetry's variables only to its own channels.
fn export_timeout() -> Duration {
    let milliseconds = |name| std::env::var(name).ok()?.parse().ok();
    let chosen = milliseconds(otlp::OTEL_EXPORTER_OTLP_TRACES_TIMEOUT)
        .or_else(|| milliseconds(otlp::OTEL_EXPORTER_OTLP_TIMEOUT));
    chosen.map_or(otlp::OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, Duration::from_millis)
}

/// Starts the span of a call, continuing the client's trace if there is one. (W3C: `traceparent`)
fn start(tracer: &SdkTracer, request: &Request) -> Span {
    let client = TraceContextPropagator::new().extract(&Headers(request.headers()));
    let method = request.uri().path().trim_start_matches('/').to_owned();
    let attributes = [KeyValue::new("rpc.system.name", "grpc"), KeyValue::new("rpc.method", method.clone())];
    let span = tracer.span_builder(method).with_kind(SpanKind::Server).with_attributes(attributes);
    tracer.build_with_context(span, &client)
}

/// Ends `span` when the call finishes or is cancelled.
fn until_end(response: Response, span: Span) -> Response {
    let mut call = Call { span, status: Status::cancelled("") };
    // A call that fails before its first reply has its status in the headers.
    if let Some(status) = Status::from_header_map(response.headers()) {
        call.set_status(status);
        return response;
    }
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map) {
                call.set_status(status);
            }
            frame
        }))
    })
}

/// A call and its span. If it is dropped before its status is known, the call counts as cancelled.
struct Call {
    span: Span,
    status: Status,
}

impl Call {
    fn set_status(&mut self, status: Status) {
        self.status = status;
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let (code, is_error) = code(self.status.code());
        self.span.set_attribute(KeyValue::new("rpc.response.status_code", code));
        if is_error {
            self.span.set_status(SpanStatus::error(self.status.message().to_owned()));
        }
        self.span.end();
    }
}

/// A code's name, and whether it is the server's fault. (OpenTelemetry: semantic conventions for gRPC)
fn code(code: Code) -> (&'static str, bool) {
    match code {
        Code::Ok => ("OK", false),
        Code::Cancelled => ("CANCELLED", false),
        Code::Unknown => ("UNKNOWN", true),
        Code::InvalidArgument => ("INVALID_ARGUMENT", false),
        Code::DeadlineExceeded => ("DEADLINE_EXCEEDED", true),
        Code::NotFound => ("NOT_FOUND", false),
        Code::AlreadyExists => ("ALREADY_EXISTS", false),
        Code::PermissionDenied => ("PERMISSION_DENIED", false),
        Code::ResourceExhausted => ("RESOURCE_EXHAUSTED", false),
        Code::FailedPrecondition => ("FAILED_PRECONDITION", false),
        Code::Aborted => ("ABORTED", false),
        Code::OutOfRange => ("OUT_OF_RANGE", false),
        Code::Unimplemented => ("UNIMPLEMENTED", true),
        Code::Internal => ("INTERNAL", true),
        Code::Unavailable => ("UNAVAILABLE", true),
        Code::DataLoss => ("DATA_LOSS", true),
        Code::Unauthenticated => ("UNAUTHENTICATED", false),
    }
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(axum::http::HeaderName::as_str).collect()
    }
}
