//! The gRPC API on the client port. It connects tonic to the request handlers in `quorate_member::service`.

mod admission;
mod any_call;
mod archive;
mod awaited;
mod caller;
mod calls;
mod catch_up;
mod concurrency;
mod describe;
pub mod exchange;
mod flags;
mod format;
mod health;
mod measured;
mod memory;
mod message;
pub(crate) mod metering;
mod pieces;
mod recording;
mod reflection;
mod resources;
mod status;
mod stream;
mod stream_metrics;
mod timed;
mod traffic;
mod unary;
mod watch;

use std::convert::Infallible;
use std::sync::{Arc, Weak};

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use prometheus::IntGauge;
use quorate_member::applier::Published;
use quorate_member::rpc::Rpc;
use quorate_member::service::{MemberStatus, ServerState, Settings};
use quorate_member::status::{Code, Status};
use quorate_storage::fjall::FjallSnapshot;
use tonic::codec::{Codec, CompressionEncoding};
use tonic::server::{Grpc, NamedService};
use tower_service::Service;

pub(crate) use self::admission::holding;
pub(crate) use self::any_call::decode;
pub(crate) use self::awaited::DataLoss;
pub use self::caller::Caller;
pub(crate) use self::caller::ViaGateway;
pub use self::catch_up::CatchUp;
pub(crate) use self::format::{Format, WHOLE_JSON_BYTES_MAX, charged};
pub use self::measured::METHODS;
use self::measured::method_index;
pub(crate) use self::memory::MemoryUse;
pub use self::message::Reply;
pub(crate) use self::recording::Recording;
pub(crate) use self::resources::{Prepaid, Resources};
pub(crate) use self::status::transport_error;
pub use self::timed::SlowRequests;
use crate::archive::Orders;
use crate::auth::Authenticator;
use crate::auth::v2::Passwords;
use crate::flag_list::FlagList;
use crate::listener::not_found;
use crate::migration::Migration;
use crate::runtime::Member;
use crate::telemetry::activity::Activity;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::spans::Spans;

/// The state shared by all request handlers.
pub struct Server {
    /// The running member.
    pub member: Member,
    /// Settings that are fixed at startup.
    pub settings: Settings,
    /// The member's Prometheus metrics.
    pub metrics: Arc<Metrics>,
    /// Hashes passwords, and issues and verifies tokens.
    pub authenticator: Authenticator,
    /// Logs requests that take too long.
    pub slow: SlowRequests,
    /// Exports a span for each call. `None` if tracing is disabled.
    pub spans: Option<Spans>,
    /// Delays or rejects calls while the member starts or stops.
    pub catch_up: Arc<CatchUp>,
    pub(crate) flags: FlagList,
    pub(crate) resources: Resources,
    pub(crate) memory: Arc<MemoryUse>,
    pub(crate) migration: Arc<Migration>,
    pub(crate) activity: Arc<Activity>,
    /// `None` without `--archive`.
    pub(crate) archive_orders: Option<Orders>,
    pub(crate) v2_passwords: Passwords,
    /// The current obstacles to writes, for the Status call and for health checks.
    pub(crate) obstacles: tokio::sync::watch::Sender<Obstacles>,
    /// The voters that have lost their data. It is empty while there is a leader.
    pub(crate) data_loss: tokio::sync::watch::Sender<DataLoss>,
    /// The server itself, for work on other threads.
    pub(crate) this: Weak<Self>,
}

/// The reasons why writes fail although there is a leader and no alarm.
#[derive(Debug, Default)]
pub(crate) struct Obstacles {
    pub(crate) is_commit_stalled: bool,
    pub(crate) refuses_puts: bool,
    /// Describes this member's own lack of room.
    pub(crate) shortage: Option<String>,
}

impl Obstacles {
    /// Describes the effects, and then their cause. `quoratectl` recognizes the beginning of each text.
    pub(crate) fn errors(&self) -> impl Iterator<Item = String> {
        let effects = [
            self.is_commit_stalled.then_some("writes do not commit, because too few voters store new entries"),
            self.refuses_puts.then_some("puts are refused, because no quorum of reachable voters has room"),
        ];
        effects.into_iter().flatten().map(str::to_owned).chain(self.shortage.clone())
    }
}

