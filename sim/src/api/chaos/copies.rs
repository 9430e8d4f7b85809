//! Runs the copies of an application as madsim nodes, and injects the faults.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Display};
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::{TimeHandle, sleep};
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_jepsen::history::Op;

use super::faults::{CopyFault, Effect, Planned, TICK};
use super::trial::{FirstPanic, Trial, now};
use crate::api::cluster::gateway::next_ip;
use crate::api::cluster::{self, Channel, Cluster, nanos};
use crate::devices::time::{Nanos, SECOND};
use crate::env::timeline::TimelineEvent;
use crate::simulation::World;

/// A copy that has returned an error restarts after this time.
const RESTART_DELAY: Nanos = SECOND;

/// The run of one seed, as the body of a test sees it.
#[non_exhaustive]
pub struct Run {
    pub(super) trial: Trial,
    pub(super) cluster: Rc<Cluster>,
    pub(super) world: Weak<RefCell<World>>,
    pub(super) first_panic: FirstPanic,
    /// The time at which the copies were started.
    pub(super) started: Rc<Cell<Option<Nanos>>>,
    pub(super) has_missed_faults: Rc<Cell<bool>>,
}

/// The machine of one copy of the application.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Node {
    index: usize,
    channel: Channel,
    skew_millis: Arc<AtomicI64>,
}

impl Node {
    /// Returns the number of this copy, from 0. It stays the same across restarts.
    #[must_use]
    pub fn index(&self) -> usize {
        self.index
    }

    /// Returns this copy's channel to the cluster.
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Reads this copy's wall clock, which faults can skew. `SystemTime::now` is never skewed, because madsim has one
    /// clock for all nodes.
    #[must_use]
    #[expect(clippy::disallowed_types, reason = "the time comes from madsim")]
    pub fn now(&self) -> std::time::SystemTime {
        let (now, millis) = (TimeHandle::current().now_time(), self.skew_millis.load(Ordering::Relaxed));
        let skew = Duration::from_millis(millis.unsigned_abs());
        if millis < 0 { now - skew } else { now + skew }
    }
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("seed", &self.seed()).finish_non_exhaustive()
    }
}

