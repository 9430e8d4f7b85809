//! Runs each member as a madsim node. `docs/reference/simulator.md` compares the two schedulers.
//!
//! madsim provides the timers, the delivery of frames, partitions and crashes. A frame takes at least 2 ms there, so
//! only the scheduler `queue` reaches the races in which a frame overtakes a shorter sync. CI runs both.
//!
//! The task of a member's node handles that member's events, and a *supervisor* task handles all others, such as those of
//! clients and of dead processes. The event queue is their common list of deadlines: a madsim timer wakes the task that
//! owns the earliest one. A frame enters that list only after it has crossed madsim's network.
//!
//! Clients' links, the handshakes and keep-alives between members, the old frames that the nemesis replays, and the
//! disasters and archive drills after a run do not use madsim. Neither do the subcommands `migration`, `liveness`,
//! `failover`, `explore` and `trial`.

mod controls;
mod socket;

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use madsim::runtime::{Handle, Runtime};
use madsim::task::NodeId;
use madsim::time::{Sleep, TimeHandle};

use self::socket::{Socket, Transfer};
use super::World;
use crate::devices::time::Nanos;
use crate::nemesis::traffic::observe_dropped;
use crate::oracles::Verdict;
use crate::oracles::panics::catch_panic;

thread_local! {
    /// The clusters of this thread. madsim starts a node with a closure that must be `Send`, so it holds an index.
    static CLUSTERS: RefCell<Vec<Weak<RefCell<Nodes>>>> = const { RefCell::new(Vec::new()) };
}

/// Runs the whole simulation in its own madsim runtime. Returns the first violation, and the world.
pub(crate) fn run(world: World) -> (Verdict, World) {
    let runtime = Runtime::with_seed_and_config(world.env.setup.seed, madsim::Config::default());
    let world = Rc::new(RefCell::new(world));
    let verdict = catch_panic(|| {
        world.borrow_mut().begin()?;
        runtime.block_on(async {
            let nodes = Nodes::start(&world);
            supervise(Rc::downgrade(&nodes)).await;
            let nodes = &mut *nodes.borrow_mut();
            nodes.stop(&mut world.borrow_mut());
            nodes.verdict.clone().expect("the run has ended")
        })?;
        world.borrow_mut().check_whole_run()
    });
    (verdict, Rc::into_inner(world).expect("the nodes have only a weak reference").into_inner())
}

/// Handles the events that belong to no member's process, until the run ends.
pub(crate) async fn supervise(nodes: Weak<RefCell<Nodes>>) {
    poll_fn(|context| {
        let Some(nodes) = nodes.upgrade() else { return Poll::Ready(()) };
        let nodes = &mut *nodes.borrow_mut();
        nodes.poll(Task::Supervisor, context);
        if nodes.verdict.is_some() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// Returns an address for the next madsim node. It is in the range for benchmarks, which tests are unlikely to use.
pub(crate) fn next_ip() -> Ipv4Addr {
    let nodes = u32::try_from(Handle::current().metrics().num_nodes()).expect("a simulation has few nodes");
    Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 1, 1).to_bits() + nodes)
}

/// A madsim task that handles events.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    Supervisor,
    Member(usize),
}

/// The madsim node of one machine.
struct Node {
    id: NodeId,
    address: SocketAddr,
    /// How often madsim has started the node.
    starts: Arc<AtomicU64>,
    /// The node's process, unless the node is killed.
    life: Option<Life>,
}

/// The state of a node from a start to the next kill.
struct Life {
    /// The machine's epoch.
    epoch: u64,
    /// The value of [`Node::starts`]. A higher value means that the user has restarted the node.
    start: u64,
    socket: Socket,
    /// The waker of the node's task, once it has run.
    waker: Option<Waker>,
    is_paused_by_fault: bool,
    is_paused_by_user: bool,
}

