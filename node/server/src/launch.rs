//! Starts a member from its configuration, and stops it again.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::FutureExt as _;
use quorate_core::NodeId;
use quorate_core::entry::Identity;
use quorate_etcd::adapter;
use quorate_member::archive::FirstStart;
use quorate_member::backend::BackendError;
use quorate_member::boot::{BootError, Started};
use quorate_member::lifecycle::Phase;
use quorate_member::memory::Holdings;
use quorate_member::peer::flags::Others;
use quorate_member::peer::inquiry;
use quorate_member::scrub::{Finding, Scrub};
use quorate_member::service::{Settings, WallClock};
use quorate_member::sizing::Sizing;
use quorate_member::wire::Responder;
use quorate_storage::conversion::ConversionError;
use quorate_storage::datadir::{DataDir, DataDirError};
use quorate_system::service_manager;
use quorate_tls::{Connector, TlsError};
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::BroadcastStream;
use tracing::{error, info, warn};

use crate::archive::{Archiving, Prepared};
use crate::auth::v2::Passwords;
use crate::auth::{Authenticator, Jwt, Tokens};
use crate::config::{AuthToken, MemberConfig};
use crate::grpc::{self, MemoryUse, Resources, Server, SlowRequests};
use crate::migration::archive::Archive;
use crate::migration::{Migration, Stage};
use crate::peer::etcd::Transport;
use crate::peer::{self, Directory, exclusion};
use crate::runtime::threads::SideThread;
use crate::runtime::{Following, Member, Parts};
use crate::task;
use crate::telemetry::activity::Activity;
use crate::telemetry::activity::audit::{self, AuditLog};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::certificates::Source;
use crate::telemetry::spans::Spans;
use crate::v2::{self, V2};

mod ages;
mod archived;
mod check;
mod check_certificates;
mod configure;
mod corruption;
mod disk_space;
mod founding;
mod from_etcd;
mod leaderless;
mod observer;
mod open;
mod place;
mod ports;
mod rebuild;
mod recover;
mod route;
mod setup;
mod sizing;
mod stall;
mod status_line;

pub(crate) use check::check_config;
use observer::Reporter;
use open::{Opened, Recovered};
use ports::Ports;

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
    /// It would be unsafe to join this running etcd cluster.
    #[error("refusing to join the running etcd cluster: {0}")]
    JoinRefused(String),
    /// The member has no data, and its archive does not show that the cluster is new.
    #[error("{0}")]
    Archived(String),
    /// The start has `--force-new-cluster`, but the other members have a quorum.
    #[error(
        "the other members are running and have a quorum. --force-new-cluster would remove them, and lose the writes that \
         only they have"
    )]
    QuorumNotLost,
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

