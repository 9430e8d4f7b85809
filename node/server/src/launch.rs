//! Starts a member from its configuration, and stops it again.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_core::NodeId;
use quorate_core::entry::Identity;
use quorate_core::request::Member as MemberInfo;
use quorate_etcd::initial_cluster::{InitialCluster, InitialMember};
use quorate_member::backend::{Backend, BackendError};
use quorate_member::boot::{BootError, Started};
use quorate_member::lifecycle::Phase;
use quorate_member::peer::inquiry;
use quorate_member::scrub::{Finding, Scrub};
use quorate_member::service::{Settings, WallClock};
use quorate_member::url::{Address, Url};
use quorate_member::wal;
use quorate_member::wire::Responder;
use quorate_storage::conversion::{self, ConversionError};
use quorate_storage::datadir::{DataDir, DataDirError};
use quorate_storage::fjall::FjallBackend;
use quorate_tls::TlsError;
use tokio::sync::broadcast;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::BroadcastStream;
use tracing::{error, info, warn};

use crate::archive::{Archiving, Prepared};
use crate::auth::v2::Passwords;
use crate::auth::{Authenticator, Jwt, Tokens};
pub use crate::compat::config::{launch, launch_with_extras};
use crate::config::{AuthToken, ClusterState, MemberConfig, Tls};
use crate::grpc::{self, Resources, Server, SlowRequests};
use crate::listener::{self, Listener, Security, Tuning};
use crate::migration::archive::Archive;
use crate::migration::{Migration, Stage};
use crate::peer::etcd::Transport;
use crate::peer::{self, Directory, exclusion};
use crate::runtime::{Following, Member, Parts};
use crate::telemetry::activity::Activity;
use crate::telemetry::activity::audit::{self, AuditLog};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::certificates::Source;
use crate::telemetry::spans::Spans;
use crate::v2::{self, V2};
use crate::{console, http, task};

mod configure;
mod disk_space;
mod founding;
mod from_etcd;
mod leaderless;
mod observer;
mod recover;
mod route;

pub(crate) use from_etcd::JOIN_REFUSED;
use observer::Reporter;
use recover::recover;

/// The type through which the server reads stored rows.
type Rows = <FjallBackend as Backend>::Snapshot;

/// Why a member could not start.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// Binding a listen address failed.
    #[error("listen {address}: bind: {error}")]
    Listen {
        /// The network and the address.
        address: String,
        /// The cause.
        error: io::Error,
    },
    /// A certificate, key or CA file is invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// An existing etcd data directory cannot be converted.
    #[error(transparent)]
    Takeover(#[from] ConversionError),
    /// The log or the applied state on disk cannot be used.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The cluster to join is unreachable or does not match the configuration.
    #[error("{0}")]
    Join(String),
    /// This member was removed from its cluster.
    #[error("server is stopping: the member has been permanently removed from the cluster")]
    Removed,
    /// The keys for auth tokens cannot be loaded.
    #[error("{0}")]
    Auth(String),
    /// The address of the trace collector is invalid.
    #[error("{0}")]
    Spans(String),
    /// The random number generator or another I/O operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A boxed future. Boxing compiles the server only in this crate. Otherwise each caller of an async function would
/// compile its own copy of that function and of everything it awaits.
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The boxed future of a member that is starting.
pub(crate) type Launching<'a> = Pin<Box<dyn Future<Output = Result<Running, LaunchError>> + 'a>>;

/// A running member with its listeners and background tasks.
pub struct Running {
    member: Member<Rows>,
    /// The client listeners. Each exits once its connections are drained.
    client_servers: JoinSet<()>,
    /// The listeners for peers and metrics, and other tasks that run until the member has stopped.
    servers: JoinSet<()>,
    background_tasks: Vec<tokio::task::AbortHandle>,
    directory: Arc<Directory>,
    spans: Option<Spans>,
    activity: Arc<Activity>,
    archiving: Option<Archiving>,
    /// Also keeps the data directory locked.
    data_dir: DataDir,
}

/// Starts a member: locks the data directory, recovers its state, and serves peers and clients. Set `is_excluded` if
/// the cluster has excluded the incarnation in the data directory. See [`Running::excluded`].
///
/// # Errors
/// See [`LaunchError`]. Ports are bound before the data directory is modified.
pub fn launch_member(config: &MemberConfig, is_excluded: bool) -> Launching<'_> {
    Box::pin(start(config, is_excluded))
}

