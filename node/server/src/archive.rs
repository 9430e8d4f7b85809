//! Runs the [`Archiver`] on a thread and a runtime of its own, so that its disk reads and its storage never block the
//! network threads or the exit. (`--archive`)

mod monitor;
mod orders;

use std::io;
use std::time::{Duration, Instant, SystemTime};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_archive::{Access, Bucket, Location};
use quorate_core::auth::Author;
use quorate_core::raft::Role;
use quorate_core::{ClusterId, NodeId, replica};
use quorate_member::archive::{self, Action, Backlog, Config, Reply, Request, Ticket, WallTime};
use quorate_storage::fjall::FjallSnapshot;
use quorate_system::memory::Memory;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use self::monitor::Monitor;
use self::orders::OpenOrders;
pub(crate) use self::orders::Orders;
use crate::runtime::Member;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::archive::ArchiveMetrics;

pub(crate) type Archiver = archive::Archiver<FjallSnapshot>;

/// The time that an abandoned archiver gets to finish its turn and release the member's rows.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of a request before the member has started. A versioned bucket may answer slowly.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The values of the `--archive` flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) location: Location,
    pub(crate) access: Access,
    pub(crate) config: Config,
}

/// An archiver whose settings have been checked, and that has not started yet.
pub(crate) struct Prepared {
    /// The queue that the applier must fill.
    pub(crate) backlog: Backlog,
    pub(crate) orders: Orders,
    open_orders: OpenOrders,
    options: Options,
    seed: u64,
    bucket: Bucket,
}

/// The handle of the archiver's thread. Dropping it ends the thread.
pub(crate) struct Archiving(watch::Sender<Stage>);

/// How far the member's stop has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    Stopping,
    /// The published state is final.
    Stopped,
    /// The member no longer waits for the storage.
    Abandoned,
}

impl Prepared {
    /// Reads the credentials and the certificate authorities, but does not contact the storage.
    pub(crate) fn new(options @ Options { location, access, config }: &Options) -> io::Result<Self> {
        let bucket = Bucket::open(location, access).map_err(io::Error::other)?;
        let (memory, mut config) = (Memory::of_process(), *config);
        // Objects shrink with the backlog, so that an upload starts long before the backlog is full.
        config.object_bytes = memory.scale(config.object_bytes);
        let began = Instant::now();
        let backlog = Backlog::new(memory.scale(Backlog::BYTES_MAX), move || (wall_time(), began.elapsed()));
        let seed = getrandom::u64().map_err(io::Error::other)?;
        let (orders, open_orders) = orders::queue();
        Ok(Self { backlog, orders, open_orders, options: Options { config, ..options.clone() }, seed, bucket })
    }

    pub(crate) fn location(&self) -> &Location {
        &self.options.location
    }

    /// Makes one attempt at a listing or a small read, before the thread has started.
    pub(crate) async fn read(&self, action: Action) -> Reply {
        run_within(READ_TIMEOUT, &self.bucket, action).await
    }

    /// Starts the thread. `clusters` has the cluster ID in the log, and the one that follows from the flags.
    ///
    /// # Panics
    /// If the system cannot start a thread or a runtime.
    pub(crate) fn start(
        self,
        id: NodeId,
        clusters: [ClusterId; 2],
        awaits_restore: bool,
        member: Member,
        metrics: &Metrics,
    ) -> Archiving {
        let Options { location, access, config } = &self.options;
        let metrics = ArchiveMetrics::register(metrics, location, config, &access.recipients);
        let (mut clusters, recipients) = (clusters.to_vec(), access.recipients.keys().to_vec());
        clusters.dedup();
        let archiver = Archiver::new(id, clusters, *config, recipients, self.backlog.clone(), self.seed);
        let archiver = if awaits_restore { archiver.awaiting_restore() } else { archiver };
        let monitor = Monitor::new(location, archiver.policy(), metrics);
        let (sender, mut stage) = watch::channel(Stage::Running);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("the system starts a runtime");
        let body = move || {
            quorate_system::priority::give_way_to_clients();
            runtime.block_on(self.run(archiver, member, monitor, &mut stage));
            runtime.shutdown_background();
            // Closing the channel reports that the rows have been released.
            drop(stage);
        };
        std::thread::Builder::new().name("quorate-archive".into()).spawn(body).expect("the system starts a thread");
        Archiving(sender)
    }

