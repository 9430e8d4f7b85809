//! Injects faults and ends them. The name comes from Jepsen.
//!
//! `faults.rs` applies the faults that need no state. A fault that waits for the right moment has its own type and
//! file, and a field in [`Nemesis`].

use self::aim::Aim;
use self::faults::apply_fault;
use self::former_member::FormerMember;
use self::laggards::Laggards;
use self::late_frames::LateFrames;
use self::leader_disruption::LeaderDisruption;
use self::leader_isolation::LeaderIsolation;
use self::lossy_requests::{LossyRequests, Rule};
use self::stragglers::Stragglers;
use self::transitions::Transitions;
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::FaultEnd;
use crate::env::member::sizes::Memory;
use crate::env::timeline::{TimedEvent, TimelineEvent};
use crate::oracles::Oracles;
use crate::plan::schedule::Fault;
use crate::plan::swarm::{Setup, Stream};

mod aim;
mod effects;
pub(crate) mod faults;
pub(crate) mod former_member;
mod laggards;
pub(crate) mod late_frames;
mod leader_disruption;
mod leader_isolation;
mod lossy_requests;
mod operator;
mod remedies;
pub(crate) mod state_damage;
pub(crate) mod storage;
pub(crate) mod stragglers;
pub(crate) mod traffic;
mod transitions;
pub(crate) mod upgrades;

/// All faults that keep state.
pub(crate) struct Nemesis {
    pub(crate) aim: Aim,
    pub(crate) former_member: FormerMember,
    pub(crate) laggards: Laggards,
    pub(crate) late_frames: LateFrames,
    pub(crate) leader_disruption: LeaderDisruption,
    pub(crate) leader_isolation: LeaderIsolation,
    pub(crate) lossy_requests: LossyRequests,
    pub(crate) stragglers: Stragglers,
    pub(crate) transitions: Transitions,
}

impl Nemesis {
    pub(crate) fn new(setup: &Setup) -> Self {
        Self {
            aim: Aim::new(setup.stream(Stream::Process, 9_000)),
            former_member: if setup.has_former_data { FormerMember::Awaited } else { FormerMember::Over },
            laggards: Laggards::new(setup.stream(Stream::Schedule, 1_011)),
            late_frames: LateFrames::new(setup.machines()),
            leader_disruption: LeaderDisruption::new(setup.stream(Stream::Schedule, 99)),
            leader_isolation: LeaderIsolation::new(setup.stream(Stream::Schedule, 98)),
            lossy_requests: LossyRequests::new(setup.stream(Stream::Schedule, 1_012)),
            stragglers: Stragglers::default(),
            transitions: Transitions::new(setup.stream(Stream::Schedule, 97), setup.machines()),
        }
    }

    /// Replaces the random streams with those of future number `sample`.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.leader_disruption.reseed(sample);
        self.leader_isolation.reseed(sample);
        self.transitions.reseed(sample);
        self.laggards.reseed(sample);
        self.lossy_requests.reseed(sample);
    }

    /// Injects a fault of the schedule, and logs whether it has happened. Returns false if it is skipped.
    pub(crate) fn inject_scheduled(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, fault: Fault) -> bool {
        let time_left = env.setup.duration.saturating_sub(now);
        let has_happened = match fault.needs_whole_run() {
            true if env.stage.is_final() || time_left == 0 => false,
            true => self.inject(env, oracles, now, fault.map_spans(|span| span.min(time_left))),
            false => self.inject(env, oracles, now, fault),
        };
        if has_happened {
            env.trace.event(now, Kind::Cluster, 0, 1, &[], || fault.to_string());
        } else {
            env.note_skipped_fault(now, &fault);
        }
        has_happened
    }

    /// Injects a fault, counts it, and adds it to the timeline. Returns false if the fault is skipped.
    pub(crate) fn inject(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, fault: Fault) -> bool {
        let position = env.recorder.timeline.as_ref().map_or(0, |timeline| timeline.events.len());
        let is_applied = self.apply(env, oracles, now, fault);
        env.totals.faults += u64::from(is_applied);
        if let Some(timeline) = env.recorder.timeline.as_mut().filter(|_| is_applied) {
            let event =
                TimelineEvent::Fault { text: fault.to_string(), members: fault.members(), until: now + fault.span() };
            timeline.events.insert(position, TimedEvent { at: now, event });
        }
        is_applied
    }

    /// Applies a fault. Returns false if it is skipped.
    pub(crate) fn apply(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, fault: Fault) -> bool {
        let straggles = |member| self.stragglers.planned.iter().any(|(other, _)| *other == member);
        if matches!(fault, Fault::Straggler { member, .. } if straggles(member))
            || !apply_fault(env, oracles, now, fault)
        {
            return false;
        }
        match fault {
            Fault::DisruptLeaders { after, span } => self.leader_disruption.begin(now, after, span),
            Fault::IsolateLeaders { after, span } => self.leader_isolation.begin(now, after, span),
            Fault::DisruptTransitions { span } => self.transitions.begin(now, span),
            Fault::LossyRequests { topic, fate, percent, delay_max, span } => {
                self.lossy_requests.add(Rule { topic, fate, percent, delay_max, until: now + span });
            }
            Fault::StallHandovers { span } => self.lossy_requests.stall_handovers(now, span),
            Fault::LagMembers { span } => self.laggards.begin(now, span),
            Fault::Straggler { member, impairment } => self.stragglers.planned.push((member, impairment)),
            Fault::Outage { place, ailment } => _ = self.stragglers.outage.insert(place, ailment),
            _ => {}
        }
        true
    }

    /// Ends a fault whose duration is over.
    pub(crate) fn end_fault(&mut self, env: &mut Env, now: Nanos, end: FaultEnd) {
        if env.is_healed {
            return; // Every fault has ended already.
        }
        env.trace.event(now, Kind::Cluster, 0, 0, &[], || format!("ends {end:?}"));
        match end {
            FaultEnd::Partition(side) => env.for_each_crossing_link(side, |network, from, to| network.heal(from, to)),
            FaultEnd::Cut(from, to) => env.network.heal(from, to),
            FaultEnd::BlackHole(from) => {
                (0..env.machines.len()).for_each(|to| env.network.set_black_hole(from, to, None))
            }
            FaultEnd::Memory(member) => env.set_memory(now, member, Memory::default()),
            FaultEnd::Uplink(member) => env.network.limit_uplink(member, None),
            FaultEnd::LeaderIsolation(since) => self.leader_isolation.end(env, now, since),
            FaultEnd::Links(number) => env.network.end_degradation(number),
            FaultEnd::Pause(member, epoch) if env.machines[member].epoch == epoch => env.resume(now, member),
            FaultEnd::Pause(..) => {}
            FaultEnd::SlowDisk(member, factor) => env.machines[member].sync_slowdown /= factor,
            FaultEnd::Full(member) if now >= env.machines[member].disk_full_until => {
                env.machines[member].disk.set_room(None);
                env.machines[member].backends.set_room(None);
            }
            FaultEnd::Full(_) => {}
            FaultEnd::SlowApply(member, factor) => env.machines[member].apply_slowdown /= factor,
        }
    }
}
