//! `grpc-proxy start`: a proxy that understands the etcd API. It shares one watch among clients that watch the same
//! keys, merges keep-alives for the same lease, and serves serializable ranges from a cache.

mod admission;
mod confined;
mod forward;
mod http;
mod keep_alive;
mod kv;
mod members;
mod messages;
mod metrics;
mod options;
mod share;
mod unary;
mod upstream;
mod usage;
mod watch;

use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::post;
use quorate_api::etcdserverpb as pb;
use quorate_core::Instant;
use quorate_etcd::pflag::Args;
use quorate_member::budget::Limits;
use quorate_member::memory::{self, Holdings};
use quorate_member::proxy::cache::Cache;
use quorate_member::proxy::namespace::Namespace;
use quorate_member::proxy::watch::Config;
use quorate_member::rpc::Rpc;
use tokio::net::TcpListener;
use tonic::metadata::MetadataMap;
use tracing::{Level, info, warn};

use self::keep_alive::KeepAlives;
use self::members::Advertised;
use self::metrics::Metrics;
use self::options::Options;
use self::upstream::{Upstream, own_call};
use self::watch::WatchDriver;
use super::command_line::Command;
use super::discovery::discover;
use super::flag_tables::GRPC_PROXY;
use super::{StartError, next_step, until_signal};
use crate::grpc::{MemoryUse, Resources};
use crate::http::profiles;
use crate::listener::{self, Routes, Tuning, not_found};
use crate::task;
use crate::telemetry::logging;
use crate::telemetry::metrics::certificates::{Certificates, Source};

pub(super) const COMMAND: Command =
    Command { name: "grpc-proxy", about: "grpc proxy", groups: GRPC_PROXY, start: |flags| Box::pin(start(flags)) };

/// Lets a client pause in the middle of a large request for longer than on a member, because a proxy's clients are often far
/// away. The whole pause must stay below [`Limits::block_timeout`], or the waiting calls would be refused first.
const REQUEST_GRACE: Duration = Duration::from_secs(4);

/// The state shared by all request handlers.
struct Proxy {
    upstream: Upstream,
    namespace: Namespace,
    cache: Mutex<Cache>,
    watches: WatchDriver,
    keep_alives: KeepAlives,
    metrics: Metrics,
    certificates: Certificates,
    resources: Resources,
    memory: Arc<MemoryUse>,
    /// The proxy's own entry for member lists. If `None`, clients get the cluster's real members.
    advertised: Option<Advertised>,
    /// The largest request that is sent to a member.
    send_bytes_max: usize,
    /// The largest message that is accepted from a member.
    recv_bytes_max: usize,
    started: std::time::Instant,
}

impl Proxy {
    fn new(options: &Options, upstream: Upstream) -> Arc<Self> {
        let namespace = Namespace::new(&options.namespace);
        let holdings = Holdings::of_proxy(options.memory_bytes);
        let watches = Config {
            holdings: holdings.clone(),
            namespace: namespace.clone(),
            fragment_bytes: options.send_bytes_max as u64,
            unread_bytes_max: watch::UNREAD_BYTES_MAX,
        };
        // In addition to the budget, the cache may have this size, and watchers are paused early beyond it.
        let extra_bytes = options.budget_bytes / 2;
        let cache = Cache::new(options.orders_serializable, usize::try_from(extra_bytes).unwrap_or(usize::MAX));
        Arc::new(Self {
            upstream,
            namespace,
            cache: Mutex::new(cache),
            watches: WatchDriver::new(watches, extra_bytes),
            keep_alives: KeepAlives::default(),
            metrics: Metrics::new(),
            certificates: Certificates::default(),
            resources: Resources::with_limits(Limits {
                request_grace: REQUEST_GRACE,
                ..Resources::limits(options.budget_bytes)
            }),
            memory: MemoryUse::new(memory::Limits::new(options.memory_bytes), holdings),
            advertised: options.advertised.clone(),
            send_bytes_max: options.send_bytes_max,
            recv_bytes_max: options.recv_bytes_max,
            started: std::time::Instant::now(),
        })
    }

    /// Returns the current time on the state machines' clock.
    fn now(&self) -> Instant {
        Instant(0) + self.started.elapsed()
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().expect("no holder panics")
    }
}