async fn start(config: &MemberConfig, is_excluded: bool) -> Result<Running, LaunchError> {
    let authenticator = Authenticator::new(config.bcrypt_cost, tokens(config)?);
    config.audit.iter().try_for_each(audit::Options::check).map_err(io::Error::other)?;
    let archiver = config.archive.as_ref().map(Prepared::new).transpose()?;
    let found;
    let config = match &config.discovery {
        Some(discovery) if is_excluded || !config.is_initialized() => {
            let cluster = discovery.initial_cluster(config).await;
            found = with_cluster(config, cluster.map_err(|error| LaunchError::Join(error.to_string()))?);
            &found
        }
        // An initialized member already knows its cluster, so it skips discovery.
        Some(_) => {
            found = MemberConfig { state: ClusterState::Existing, member: None, ..config.clone() };
            &found
        }
        None => config,
    };
    let peer_urls = config.initial_cluster.iter().flat_map(|member| &member.peer_urls);
    let connector = config.peer_tls.connector(peer_urls)?.for_peers(config.election_timeout, config.peer_source);
    // This precedes the listeners, so that members which start together do not wait for each other's answers.
    from_etcd::await_conversion(config, &connector).await?;
    founding::check(config, &connector).await?;
    let peer_listeners = listen(&config.listen_peer_urls, &config.peer_tls, config.reuses_ports).await?;
    let client_listeners = listen(&config.listen_client_urls, &config.client_tls, config.reuses_ports).await?;
    let http_listeners = listen(&config.listen_client_http_urls, &config.client_tls, config.reuses_ports).await?;
    let metrics_listeners = listen(&config.listen_metrics_urls, &config.client_tls, config.reuses_ports).await?;
    let spans = config.spans.as_ref().map(Spans::new).transpose().map_err(LaunchError::Spans)?;
    let ttl_min = quorate_core::replica::ttl_min(config.election_timeout);
    let flags = conversion::Flags { bcrypt_cost: config.bcrypt_cost, learners_max: config.learners_max, ttl_min };
    conversion::convert_with(&config.data_dir, config.wal_dir.as_deref(), flags).await?;
    let joining = from_etcd::find_record(config, &connector).await?;
    let mut data_dir = DataDir::open_when_free(&config.data_dir).await?;
    if let Some(wal_dir) = &config.wal_dir {
        data_dir.keep_log_in(wal_dir)?;
    } else {
        data_dir.check_log_is_not_shared()?;
    }
    data_dir.sync_log(!config.is_unsafe_without_fsync);
    if data_dir.is_removed() {
        return Err(LaunchError::Removed);
    }
    let etcd_peers = match joining {
        Some(joining) if joining.create_log(&data_dir)? => joining.joined.others,
        _ => Vec::new(),
    };
    let configured = config;
    let restored = match data_dir.restored_cluster()? {
        // A member that has lost its log must not found the restored cluster again.
        Some(restored) if wal::exists(&mut data_dir.wal()?)? => {
            Some(MemberConfig { state: ClusterState::New, ..with_cluster(configured, restored) })
        }
        _ => None,
    };
    let config = restored.as_ref().unwrap_or(configured);
    // A member that needs help prefers the members in its flags, because the cluster may have changed since the restore.
    let has_others = configured.initial_cluster.iter().any(|other| other.name != configured.name);
    let helpers = if has_others { configured } else { config };
    let epoch = std::time::Instant::now();
    let (started, others) = match recover(config, helpers, &data_dir, &connector, is_excluded).await {
        Err(LaunchError::Boot(BootError::Removed)) => {
            data_dir.mark_removed()?;
            return Err(LaunchError::Removed);
        }
        recovered => recovered?,
    };
    let Started { wal, applier, mut replica, .. } = started;
    let (stage, adapter) = from_etcd::follow(config, &mut replica, applier.published().view.state_hash());
    let syncs = !config.is_unsafe_without_fsync;
    let archive = Arc::new(Archive::open(&config.data_dir, config.wal_dir.as_deref(), syncs, &replica));
    let (following, outputs) = adapter.map(|adapter| Following::new(adapter, &archive)).unzip();
    let Identity { cluster, member, incarnation, .. } = *replica.raft().identity();
    if restored.is_some() && applier.members().get(member).is_some() {
        data_dir.forget_restored_cluster()?;
    }
    // From here on, use the IDs recorded in the log.
    let settings = settings(config, Responder { cluster, member });
    let metrics = Arc::new(Metrics::new(member, grpc::METHODS, config.metrics));
    let audit = config.audit.as_ref().map(|options| AuditLog::start(options, member, metrics.audit_dropped.clone()));
    let activity = Arc::new(Activity::new(audit.transpose()?));
    let tls = |listeners: &[(Listener, Security)]| listeners.iter().find_map(|(_, security)| security.tls());
    let client_ports = [tls(&client_listeners), tls(&http_listeners), tls(&metrics_listeners)];
    metrics.certificates.add(client_ports.into_iter().flatten().flat_map(Source::of_client_port));
    metrics.certificates.add(tls(&peer_listeners).map(Source::PeerServer));
    metrics.certificates.add([Source::PeerClient(connector.clone())]);
    let identity = peer::Identity { cluster, member, incarnation };
    let directory = Directory::new(identity, texts(&config.advertise_peer_urls), connector, &metrics);
    let opened_streams = directory.opened_streams();
    if stage == Stage::Following {
        directory.dial_only_quorate();
    }
    others.iter().chain(&etcd_peers).for_each(|(id, urls)| directory.connect(*id, urls));
    if !config.forces_new_cluster {
        directory.update(&applier.members()); // Otherwise the others are about to be removed.
    }
    let is_state_lost = applier.is_state_lost();
    let own_incarnation = inquiry::own_incarnation(replica.raft());
    let observer = Reporter::new(member, Arc::clone(&metrics), Arc::clone(&directory), config.heartbeat, config.slow);
    let observer = Arc::new(observer);
    let resources = Resources::new(config.budget.bytes());
    let mut applier = resources.limit(applier, config.limits.message_bytes_max());
    if let Some(archiver) = &archiver {
        applier = applier.archiving(archiver.backlog.clone());
    }
    let migration = Arc::new(Migration::new(member, config.migration, stage));
    let parts = Parts { replica, wal, applier, peers: directory.network(), observer, epoch };
    let member = Member::start_following(parts, following);
    let archiving = archiver.map(|archiver| archiver.start(member.clone(), &metrics));

    let server = Arc::new_cyclic(|this| Server {
        this: this.clone(),
        resources,
        migration,
        activity: Arc::clone(&activity),
        v2_passwords: Passwords::default(),
        member: member.clone(),
        settings,
        metrics,
        authenticator,
        slow: SlowRequests::new(config.slow),
        spans: spans.clone(),
        catch_up: Arc::new(grpc::CatchUp::new(member.gate())),
    });
    let (mut servers, mut client_servers) = (JoinSet::new(), JoinSet::new());
    let mut background_tasks = vec![
        task::spawn(scrub(Arc::clone(&server), config.scrub_interval)).abort_handle(),
        task::spawn(leaderless::log_lost_quorum(Arc::clone(&server), Arc::clone(&directory))).abort_handle(),
        task::spawn(disk_space::monitor(Arc::clone(&server))).abort_handle(),
        task::spawn(release_memory()).abort_handle(),
        task::spawn(v2::warn_if_open(Arc::clone(&server), config.has_v2)).abort_handle(),
        task::spawn(server.resources.evict_stalled_clients()).abort_handle(),
    ];
    if let Some(threshold) = config.defragment_threshold_bytes {
        background_tasks.push(task::spawn(defragment(Arc::clone(&server), threshold)).abort_handle());
    }
    if is_state_lost {
        let others = helpers.initial_cluster.iter().filter(|other| other.name != config.name);
        let urls = others.flat_map(|other| other.peer_urls.clone()).collect();
        background_tasks.push(
            task::spawn(exclusion::wait(member.clone(), Arc::clone(&directory), urls, own_incarnation)).abort_handle(),
        );
    }
    let v2 = Arc::new(V2::new(&server, &config.name, &directory));
    // Keys expire even without `--enable-v2`, because other members may serve them.
    servers.spawn(v2::run(Arc::clone(&v2)));
    servers.spawn(report_opened_streams(opened_streams, member.clone()));
    let (mut peer_routes, transport) =
        (peer::router(&server, &directory), Transport::new(&server, &directory, &config.data_dir));
    if stage != Stage::Native {
        peer_routes = peer_routes.merge(transport.routes());
    }
    let peer_routes = peer::etcd::hide_from_unrelated_etcd(peer_routes, &server.migration);
    if let Some(outputs) = outputs {
        // A task in `servers` that ends counts as a failed listener.
        servers.spawn(transport.run(outputs, archive).then(|()| std::future::pending()));
    }
    for (listener, security) in peer_listeners {
        info!(address = listener.address(), "serving peer traffic");
        servers.spawn(listener::serve_peers(listener, security, peer_routes.clone()));
    }
    let (mut plain, access) = (http::plain_routes(&server, &config.plain), &config.plain.browser_access);
    if config.has_v2 {
        plain = plain.merge(v2::routes(&v2));
    }
    let with_console = |routes| match config.has_console {
        true => console::member_routes(routes, &server, access),
        false => routes,
    };
    let (traffic, routes) = match http_listeners.is_empty() {
        true => ("grpc+http", with_console(http::with_grpc(&server, plain.clone(), access))),
        false => ("grpc", http::grpc_routes(&server)),
    };
    let plain = ("http", http_listeners, with_console(http::without_grpc(plain, access).into()));
    for (traffic, listeners, routes) in [(traffic, client_listeners, routes), plain] {
        for (listener, security) in listeners {
            let (address, security) = (listener.address(), security.with_http(traffic != "grpc"));
            if security.is_plain() {
                let readable = format!("serving client traffic without TLS address={address}");
                info!(readable, traffic, address, "serving client traffic insecurely; this is strongly discouraged!");
            } else {
                info!(traffic, address, "serving client traffic securely");
            }
            let (routes, gate) = (routes.clone(), member.gate());
            client_servers.spawn(listener::serve_clients(listener, security, config.tuning, routes, gate));
        }
    }
    for (listener, security) in metrics_listeners {
        info!(address = listener.address(), "serving metrics");
        servers.spawn(listener::serve(listener, security, Tuning::default(), http::metrics_router(&server)));
    }
    Ok(Running { member, client_servers, servers, background_tasks, directory, data_dir, spans, activity, archiving })
}

