//! Listeners for HTTP/2 and HTTP/1.1, with or without TLS. They enforce deadlines and limit connections and pings.
//!
//! gRPC, the JSON gateway and plain HTTP all use these listeners.

pub(crate) mod browser;
mod cork;
pub(crate) mod deadline;
pub(crate) mod drain;
pub(crate) mod fallback;
mod gate;
mod normalize;
mod opening;
mod ping_limit;
mod pulse;
mod refusals;
mod rejections;
mod shortage;
mod socket;
mod streams;
mod unsent;
mod upgrade;
mod wakeup;

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Version, header};
use axum::response::Response;
use axum::routing::future::RouteFuture;
use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use pin_project_lite::pin_project;
use quorate_member::budget::Client;
use quorate_member::lifecycle::Gate;
use quorate_member::memory::{Hold, Holdings};
use quorate_system::fd_limits::ConnectionLimit;
use quorate_system::memory::Memory;
use quorate_tls::{Acceptor, Rejected, Stream};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tracing::warn;

use self::browser::Guard;
use self::cork::Corked;
pub(crate) use self::fallback::{PLAIN, not_found};
use self::gate::ConnectionGate;
use self::normalize::Normalized;
use self::ping_limit::PingLimit;
pub(crate) use self::pulse::Pulse;
use self::rejections::Rejections;
use self::socket::Accepted;
pub use self::socket::Listener;
pub(crate) use self::socket::RemoteAddress;
use self::streams::Streams;
pub(crate) use self::streams::{after_neighbours, has_neighbours, spawn_neighbour};
pub(crate) use self::upgrade::Successor;
use crate::http2::frame;
use crate::telemetry::metrics::refusals::{Limit, count_refusal};
use crate::{inline, task};

/// The largest HTTP/2 frame that a peer may send. The default is 16 KiB, and the sender makes a system call per frame.
const PEER_FRAME_BYTES_MAX: u32 = 256 << 10;
/// Large enough that round trips do not slow down replication or a snapshot.
const PEER_WINDOW_BYTES: u32 = 16 << 20;
/// The window of a client's call. A small member gives its clients less, because a request that waits for the budget fills
/// its window.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// A request extension that describes the connection on which the request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionInfo {
    /// The client's address.
    pub address: RemoteAddress,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
}

/// A request extension with the common name of the client's verified certificate. It is present only if certificates
/// identify users.
#[derive(Clone, Debug)]
pub struct CommonName(pub String);

/// A request extension that takes the place of [`CommonName`] if the verified certificate has no such name.
#[derive(Clone, Copy)]
pub(crate) struct UnnamedCertificate;

/// A client's verified certificate, on a listener whose certificates identify users.
enum ClientCertificate {
    Named(CommonName),
    Unnamed,
}

/// The TLS settings of a listener, and its guard against other web sites.
#[derive(Clone)]
pub struct Security {
    tls: Option<Acceptor>,
    /// Whether connections without TLS are served.
    allows_plain: bool,
    /// Whether client certificates identify users. (etcd: `--client-cert-auth`)
    has_user_certs: bool,
    /// The kind of port, for log lines: `client` or `peer`.
    endpoint: &'static str,
    /// Whether [`Tuning::client_ping_min`] applies to connections with TLS too.
    limits_pings_over_tls: bool,
    guard: Arc<Guard>,
}

impl Security {
    /// Returns the acceptor if the listener serves TLS.
    pub(crate) fn tls(&self) -> Option<Acceptor> {
        self.tls.clone()
    }

    /// Accepts TLS connections if `tls` is set, and plaintext connections if `allows_plain` is set.
    ///
    /// # Panics
    /// Panics if neither kind of connection is allowed.
    #[must_use]
    pub fn new(tls: Option<Acceptor>, allows_plain: bool, has_user_certs: bool) -> Self {
        assert!(tls.is_some() || allows_plain, "a listener serves something");
        Self {
            tls,
            allows_plain,
            has_user_certs,
            endpoint: "client",
            limits_pings_over_tls: true,
            guard: Arc::default(),
        }
    }

    /// Replaces the default guard, which allows no other origin.
    #[must_use]
    pub(crate) fn guarded_by(self, guard: Guard) -> Self {
        Self { guard: Arc::new(guard), ..self }
    }

