//! Runs the copies of an application as madsim nodes, and injects the faults.

use std::cell::RefCell;
use std::fmt::{self, Display};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use madsim::task::JoinHandle;
use madsim::time::{TimeHandle, sleep};
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_jepsen::history::Op;

use super::faults::{Disruption, FaultKind, TICK};
use super::ledger::SharedLedger;
use super::process::{Main, Process};
use super::trial::{FirstPanic, Trial, now};
use super::watchdog::Progress;
use crate::Fault;
use crate::api::cluster::{self, Channel, Cluster, nanos};
use crate::devices::time::Nanos;
use crate::env::timeline::TimelineEvent;
use crate::simulation::World;

/// The run of one seed, as the body of a test sees it.
#[non_exhaustive]
pub struct Run {
    pub(super) trial: Trial,
    pub(super) cluster: Rc<Cluster>,
    pub(super) world: Weak<RefCell<World>>,
    pub(super) first_panic: FirstPanic,
    pub(super) progress: Arc<Progress>,
    pub(super) ledger: SharedLedger,
    /// The copies, while [`Run::copies`] runs.
    pub(super) processes: RefCell<Vec<Process>>,
    /// The latest error that a copy has returned.
    pub(super) last_error: Rc<RefCell<Option<String>>>,
}

/// The machine of one copy of the application.
#[derive(Clone)]
#[non_exhaustive]
pub struct Node {
    pub(super) index: usize,
    channel: Channel,
    pub(super) ledger: SharedLedger,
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
        let (now, millis) = (TimeHandle::current().now_time(), self.ledger.lock().read_skew(self.index));
        let skew = Duration::from_millis(millis.unsigned_abs());
        if millis < 0 { now - skew } else { now + skew }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("index", &self.index).finish_non_exhaustive()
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
        self.cluster.channel_of(self.trial.settings.copies, self.ledger.observe())
    }

    /// Returns the number of the member that leads the cluster, if there is one.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        self.cluster.leader()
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
        let (settings, started) = (&self.trial.settings, now());
        assert!(self.progress.started.set(started).is_ok(), "a test may call Run::copies only once");
        let main: Main = Arc::new(move |node| {
            let future = Box::pin(main(node));
            Box::pin(async move { future.await.map_err(|error| error.to_string()) })
        });
        self.processes.borrow_mut().extend((0..settings.copies).map(|index| {
            let channel = self.cluster.channel_of(index, self.ledger.observe());
            Process::new(
                Node { index, channel, ledger: self.ledger.clone() },
                main.clone(),
                self.first_panic.clone(),
                settings.freeze_tasks,
            )
        }));
        self.supervise();
        let mut planned = self.trial.faults.iter().peekable();
        for tick in (0..=nanos(settings.duration + settings.recovery) / TICK).map(|ticks| ticks * TICK) {
            sleep(Duration::from_nanos((started + tick).saturating_sub(now()))).await;
            self.supervise();
            let are_finished = self.processes.borrow().iter().all(Process::is_finished);
            if are_finished && self.ledger.lock().is_quiet() {
                break;
            }
            while let Some(next) = planned.next_if(|next| next.at <= tick && !are_finished) {
                self.begin(next.fault, started + tick);
            }
        }
        let mut processes = self.processes.take();
        processes.iter_mut().for_each(Process::kill);
        self.until_healthy().await;
        processes.iter().filter(|process| process.is_finished()).count()
    }

    /// Injects `fault` now, in addition to the seed's faults, and returns when it has ended. The cluster may need more
    /// time to elect a leader. Use `join!` to call this while [`Run::copies`] runs, or to make faults overlap.
    ///
    /// # Panics
    /// Panics if the fault names a copy or a member that does not exist, or is a lost quorum of a single member.
    pub async fn inject(&self, fault: Disruption) {
        let (copies, members) = (self.trial.settings.copies, self.trial.settings.members);
        assert!(fault.copy().is_none_or(|copy| copy < copies), "cannot {fault}: the last copy is {}", copies - 1);
        assert!(
            members > 1 || !matches!(fault, Disruption::LostQuorum { .. }),
            "a single member cannot lose its quorum: use Disruption::ClusterDown"
        );
        if let Some(compaction) = self.begin(fault, now()) {
            compaction.await.expect("nothing cancels the task");
        }
        sleep(Duration::from_nanos(fault.span().max(TICK))).await;
        self.supervise();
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

    /// Applies the active faults to the copies, notices those that have returned, and restarts those that are down.
    fn supervise(&self) {
        self.ledger.lock().expire(now());
        for (index, process) in self.processes.borrow_mut().iter_mut().enumerate() {
            match process.supervise() {
                None => {}
                Some(Ok(())) => self.note(format!("copy {index} finishes"), 0),
                Some(Err(error)) => {
                    self.note(format!("copy {index} exits: {error}"), 0);
                    self.last_error.replace(Some(error));
                }
            }
        }
    }

    /// Begins a fault that was due at the time `at`. Returns the task of a compaction.
    fn begin(&self, fault: Disruption, at: Nanos) -> Option<JoinHandle<()>> {
        let (members, span) = (self.trial.settings.members, fault.span());
        match fault {
            Disruption::Cluster(fault) => self.cluster.strike(fault),
            Disruption::ClusterDown { .. } => self.cluster.strike(Fault::Blackout { down: span }),
            Disruption::LostQuorum { .. } => {
                (1..members).for_each(|member| self.cluster.strike(Fault::Partition { side: 1 << member, span }));
            }
            _ => self.note(fault.to_string(), span),
        }
        let is_running = |copy: usize| self.processes.borrow().get(copy).is_some_and(Process::is_running);
        let stops_a_copy =
            matches!(fault.kind(), FaultKind::Kill | FaultKind::Pause) && fault.copy().is_some_and(is_running);
        self.ledger.lock().begin(fault, at + span.max(TICK), self.affected_members(fault), stops_a_copy);
        self.supervise();
        (fault == Disruption::Compaction).then(|| madsim::task::spawn(compact(self.cluster.client(), members)))
    }

    /// Returns the members whose clients could feel `fault`, as a bit mask.
    fn affected_members(&self, fault: Disruption) -> u64 {
        match fault {
            Disruption::Cluster(Fault::WallClock { .. }) => 0,
            Disruption::Cluster(Fault::Transfer { .. }) if self.leader().is_none() => 0,
            Disruption::Cluster(Fault::Transfer { .. })
            | Disruption::ClusterDown { .. }
            | Disruption::LostQuorum { .. } => u64::MAX,
            Disruption::Cluster(fault) => {
                let members = fault.members();
                let is_minority = members != 0 && 2 * (members.count_ones() as usize) < self.trial.settings.members;
                let spares_leader = self.leader().is_some_and(|leader| (members >> leader) & 1 == 0);
                if is_minority && spares_leader { members } else { u64::MAX }
            }
            _ => 0,
        }
    }

    fn note(&self, text: String, span: Nanos) {
        let event = || TimelineEvent::Fault { text, members: 0, until: now() + span };
        self.world().borrow_mut().env.recorder.note(now(), event);
    }
}

/// Compacts the history through the first member that is up.
async fn compact(client: cluster::Client, members: usize) {
    for _ in 0..members {
        match client.call(Op::Range(RangeRequest::new(KeyRange::Key("compaction".into())))).await {
            Ok(response) => return drop(client.call(Op::Compact(response.revision())).await),
            Err(cluster::Failure::Unreached) => {}
            Err(_) => return,
        }
    }
}