impl Running {
    /// Returns once the member serves clients: it has caught up with the leader, and has published its name and client
    /// URLs. Never returns if the member stops first.
    pub fn ready(&self) -> Boxed<'static, ()> {
        let mut gate = self.member.gate();
        Box::pin(async move {
            if gate.wait_for(|gate| gate.phase() == Phase::Serving).await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }

    /// Calls `alive` every `interval` as long as the consensus driver meets its deadlines. The future never completes.
    pub fn while_turning(&self, interval: Duration, alive: fn()) -> Boxed<'static, ()> {
        let member = self.member.clone();
        Box::pin(async move {
            loop {
                let member = member.clone();
                // This blocks forever if the driver is stuck.
                let _ = tokio::task::spawn_blocking(move || member.is_turning().then(alive)).await;
                tokio::time::sleep(interval).await;
            }
        })
    }

    /// Returns once the cluster has excluded this incarnation of the member. That happens if its state has diverged or
    /// is lost, or if a restored cluster has started without it. Stop the member and launch it with `is_excluded`
    /// set. The member then starts empty, and the other members rebuild it.
    pub fn excluded(&self) -> Boxed<'static, ()> {
        Box::pin(self.member.excluded())
    }

    /// Waits until a listener fails, and returns the reason.
    pub fn failed(&mut self) -> Boxed<'_, String> {
        Box::pin(async {
            let ended = tokio::select! {
                ended = self.servers.join_next() => ended,
                Some(ended) = self.client_servers.join_next() => Some(ended),
            };
            match ended {
                Some(Err(error)) => error.to_string(),
                Some(Ok(())) | None => "a listener stopped unexpectedly".to_owned(),
            }
        })
    }

    /// Returns once this member is removed from the cluster.
    pub fn removed(&self) -> Boxed<'static, ()> {
        let directory = Arc::clone(&self.directory);
        Box::pin(async move { directory.removed().await })
    }

    /// Records in the data directory that this member was removed, so that it refuses to start again.
    ///
    /// # Errors
    /// Fails if the marker cannot be written.
    pub fn mark_removed(&self) -> io::Result<()> {
        self.data_dir.mark_removed()
    }

    /// Transfers leadership, waiting at most `handover_timeout` for a successor. Then sends GOAWAY, finishes the calls
    /// in flight, and syncs pending writes. [`quorate_member::lifecycle`] defines the order and the timeouts.
    pub fn stop(mut self, handover_timeout: Duration) -> Boxed<'static, ()> {
        Box::pin(async move {
            self.background_tasks.iter().for_each(tokio::task::AbortHandle::abort);
            self.archiving.iter().for_each(Archiving::begin_stop);
            self.member.begin_stop(handover_timeout);
            tokio::select! {
                () = async { while self.client_servers.join_next().await.is_some() {} } => {}
                () = self.member.reached(Phase::Leaving) => {}
            }
            self.member.stop(handover_timeout).await;
            let (incarnation, commit) = self.member.with_raft(quorate_member::boot::Stamp::position_of);
            self.data_dir.stamp_commit(incarnation, commit);
            self.client_servers.shutdown().await;
            self.directory.close();
            self.servers.shutdown().await;
            if let Some(audit) = &self.activity.audit {
                audit.flush().await;
            }
            if let Some(archiving) = self.archiving {
                archiving.finish().await;
            }
            if let Some(spans) = self.spans {
                spans.stop().await;
            }
        })
    }
}