    /// Sets the kind of port that log lines name: `client` (the default) or `peer`.
    #[must_use]
    pub fn on(self, endpoint: &'static str) -> Self {
        Self { endpoint, ..self }
    }

    /// Lets clients with TLS ping as often as they like if the port `serves_http`.
    ///
    /// etcd serves such connections with Go's net/http instead of grpc-go, and net/http does not limit pings.
    #[must_use]
    pub(crate) fn with_http(self, serves_http: bool) -> Self {
        Self { limits_pings_over_tls: !serves_http, ..self }
    }

    /// Returns whether the listener serves only plaintext connections.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.tls.is_none()
    }

    /// The acceptor for this connection; `None` if the client does not use TLS.
    async fn acceptor(&self, stream: &Accepted) -> io::Result<Option<&Acceptor>> {
        /// The first byte of a TLS connection: a handshake record.
        const HANDSHAKE: u8 = 22;
        if let Some(tls) = &self.tls
            && self.allows_plain
        {
            let first = tokio::time::timeout(opening::LIMIT, stream.first_byte()).await;
            let first = first.inspect_err(|_| count_refusal(Limit::FirstRequest)).map_err(|_| opening::overdue())??;
            return Ok((first == Some(HANDSHAKE)).then_some(tls));
        }
        Ok(self.tls.as_ref())
    }
}

/// Connection limits and keepalive settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// The maximum number of concurrent calls per connection. (etcd: `--max-concurrent-streams`)
    pub streams_max: u32,
    /// The idle time after which a client is pinged. `None` disables pings. (etcd: `--grpc-keepalive-interval`)
    pub ping_interval: Option<Duration>,
    /// A connection is closed if a ping is not answered for this long. (etcd: `--grpc-keepalive-timeout`)
    pub ping_timeout: Duration,
    /// The minimum interval between a client's pings. A client that pings more often is disconnected. `None` disables
    /// the limit. (etcd: `--grpc-keepalive-min-time`)
    pub client_ping_min: Option<Duration>,
    /// The maximum number of connections. (etcd: the open file limit minus 150)
    pub limit: ConnectionLimit,
}

impl Default for Tuning {
    fn default() -> Self {
        let (ping_interval, ping_timeout) = (Some(Duration::from_secs(7200)), Duration::from_secs(20));
        Self {
            streams_max: u32::MAX,
            ping_interval,
            ping_timeout,
            client_ping_min: None,
            limit: ConnectionLimit::PerListener,
        }
    }
}

/// The routes of a listener, by HTTP version.
#[derive(Clone, Debug)]
pub struct Routes {
    /// The routes for HTTP/2.
    pub http2: Router,
    /// The routes for HTTP/1.1 and earlier.
    pub http1: Router,
}

impl From<Router> for Routes {
    fn from(router: Router) -> Self {
        Self { http2: router.clone(), http1: router }
    }
}

/// Serves `routes` on `listener` until the future is dropped, which closes every connection.
///
/// This uses hyper directly, because tonic's server returns a different status from etcd's when a deadline expires.
pub fn serve(
    listener: impl Into<Listener>,
    security: Security,
    tuning: Tuning,
    routes: impl Into<Routes>,
) -> task::Boxed {
    Box::pin(accept(listener.into(), Connections::new(security, tuning, routes.into())))
}

/// Serves a member's peers as [`serve`] does, but with large HTTP/2 frames.
pub(crate) fn serve_peers(listener: Listener, security: Security, routes: Router) -> task::Boxed {
    let connections = Connections::new(security, Tuning::default(), routes.into());
    Box::pin(accept(listener, Connections { is_for_peers: true, ..connections }))
}

/// Serves a proxy's clients as [`serve`] does, but only as far as `holdings` admits them.
pub(crate) fn serve_within(
    listener: Listener,
    security: Security,
    tuning: Tuning,
    routes: Routes,
    holdings: Holdings,
) -> task::Boxed {
    Box::pin(accept(listener, Connections { holdings: Some(holdings), ..Connections::new(security, tuning, routes) }))
}

/// Serves a member's clients as [`serve`] does, but follows the member's `gate`. Returns once the member closes its ports
/// and all connections have ended.
pub(crate) fn serve_clients(
    listener: Listener,
    security: Security,
    tuning: Tuning,
    routes: Routes,
    gate: watch::Receiver<Gate>,
    holdings: Holdings,
) -> task::Boxed {
    let gate = ConnectionGate::new(gate);
    Box::pin(accept(
        listener,
        Connections { gate, holdings: Some(holdings), ..Connections::new(security, tuning, routes) },
    ))
}