async fn start(flags: Args) -> Result<ExitCode, StartError> {
    logging::start_on_stderr(if flags.bool("debug") { Level::DEBUG } else { Level::INFO }, None);
    let options = Options::new(&flags, discover(&flags, "cacert").await?)?;
    options.warnings.iter().for_each(|warning| warn!("{warning}"));
    let address = &options.listen_addr;
    let listener = bind(address).await?;
    info!(address, "listening for gRPC proxy client requests");
    let metrics_listener = match &options.metrics_addr {
        None => None,
        Some((address, security)) => Some((bind(address).await?, security.clone())),
    };
    let upstream = Upstream::new(options.dial.clone(), &options.endpoints);
    let upstream = upstream.map_err(|error| StartError::new(error.to_string()))?;
    let proxy = Proxy::new(&options, upstream);
    task::spawn(Arc::clone(&proxy).run_watch_timers());
    task::spawn(proxy.resources.evict_stalled_clients());
    task::spawn(Arc::clone(&proxy.memory).monitor());
    if let Some(Advertised { url, registry: Some(registry) }) = options.advertised.clone() {
        task::spawn(Arc::clone(&proxy).stay_registered(url, registry));
    }
    if let Some(interval) = options.sync_interval {
        task::spawn(sync_endpoints(Arc::clone(&proxy), interval, options.dial.is_secure));
    }
    if let Some((listener, security)) = metrics_listener {
        let routes = http::routes(true).fallback(not_found).with_state(Arc::clone(&proxy));
        info!("gRPC proxy server metrics URL serving");
        tokio::spawn(listener::serve(listener, security, Tuning::default(), routes));
    }
    proxy.certificates.add(options.security.tls().into_iter().flat_map(Source::of_client_port));
    proxy.certificates.add([Source::Upstream(options.dial.connector.clone())]);
    let (routes, holdings) = (routes(&proxy, &options), proxy.memory.holdings.clone());
    let serving = listener::serve_within(listener.into(), options.security.clone(), options.tuning, routes, holdings);
    info!(next_step = next_step(address), address, "started gRPC proxy");
    tokio::select! {
        () = serving => unreachable!("it serves until it is dropped"),
        ended = until_signal() => ended,
    }
}

async fn bind(address: &str) -> Result<TcpListener, StartError> {
    let listener = quorate_system::net::listen_at(address).await;
    listener.map_err(|error| StartError::new(format!("listen tcp {address}: bind: {error}")))
}

fn routes(proxy: &Arc<Proxy>, options: &Options) -> Routes {
    let mut grpc = Router::new()
        .route(Rpc::RangeStream.path(), post(kv::range_stream))
        .route(Rpc::Watch.path(), post(watch::serve))
        .route(Rpc::LeaseKeepAlive.path(), post(keep_alive::serve))
        .fallback(forward::forward)
        // The routes below this layer are unary, so they are spared its cost.
        .layer(from_fn_with_state(proxy.memory.holdings.clone(), admission::admit))
        .route(Rpc::Range.path(), post(kv::range))
        .route(Rpc::Put.path(), post(kv::put))
        .route(Rpc::DeleteRange.path(), post(kv::delete_range))
        .route(Rpc::Txn.path(), post(kv::txn))
        .route(Rpc::LeaseTimeToLive.path(), post(keep_alive::time_to_live))
        .route(Rpc::MemberList.path(), post(members::list))
        .route(Rpc::Usage.path(), post(usage::serve));
    if options.logs_calls {
        grpc = grpc.layer(from_fn(forward::log_call));
    }
    let mut plain = http::routes(proxy.namespace.is_empty());
    if options.has_profiles {
        plain = plain.merge(profiles().with_state(()));
    }
    let http1 = plain.clone().fallback(not_found).with_state(Arc::clone(proxy));
    Routes { http2: grpc.merge(plain).with_state(Arc::clone(proxy)), http1 }
}

/// Periodically updates the endpoints from the cluster's member list. (etcd: `--endpoints-auto-sync-interval`)
async fn sync_endpoints(proxy: Arc<Proxy>, interval: Duration, requires_tls: bool) {
    loop {
        tokio::time::sleep(interval).await;
        match own_call(proxy.cluster_members(&MetadataMap::new(), pb::MemberListRequest { linearizable: true })).await {
            Ok(reply) => {
                // Skip members without a name, which have not started yet, and learners, which reject most requests.
                let members = reply.members.into_iter();
                let members = members.filter(|member| !member.name.is_empty() && !member.is_learner);
                let urls = members.flat_map(|member| member.client_ur_ls);
                let endpoints: Vec<String> = urls.filter(|url| !(requires_tls && url.starts_with("http://"))).collect();
                if let Err(error) = proxy.upstream.set_endpoints(&endpoints) {
                    warn!(error = error.to_string(), "a member has a client URL that cannot be used");
                }
            }
            Err(status) => warn!(error = status.message(), "auto sync endpoints failed"),
        }
    }
}