/// A running member with its listeners and background tasks. Dropping it stops the member without a handover, and blocks
/// until its pending writes have finished. Prefer [`Running::stop`].
pub struct Running {
    member: Member,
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

/// Runs the steps of a start. Their order decides which error an operator sees first. A step that reads a file of the
/// configuration also belongs in [`check_config`].
async fn start(config: &MemberConfig, is_excluded: bool) -> Result<Running, LaunchError> {
    let authenticator = Authenticator::new(config.bcrypt_cost, tokens(config)?);
    config.audit.iter().try_for_each(audit::Options::check).map_err(io::Error::other)?;
    let archiver = config.archive.as_ref().map(Prepared::new).transpose()?;
    let mut config = open::discover(config, is_excluded).await?;
    let connector = check_peers(&config).await?;
    if let Some(joined) = founding::running_cluster(&config, &connector).await {
        config.to_mut().running = Some(joined);
    } else if let Some(archiver) = &archiver {
        match archived::check(&config, archiver, &connector).await? {
            FirstStart::Bootstrap => {}
            FirstStart::Rejoin => config.to_mut().rejoins = true,
            FirstStart::AwaitRestore(_) | FirstStart::Blocked(_) => config.to_mut().has_found_history = true,
        }
    }
    let ports = Ports::bind(&config).await?;
    let spans = config.spans.as_ref().map(Spans::new).transpose().map_err(LaunchError::Spans)?;

    service_manager::set_status("opening the data directory, or joining the cluster");
    let Opened { data_dir, mut started, restored, others, helper_urls, epoch } =
        open::member(&config, &connector, is_excluded).await?;
    let flagged = &*config;
    let config = restored.as_ref().unwrap_or(&config);
    let sizing = config.sizing(data_dir.log_options());
    let sizes = crate::config::sizes(sizing, quorate_system::memory::Memory::of_process());
    let (stage, following, etcd_outputs) = follow_etcd(config, &data_dir, &mut started)?;
    // From here on, use the IDs recorded in the log.
    let Identity { cluster, member: id, .. } = *started.replica.raft().identity();
    if restored.is_some() && started.applier.members().get(id).is_some() {
        data_dir.forget_restored_cluster()?;
    }
    let (metrics, activity) = start_telemetry(config, id, &ports, &connector)?;
    let directory = Directory::new(place::roster(flagged, &data_dir, &started, stage), connector, &metrics);
    let opened_streams = dial_peers(config, &directory, &started, stage, &others);
    let lost_incarnation = started.applier.is_state_lost().then(|| inquiry::own_incarnation(started.replica.raft()));

    let restores = started.replica.restores();
    let observer = Arc::new(Reporter::new(
        id,
        Arc::clone(&metrics),
        Arc::clone(&directory),
        config.heartbeat,
        config.slow,
        restores,
    ));
    let resources = Resources::with_limits(sizes.budget);
    let disks = disk_space::Disks::new(config, started.wal.disk_mut().wait_when_full());
    let Started { wal, applier, replica, .. } = started;
    let awaits_restore = replica.config().awaits_restore;
    let v2_watches = applier.v2_watches();
    let memory = MemoryUse::new(sizes.memory, Holdings::new(sizes.memory.memory_bytes));
    let mut applier = applier.limiting_watches(resources.backlogs.clone());
    if let Some(archiver) = &archiver {
        applier = applier.archiving(archiver.backlog.clone());
    }
    let migration = Arc::new(Migration::new(id, config.migration, stage));
    let parts = Parts { replica, wal, applier, peers: directory.network(), observer, epoch };
    let member = Member::start(parts, following, Box::new(sizing::for_applier(sizing)));
    let archive_orders = archiver.as_ref().map(|archiver| archiver.orders.clone());
    let archiving = archiver
        .map(|archiver| archiver.start(id, [cluster, flagged.cluster], awaits_restore, member.clone(), &metrics));
    let server = Arc::new_cyclic(|this| Server {
        this: this.clone(),
        flags: config.flags.clone(),
        resources,
        memory,
        migration,
        activity: Arc::clone(&activity),
        archive_orders,
        v2_passwords: Passwords::default(),
        obstacles: Default::default(),
        data_loss: Default::default(),
        member: member.clone(),
        settings: settings(config, Responder { cluster, member: id }),
        metrics,
        authenticator,
        slow: SlowRequests::new(config.slow),
        spans: spans.clone(),
        catch_up: Arc::new(grpc::CatchUp::new(member.gate())),
    });

    let mut background_tasks = spawn_background_tasks(config, sizing, &server, &directory, disks);
    let rebuild = rebuild::run(member.clone(), Arc::clone(&directory), data_dir.expendable_mark());
    background_tasks.push(task::spawn(observer::announce_awaited_restore(member.gate())).abort_handle());
    background_tasks.push(task::spawn(rebuild).abort_handle());
    background_tasks.push(task::spawn(ages::save(Arc::clone(&server), data_dir.ages_file())).abort_handle());
    let moves = place::follow(Arc::clone(&server), Arc::clone(&directory), data_dir.place_files());
    background_tasks.push(task::spawn(moves).abort_handle());
    if let Some(incarnation) = lost_incarnation {
        let waiting = exclusion::wait(member.clone(), Arc::clone(&directory), helper_urls, incarnation);
        background_tasks.push(task::spawn(waiting).abort_handle());
    }
    let (mut servers, v2) = (JoinSet::new(), Arc::new(V2::new(&server, &config.name, &directory, v2_watches)));
    // Keys expire even without `--enable-v2`, because other members may serve them.
    servers.spawn(v2::run(Arc::clone(&v2)));
    servers.spawn(report_opened_streams(opened_streams, member.clone()));
    let informed = member.clone();
    directory.follow_status(informed.status_changes());
    servers.spawn(Arc::clone(&directory).report_streams(move |peer, streams| informed.streams_changed(peer, streams)));
    let peer_routes = route_peers(config, &server, &directory, stage, etcd_outputs, &mut servers);
    let client_servers = ports.serve(config, &server, &v2, &directory, &peer_routes, &mut servers);
    Ok(Running { member, client_servers, servers, background_tasks, directory, data_dir, spans, activity, archiving })
}

/// Asks the peers whether this member may convert etcd's data or found a cluster. Returns the connector for peers.
///
/// This precedes the listeners, so that members which start together do not wait for each other's answers.
async fn check_peers(config: &MemberConfig) -> Result<Connector, LaunchError> {
    let peer_urls = config.initial_cluster.iter().flat_map(|member| &member.peer_urls);
    let dial_timeout = quorate_member::peer::link::dial_timeout(config.election_timeout);
    let connector = config.peer_tls.connector(peer_urls)?.for_peers(dial_timeout, config.peer_source);
    from_etcd::await_conversion(config, &connector).await?;
    founding::check(config, &connector).await?;
    Ok(connector)
}

/// The outputs of the adapter for etcd's protocol, and the archive of etcd's entries that some of them search.
type EtcdOutputs = (mpsc::UnboundedReceiver<adapter::io::Output>, Arc<Archive>);

/// Returns the stage of the migration from etcd. While the member follows etcd, also returns the adapter and its outputs.
fn follow_etcd(
    config: &MemberConfig,
    data_dir: &DataDir,
    started: &mut Recovered,
) -> io::Result<(Stage, Option<Following>, Option<EtcdOutputs>)> {
    let state_hash = started.applier.published().view.state_hash();
    let mut difference = data_dir.difference_mark()?;
    let (stage, adapter) = from_etcd::follow(config, &mut started.replica, state_hash, difference.get());
    if adapter.is_none() {
        difference.set(None)?;
    }
    let syncs = !config.is_unsafe_without_fsync;
    let archive = Arc::new(Archive::open(&config.data_dir, config.wal_dir.as_deref(), syncs, &started.replica));
    let (following, outputs) = adapter.map(|adapter| Following::new(adapter, &archive, difference)).unzip();
    Ok((stage, following, outputs.map(|outputs| (outputs, archive))))
}

/// Creates the metrics, and opens the audit log if there is one.
fn start_telemetry(
    config: &MemberConfig,
    member: NodeId,
    ports: &Ports,
    connector: &Connector,
) -> Result<(Arc<Metrics>, Arc<Activity>), LaunchError> {
    let metrics = Arc::new(Metrics::new(member, grpc::METHODS, config.metrics));
    let audit = config.audit.as_ref().map(|options| AuditLog::start(options, member, metrics.audit_dropped.clone()));
    let activity = Arc::new(Activity::new(audit.transpose()?));
    ports.report_certificates(&metrics);
    metrics.certificates.add([Source::PeerClient(connector.clone())]);
    Ok((metrics, activity))
}

/// Starts to connect to `others` and to the members in the state. The receiver gets the ID of a peer whenever a stream to
/// that peer opens.
fn dial_peers(
    config: &MemberConfig,
    directory: &Arc<Directory>,
    started: &Recovered,
    stage: Stage,
    others: &Others,
) -> broadcast::Receiver<NodeId> {
    directory.allow_duplex(peer_trust(config));
    directory.set_election_timeout(config.election_timeout);
    let opened_streams = directory.opened_streams();
    if stage == Stage::Following {
        directory.dial_only_quorate();
    }
    started.removed_peers.iter().for_each(|id| directory.remove(*id));
    others.iter().for_each(|(id, urls)| directory.connect(*id, urls));
    directory.update(&started.applier.members());
    opened_streams
}

fn peer_trust(config: &MemberConfig) -> peer::Trust {
    let listens_with_tls = config.listen_peer_urls.iter().any(|url| url.is_secure());
    match &config.peer_tls {
        tls if tls.self_signed.is_some() => peer::Trust::SelfSigned,
        tls if tls.verifies_clients() && listens_with_tls => peer::Trust::Mutual,
        _ => peer::Trust::Dialled,
    }
}

/// Starts the tasks that a stop cancels first.
fn spawn_background_tasks(
    config: &MemberConfig,
    sizing: Sizing,
    server: &Arc<Server>,
    directory: &Arc<Directory>,
    disks: disk_space::Disks,
) -> Vec<tokio::task::AbortHandle> {
    let mut tasks = vec![
        task::spawn(scrub(Arc::clone(server), config.scrub_interval)),
        task::spawn(leaderless::log_lost_quorum(Arc::clone(server), Arc::clone(directory))),
        task::spawn(status_line::report(Arc::clone(server), Arc::clone(directory))),
        task::spawn(corruption::log_alarms(Arc::clone(server))),
        task::spawn(disk_space::monitor(Arc::clone(server), disks)),
        task::spawn(disk_space::explain_alarms(Arc::clone(server))),
        task::spawn(stall::report(Arc::clone(server))),
        task::spawn(v2::warn_if_open(Arc::clone(server), config.has_v2)),
        task::spawn(Arc::clone(server).monitor_memory()),
        task::spawn(sizing::follow_memory(sizing, Arc::clone(server))),
        task::spawn(server.resources.evict_stalled_clients()),
    ];
    if let Some(threshold) = config.defragment_threshold_bytes {
        tasks.push(task::spawn(defragment(Arc::clone(server), threshold)));
    }
    tasks.iter().map(tokio::task::JoinHandle::abort_handle).collect()
}

/// Returns the routes of the peer ports. While the member follows etcd, also adds the transport to etcd to `servers`.
fn route_peers(
    config: &MemberConfig,
    server: &Arc<Server>,
    directory: &Arc<Directory>,
    stage: Stage,
    etcd_outputs: Option<EtcdOutputs>,
    servers: &mut JoinSet<()>,
) -> Router {
    let (mut routes, transport) =
        (peer::router(server, directory), Transport::new(server, directory, &config.data_dir));
    if stage != Stage::Native {
        routes = routes.merge(transport.routes());
    }
    if let Some((outputs, archive)) = etcd_outputs {
        // A task in `servers` that ends counts as a failed listener.
        servers.spawn(transport.run(outputs, archive).then(|()| std::future::pending()));
    }
    peer::etcd::hide_from_unrelated_etcd(routes, &server.migration)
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
            static THREAD: SideThread = SideThread::new();
            loop {
                let member = member.clone();
                // This blocks forever if the driver is stuck.
                let _ = THREAD.run(move || member.is_turning().then(alive)).await;
                tokio::time::sleep(interval).await;
            }
        })
    }

    /// Returns once the cluster has excluded this incarnation of the member. That happens if its state has diverged or
    /// is lost, or if a new or restored cluster has started without it. Stop the member and launch it with `is_excluded`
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

    /// Begins the stop of a member that cannot lead. Its streams to the peers stay open until [`Running::stop`].
    pub(crate) fn drain_clients(&self) {
        self.member.begin_stop(Duration::ZERO);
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
            let is_alone = self.member.with_raft(open::is_alone);
            // A new stamp would hide from the next start that an older copy has come back while the member ran.
            if !(is_alone && self.data_dir.is_copied_over()) {
                self.data_dir.stamp_commit(incarnation, commit);
                self.data_dir.mark_alone(is_alone);
            }
            self.client_servers.shutdown().await;
            self.directory.close();
            self.servers.shutdown().await;
            if let Some(audit) = &self.activity.audit {
                audit.flush().await;
            }
            if let Some(archiving) = self.archiving.take() {
                archiving.finish().await;
            }
            if let Some(spans) = self.spans.take() {
                spans.stop().await;
            }
        })
    }
}

