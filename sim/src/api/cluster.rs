//! A simulated Quorate cluster for tests of other services. The service's tasks run in madsim. Instead of a mock, they
//! talk to real members, with faults, in the same simulated time.
//!
//! ```no_run
//! # async fn service_under_test(_: quorate_sim::cluster::Client) {}
//! use std::time::Duration;
//! use quorate_sim::Fault;
//! use quorate_sim::cluster::{Cluster, Config, simulate};
//!
//! simulate(7, || async {
//!     let cluster = Cluster::start(Config { seed: 7, ..Config::default() }).unwrap();
//!     let service = madsim::task::spawn(service_under_test(cluster.client()));
//!     madsim::time::sleep(Duration::from_secs(5)).await;
//!     cluster.strike(Fault::power_cut(0, Duration::from_secs(1)));
//!     service.await.unwrap();
//!     cluster.finish().await.unwrap();
//! });
//! ```
//!
//! All responses to clients are checked, as in the simulator's own runs; [`Cluster::finish`] returns the result. Each
//! member is a madsim node, so a test can also inject faults with madsim's own API. See [`Cluster::nodes`].

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use madsim::runtime::Runtime;
use madsim::task::{JoinHandle, NodeId};
use quorate_api::etcdserverpb as pb;
use quorate_core::request::{KeyRange, KeyValue, PutRequest, RangeRequest, TxnRequest, TxnResult};
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::{Op, Response};
use quorate_member::status::Status;

use crate::devices::disk::DiskOperation;
use crate::devices::time::Nanos;
use crate::modes::report::{Recording, Totals};
use crate::oracles::Violation;
use crate::plan::call::{Answer, CallError};
use crate::plan::schedule::{Fault, ScheduledFault};
use crate::plan::scheduler::Scheduler;
use crate::plan::script::RequestKind;
use crate::plan::swarm::Setup;
use crate::plan::wire;
use crate::plan::workload::operator::Task;
use crate::plan::workload::watcher::Notification;
use crate::simulation::World;
use crate::simulation::embedding::{DURATION_MAX, embedded_setup};
use crate::simulation::nodes::{Nodes, supervise};

#[cfg(feature = "grpc")]
mod channel;
#[cfg(feature = "grpc")]
pub(crate) mod gateway;
mod watch;

#[cfg(feature = "grpc")]
pub use channel::Channel;
pub use watch::{Change, Ended, Watch};

/// Maximum number of calls in flight. Further calls wait.
pub(crate) const CALLS_MAX: usize = 64;
/// A debug build copies a future on the stack many times while spawning it. Unused stack takes no memory.
pub(crate) const STACK_BYTES: usize = 256 << 20;
/// The simulated time between two exchanges of calls and answers.
const STEP: Duration = Duration::from_millis(1);

/// The configuration of a simulated cluster.
#[derive(Clone, Debug)]
pub struct Config {
    /// The seed for all random choices, such as the speed of disks and links and the delay of each message.
    pub seed: u64,
    /// The number of members, 1 to 7.
    pub members: usize,
    /// Faults to inject, each with its time after the start. Use [`Cluster::strike`] to inject more during the run.
    pub schedule: Vec<ScheduledFault>,
    /// The scheduler of the members. On [`Scheduler::Queue`], madsim's network and controls do not affect them.
    pub scheduler: Scheduler,
}

impl Default for Config {
    fn default() -> Self {
        Self { seed: 1, members: 3, schedule: Vec::new(), scheduler: Scheduler::default() }
    }
}

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The cluster refused the request, with one of etcd's errors.
    Refused(Status),
    /// The member was unreachable. The request was not executed and never will be, so it is safe to retry.
    Unreached,
    /// The connection broke or the call timed out. The request may already have taken effect, may do so later, or may
    /// never do so.
    Unknown,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(status) => f.write_str(&status.message),
            Self::Unreached => f.write_str("connection refused"),
            Self::Unknown => f.write_str("the outcome is unknown"),
        }
    }
}

impl std::error::Error for Failure {}

