//! Injects faults into new leaders, because most consensus bugs need a leader change at the wrong moment.

use quorate_core::Term;
use quorate_core::rng::Rng;

use super::faults::apply_fault;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::situations::Situation;
use crate::oracles::Oracles;
use crate::plan::schedule::Fault;

/// The state of [`Fault::DisruptLeaders`].
#[derive(Debug)]
pub(crate) struct LeaderDisruption {
    rng: Rng,
    after: Nanos,
    until: Nanos,
    /// The last term whose leader was disrupted.
    term: Term,
}

impl LeaderDisruption {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { rng, after: 0, until: 0, term: Term(0) }
    }

    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }
}

impl LeaderDisruption {
    /// Disrupts leaders for `span`, each at most `after` after its election.
    pub(crate) fn begin(&mut self, now: Nanos, after: Nanos, span: Nanos) {
        // While two such faults overlap, the shorter delay applies.
        let others = if now < self.until { self.after } else { Nanos::MAX };
        (self.after, self.until) = (after.min(others), self.until.max(now + span));
    }

    /// Schedules the disruption of a new leader, if the fault is active.
    pub(crate) fn observe_leader(&mut self, env: &mut Env, now: Nanos, leader: usize, term: Term) {
        let LeaderDisruption { rng, after, until, term: struck } = self;
        if now < *until && term > *struck {
            *struck = term;
            let at = now + 1 + rng.below((*after).max(1));
            let epoch = env.machines[leader].epoch;
            env.events.push(at, queue::NEMESIS, Event::DisruptLeader { leader, epoch });
        }
    }

    /// Injects a fault into the leader, and possibly into other members, if it still leads.
    pub(crate) fn disrupt(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, leader: usize, epoch: u64) {
        if !env.still_leads(leader, epoch) {
            return;
        }
        if now < self.until {
            // A leader that survives this is disrupted again.
            let again = env.setup.knobs.election / 2;
            let at = now + again + self.rng.below(4 * again);
            env.events.push(at, queue::NEMESIS, Event::DisruptLeader { leader, epoch });
        }
        env.situations.note(Situation::DisruptedLeader);
        let faults = self.draw_disruption(env, now, leader);
        for (wait, fault) in faults {
            env.recorder.record_fault(now + wait, fault);
            match wait {
                0 => _ = apply_fault(env, oracles, now, fault),
                _ => env.events.push(now + wait, queue::NEMESIS, Event::LaterFault(fault)),
            }
        }
    }

    /// Draws the faults of one disruption, each with its delay.
    fn draw_disruption(&mut self, env: &mut Env, now: Nanos, leader: usize) -> Vec<(Nanos, Fault)> {
        let (election, members) = (env.setup.knobs.election, env.machines.len());
        let rng = &mut self.rng;
        let span = election / 10 * (1 + rng.below(40));
        let down = if rng.chance(1, 2) { MILLI * (1 + rng.below(20)) } else { span };
        let other = (leader + 1 + usize::try_from(rng.below(members as u64 - 1)).expect("few members")) % members;
        let variant = rng.below(12);
        let soon = 1 + rng.below(election / 10);
        env.trace
            .event(now, Kind::Fault, leader, variant, &[], || format!("is disrupted as the leader, variant {variant}"));
        let cuts = |cuts: &dyn Fn(usize, usize) -> bool| {
            let links = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
            let links = links.filter(|&(from, to)| from != to && cuts(from, to));
            links.map(|(from, to)| (0, Fault::Cut { from, to, span })).collect()
        };
        let isolated = |member: usize| Fault::Partition { side: 1 << member, span };
        let power = |member| (0, Fault::Power { member, down });
        match variant {
            0 => vec![(0, isolated(leader))],
            1 => vec![(0, Fault::Pause { member: leader, span })],
            2 => vec![power(leader)],
            3 => vec![(0, isolated(leader)), power(other)],
            4 => vec![(0, isolated(other)), power(leader)],
            5 => {
                let others = (0..members).filter(|other| *other != leader);
                std::iter::once((0, isolated(leader))).chain(others.map(power)).collect()
            }
            // The leader starts a transfer and is isolated meanwhile. The next leader is elected while the old one
            // still believes that it leads.
            6 | 7 => vec![(0, Fault::Transfer { member: other }), (soon, isolated(leader))],
            // One-way cuts: the leader reaches no member, no member reaches the leader, or the leader reaches one
            // member.
            8 => cuts(&|from, _| from == leader),
            9 => cuts(&|_, to| to == leader),
            10 => cuts(&|from, to| from == leader && to != other),
            _ => (0..members).map(|member| (0, Fault::SlowDisk { member, factor: 20, span })).collect(),
        }
    }
}