    async fn run(
        self,
        mut archiver: Archiver,
        member: Member,
        mut monitor: Monitor,
        stage: &mut watch::Receiver<Stage>,
    ) {
        let Self { mut open_orders, bucket, .. } = self;
        let (mut running, mut replies, mut proposals) = (JoinSet::new(), Vec::new(), FuturesUnordered::new());
        loop {
            // The stage is read before the state, so that the last turn has the final state. It is read again afterwards,
            // so that the archiver learns of a stop before it sees the leadership transfer.
            let has_stopped = *stage.borrow_and_update() == Stage::Stopped;
            let (status, state) = (member.status(), member.published());
            match *stage.borrow() {
                Stage::Running => {}
                Stage::Stopping | Stage::Stopped => archiver.stop(),
                Stage::Abandoned => return,
            }
            for request in archiver.run_turn(member.now(), &status, &state, std::mem::take(&mut replies)) {
                running.spawn(carry_out(bucket.encrypting_for(&archiver.policy().recipients), request));
            }
            drop(state);
            if let Some(command) = archiver.take_proposal() {
                proposals.push(member.submit(replica::io::Request::CommandBy(Author::Member, command.into())));
            }
            monitor.observe_policy(archiver.policy(), archiver.flags());
            monitor.observe_lookup(archiver.failed_lookup(member.now()));
            monitor.observe(archiver.report(), bucket.uploaded_bytes());
            open_orders.advance(member.now(), status.raft.role == Role::Leader, &mut archiver);
            if has_stopped && archiver.has_finished() {
                return;
            }
            tokio::select! {
                Some(first) = running.join_next() => {
                    let finished = std::iter::successors(Some(first), |_| running.try_join_next());
                    replies.extend(finished.flatten().inspect(|(_, reply)| monitor.observe_reply(reply)));
                }
                Some(_) = proposals.next() => {}
                changed = stage.changed() => if changed.is_err() {
                    return;
                },
                () = tokio::time::sleep(Archiver::TICK) => {}
            }
        }
    }
}

impl Archiving {
    /// Call this before the member begins to stop.
    pub(crate) fn begin_stop(&self) {
        self.0.send_replace(Stage::Stopping);
    }

    /// Waits a limited time for the last uploads, and ends the thread. Call this after the member has stopped.
    pub(crate) async fn finish(self) {
        self.0.send_replace(Stage::Stopped);
        if timeout(Archiver::STOP_TIMEOUT, self.0.closed()).await.is_err() {
            warn!("stopping before the latest changes have been archived");
            self.0.send_replace(Stage::Abandoned);
            let _ = timeout(RELEASE_TIMEOUT, self.0.closed()).await;
        }
    }
}

/// Returns the setting of the systemd unit that may fix a failed request.
pub(crate) fn unit_advice(reply: &Reply) -> Option<String> {
    let Reply::Failed(failure) = reply else { return None };
    failure.file.as_ref().and_then(|(path, kind)| crate::unit::file_advice(path, *kind))
}

async fn carry_out(bucket: Bucket, request: Request) -> (Ticket, Reply) {
    (request.ticket, run_within(request.timeout, &bucket, request.action).await)
}

async fn run_within(time: Duration, bucket: &Bucket, action: Action) -> Reply {
    let reply = timeout(time, bucket.run(action)).await;
    reply.unwrap_or_else(|_| Reply::failed("the storage has not answered in time"))
}

fn wall_time() -> WallTime {
    WallTime(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
}