impl Run {
    /// Returns the seed.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.trial.seed
    }

    /// Returns a channel that has none of the copies' faults. Use it to prepare data and to check the results.
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.cluster.channel_of(self.trial.settings.copies, Arc::default())
    }

    /// Runs `main` on each copy's node, and injects the seed's faults.
    ///
    /// A copy that returns `Ok` has finished. A copy that returns an error restarts after a second, as it would under a
    /// supervisor. The copies that still run after the recovery time are killed. This function then waits until the
    /// cluster is healthy, and returns the number of copies that have finished.
    ///
    /// # Panics
    /// Panics if it is called twice.
    pub async fn copies<F, E: Display>(&self, main: impl Fn(Node) -> F + Send + Sync + 'static) -> usize
    where
        F: Future<Output = Result<(), E>> + 'static,
    {
        let (settings, started, main) = (&self.trial.settings, now(), Arc::new(main));
        assert!(self.started.replace(Some(started)).is_none(), "a test may call Run::copies only once");
        let mut copies: Vec<Process> = (0..settings.copies).map(|index| self.start(index, main.clone())).collect();
        let (mut planned, mut active) = (self.trial.faults.iter().peekable(), Vec::<&Planned>::new());
        for tick in (0..=nanos(settings.duration + settings.recovery) / TICK).map(|ticks| ticks * TICK) {
            sleep(Duration::from_nanos((started + tick).saturating_sub(now()))).await;
            copies.iter_mut().for_each(|copy| self.supervise(copy));
            for fault in active.extract_if(.., |fault| fault.at + fault.span <= tick) {
                if let Effect::Copy(copy, fault) = fault.effect {
                    copies[copy].end(fault);
                }
            }
            let are_finished = copies.iter().all(|copy| copy.state == State::Finished);
            if are_finished && active.is_empty() {
                break;
            }
            while let Some(fault) = planned.next_if(|fault| fault.at <= tick && !are_finished) {
                self.inject(fault, &mut copies);
                active.push(fault);
            }
        }
        self.has_missed_faults.set(!self.trial.faults.is_empty() && planned.len() == self.trial.faults.len());
        copies.iter().for_each(|copy| Handle::current().kill(copy.id));
        self.until_healthy().await;
        copies.iter().filter(|copy| copy.state == State::Finished).count()
    }

    /// Waits until all members serve and follow one leader. The run's time limit bounds the wait.
    pub(super) async fn until_healthy(&self) {
        let is_healthy = |World { env, .. }: &World| {
            let serves = |member: usize| env.machines[member].process.as_ref().is_some_and(|it| it.accepts_streams());
            env.is_undisturbed(now())
                && env.members().into_iter().all(|member| serves(member) && env.is_in_touch(member))
        };
        while !is_healthy(&self.world().borrow()) {
            sleep(Duration::from_nanos(TICK)).await;
        }
    }

    fn world(&self) -> Rc<RefCell<World>> {
        self.world.upgrade().expect("the world outlives the runtime")
    }

    fn start<F, E: Display>(&self, index: usize, main: Arc<impl Fn(Node) -> F + Send + Sync + 'static>) -> Process
    where
        F: Future<Output = Result<(), E>> + 'static,
    {
        let (loses_replies, exit) = (Arc::<AtomicBool>::default(), Arc::new(Mutex::new(None)));
        let node =
            Node { index, channel: self.cluster.channel_of(index, loses_replies.clone()), skew_millis: Arc::default() };
        let captured = (main, node.clone(), exit.clone(), self.first_panic.clone());
        let init = move || {
            let (main, node, exit, first_panic) = captured.clone();
            first_panic.catch(async move {
                let result = main(node).await.map_err(|error| error.to_string());
                *exit.lock().expect("no holder panics") = Some(result);
            })
        };
        let id =
            Handle::current().create_node().name(format!("copy {index}")).ip(next_ip().into()).init(init).build().id();
        Process { id, node, loses_replies, exit, state: State::Running, is_held: false }
    }

    /// Notices that a copy has returned, and restarts a copy that is down.
    fn supervise(&self, copy: &mut Process) {
        if let Some(result) = copy.exit.lock().expect("no holder panics").take() {
            copy.state = if result.is_ok() { State::Finished } else { State::Down { until: now() + RESTART_DELAY } };
            // This frees the node's ports.
            Handle::current().kill(copy.id);
            let text = result.map_or_else(|error| format!("exits: {error}"), |()| "finishes".into());
            self.note(format!("copy {} {text}", copy.node.index), 0);
        }
        if matches!(copy.state, State::Down { until } if until <= now()) && !copy.is_held {
            copy.state = State::Running;
            Handle::current().restart(copy.id);
        }
    }

    fn inject(&self, fault: &Planned, copies: &mut [Process]) {
        match fault.effect {
            Effect::Cluster(fault) => return self.cluster.strike(fault),
            Effect::Compaction => drop(madsim::task::spawn(compact(self.cluster.client()))),
            Effect::Copy(copy, fault) => copies[copy].begin(fault),
        }
        self.note(fault.to_string(), fault.span);
    }

    fn note(&self, text: String, span: Nanos) {
        let event = || TimelineEvent::Fault { text, members: 0, until: now() + span };
        self.world().borrow_mut().env.recorder.note(now(), event);
    }
}

async fn compact(client: cluster::Client) -> Result<(), cluster::Failure> {
    let revision = client.call(Op::Range(RangeRequest::new(KeyRange::Key("compaction".into())))).await?.revision();
    client.call(Op::Compact(revision)).await.map(drop)
}

/// One copy of the application.
struct Process {
    id: NodeId,
    node: Node,
    loses_replies: Arc<AtomicBool>,
    /// The result of the copy's main function, until the supervisor has seen it.
    exit: Arc<Mutex<Option<Result<(), String>>>>,
    state: State,
    /// A kill or a pause keeps the copy from restarting.
    is_held: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Down { until: Nanos },
    Finished,
}

impl Process {
    fn begin(&mut self, fault: CopyFault) {
        self.is_held = matches!(fault, CopyFault::Kill | CopyFault::Pause);
        match fault {
            CopyFault::Kill if self.state == State::Running => {
                self.state = State::Down { until: 0 };
                Handle::current().kill(self.id);
            }
            CopyFault::Kill => {}
            CopyFault::Pause => Handle::current().pause(self.id),
            CopyFault::Partition => NetSim::current().clog_node(self.id),
            CopyFault::LostReplies => self.loses_replies.store(true, Ordering::Relaxed),
            CopyFault::ClockSkew { millis } => self.node.skew_millis.store(millis, Ordering::Relaxed),
        }
    }

    fn end(&mut self, fault: CopyFault) {
        self.is_held = false;
        match fault {
            CopyFault::Kill => {}
            CopyFault::Pause => Handle::current().resume(self.id),
            CopyFault::Partition => NetSim::current().unclog_node(self.id),
            CopyFault::LostReplies => self.loses_replies.store(false, Ordering::Relaxed),
            CopyFault::ClockSkew { .. } => self.node.skew_millis.store(0, Ordering::Relaxed),
        }
    }
}