/// The queues between the user's tasks and the cluster's task. Calls and watches share one sequence of IDs.
#[derive(Debug, Default)]
struct Exchange {
    last_id: u64,
    /// Calls to start, each with its ID, member, request and timeout.
    calls: VecDeque<(u64, usize, RequestKind, Nanos)>,
    /// Responses that the caller has not taken yet. `None` means that the call timed out.
    answers: BTreeMap<u64, Option<Answer>>,
    /// Watches to open: ID, member, range and start revision.
    new_watches: VecDeque<(u64, usize, KeyRange, Option<Revision>)>,
    /// Watches to close.
    dropped_watches: Vec<u64>,
    /// The notifications of each watch that were not taken yet.
    notifications: BTreeMap<u64, VecDeque<Notification>>,
    /// Tasks that wait for a response or a notification.
    wakers: BTreeMap<u64, Waker>,
    /// Faults to inject.
    faults: Vec<Fault>,
    #[cfg(feature = "grpc")]
    gateway: gateway::Gateway,
    leader: Option<usize>,
    /// [`Cluster::finish`] was called.
    is_finishing: bool,
    /// The cluster has stopped. There will be no more responses and notifications.
    is_finished: bool,
    result: Option<Result<Totals, Violation>>,
    finish_waker: Option<Waker>,
}

type Shared = Arc<Mutex<Exchange>>;

fn lock(shared: &Shared) -> MutexGuard<'_, Exchange> {
    shared.lock().expect("one task runs at a time, and a panic ends them all")
}

/// A simulated cluster. Dropping this handle does not stop the cluster.
#[derive(Debug)]
pub struct Cluster {
    exchange: Shared,
    members: usize,
    clients: AtomicUsize,
    nodes: Vec<NodeId>,
}

impl Cluster {
    /// Starts the members. Must be called inside a madsim runtime.
    ///
    /// # Errors
    /// Returns a message if the number of members is not between 1 and 7, or if a scheduled fault is invalid for this
    /// cluster.
    pub fn start(config: Config) -> Result<Self, String> {
        let setup = embedded_setup(config.seed, config.members, CALLS_MAX, config.schedule)?;
        let world = Rc::new(RefCell::new(World::new(Arc::new(setup), Recording::default())));
        let (cluster, task) = Self::drive(config.scheduler, &world);
        madsim::task::spawn_local(async move { task.await.map(|()| drop(world)) });
        Ok(cluster)
    }

    /// Starts the task that advances `world`. The caller keeps the world alive, and can still read it after a panic.
    pub(crate) fn drive(scheduler: Scheduler, world: &Rc<RefCell<World>>) -> (Self, JoinHandle<()>) {
        world.borrow_mut().env.is_embedded = true;
        let (exchange, members) = (Shared::default(), world.borrow().env.setup.members);
        let nodes = (scheduler == Scheduler::Madsim).then(|| Nodes::start(world));
        let ids = nodes.as_ref().map(|nodes| nodes.borrow().ids()).unwrap_or_default();
        if let Some(nodes) = &nodes {
            madsim::task::spawn_local(supervise(Rc::downgrade(nodes)));
        }
        let task = madsim::task::spawn_local(run_cluster(Rc::downgrade(world), nodes, exchange.clone()));
        (Self { exchange, members, clients: AtomicUsize::new(0), nodes: ids }, task)
    }

    /// Returns the madsim node of each member. The list is empty on [`Scheduler::Queue`].
    ///
    /// Pass a node to [`madsim::net::NetSim`] to clog its links to the other members, or to [`madsim::runtime::Handle`] to
    /// kill, restart, pause or resume it. A kill is a power cut. Clients can still reach a clogged member.
    #[must_use]
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Returns the violation that has stopped the cluster, if any.
    #[cfg(feature = "grpc")]
    pub(crate) fn violation(&self) -> Option<Violation> {
        lock(&self.exchange).result.clone()?.err()
    }