impl Node {
    /// Creates the node of `member` in the cluster with this index in [`CLUSTERS`].
    fn create(cluster: usize, member: usize) -> Self {
        let (address, starts) = (SocketAddr::from((next_ip(), 2380)), Arc::new(AtomicU64::new(0)));
        let counter = starts.clone();
        let task = move || {
            counter.fetch_add(1, Ordering::Relaxed);
            let nodes = CLUSTERS.with_borrow(|clusters| clusters[cluster].clone());
            poll_fn(move |context| {
                let Some(nodes) = nodes.upgrade() else { return Poll::Ready(()) };
                nodes.borrow_mut().poll(Task::Member(member), context);
                Poll::Pending
            })
        };
        let id =
            Handle::current().create_node().name(format!("quorate-{member}")).ip(address.ip()).init(task).build().id();
        let mut node = Self { id, address, starts, life: None };
        node.begin_life(controls::FIRST_EPOCH);
        node
    }

    fn begin_life(&mut self, epoch: u64) {
        let (start, socket) = (self.starts.load(Ordering::Relaxed), Socket::bind(self.address));
        self.life =
            Some(Life { epoch, start, socket, waker: None, is_paused_by_fault: false, is_paused_by_user: false });
    }

    fn is_restarted_by_user(&self) -> bool {
        self.life.as_ref().is_some_and(|life| life.start != self.starts.load(Ordering::Relaxed))
    }
}

/// The madsim nodes of one cluster.
pub(crate) struct Nodes {
    world: Weak<RefCell<World>>,
    runtime: Handle,
    time: TimeHandle,
    /// madsim's time at the simulation's time 0.
    began: Duration,
    /// The time at which an embedded cluster last looked at the clock.
    last_seen: Nanos,
    nodes: Vec<Node>,
    supervisor: Option<Waker>,
    /// The timer for the earliest event, with its deadline and the task that it wakes.
    timer: Option<(Nanos, Task, Sleep)>,
    /// The links that faults have clogged.
    clogged: Vec<(usize, usize)>,
    /// The result, once the run has ended.
    verdict: Option<Verdict>,
}