/// Accepts connections and serves each in its own task. Returns once the gate has closed and all connections have
/// ended.
async fn accept(mut listener: Listener, connections: Connections) {
    let connections = Arc::new(connections);
    let local_addr = listener.address();
    let slots = Slots { free: connections.tuning.limit.slots(), local_addr: local_addr.clone() };
    let serve = |stream, address: RemoteAddress, slot| -> task::Boxed {
        let client = new_client();
        let hold = match connections.holdings.as_ref().map(|it| it.connect(&client, &address.client_name())).transpose()
        {
            Ok(hold) => hold,
            Err(status) => return Box::pin(async move { shortage::refuse(stream, address, status) }),
        };
        let (connections, local_addr) = (Arc::clone(&connections), local_addr.clone());
        Box::pin(async move {
            let _slot: OwnedSemaphorePermit = slot;
            tokio::select! {
                biased;
                served = connections.serve(stream, address, &client, hold.as_ref()) => if let Err(rejected) = served {
                    connections.rejections.log(&rejected, &local_addr, address, connections.security.endpoint);
                },
                () = poll_fn(|context| client.poll_evicted(context)) => report_eviction(address, hold.as_ref()),
            }
        })
    };
    let mut tasks = JoinSet::new();
    let gate = &connections.gate;
    let stops_listening: fn(Gate) -> bool = match listener {
        Listener::Tcp(_) => |gate| gate.closes_ports() || gate.pauses_ports(),
        Listener::Unix(..) => Gate::closes_ports,
    };
    loop {
        let mut closed = pin!(gate.reached(stops_listening));
        loop {
            let slot = tokio::select! {
                slot = slots.acquire() => slot,
                Some(_) = tasks.join_next() => continue,
                () = &mut closed => break,
            };
            let (stream, address) = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(_) = tasks.join_next() => continue,
                () = &mut closed => break,
            };
            tasks.spawn(inline::task(&Handle::current(), serve(stream, address, slot)));
        }
        // Closing the listener resets the connections in its backlog, whose clients may have sent a request already.
        while let Ok(slot) = Arc::clone(&slots.free).try_acquire_owned()
            && let Some((stream, address)) = listener.accept().now_or_never()
        {
            tasks.spawn(inline::task(&Handle::current(), serve(stream, address, slot)));
        }
        listener = tokio::select! {
            biased;
            () = gate.reached(Gate::closes_ports) => break,
            reopened = listener.pause(gate.reached(|gate| !gate.pauses_ports())) => reopened,
        };
    }
    while tasks.join_next().await.is_some() {}
}

fn report_eviction(address: RemoteAddress, hold: Option<&Hold>) {
    if hold.and_then(Hold::revocation).is_some() {
        return shortage::report(address);
    }
    count_refusal(Limit::UnreadReplies);
    warn!(remote_addr = %address, "closed a connection that holds memory and does not read its replies");
}

/// The remaining connection capacity of a listener.
struct Slots {
    free: Arc<Semaphore>,
    local_addr: String,
}

impl Slots {
    /// Waits for a free connection slot.
    async fn acquire(&self) -> OwnedSemaphorePermit {
        if let Ok(slot) = Arc::clone(&self.free).try_acquire_owned() {
            return slot;
        }
        count_refusal(Limit::Connections);
        warn!(local_addr = self.local_addr, "too many connections: not accepting new ones until some are closed");
        Arc::clone(&self.free).acquire_owned().await.expect("never closed")
    }
}

/// The state shared by all connections of a listener.
struct Connections {
    security: Security,
    tuning: Tuning,
    ping_min: Option<Duration>,
    /// How long a client may take to send its first request.
    first_request_max: Duration,
    routes: Routes,
    rejections: Rejections,
    gate: ConnectionGate,
    is_for_peers: bool,
    /// Set on the client ports of a member and of a gRPC proxy.
    holdings: Option<Holdings>,
}