/// Binds the addresses of `urls`. An address that is listed with both schemes serves both.
async fn listen(urls: &[Url], tls: &Tls, reuses_ports: bool) -> Result<Vec<(Listener, Security)>, LaunchError> {
    let acceptor = tls.acceptor(urls)?;
    let mut addresses: BTreeMap<Address, Vec<&Url>> = BTreeMap::new();
    let has_ipv6_wildcard = |like: &Url, port| {
        let wildcard = Address::Tcp { host: "::".to_owned(), port };
        urls.iter().any(|url| *url.address() == wildcard && url.is_secure() == like.is_secure())
    };
    for url in urls {
        let mut address = url.address().clone();
        if let Address::Tcp { host, port } = &mut address {
            match host.as_str() {
                "localhost" => "127.0.0.1".clone_into(host),
                "" | "0.0.0.0" if has_ipv6_wildcard(url, *port) => "::".clone_into(host),
                "" => "0.0.0.0".clone_into(host),
                _ => {}
            }
        }
        addresses.entry(address).or_default().push(url);
    }
    // Bind 0.0.0.0 last. Otherwise it would take the port of an IPv6 address in the same list.
    let mut addresses = Vec::from_iter(addresses);
    addresses.sort_by_key(|(address, _)| matches!(address, Address::Tcp { host, .. } if host == "0.0.0.0"));
    let mut listeners = Vec::new();
    for (address, urls) in addresses {
        let listener = Listener::bind(&address, reuses_ports).await.map_err(|error| {
            let network = if matches!(address, Address::Tcp { .. }) { "tcp" } else { "unix" };
            LaunchError::Listen { address: format!("{network} {}", urls[0].address()), error }
        })?;
        let secure = acceptor.clone().filter(|_| urls.iter().any(|url| url.is_secure()));
        let allows_plain = urls.iter().any(|url| !url.is_secure());
        let security = Security::new(secure, allows_plain, tls.client_cert_auth).on(tls.endpoint);
        listeners.push((listener, security));
    }
    Ok(listeners)
}

