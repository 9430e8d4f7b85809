//! The released interface for driving a simulation by hand. New code should use [`crate::Cluster`] or
//! [`crate::run::run`].

use std::mem::swap;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;

use quorate_core::Revision;
use quorate_core::request::KeyRange;

use crate::devices::time::Nanos;
use crate::devices::trace::Trace;
use crate::env::recorder::Recording;
use crate::env::timeline::Timeline;
use crate::env::totals::Totals;
use crate::oracles::Verdict;
use crate::plan::call::Answer;
use crate::plan::schedule::{Fault, ScheduledFault};
use crate::plan::script::{ClientAction, RequestKind};
use crate::plan::swarm::Setup;
use crate::plan::workload::watcher::Notification;
use crate::simulation;

/// The simulation of one seed, with its results in public fields.
pub struct World {
    /// A hash over all events.
    pub trace: Trace,
    /// Counters of what happened.
    pub totals: Totals,
    /// The clients' actions, if the run is recorded as a script.
    pub client_actions: Option<Vec<ClientAction>>,
    /// The faults injected into leaders, if the run is recorded as a script.
    pub leader_faults: Vec<ScheduledFault>,
    /// The timeline, if it is recorded.
    pub timeline: Option<Timeline>,
    inner: simulation::World,
}

impl World {
    /// Sets up the simulation at time 0.
    #[must_use]
    pub fn new(setup: Arc<Setup>, recording: Recording) -> Self {
        let mut world = Self {
            trace: Trace::new(false),
            totals: Totals::default(),
            client_actions: None,
            leader_faults: Vec::new(),
            timeline: None,
            inner: simulation::World::new(setup, recording),
        };
        world.swap_results();
        world
    }

    /// Returns the simulated time.
    #[must_use]
    pub fn now(&self) -> Nanos {
        self.inner.now()
    }

    /// Returns the member that leads, if any.
    #[must_use]
    pub fn current_leader(&self) -> Option<usize> {
        self.inner.env.leader()
    }

    /// Handles events until the run is over, and advances madsim's clock with them.
    ///
    /// # Errors
    /// The first promise that was broken.
    pub fn run(&mut self) -> Verdict {
        self.with_results(simulation::World::run)
    }

    /// Handles all events up to the time `until`.
    ///
    /// # Errors
    /// The first promise that was broken.
    pub fn advance(&mut self, until: Nanos) -> Verdict {
        self.with_results(|world| world.advance(until))
    }

    /// Ends all faults, requires progress, and checks the whole history.
    ///
    /// # Errors
    /// The first promise that was broken.
    pub fn end_run(&mut self, now: Nanos) -> Verdict {
        self.with_results(|world| world.end_run(now))
    }

    /// Sends a request of `client` to `member`. The client must not have another request in flight.
    pub fn send_external_request(
        &mut self,
        now: Nanos,
        client: usize,
        member: usize,
        kind: RequestKind,
        timeout: Nanos,
    ) {
        self.with_results(|world| world.send_external_request(now, client, member, kind, timeout));
    }

    /// Returns the answers since the last call, each with its client. `None` is a timeout.
    pub fn take_answers(&mut self) -> Vec<(usize, Option<Answer>)> {
        self.with_results(simulation::World::take_answers)
    }

    /// Watches `range` from revision `from`, or from now, first on `member`. Returns the number of the watch.
    pub fn open_external_watch(&mut self, now: Nanos, member: usize, range: KeyRange, from: Option<Revision>) -> usize {
        self.with_results(|world| world.open_external_watch(now, member, range, from))
    }

    /// Returns the notifications since the last call, each with the number of its watch.
    pub fn take_notifications(&mut self) -> Vec<(usize, Notification)> {
        self.with_results(simulation::World::take_notifications)
    }

    /// Closes watch `number`.
    pub fn close_external_watch(&mut self, now: Nanos, number: usize) {
        self.with_results(|world| world.close_external_watch(now, number));
    }

    /// Injects a fault now.
    pub fn inject_fault(&mut self, now: Nanos, fault: Fault) {
        self.with_results(|world| world.inject_fault(now, fault));
    }

    /// Lends the public fields to the simulation while `act` runs. They are returned even if it panics, because callers
    /// catch failed assertions and then read the trace.
    fn with_results<T>(&mut self, act: impl FnOnce(&mut simulation::World) -> T) -> T {
        self.swap_results();
        let result = panic::catch_unwind(AssertUnwindSafe(|| act(&mut self.inner)));
        self.swap_results();
        result.unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    fn swap_results(&mut self) {
        let env = &mut self.inner.env;
        swap(&mut self.trace, &mut env.trace);
        swap(&mut self.totals, &mut env.totals);
        swap(&mut self.client_actions, &mut env.recorder.client_actions);
        swap(&mut self.leader_faults, &mut env.recorder.leader_faults);
        swap(&mut self.timeline, &mut env.recorder.timeline);
    }
}
