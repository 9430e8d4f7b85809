//! The setup of a *what-if scenario*, which asks how a user's own cluster behaves.
//!
//! A search for bugs wants odd settings, so a seed draws tiny limits, drifting clocks and lossy links. Figures that were
//! measured with those would describe no real cluster. A what-if scenario therefore starts from the server's defaults, and its
//! seeds vary only the timing and the background requests.

use std::time::Duration;

use quorate_core::raft;
use quorate_member::applier::Slices;

use super::draw::USUAL_MIX;
use super::parts::Part;
use super::{Churn, Knobs, Latencies, Setup};
use crate::devices::network::{LinkSelector, Quality};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::schedule::distance::Distance;
use crate::plan::schedule::expectation::Expectation;
use crate::plan::schedule::{AimedFault, Fault};

/// The jitter of a distant link is its delay divided by this number.
const JITTER_DIVISOR: u64 = 50;

/// The settings that only a what-if scenario has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WhatIf {
    /// Whether omitted settings are those of a real cluster. Otherwise the seed draws them.
    pub is_realistic: bool,
    /// The round trip between two members that no `link` line connects.
    pub round_trip: Nanos,
    /// The `link` lines. A later line overrides an earlier one.
    pub distances: Vec<Distance>,
    /// The measuring clients are in the same place as this machine.
    pub clients_near: usize,
    /// The time between the starts of two puts of the writer.
    pub write_interval: Nanos,
    /// The TTL of the holders' leases, in whole seconds.
    pub lease_ttl: Nanos,
    /// The `expect` lines.
    pub expectations: Vec<Expectation>,
}

impl Default for WhatIf {
    fn default() -> Self {
        Self {
            is_realistic: true,
            round_trip: MILLI,
            distances: Vec::new(),
            clients_near: 0,
            write_interval: 50 * MILLI,
            lease_ttl: 10 * SECOND,
            expectations: Vec::new(),
        }
    }
}

impl WhatIf {
    /// Returns the round trip between two machines, which is 0 from a machine to itself.
    pub(crate) fn round_trip_between(&self, one: usize, other: usize) -> Nanos {
        let line = self.distances.iter().rfind(|line| line.connects(one, other));
        if one == other { 0 } else { line.map_or(self.round_trip, |line| line.round_trip) }
    }

    /// Returns the round trip between the measuring clients and a machine, without the clients' own latency.
    pub(crate) fn client_round_trip(&self, machine: usize) -> Nanos {
        self.round_trip_between(self.clients_near, machine)
    }

    /// Returns every round trip that the scenario sets.
    pub(super) fn round_trips(&self) -> impl Iterator<Item = Nanos> {
        self.distances.iter().map(|line| line.round_trip).chain([self.round_trip])
    }
}

impl Setup {
    /// Whether the run stands for a real cluster, so that the simulator must add no mischief of its own to a fault.
    pub(crate) fn is_realistic(&self) -> bool {
        self.what_if.as_ref().is_some_and(|what_if| what_if.is_realistic)
    }

    /// Returns the faults of the schedule, with some member for each role.
    pub(crate) fn all_faults(&self) -> impl Iterator<Item = Fault> {
        let aimed = self.aimed_faults.iter().flat_map(AimedFault::example);
        self.schedule.iter().copied().chain(aimed).map(|it| it.fault)
    }

    /// Returns the links that are slower than [`Setup::network`] because of their distance, each with its quality.
    pub(crate) fn distant_links(&self) -> Vec<(LinkSelector, Quality)> {
        let Some(what_if) = &self.what_if else { return Vec::new() };
        let pairs = (0..self.machines()).flat_map(|from| (0..self.machines()).map(move |to| (from, to)));
        let link = |(from, to)| {
            let delay_min = what_if.round_trip_between(from, to) / 2;
            let quality = Quality { delay_min, delay_tail: delay_min / JITTER_DIVISOR, ..Quality::PERFECT };
            (LinkSelector { from: Some(from), to: Some(to) }, quality)
        };
        pairs.map(link).filter(|(_, quality)| quality.delay_min > self.network.delay_min).collect()
    }

    /// Replaces the seed's choices with the server's defaults, healthy machines and a light load.
    pub(super) fn make_realistic(&mut self) {
        use Part::{Admins, Auth, AutoCompaction, Contenders, Controllers, Drills, LateStart, LeaseBursts, Quota};
        for part in [Admins, LateStart, Auth, Quota, AutoCompaction, LeaseBursts, Contenders, Controllers, Drills] {
            self.switch(part, false);
        }
        self.policies.uses_reference = true;
        self.clients = 2;
        self.think = 200 * MILLI;
        self.watchers = 1;
        self.keys = 20;
        self.mix = USUAL_MIX;
        self.knobs = server_knobs();
        self.latencies =
            Latencies { turn: 20 * MICRO, sync: MILLI, apply: 100 * MICRO, restore: 0, client: 100 * MICRO };
        self.network = Quality::HEALTHY;
        self.wall_clocks.fill(0);
    }

    /// Gives a realistic run the server's rules for changes of the membership. With `keeps_strictness`, the file has
    /// chosen whether changes are strict.
    pub(super) fn use_default_membership_rules(&mut self, keeps_strictness: bool) {
        self.churn =
            self.churn.map(|churn| Churn { strict: churn.strict || !keeps_strictness, learners_max: 1, ..churn });
    }
}

/// Returns the limits of a server that has no flags.
fn server_knobs() -> Knobs {
    let raft = raft::Config::new(0);
    let nanos = |span: Duration| Nanos::try_from(span.as_nanos()).expect("the timeouts are short");
    Knobs {
        heartbeat: nanos(raft.heartbeat),
        election: nanos(raft.election_timeout),
        append_bytes_max: raft.append_bytes_max,
        inflight_messages_max: 256,
        inflight_bytes_max: 4 << 20,
        catchup_entries: 5_000,
        // The server's segments are larger, but a simulated disk keeps them in memory.
        segment_bytes: 1 << 20,
        lease_checkpoint: 300 * SECOND,
        stream_bytes_max: 16 << 20,
        fragment_bytes: 2 << 20,
        ring_bytes_max: 8 << 20,
        history_bytes_max: 1 << 20,
        apply_inputs_max: 1_000,
        flush_batches: 100_000,
        read_retry: 500 * MILLI,
        apply_lag_max: 5_000,
        held_max: 10_000,
        slices: Slices::default(),
        start_spread: 50 * MILLI,
    }
}