/// Notifies `member` whenever a stream to a peer opens, so that it resends requests dropped while there was no stream.
async fn report_opened_streams(opened: broadcast::Receiver<NodeId>, member: Member<Rows>) {
    let mut opened = BroadcastStream::new(opened);
    while let Some(peer) = opened.next().await {
        peer.into_iter().for_each(|peer| member.stream_opened(peer));
    }
}

/// Defragments if that would free at least `threshold` bytes. (etcd: `--bootstrap-defrag-threshold-megabytes`)
async fn defragment(server: Arc<Server<Rows>>, threshold: u64) {
    let (bytes, bytes_in_use) = {
        let snapshot = server.snapshot();
        let state = snapshot.state();
        (state.db_bytes(), state.db_bytes_in_use())
    };
    if bytes - bytes_in_use < threshold {
        info!(bytes, bytes_in_use, threshold, "Skipping defragmentation");
        return;
    }
    match server.member.disk_timeout().wait("the defragmentation", server.member.defragment()).await {
        Ok(Ok(())) => info!(bytes, bytes_in_use, threshold, "finished defragmentation at startup"),
        Ok(Err(error)) => warn!(error = error.to_string(), "defragmentation at startup failed"),
        Err(late) => warn!(error = %late.message, "defragmentation at startup continues in the background"),
    }
}