/// A consistent view of the member's state at one point in time.
pub struct StateSnapshot<'a> {
    settings: &'a Settings,
    status: MemberStatus,
    published: Arc<Published<FjallSnapshot>>,
}

impl StateSnapshot<'_> {
    /// Returns the state that handlers use to validate requests and build replies.
    #[must_use]
    pub fn state(&self) -> ServerState<'_> {
        ServerState::new(self.settings, &self.status, &self.published)
    }
}

/// Creates a codec wrapper that accepts messages of up to `bytes_max` bytes. Replies use gzip if the request does.
pub(crate) fn messages<C: Codec>(codec: C, bytes_max: usize, headers: &HeaderMap) -> Grpc<C> {
    let grpc = Grpc::new(codec).max_decoding_message_size(bytes_max).accept_compressed(CompressionEncoding::Gzip);
    match headers.get("grpc-encoding") {
        Some(encoding) if encoding == "gzip" => grpc.send_compressed(CompressionEncoding::Gzip),
        _ => grpc,
    }
}

/// Returns a router for all gRPC methods.
pub fn router(server: Arc<Server>) -> Router {
    let others = stream_metrics::measured(admission::admitted(other_routes(&server), &server), &server.metrics);
    let reflection = metering::charge_replies(reflection::routes(Router::new()), &server.resources);
    let others = metering::charge_requests(others.merge(reflection), &server.resources, server.message_bytes_max());
    let router = unary::routes(&server).merge(others).fallback(unknown);
    match &server.spans {
        Some(spans) => spans.trace(router),
        None => router,
    }
}

/// Returns the routes of the streaming methods and of the lock, election, traffic, flags, archive and health services.
fn other_routes(server: &Arc<Server>) -> Router {
    let mut router = concurrency::routes(Router::new(), server);
    router = traffic::routes(router, server);
    router = flags::routes(router, server);
    router = archive::routes(router, server);
    router = metering::charge_replies(router, &server.resources);
    // The remaining handlers charge their own replies, or send only a few bytes.
    router = stream::routes(router, server);
    router = watch::route(router, server);
    health::routes(router, server)
}

/// Adds a route for each method of a service that tonic has generated.
fn add_service<T>(router: Router, service: &T) -> Router
where
    T: Service<Request, Response: IntoResponse, Error = Infallible, Future: Send>,
    T: NamedService + Clone + Send + Sync + 'static,
{
    let methods = Rpc::ALL.iter().filter(|rpc| rpc.service() == T::NAME);
    let service = tower::util::MapRequest::new(service.clone(), crate::timeouts::limit_silence);
    methods.fold(router, |router, rpc| router.route_service(rpc.path(), service.clone()))
}

impl Server {
    /// Returns the most recently published state of the member.
    #[must_use]
    pub fn snapshot(&self) -> StateSnapshot<'_> {
        StateSnapshot { settings: &self.settings, status: self.member.status(), published: self.member.published() }
    }

    pub(crate) fn message_bytes_max(&self) -> usize {
        usize::try_from(self.settings.limits.message_bytes_max()).unwrap_or(usize::MAX)
    }
}

/// Increments a gauge, and decrements it when dropped.
struct GaugeGuard<'a>(&'a IntGauge);

impl<'a> GaugeGuard<'a> {
    fn new(gauge: &'a IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

/// Returns whether a request has the content type of gRPC.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Responds to an unknown path with a gRPC status or an HTTP 404, depending on the request's content type.
pub(crate) async fn unknown(request: Request) -> Response {
    if !is_grpc(request.headers()) {
        return not_found(request).await;
    }
    let path = request.uri().path().trim_start_matches('/');
    let (service, method) = path.split_once('/').unwrap_or((path, ""));
    let known = METHODS.iter().any(|(path, _)| path[1..].split_once('/').is_some_and(|(name, _)| name == service));
    let status = if known {
        Status::unimplemented(service, method)
    } else {
        Status::new(Code::Unimplemented, format!("unknown service {service}"))
    };
    tonic::Status::from(status).into_http::<axum::body::Body>()
}