impl Drop for Running {
    /// The threads must stop writing before the data directory is unlocked, or deleted by its owner.
    fn drop(&mut self) {
        self.background_tasks.iter().for_each(tokio::task::AbortHandle::abort);
        self.member.halt();
        self.directory.close();
    }
}

/// Notifies `member` whenever a stream to a peer opens, so that it resends requests dropped while there was no stream.
async fn report_opened_streams(opened: broadcast::Receiver<NodeId>, member: Member) {
    let mut opened = BroadcastStream::new(opened);
    while let Some(peer) = opened.next().await {
        peer.into_iter().for_each(|peer| member.stream_opened(peer));
    }
}

/// Defragments if that would free at least `threshold` bytes. (etcd: `--bootstrap-defrag-threshold-megabytes`)
async fn defragment(server: Arc<Server>, threshold: u64) {
    let (bytes, bytes_in_use) = {
        let snapshot = server.snapshot();
        let state = snapshot.state();
        // `dbSize` omits the rows that were deleted before the start.
        let usage = state.rows.disk_usage();
        (usage.table_bytes + usage.saved_bytes, state.db_bytes_in_use())
    };
    if bytes.saturating_sub(bytes_in_use) < threshold {
        info!(bytes, bytes_in_use, threshold, "Skipping defragmentation");
        return;
    }
    match server.member.disk_timeout().wait("the defragmentation", server.member.defragment()).await {
        Ok(Ok(())) => info!(bytes, bytes_in_use, threshold, "finished defragmentation at startup"),
        Ok(Err(error)) => warn!(error = error.to_string(), "defragmentation at startup failed"),
        Err(late) => warn!(error = %late.message, "defragmentation at startup continues in the background"),
    }
}

/// Verifies the applied state on disk every `interval`, and reports damage to the member if a second pass confirms it.
/// The member then asks to be excluded, or raises the CORRUPT alarm if no other member can rebuild it.
async fn scrub(server: Arc<Server>, interval: Duration) {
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
async fn verify(server: &Server) -> Result<(), BackendError> {
    let mut verified = std::pin::pin!(server.member.verify());
    loop {
        match server.member.disk_timeout().wait("the verification", &mut verified).await {
            Ok(found) => return found,
            Err(late) => warn!(error = %late.message, "the verification of the applied state is overdue"),
        }
    }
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
        initial_cluster: config.start_flags().listed_members(),
        strict_reconfig_check: config.strict_reconfig_check,
        learners_max: config.learners_max,
        wall_clock: WallClock::System,
    }
}