    /// Creates a client. New clients are assigned to members in round-robin order.
    #[must_use]
    pub fn client(&self) -> Client {
        let member = self.clients.fetch_add(1, Ordering::Relaxed) % self.members;
        let member = Arc::new(AtomicUsize::new(member));
        Client { exchange: self.exchange.clone(), members: self.members, member, patience: Duration::from_secs(5) }
    }

    /// Injects a fault within the next simulated millisecond.
    ///
    /// # Panics
    /// Panics if the fault is invalid for this cluster, for example if it names a member that does not exist, or if it
    /// [needs a whole run](Fault::needs_whole_run).
    pub fn strike(&self, fault: Fault) {
        assert!(!fault.needs_whole_run(), "{fault}: only the runs of quorate-sim support this fault");
        let schedule = vec![ScheduledFault { at: 0, fault }];
        let setup = Setup { members: self.members, churn: None, schedule, ..Setup::draw(1, None) };
        assert_eq!(setup.check(), Ok(()), "{fault}");
        lock(&self.exchange).faults.push(fault);
    }

    /// Returns the number of the current leader, if there is one.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        lock(&self.exchange).leader
    }

    /// Ends the run and returns its counters. This ends all faults, checks that every member makes progress before and
    /// after a power cut of the whole cluster, and checks all responses that clients received.
    ///
    /// If a gRPC channel was used, only the responses are checked, because the application may have enabled
    /// authentication.
    ///
    /// # Errors
    /// Returns the violation if an oracle found one. A violation indicates a bug in Quorate, not in your service.
    pub async fn finish(self) -> Result<Totals, Violation> {
        lock(&self.exchange).is_finishing = true;
        poll_fn(|context| {
            let exchange = &mut *lock(&self.exchange);
            match exchange.result.take() {
                Some(result) => Poll::Ready(result),
                None => {
                    exchange.finish_waker = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }
}

/// A client of the cluster. It uses one member until a call fails, and then switches to the next member. Clones use the
/// same member.
#[derive(Clone, Debug)]
pub struct Client {
    exchange: Shared,
    members: usize,
    member: Arc<AtomicUsize>,
    patience: Duration,
}

impl Client {
    /// Sets the timeout for each call. The default is 5 seconds.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Sends an operation and returns its response.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn call(&self, op: Op) -> Result<Response, Failure> {
        let bytes = self.send(RequestKind::Task(Task::Op(op.clone()))).await?;
        Ok(wire::decode(&op, bytes))
    }

    async fn send(&self, request: RequestKind) -> Result<Bytes, Failure> {
        let member = self.member();
        let patience = Nanos::try_from(self.patience.as_nanos()).unwrap_or(DURATION_MAX);
        let id = lock(&self.exchange).begin_call(member, request, patience);
        let answer = poll_fn(|context| lock(&self.exchange).poll_answer(id, context)).await;
        if !matches!(answer, Some(Ok(_) | Err(CallError::Status(_)))) {
            self.member.store((member + 1) % self.members, Ordering::Relaxed);
        }
        match answer {
            Some(Ok(bytes)) => Ok(bytes),
            Some(Err(CallError::Status(status))) if wire::error(&status).is_some() => Err(Failure::Refused(status)),
            Some(Err(CallError::Refused)) => Err(Failure::Unreached),
            Some(Err(CallError::Status(_) | CallError::Broken)) | None => Err(Failure::Unknown),
        }
    }

    /// Puts a key.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), Failure> {
        let put = PutRequest::new(Blob(key.into()), Blob(value.into()));
        self.call(Op::Put(put)).await.map(|_| ())
    }

    /// Reads a key with a linearizable read. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, Failure> {
        let range = RangeRequest::new(KeyRange::Key(Blob(key.into())));
        match self.call(Op::Range(range)).await? {
            Response::Range(result) => Ok(result.kvs.into_iter().next()),
            other => unreachable!("the response to a range is {other:?}"),
        }
    }

    /// Grants a lease and returns its ID. To attach a key, pass an [`Op::Put`] with that ID to [`Client::call`].
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn grant(&self, ttl: Ttl) -> Result<LeaseId, Failure> {
        match self.call(Op::LeaseGrant { id: None, ttl }).await? {
            Response::LeaseGrant(lease, _) => Ok(lease.id),
            other => unreachable!("the response to a grant is {other:?}"),
        }
    }

    /// Renews a lease. Returns its new TTL, or `None` if the lease no longer exists.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<Option<Ttl>, Failure> {
        let bytes = self.send(RequestKind::KeepAlive(lease)).await?;
        let reply: pb::LeaseKeepAliveResponse = wire::message(bytes);
        Ok((reply.ttl > 0).then_some(Ttl(reply.ttl)))
    }

    /// Returns the number of the member that this client currently uses.
    fn member(&self) -> usize {
        self.member.load(Ordering::Relaxed)
    }

    /// Executes a transaction.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn txn(&self, txn: TxnRequest) -> Result<TxnResult, Failure> {
        match self.call(Op::Txn(txn)).await? {
            Response::Txn(result) => Ok(result),
            other => unreachable!("the response to a txn is {other:?}"),
        }
    }
}