impl Nodes {
    /// Creates a node for each machine of a world that is at time 0. The caller must run [`supervise`].
    pub(crate) fn start(world: &Rc<RefCell<World>>) -> Rc<RefCell<Self>> {
        let env = &mut world.borrow_mut().env;
        env.network.madsim_delay = Some(socket::DELAY_MIN);
        Rc::new_cyclic(|own| {
            let (cluster, time) = (CLUSTERS.with_borrow(Vec::len), TimeHandle::current());
            CLUSTERS.with_borrow_mut(|clusters| clusters.push(own.clone()));
            RefCell::new(Self {
                world: Rc::downgrade(world),
                runtime: Handle::current(),
                began: time.elapsed(),
                time,
                nodes: (0..env.machines.len()).map(|member| Node::create(cluster, member)).collect(),
                last_seen: 0,
                supervisor: None,
                timer: None,
                clogged: Vec::new(),
                verdict: None,
            })
        })
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Kills the nodes. The world can continue without madsim.
    pub(crate) fn stop(&mut self, world: &mut World) {
        world.env.network.madsim_delay = None;
        self.nodes.drain(..).for_each(|node| self.runtime.kill(node.id));
        self.wake(Task::Supervisor);
        self.verdict.get_or_insert(Ok(()));
    }

    /// Passes on the faults and events that were added to the world from outside.
    pub(crate) fn follow(&mut self, world: &mut World) {
        self.apply_faults(world);
        self.set_timer(world);
    }

    /// Returns madsim's time, counted from the start of the simulation.
    fn clock(&self) -> Nanos {
        Nanos::try_from((self.time.elapsed() - self.began).as_nanos()).unwrap_or(Nanos::MAX)
    }

    /// Returns the time up to which all events have been handled. It lags behind the clock, which madsim advances in each poll.
    fn now(&self, world: &World) -> Nanos {
        self.clock().min(world.env.events.next_at().unwrap_or(Nanos::MAX))
    }

    /// Returns the time of the earliest event, and the task that must handle it.
    fn next(world: &World) -> Option<(Nanos, Task)> {
        let (at, event) = world.env.events.peek()?;
        let is_awake = |member: &usize| world.env.machines[*member].is_running() && !world.env.machines[*member].paused;
        Some((at, event.receiver().filter(is_awake).map_or(Task::Supervisor, Task::Member)))
    }

    /// Does the work of `task` that is due, and sets the timer for the next event.
    fn poll(&mut self, task: Task, context: &mut Context<'_>) {
        let Some(world) = self.world.upgrade().filter(|_| self.verdict.is_none()) else { return };
        let world = &mut *world.borrow_mut();
        if self.follow_clock_jump(world) {
            return context.waker().wake_by_ref();
        }
        match task {
            Task::Supervisor => _ = self.supervisor.get_or_insert_with(|| context.waker().clone()),
            Task::Member(member) if self.nodes[member].is_restarted_by_user() => return,
            Task::Member(member) => self.observe_running(world, member, context.waker()),
        }
        let clock = self.clock();
        while Self::next(world).is_some_and(|(at, owner)| at <= clock && owner == task) {
            // In an embedded cluster, a panic must reach the user's test.
            let verdict = if world.env.is_embedded { world.handle_next() } else { catch_panic(|| world.handle_next()) };
            if verdict.is_err() || world.is_over() {
                self.verdict = Some(verdict);
                return self.wake(Task::Supervisor);
            }
            self.apply_faults(world);
            self.send_frames(world, task);
        }
        if let Task::Member(member) = task {
            self.poll_socket(world, member, context);
        }
        self.set_timer(world);
    }

    /// Hands the frames of the last event to their senders' sockets.
    fn send_frames(&mut self, world: &mut World, current: Task) {
        for frame in world.env.outbox.drain(..) {
            let (from, address) = (frame.from, self.nodes[frame.to].address);
            let (arrival, loss_rate) =
                (self.began + Duration::from_nanos(frame.at), world.env.network.loss_rate(from, frame.to));
            if let Some(life) = &mut self.nodes[from].life {
                life.socket.send(frame, address, arrival, loss_rate);
            }
            if current != Task::Member(from) {
                self.wake(Task::Member(from));
            }
        }
    }

    /// Advances the member's transfers, and schedules the frames that it has received.
    fn poll_socket(&mut self, world: &mut World, member: usize, context: &mut Context<'_>) {
        let mut received = Vec::new();
        while let Some(transfer) = self.nodes[member].life.as_mut().and_then(|life| life.socket.poll(context)) {
            match transfer {
                Transfer::Bound => {}
                Transfer::Sent { to } => {
                    self.nodes[to].life.iter_mut().for_each(|life| life.socket.receive());
                    self.wake(Task::Member(to));
                }
                Transfer::Dropped { to, at } => {
                    let now = self.now(world);
                    observe_dropped(&mut world.env, now, (member, to), at);
                    if world.env.is_embedded && world.env.network.is_open(member, to) {
                        controls::observe_impairment(&mut world.env, now);
                    }
                }
                Transfer::Received(frame) => received.push(frame),
            }
        }
        // madsim shuffles the frames that wait for a paused node, but members are connected by streams.
        received.sort_by_key(|frame| frame.at);
        let mut earliest = self.clock();
        for frame in received {
            earliest = frame.at.max(earliest + 1);
            world.env.events.push(earliest, frame.queue, frame.into());
        }
    }

    /// Makes madsim wake the owner of the earliest event at that event's time.
    fn set_timer(&mut self, world: &World) {
        let (Some((at, task)), clock) = (Self::next(world), self.clock()) else { return };
        if at <= clock {
            self.wake(task);
        } else if self.timer.as_ref().is_none_or(|timer| (timer.0, timer.1) != (at, task))
            && let Some(waker) = self.waker(task)
        {
            // A new timer lasts at least a millisecond, but `reset` accepts any deadline.
            let mut sleep = self.time.sleep(Duration::ZERO);
            Pin::new(&mut sleep).reset(self.time.now_instant() + Duration::from_nanos(at - clock));
            _ = Pin::new(&mut sleep).poll(&mut Context::from_waker(waker));
            self.timer = Some((at, task, sleep));
        }
    }

    /// Returns the waker of `task`. A new task has none yet, but madsim is about to run it.
    fn waker(&self, task: Task) -> Option<&Waker> {
        match task {
            Task::Supervisor => self.supervisor.as_ref(),
            Task::Member(member) => self.nodes[member].life.as_ref()?.waker.as_ref(),
        }
    }

    fn wake(&self, task: Task) {
        self.waker(task).into_iter().for_each(Waker::wake_by_ref);
    }
}
