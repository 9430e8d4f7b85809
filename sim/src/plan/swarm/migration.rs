//! The setup of a run that begins with etcd members and migrates them to Quorate.

use super::faults::draw_schedule;
use super::{Choices, Churn, Classes, Knobs, Latencies, Mode, Setup, Stream, pick, stream};
use crate::devices::network::{LinkSelector, Quality};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::migration::{ELECTION_TIMEOUT, HEARTBEAT, Plan};
use crate::plan::schedule::{Fault, ScheduledFault};

/// The number of the random stream.
const STREAM: usize = 7_000;
/// The time at which an unfinished migration is cut short. The operator's timeouts fail a run long before that.
const DURATION: Nanos = 3_600 * SECOND;
/// The mean time between two scheduled faults. More faults are aimed at members during the run.
const FAULT_INTERVAL: Nanos = 10 * SECOND;
/// The mean pause of a client. The load is light, because a migration takes about a minute.
const PAUSE: Nanos = 300 * MILLI;

impl Setup {
    /// Draws the migration of `seed`. It has the workloads of [`Setup::draw`], except for a quota and v2 clients.
    #[must_use]
    pub(crate) fn draw_migration(seed: u64) -> Self {
        let mut setup = Self { mode: Mode::Migration, ..Self::draw_steady(seed, Choices::default()) };
        let (plan, rng) = (Plan::draw(seed), &mut stream(seed, Stream::Setup, STREAM));
        let (machines, learners_max) = (plan.programs.len(), plan.learners_max);
        setup.members = plan.founders as usize;
        setup.churn = Some(Churn { admins: 0, machines, pause: 0, strict: false, learners_max });
        (setup.late_start, setup.has_former_data) = (None, false);
        setup.clocks = (0..machines).map(|_| (rng.below(1_000 * SECOND), 0)).collect();
        setup.wall_clocks.resize(machines, 0);

        (setup.clients, setup.think, setup.watchers) = (6, PAUSE, pick(rng, &[(3, 1), (1, 3)]));
        setup.contest.take_if(|_| rng.chance(2, 3));
        setup.contest.iter_mut().for_each(|it| (it.contenders, it.pause) = (it.contenders.min(3), PAUSE));
        setup.control_plane.take_if(|_| rng.chance(1, 2));
        setup.control_plane.iter_mut().for_each(|it| (it.controllers, it.pause) = (2, PAUSE));
        setup.policies.lease_bursts &= rng.chance(1, 8);
        (setup.policies.quota_bytes, setup.policies.uses_reference) = (None, true);

        // The operator times failures and switches, and those bounds assume etcd's timeouts and healthy machines.
        setup.knobs = Knobs {
            heartbeat: HEARTBEAT.as_nanos() as Nanos,
            election: ELECTION_TIMEOUT.as_nanos() as Nanos,
            catchup_entries: pick(rng, &[(1, 30), (1, 5_000)]),
            segment_bytes: 16 << 10,
            apply_lag_max: 5_000,
            held_max: 1_000,
            read_retry: 500 * MILLI,
            ..setup.knobs
        };
        setup.latencies =
            Latencies { turn: 100 * MICRO, sync: 400 * MICRO, apply: 200 * MICRO, restore: 0, ..setup.latencies };
        (setup.network, setup.degraded_links) = (Quality::HEALTHY, Vec::new());
        setup.draw_migration_faults(&plan);
        Self { duration: DURATION, ..setup }.completed()
    }

    /// Returns whether this run migrates from etcd.
    #[must_use]
    pub(crate) fn is_migration(&self) -> bool {
        self.mode == Mode::Migration
    }

    fn draw_migration_faults(&mut self, plan: &Plan) {
        if plan.is_calm() {
            return (self.classes, self.schedule) = (Classes::default(), Vec::new());
        }
        let (rng, span) = (&mut stream(self.seed, Stream::Schedule, STREAM), plan.faults_until);
        self.network.delay_tail = pick(rng, &[(1, MILLI / 10), (1, MILLI), (1, 10 * MILLI)]);
        let classes = &mut self.classes;
        (classes.wipe, classes.log_bit_rot, classes.lose_state, classes.divergence, classes.state_bit_rot) =
            Default::default();
        (classes.upgrade, classes.straggler, classes.disrupt_leaders, classes.isolate_leaders) = Default::default();
        classes.disrupt_transitions = false;
        self.duration = span;
        let mut drawn = draw_schedule(self);
        let count = drawn.len() as u64;
        drawn.retain(|it| !self.needs_rebuild_or_upgrade(it.fault) && rng.below(count) <= span / FAULT_INTERVAL);
        let lossy_links = Fault::LossyLinks {
            links: LinkSelector::ALL,
            loss_ppm: pick(rng, &[(1, 0), (1, 5_000), (1, 50_000)]),
            duplicate_ppm: pick(rng, &[(1, 0), (1, 20_000)]),
            reorder_ppm: pick(rng, &[(1, 0), (1, 20_000)]),
            reorder_delay_max: pick(rng, &[(1, 10 * MILLI), (1, 3 * SECOND)]),
            span,
        };
        (self.classes.lossy_links, self.classes.disrupt_transitions) = (true, true);
        let lasting = [lossy_links, Fault::DisruptTransitions { span }].map(|fault| ScheduledFault { at: 0, fault });
        self.schedule = lasting.into_iter().chain(drawn).collect();
    }

    /// Returns whether `fault` damages a member or changes its feature level. A migration cannot have such a fault, because
    /// only a Quorate leader rebuilds members and raises the level.
    pub(super) fn needs_rebuild_or_upgrade(&self, fault: Fault) -> bool {
        match fault {
            Fault::Wipe { .. }
            | Fault::LogBitRot { .. }
            | Fault::LoseState { .. }
            | Fault::Divergence { .. }
            | Fault::StateBitRot { .. } => true,
            Fault::Upgrade { level, .. } => level != self.first_level().0,
            _ => false,
        }
    }

    /// Describes the plan of a migration in comment lines of a schedule file.
    pub(super) fn describe_migration(&self) -> Vec<String> {
        let mut plan = Plan::draw(self.seed);
        let steps = std::mem::take(&mut plan.steps)
            .into_iter()
            .zip(1..)
            .map(|(step, number)| format!("# step {number}: {step:?}"));
        let settings = format!("{plan:?}").replace(" steps: [],", "");
        [format!("# migration from etcd (times in ns; m1 has ID 1): {settings}")].into_iter().chain(steps).collect()
    }
}