impl Exchange {
    fn begin_call(&mut self, member: usize, request: RequestKind, patience: Nanos) -> u64 {
        self.last_id += 1;
        self.calls.push_back((self.last_id, member, request, patience));
        self.last_id
    }

    fn poll_answer(&mut self, id: u64, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        if self.is_finished {
            return Poll::Ready(None);
        }
        match self.answers.remove(&id) {
            Some(answer) => Poll::Ready(answer),
            None => {
                self.wakers.insert(id, context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn answer(&mut self, id: u64, answer: Option<Answer>) {
        if let Some(waker) = self.wakers.remove(&id) {
            self.answers.insert(id, answer);
            waker.wake();
        }
    }
}

/// The task that advances the cluster and exchanges calls with the user's tasks.
async fn run_cluster(world: Weak<RefCell<World>>, nodes: Option<Rc<RefCell<Nodes>>>, exchange: Shared) {
    let world = || world.upgrade().expect("the world outlives its task");
    #[expect(clippy::disallowed_types, reason = "madsim's instants advance with simulated time")]
    let began = madsim::time::Instant::now();
    // Each call in flight occupies one simulated client. `ids` maps clients to their calls, and `free` lists the idle
    // clients.
    let mut free: Vec<usize> = (0..CALLS_MAX).rev().collect();
    let (mut ids, mut watches) = (BTreeMap::new(), Vec::new());
    let result = loop {
        madsim::time::sleep(STEP).await;
        let clock = Nanos::try_from(began.elapsed().as_nanos()).unwrap_or(Nanos::MAX);
        let world = world();
        let world = &mut *world.borrow_mut();
        let advanced = match &nodes {
            Some(nodes) => nodes.borrow_mut().observe_user(world),
            None => world.advance(clock).map(|()| clock),
        };
        let now = match advanced {
            Ok(now) => now,
            Err(violation) => break Err(violation),
        };
        let exchange = &mut *lock(&exchange);
        for (client, answer) in world.take_answers() {
            free.push(client);
            if let Some(id) = ids.remove(&client) {
                exchange.answer(id, answer);
            }
        }
        for (listener, notification) in world.take_notifications() {
            exchange.notify(watches[listener], notification);
        }
        while let Some((number, member, range, from)) = exchange.new_watches.pop_front() {
            let listener = world.open_external_watch(now, member, range, from);
            assert_eq!(listener, watches.len(), "both are numbered from 0");
            watches.push(number);
        }
        for number in std::mem::take(&mut exchange.dropped_watches) {
            let listener = watches.iter().position(|watch| *watch == number);
            listener.into_iter().for_each(|listener| world.close_external_watch(now, listener));
        }
        for fault in std::mem::take(&mut exchange.faults) {
            world.inject_fault(now, fault);
        }
        while let (Some(client), false) = (free.last().copied(), exchange.calls.is_empty()) {
            let Some((id, member, request, patience)) = exchange.calls.pop_front() else { break };
            free.pop();
            ids.insert(client, id);
            world.send_external_request(now, client, member, request, patience);
        }
        exchange.leader = world.env.leader();
        #[cfg(feature = "grpc")]
        if exchange.gateway.is_used() {
            exchange.gateway.step(world, now);
            if exchange.is_finishing {
                break world.check_whole_run().map(|()| world.env.totals);
            }
        }
        if exchange.is_finishing {
            // The final checks run without madsim, so that they take none of the test's time, and ignore its controls.
            nodes.iter().for_each(|nodes| nodes.borrow_mut().stop(world));
            break world.end_run(now).map(|()| world.env.totals);
        }
        nodes.iter().for_each(|nodes| nodes.borrow_mut().follow(world));
    };
    let result = result.map_err(|violation| violation.redescribed(|text| world().borrow().env.roster.rename(text)));
    nodes.iter().for_each(|nodes| nodes.borrow_mut().stop(&mut world().borrow_mut()));
    let exchange = &mut *lock(&exchange);
    #[cfg(feature = "grpc")]
    exchange.gateway.close();
    for (listener, notification) in world().borrow_mut().take_notifications() {
        exchange.notify(watches[listener], notification);
    }
    (exchange.result, exchange.is_finished) = (Some(result), true);
    std::mem::take(&mut exchange.wakers).into_values().chain(exchange.finish_waker.take()).for_each(Waker::wake);
}

/// Runs `body` on its own thread and in its own madsim runtime, and returns its result. The same seed gives the same
/// run.
///
/// # Panics
/// Panics if `body` panics.
pub fn simulate<T: Send + 'static, F: Future<Output = T>>(seed: u64, body: impl FnOnce() -> F + Send + 'static) -> T {
    let main = async move || {
        #[cfg(feature = "grpc")]
        gateway::connect_main_node();
        body().await
    };
    let run = move || Runtime::with_seed_and_config(seed, madsim::Config::default()).block_on(main());
    let thread = std::thread::Builder::new()
        .name("simulation".into())
        .stack_size(STACK_BYTES)
        .spawn(run)
        .expect("a thread can be started");
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Short constructors for tests.
impl Fault {
    /// The machine of `member` loses power and restarts after `down`.
    #[must_use]
    pub fn power_cut(member: usize, down: Duration) -> Self {
        Self::Power { member, down: nanos(down) }
    }

    /// The process of `member` is killed and restarts after `down`.
    #[must_use]
    pub fn kill(member: usize, down: Duration) -> Self {
        Self::Kill { member, down: nanos(down) }
    }

    /// Partitions `member` from all other members for `span`.
    #[must_use]
    pub fn isolate(member: usize, span: Duration) -> Self {
        Self::Partition { side: 1 << member, span: nanos(span) }
    }

    /// The next sync of `member`'s log fails.
    #[must_use]
    pub fn failed_sync(member: usize) -> Self {
        Self::DiskError { member, operation: DiskOperation::Sync }
    }
}

pub(crate) fn nanos(span: Duration) -> Nanos {
    Nanos::try_from(span.as_nanos()).unwrap_or(DURATION_MAX).min(DURATION_MAX)
}

#[cfg(test)]
mod tests {
    use quorate_core::Ttl;

    use super::*;

    #[test]
    fn the_totals_include_what_external_clients_did() {
        simulate(5, || async {
            let cluster = Cluster::start(Config::default()).expect("the configuration is valid");
            madsim::time::sleep(Duration::from_secs(3)).await;
            let client = cluster.client();
            client.put("a", "1").await.expect("nothing fails");
            client.call(Op::LeaseGrant { id: None, ttl: Ttl(2) }).await.expect("nothing fails");
            madsim::time::sleep(Duration::from_secs(10)).await;
            let totals = cluster.finish().await.expect("every promise is kept");
            assert_eq!(totals.leases_expired, 1);
            assert_eq!(totals.levels_raised, 1);
        });
    }
}