impl Connections {
    fn new(security: Security, tuning: Tuning, routes: Routes) -> Self {
        let routes = Routes { http2: routes.http2.with_state(()), http1: routes.http1.with_state(()) };
        Self {
            security,
            tuning,
            ping_min: tuning.client_ping_min,
            first_request_max: opening::LIMIT,
            routes,
            rejections: Rejections::default(),
            gate: ConnectionGate::default(),
            is_for_peers: false,
            holdings: None,
        }
    }

    /// Serves one connection until it closes. Fails if the TLS handshake fails or the first request times out.
    async fn serve(
        &self,
        stream: Accepted,
        address: RemoteAddress,
        client: &Client,
        hold: Option<&Hold>,
    ) -> Result<(), Box<Rejected>> {
        let Some(acceptor) = self.gate.unless_late(Gate::closes_ports, self.security.acceptor(&stream)).await else {
            return Ok(());
        };
        let stream = stream.into_stream(self.is_for_peers);
        let Some(acceptor) = acceptor.map_err(|error| Rejected::new(&error))? else {
            return self.answer(stream, ConnectionInfo { address, is_secure: false }, None, client, hold).await;
        };
        let ip = match address {
            RemoteAddress::Tcp(address) => Some(address.ip()),
            RemoteAddress::Unix => None,
        };
        let accepted = self.gate.unless_late(Gate::closes_ports, acceptor.accept(stream, ip)).await;
        let accepted = accepted.transpose().inspect_err(|it| count_refusal(it.is_late.then_some(Limit::FirstRequest)));
        let Some(accepted) = accepted? else { return Ok(()) };
        let is_identified = self.security.has_user_certs && accepted.stream.get_ref().1.peer_certificates().is_some();
        let certificate = is_identified
            .then(|| accepted.common_name.map(CommonName).map_or(ClientCertificate::Unnamed, ClientCertificate::Named));
        if let (Some(holdings), Some(ClientCertificate::Named(CommonName(name)))) = (&self.holdings, &certificate) {
            holdings.identify(client, &format!("cert:{name}"));
        }
        self.answer(Box::new(accepted.stream), ConnectionInfo { address, is_secure: true }, certificate, client, hold)
            .await
    }

    async fn answer(
        &self,
        stream: Stream,
        info: ConnectionInfo,
        certificate: Option<ClientCertificate>,
        client: &Client,
        hold: Option<&Hold>,
    ) -> Result<(), Box<Rejected>> {
        let Some(stream) = self.gate.hold(stream).await else { return Ok(()) };
        let pulse = self.is_for_peers.then(Arc::<Pulse>::default);
        let stream = match &pulse {
            Some(pulse) => pulse.watch(stream),
            None => stream,
        };
        let (stream, drain) = self.gate.watch(stream);
        let successor = Successor::default();
        let service = Connection {
            routes: self.routes.clone(),
            guard: Arc::clone(&self.security.guard),
            info,
            client: client.clone(),
            certificate,
            successor: successor.clone(),
            pulse: pulse.clone(),
        };
        let stream = match self.ping_min.filter(|_| !info.is_secure || self.security.limits_pings_over_tls) {
            Some(interval) => Box::new(PingLimit::new(stream, interval)),
            None => stream,
        };
        let (stream, first_request) = opening::watched(stream);
        let streams = Streams::default();
        let mut builder = builder(&self.tuning, streams.clone());
        let stream = Corked::new(if self.is_for_peers {
            builder.http2().max_frame_size(PEER_FRAME_BYTES_MAX).initial_stream_window_size(PEER_WINDOW_BYTES);
            Normalized::keeping_frames(stream)
        } else {
            Normalized::new(stream)
        })
        .reporting_to(client.clone());
        let _farewell = hold.map(|hold| shortage::Farewell(stream.clone(), hold));
        let http = Box::pin(builder.serve_connection_with_upgrades(TokioIo::new(stream.clone()), service));
        let http = drain.run(http, |http| http.graceful_shutdown(), stream.clone());
        let connection = stream.run(async {
            http.await;
            // A WebSocket without a call would otherwise delay the member's stop.
            self.gate.unless_late(Gate::turns_clients_away, successor.run()).await;
        });
        tokio::select! {
            biased;
            // Connection errors are not reported, because the client sees them itself.
            () = streams.run(hold, connection) => Ok(()),
            Some(()) = OptionFuture::from(pulse.as_deref().map(Pulse::dead)) => Ok(()),
            Err(_) = tokio::time::timeout(self.first_request_max, first_request) => {
                count_refusal(Limit::FirstRequest);
                Err(Rejected::new(&opening::overdue()))
            }
        }
    }
}