/// Periodically makes the allocator return freed memory to the system, even if the member is idle. The allocator does
/// that when a thread that has allocated exits, and otherwise only occasionally during allocations.
async fn release_memory() {
    const INTERVAL: Duration = Duration::from_secs(5);
    loop {
        tokio::time::sleep(INTERVAL).await;
        // If the thread cannot start, the next round tries again.
        let _ = std::thread::Builder::new().spawn(|| drop(std::hint::black_box(Box::new(0_u64))));
    }
}

/// Verifies the applied state on disk every `interval`, and reports damage to the member if a second pass confirms it.
/// The member then asks to be excluded, or raises the CORRUPT alarm if no other member can rebuild it.
async fn scrub(server: Arc<Server<Rows>>, interval: Duration) {
    let mut schedule = Scrub::new(interval);
    loop {
        tokio::time::sleep(schedule.pause()).await;
        let result = verify(&server).await;
        match schedule.finish_pass(result) {
            Finding::Intact => {}
            Finding::Unverified(why) => warn!(error = why, "the applied state on disk cannot be verified"),
            Finding::Suspected(damage) => {
                warn!(error = damage, "the applied state on disk seems to be damaged; verifying it again");
            }
            Finding::Damaged(damage) => {
                error!(error = damage, "the applied state on disk is damaged");
                server.member.report_damage();
            }
        }
    }
}

/// Verifies the applied state once, and warns while that is overdue. It keeps waiting, because each new attempt would
/// leave another thread stuck on a hung disk.
async fn verify(server: &Server<Rows>) -> Result<(), BackendError> {
    let mut verified = std::pin::pin!(server.member.verify());
    loop {
        match server.member.disk_timeout().wait("the verification", &mut verified).await {
            Ok(found) => return found,
            Err(late) => warn!(error = %late.message, "the verification of the applied state is overdue"),
        }
    }
}

/// Returns `config` with a discovered or restored cluster instead of the one in the flags.
fn with_cluster(config: &MemberConfig, InitialCluster { members, member, cluster }: InitialCluster) -> MemberConfig {
    MemberConfig { initial_cluster: members, member: Some(member), cluster, ..config.clone() }
}

/// Returns the members listed in `--initial-cluster`.
fn initial_members(config: &MemberConfig) -> Vec<MemberInfo> {
    let info = |member: &InitialMember| MemberInfo {
        id: member.id,
        name: member.name.clone(),
        peer_urls: texts(&member.peer_urls),
        client_urls: vec![],
        is_learner: false,
    };
    config.initial_cluster.iter().map(info).collect()
}

fn tokens(config: &MemberConfig) -> Result<Tokens, LaunchError> {
    Ok(match &config.auth_token {
        AuthToken::None => Tokens::None,
        AuthToken::Simple => Tokens::Simple,
        AuthToken::Jwt(options) => Tokens::Jwt(Jwt::new(options.clone()).map_err(LaunchError::Auth)?),
    })
}

fn settings(config: &MemberConfig, responder: Responder) -> Settings {
    Settings {
        responder,
        limits: config.limits,
        quota_bytes: config.quota_bytes,
        election_timeout: config.election_timeout,
        initial_cluster: initial_members(config),
        strict_reconfig_check: config.strict_reconfig_check,
        learners_max: config.learners_max,
        wall_clock: WallClock::System,
    }
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}
