//! The gRPC API on the client port. It connects tonic to the request handlers in `quorate_member::service`.

mod admission;
mod any_call;
mod awaited;
mod caller;
mod catch_up;
mod election;
mod election_observer;
pub mod exchange;
mod health;
mod lock;
mod message;
mod queue;
mod reflection;
mod status;
mod stream;
mod stream_metrics;
mod timed;
mod unary;
mod watch;

use std::any::Any;
use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, header};
use prometheus::IntGauge;
use quorate_api::etcdserverpb as pb;
use quorate_core::replica::{Request, Response};
use quorate_core::rows::Rows;
use quorate_member::applier::Published;
use quorate_member::service::authenticate::{AUTHENTICATE, AuthenticateCall};
use quorate_member::service::call::{Event, MethodCall, Step};
use quorate_member::service::subject::Subject;
use quorate_member::service::{MemberStatus, Method, ServerState, Settings};
use quorate_member::status::{Code, Status};
use tokio::sync::Semaphore;
use tonic::codec::{Codec, CompressionEncoding};
use tonic::server::Grpc;

use self::any_call::{AnyCall, decode};
pub use self::caller::Caller;
pub use self::catch_up::CatchUp;
pub use self::message::Reply;
pub(crate) use self::status::transport_error;
pub use self::timed::SlowRequests;
use self::timed::Timed;
use crate::auth::Authenticator;
use crate::listener::{leave_connection, not_found};
use crate::runtime::Member;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::spans::Spans;

/// The state shared by all request handlers.
pub struct Server<S> {
    /// The running member.
    pub member: Member<S>,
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
}

/// A consistent view of the member's state at one point in time.
pub struct StateSnapshot<'a, S> {
    settings: &'a Settings,
    status: MemberStatus,
    published: Arc<Published<S>>,
}

impl<S: Rows> StateSnapshot<'_, S> {
    /// Returns the state that handlers use to validate requests and build replies.
    #[must_use]
    pub fn state(&self) -> ServerState<'_> {
        ServerState::new(self.settings, &self.status, &self.published)
    }
}

/// Generates [`METHODS`] and the routes of the unary methods that implement [`Method`].
macro_rules! methods {
    ($($request:ident,)* ; $($other:expr => $grpc_type:literal,)*) => {
        /// The path and `grpc_type` label of every measured method. The metrics create a series for each at startup.
        pub const METHODS: &[(&str, &str)] = &[$((pb::$request::PATH, "unary"),)* $(($other, $grpc_type),)*];

        fn method_routes<S: Rows + Send + Sync + 'static>(mut router: Router, server: &Arc<Server<S>>) -> Router {
            $(router = unary::route::<pb::$request, S>(router, server);)*
            router
        }
    };
}

methods! {
    RangeRequest,
    PutRequest,
    DeleteRangeRequest,
    TxnRequest,
    CompactionRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    LeaseLeasesRequest,
    MemberListRequest,
    MemberAddRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
    MemberPromoteRequest,
    StatusRequest,
    MoveLeaderRequest,
    AlarmRequest,
    DefragmentRequest,
    HashRequest,
    HashKvRequest,
    DowngradeRequest,
    AuthStatusRequest,
    AuthEnableRequest,
    AuthDisableRequest,
    AuthUserAddRequest,
    AuthUserGetRequest,
    AuthUserListRequest,
    AuthUserDeleteRequest,
    AuthUserChangePasswordRequest,
    AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
    AuthRoleAddRequest,
    AuthRoleGetRequest,
    AuthRoleListRequest,
    AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest,
    ;
    AUTHENTICATE => "unary",
    stream::RANGE_STREAM => "server_stream",
    stream::SNAPSHOT => "server_stream",
    stream::KEEP_ALIVE => "bidi_stream",
    watch::WATCH => "bidi_stream",
}

/// Limits the number of concurrent long reads. Each occupies a thread, and each thread retains the memory that it
/// frees.
static LONG_READS: Semaphore = Semaphore::const_new(16);

/// Returns the index of `path` in [`METHODS`].
///
/// # Panics
/// Panics if `path` is not listed. Callers evaluate it in a const context, so that is a compile error.
const fn method_index(path: &str) -> usize {
    let mut index = 0;
    loop {
        let (known, path) = (METHODS[index].0.as_bytes(), path.as_bytes());
        let mut equal = 0;
        while equal < known.len() && equal < path.len() && known[equal] == path[equal] {
            equal += 1;
        }
        if equal == known.len() && equal == path.len() {
            return index;
        }
        index += 1;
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
pub fn router<S: Rows + Send + Sync + 'static>(server: Arc<Server<S>>) -> Router {
    let mut router = method_routes(Router::new(), &server);
    router = unary::route_to(router, &server, const { method_index(AUTHENTICATE) }, |request, _| {
        Ok((Box::new(AuthenticateCall::new(decode(request)?)), Subject::default()))
    });
    let others = admission::admitted(other_routes(&server), &server);
    router = router.merge(stream_metrics::measured(others, &server.metrics));
    let router = reflection::routes(router).fallback(unknown);
    match &server.spans {
        Some(spans) => spans.trace(router),
        None => router,
    }
}

/// Returns the routes of the streaming methods and of the lock, election and health services.
fn other_routes<S: Rows + Send + Sync + 'static>(server: &Arc<Server<S>>) -> Router {
    let mut router = stream::routes(Router::new(), server);
    router = watch::route(router, server);
    router = lock::routes(router, server);
    router = election::routes(router, server);
    health::routes(router, server)
}