/// Returns the identity of a new connection. Each request has it as an extension.
pub(crate) fn new_client() -> Client {
    static LAST_ID: AtomicU64 = AtomicU64::new(0);
    Client::new(LAST_ID.fetch_add(1, Ordering::Relaxed))
}

/// Configures hyper for one connection.
fn builder(tuning: &Tuning, streams: Streams) -> Builder<Streams> {
    /// This does not shrink with the memory, because h2 derives its limit on unread small frames from it.
    const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
    /// The header size limit, the same as in Go. Tokens and certificates forwarded by proxies can make headers long.
    const HEADER_BYTES_MAX: u32 = 1 << 20;
    const HEADERS_MAX: usize = 1000;
    /// Calls that were cancelled before h2 handed them over. h2 hands all calls over in each poll, and a cancelled call takes
    /// at least 25 bytes, so no client reaches this limit.
    const CANCELLED_MAX: usize = cork::READ_BYTES_MAX / 8;
    /// Streams that h2 resets during the life of a connection. Honest clients cause this too: by data for a call that has
    /// already failed, and by calls beyond `streams_max`. The limit bounds the resets queued for a client that does not read.
    const RESETS_MAX: usize = 100_000;
    let mut builder = Builder::new(streams);
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(Memory::of_process().scale(STREAM_WINDOW_BYTES))
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(tuning.streams_max)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .keep_alive_interval(tuning.ping_interval)
        .keep_alive_timeout(tuning.ping_timeout);
    builder
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(HEADER_BYTES_MAX as usize)
        .max_headers(HEADERS_MAX)
        // This timeout would also close idle connections, which clients reuse and etcd keeps open.
        .header_read_timeout(None);
    builder
}

/// Answers the requests of one connection.
struct Connection {
    routes: Routes,
    guard: Arc<Guard>,
    info: ConnectionInfo,
    client: Client,
    certificate: Option<ClientCertificate>,
    successor: Successor,
    pulse: Option<Arc<Pulse>>,
}

impl hyper::service::Service<hyper::Request<hyper::body::Incoming>> for Connection {
    type Response = Response;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, mut request: hyper::Request<hyper::body::Incoming>) -> ResponseFuture {
        request.extensions_mut().insert(self.info);
        request.extensions_mut().insert(self.client.clone());
        match &self.certificate {
            Some(ClientCertificate::Named(name)) => _ = request.extensions_mut().insert(name.clone()),
            Some(ClientCertificate::Unnamed) => _ = request.extensions_mut().insert(UnnamedCertificate),
            None => {}
        }
        if let Some(pulse) = &self.pulse {
            request.extensions_mut().insert(pulse.sibling());
        }
        let is_http2 = request.version() == Version::HTTP_2;
        if !is_http2 && request.headers().contains_key(header::UPGRADE) {
            request.extensions_mut().insert(self.successor.clone());
        }
        let mut router = if is_http2 { self.routes.http2.clone() } else { self.routes.http1.clone() };
        if self.guard.applies_to(&request) {
            let response = self.guard.serve(router, request.map(Body::new), self.info.is_secure);
            return ResponseFuture::Boxed { response: Box::pin(response) };
        }
        match deadline::timeout(request.headers()) {
            None => match deadline::refuse_malformed(request.headers()) {
                Some(refusal) => ResponseFuture::Boxed { response: Box::pin(std::future::ready(refusal)) },
                None => ResponseFuture::Unlimited { response: tower_service::Service::call(&mut router, request) },
            },
            Some(limit) => {
                ResponseFuture::Boxed { response: Box::pin(deadline::call(router, request.map(Body::new), limit)) }
            }
        }
    }
}

pin_project! {
    /// The response to a request. Only those with a deadline, and those for browsers, are boxed.
    #[project = Projected]
    enum ResponseFuture {
        Unlimited { #[pin] response: RouteFuture<Infallible> },
        Boxed { response: Pin<Box<dyn Future<Output = Response> + Send>> },
    }
}

impl Future for ResponseFuture {
    type Output = Result<Response, Infallible>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.project() {
            Projected::Unlimited { response } => response.poll(context),
            Projected::Boxed { response } => response.as_mut().poll(context).map(Ok),
        }
    }
}