impl<S: Rows + Send + Sync + 'static> Server<S> {
    /// Returns the most recently published state of the member.
    #[must_use]
    pub fn snapshot(&self) -> StateSnapshot<'_, S> {
        StateSnapshot { settings: &self.settings, status: self.member.status(), published: self.member.published() }
    }

    /// Handles a unary call from `caller`.
    ///
    /// # Errors
    /// Returns the status that etcd would return.
    pub async fn call<M: Method>(&self, caller: &Caller, request: M) -> Result<M::Reply, Status> {
        let (method, subject) = (const { method_index(M::PATH) }, request.subject());
        let call = Box::new(MethodCall::new(request, caller.is_anonymous()));
        let reply: Box<dyn Any> = self.answer(caller, method, subject, call).await?;
        Ok(*reply.downcast().expect("a method has one type of replies"))
    }

    /// Handles and measures a unary call. `method` is an index into [`METHODS`].
    async fn answer(
        &self,
        caller: &Caller,
        method: usize,
        subject: Subject,
        call: Box<dyn AnyCall>,
    ) -> Result<Box<dyn Reply>, Status> {
        let mut timed = Timed::start(&self.metrics, &self.slow, method, subject, caller);
        let result = self.run(caller, call, &mut timed).await;
        timed.finish(&result);
        result
    }

    /// Performs the steps of `call` until it has a reply. Rare steps are boxed to keep the future of every call small.
    async fn run(
        &self,
        caller: &Caller,
        mut call: Box<dyn AnyCall>,
        timed: &mut Timed<'_>,
    ) -> Result<Box<dyn Reply>, Status> {
        let (mut event, mut snapshot) = (Event::Received, self.snapshot());
        loop {
            let step = call.step(event, &snapshot.state(), &|| self.author(caller, &snapshot))?;
            if let Step::Reply = step {
                break;
            }
            // Release the snapshot, so that a waiting call does not keep old state in memory.
            drop(snapshot);
            event = match step {
                Step::Request(request) => {
                    timed.asks(&request);
                    let answer = self.request(request).await;
                    timed.answered();
                    Event::Answered(answer)
                }
                Step::HashPassword => Event::Hashed(Box::pin(self.authenticator.hash(call.password())).await?),
                Step::Authenticate { user, hash, revision } => {
                    let token =
                        Box::pin(self.authenticator.authenticate(&user, call.password(), hash, revision)).await?;
                    Event::Authenticated(token)
                }
                Step::AwaitCompaction(revision) => {
                    Box::pin(self.member.compacted(revision)).await;
                    Event::Done
                }
                Step::Defragment => {
                    Box::pin(self.defragment()).await?;
                    Event::Done
                }
                Step::Reply => unreachable!("it has ended the loop"),
            };
            // Take a new snapshot, because an earlier one may not include the state that consensus has just confirmed.
            snapshot = self.snapshot();
        }
        let reply = |call: Box<dyn AnyCall>| call.reply(&snapshot.state(), &|| self.author(caller, &snapshot));
        if !call.is_long() {
            return reply(call);
        }
        leave_connection().await;
        let _turn = LONG_READS.acquire().await.expect("it is never closed");
        tokio::task::block_in_place(|| reply(call))
    }

    async fn defragment(&self) -> Result<(), Status> {
        let _inflight = GaugeGuard::new(&self.metrics.defrag_inflight);
        let _timer = self.metrics.defrag.start_timer();
        self.member.defragment().await.map_err(|error| Status::new(Code::Unknown, error.to_string()))
    }

    /// Submits a request to consensus, and counts failures in the metrics.
    pub(crate) async fn request(&self, request: Request) -> Result<Response, Status> {
        let is_proposal = matches!(request, Request::Command(_) | Request::CommandBy(..));
        let is_read = matches!(request, Request::ReadIndex);
        // The future is dropped if the client disconnects. The gauge is decremented then, too.
        let _pending = is_proposal.then(|| GaugeGuard::new(&self.metrics.proposals_pending));
        let answer = self.member.request(request).await.map_err(Status::from);
        if let Err(Status { code: Code::Unavailable | Code::Unknown, .. }) = &answer {
            if is_proposal {
                self.metrics.proposals_failed.inc();
            } else if is_read {
                self.metrics.read_indexes_failed.inc();
            }
        }
        answer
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

/// Responds to an unknown path with a gRPC status or an HTTP 404, depending on the request's content type.
async fn unknown(request: axum::extract::Request) -> axum::response::Response {
    let is_grpc = request
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"));
    if !is_grpc {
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
