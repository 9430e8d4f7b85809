//! The nemesis: injects faults and ends them. (Jepsen)

use quorate_core::FeatureLevel;
use quorate_core::Term;
use quorate_core::raft::Role;
use quorate_core::rng::Rng;

use super::World;
use super::event::{Event, queue};
use super::machine::Machine;
use super::reseed::reseeded;
use crate::devices::clock::Clock;
use crate::devices::network::{LinkSelector, Quality};
use crate::env::member::Process;
use crate::env::timeline::TimelineEvent;
use crate::plan::call::CallError;
use crate::plan::schedule::{Fault, Impairment, ScheduledFault};
use crate::time::{MILLI, Nanos, SECOND, long_tail};
use crate::trace::Kind;

/// The end of a fault that lasts.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultEnd {
    /// The members of one side can talk to the others again.
    Partition(u64),
    /// The link works again.
    Cut(usize, usize),
    /// The degradation of links with this number ends.
    Links(u64),
    /// The leader that was isolated at this time is connected again.
    LeaderIsolation(Nanos),
    /// The process is resumed, if this is still its epoch.
    Pause(usize, u64),
    /// The disk is as fast as before.
    SlowDisk(usize, u64),
    /// The disk has room again.
    Full(usize),
    /// The applier is as fast as before.
    SlowApply(usize, u64),
}

/// Injects faults into new leaders.
#[derive(Debug)]
pub(super) struct LeaderDisruption {
    rng: Rng,
    after: Nanos,
    until: Nanos,
    /// The last term whose leader was disrupted.
    term: Term,
}

impl LeaderDisruption {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, after: 0, until: 0, term: Term(0) }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }
}

/// Members that stay impaired when the others are healed.
type Stragglers = Vec<(usize, Impairment)>;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrashKind {
    /// The process dies. The operating system keeps everything that was written.
    Process,
    /// The machine loses power, and with it a part of what was not synced.
    Power,
    /// The disk is lost.
    DiskLost,
    /// The process dies, and a bit of its log flips before the next start.
    LogBitRot,
}

impl World {
    pub(super) fn run_scheduled_fault(&mut self, now: Nanos, number: usize) {
        let scheduled: ScheduledFault = self.setup.schedule[number];
        if self.is_healed {
            return;
        }
        self.trace.event(now, Kind::Fault, 0, number as u64, &[], || scheduled.to_string());
        self.inject(now, scheduled.fault);
    }

    pub(super) fn inject(&mut self, now: Nanos, fault: Fault) {
        self.totals.faults += 1;
        self.note(now, || TimelineEvent::Fault {
            text: fault.to_string(),
            members: fault.members(),
            until: now + fault.span(),
        });
        self.apply_fault(now, fault);
    }

    /// Carries out a fault.
    pub(super) fn apply_fault(&mut self, now: Nanos, fault: Fault) {
        if self.is_healed {
            return;
        }
        let delays_nobody = matches!(
            fault,
            Fault::Divergence { .. } | Fault::StateBitRot { .. } | Fault::WallClock { .. } | Fault::Straggler { .. }
        );
        if !delays_nobody {
            self.last_disruption = now;
        }
        if let Fault::LossyLinks { span, .. } | Fault::Throttle { span, .. } = fault {
            self.links_impaired_until = self.links_impaired_until.max(now + span);
        }
        let later = |world: &mut Self, span: Nanos, end: FaultEnd| {
            world.events.push(now + span, queue::NEMESIS, Event::EndFault(end));
        };
        match fault {
            Fault::Kill { member, down } => self.kill(now, member, down, CrashKind::Process),
            Fault::Upgrade { member, level, down } if self.may_upgrade(member, FeatureLevel(level)) => {
                let machine = &mut self.machines[member];
                machine.supported_level = FeatureLevel(level);
                machine.advertised_level = machine.advertised_level.max(machine.supported_level);
                self.totals.upgrades += 1;
                self.stop_gracefully(now, member, down);
            }
            Fault::Upgrade { .. } => {}
            Fault::Power { member, down } => self.kill(now, member, down, CrashKind::Power),
            Fault::Wipe { member, down } if self.may_lose_disk(member) => {
                self.kill(now, member, down, CrashKind::DiskLost)
            }
            Fault::LogBitRot { member, down } if self.may_lose_disk(member) && self.may_start_over(member) => {
                self.kill(now, member, down, CrashKind::LogBitRot);
            }
            Fault::Wipe { .. } | Fault::LogBitRot { .. } => {}
            Fault::Divergence { member } => self.diverge(member),
            Fault::StateBitRot { member } => self.rot_state(now, member),
            Fault::LoseState { member, down } => self.lose_state(now, member, down),
            Fault::Blackout { down } => self.blackout(now, down),
            Fault::Pause { member, span } => self.pause(now, member, span),
            Fault::Partition { side, span } => {
                self.for_each_crossing_link(side, |network, from, to| network.cut(from, to));
                later(self, span, FaultEnd::Partition(side));
            }
            Fault::Cut { from, to, span } => {
                self.network.cut(from, to);
                later(self, span, FaultEnd::Cut(from, to));
            }
            Fault::LossyLinks { links, loss_ppm, duplicate_ppm, reorder_ppm, reorder_delay_max, span } => {
                let quality = Quality { loss_ppm, duplicate_ppm, reorder_ppm, reorder_delay_max, ..Quality::PERFECT };
                let number = self.network.degrade(links, quality);
                later(self, span, FaultEnd::Links(number));
            }
            Fault::SlowDisk { member, factor, span } => {
                self.machines[member].sync_slowdown *= factor;
                later(self, span, FaultEnd::SlowDisk(member, factor));
            }
            Fault::DiskStall { member, span } => {
                let until = &mut self.machines[member].syncs_stalled_until;
                *until = (*until).max(now + span);
            }
            Fault::SlowApply { member, factor, span } => {
                self.machines[member].apply_slowdown *= factor;
                later(self, span, FaultEnd::SlowApply(member, factor));
            }
            Fault::DiskError { member, operation } => {
                let machine = &mut self.machines[member];
                let rng = Rng::new(machine.rng.next_u64());
                machine.disk.fail_next(operation, rng);
            }
            Fault::DiskFull { member, room, span } => {
                let machine = &mut self.machines[member];
                machine.disk.set_room(Some(room));
                machine.disk_full_until = machine.disk_full_until.max(now + span);
                later(self, span, FaultEnd::Full(member));
            }
            Fault::CrashPoint { member, changes, power, down } => {
                let machine = &mut self.machines[member];
                machine.disk.set_crash_point(changes);
                machine.planned_crash = Some((if power { CrashKind::Power } else { CrashKind::Process }, down));
            }
            Fault::Throttle { links, bandwidth, queue, span } => {
                let number = self.network.degrade(links, Quality { bandwidth, queue, ..Quality::PERFECT });
                later(self, span, FaultEnd::Links(number));
            }
            Fault::ClockRate { member, ppm } => {
                self.machines[member].clock.set_rate(now, ppm);
                self.reschedule_turns(now, member);
            }
            Fault::WallClock { member, by } => self.machines[member].wall.jump(by),
            Fault::DisruptLeaders { after, span } => {
                let disruption = &mut self.leader_disruption;
                // While two such faults overlap, the shorter delay counts.
                let others = if now < disruption.until { disruption.after } else { Nanos::MAX };
                (disruption.after, disruption.until) = (after.min(others), disruption.until.max(now + span));
            }
            Fault::IsolateLeaders { after, span } => self.begin_leader_isolation(now, after, span),
            Fault::DisruptTransitions { span } => self.transitions.until = self.transitions.until.max(now + span),
            Fault::Straggler { member, impairment } => self.stragglers.push((member, impairment)),
            Fault::Transfer { member } => {
                if let Some(leader) = self.leader()
                    && let Some(to) = self.machines[member].id
                    && let Some(process) = &mut self.machines[leader].process
                {
                    if member == leader {
                        process.step_down();
                    } else {
                        process.transfer(to);
                    }
                    self.schedule_turns(now, leader);
                }
            }
        }
    }

    /// A member has become leader. During [`Fault::DisruptLeaders`] it is disrupted soon.
    pub(super) fn may_disrupt_leader(&mut self, now: Nanos, leader: usize, term: Term) {
        let LeaderDisruption { rng, after, until, term: struck } = &mut self.leader_disruption;
        if now < *until && term > *struck {
            *struck = term;
            let at = now + 1 + rng.below((*after).max(1));
            let epoch = self.machines[leader].epoch;
            self.events.push(at, queue::NEMESIS, Event::DisruptLeader { leader, epoch });
        }
    }

    /// Whether this member still leads, and faults are still allowed.
    pub(super) fn still_leads(&self, leader: usize, epoch: u64) -> bool {
        let machine = &self.machines[leader];
        let is_leading = |process: &Process| process.status().role == Role::Leader;
        !self.is_healed && machine.epoch == epoch && machine.process.as_ref().is_some_and(is_leading)
    }

    /// Injects a fault into the leader, or into it and others. Most mistakes in a consensus protocol need a change of
    /// leaders at the wrong moment.
    pub(super) fn disrupt_leader(&mut self, now: Nanos, leader: usize, epoch: u64) {
        if !self.still_leads(leader, epoch) {
            return;
        }
        if now < self.leader_disruption.until {
            // A leader that survives this is disrupted again.
            let again = self.setup.knobs.election / 2;
            let at = now + again + self.leader_disruption.rng.below(4 * again);
            self.events.push(at, queue::NEMESIS, Event::DisruptLeader { leader, epoch });
        }
        let faults = self.draw_disruption(now, leader);
        for (wait, fault) in faults {
            self.record_fault(now + wait, fault);
            match wait {
                0 => self.apply_fault(now, fault),
                _ => self.events.push(now + wait, queue::NEMESIS, Event::LaterFault(fault)),
            }
        }
    }

    /// Draws what happens to the leader, and after what delay.
    fn draw_disruption(&mut self, now: Nanos, leader: usize) -> Vec<(Nanos, Fault)> {
        let (election, members) = (self.setup.knobs.election, self.machines.len());
        let rng = &mut self.leader_disruption.rng;
        let span = election / 10 * (1 + rng.below(40));
        let down = if rng.chance(1, 2) { MILLI * (1 + rng.below(20)) } else { span };
        let other = (leader + 1 + usize::try_from(rng.below(members as u64 - 1)).expect("few members")) % members;
        let variant = rng.below(12);
        let soon = 1 + rng.below(election / 10);
        self.trace.event(now, Kind::Fault, leader, variant, &[], || {
            format!("leader {leader} is disrupted, variant {variant}")
        });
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
            // Nobody receives from the leader; the leader receives from nobody; only one member receives from the
            // leader.
            8 => cuts(&|from, _| from == leader),
            9 => cuts(&|_, to| to == leader),
            10 => cuts(&|from, to| from == leader && to != other),
            _ => (0..members).map(|member| (0, Fault::SlowDisk { member, factor: 20, span })).collect(),
        }
    }

    fn pause(&mut self, now: Nanos, member: usize, span: Nanos) {
        let machine = &mut self.machines[member];
        if machine.process.is_some() && !machine.paused {
            machine.paused = true;
            let epoch = machine.epoch;
            self.events.push(now + span, queue::NEMESIS, Event::EndFault(FaultEnd::Pause(member, epoch)));
        }
    }

    pub(super) fn end_fault(&mut self, now: Nanos, end: FaultEnd) {
        if self.is_healed {
            return; // Every fault has ended already.
        }
        self.trace.event(now, Kind::Fault, 0, 0, &[], || format!("ends {end:?}"));
        match end {
            FaultEnd::Partition(side) => self.for_each_crossing_link(side, |network, from, to| network.heal(from, to)),
            FaultEnd::Cut(from, to) => {
                self.network.heal(from, to);
                if let Some(to) = self.machines[to].id.filter(|_| !self.machines[from].paused) {
                    self.with_process(now, from, |process| process.stream_opened(to));
                }
            }
            FaultEnd::LeaderIsolation(since) => self.end_leader_isolation(now, since),
            FaultEnd::Links(number) => self.network.end_degradation(number),
            FaultEnd::Pause(member, epoch) if self.machines[member].epoch == epoch => self.resume(now, member),
            FaultEnd::Pause(..) => {}
            FaultEnd::SlowDisk(member, factor) => self.machines[member].sync_slowdown /= factor,
            FaultEnd::Full(member) if now >= self.machines[member].disk_full_until => {
                self.machines[member].disk.set_room(None);
            }
            FaultEnd::Full(_) => {}
            FaultEnd::SlowApply(member, factor) => self.machines[member].apply_slowdown /= factor,
        }
    }

    /// The members that stay impaired while the others are healed, and the healthy others. `None` if the healthy
    /// members are no majority with intact logs.
    pub(super) fn take_stragglers(&mut self) -> Option<(Stragglers, Vec<usize>)> {
        let stragglers = std::mem::take(&mut self.stragglers);
        let is_left = |member: &usize| stragglers.iter().all(|(straggler, _)| straggler != member);
        let left: Vec<usize> = self.members().into_iter().filter(is_left).collect();
        let is_any_unreliable = self.machines.iter().any(|machine| machine.damage.is_unreliable());
        let suffices =
            2 * left.len() > self.setup.members && left.iter().all(|member| self.machines[*member].is_sound());
        (!stragglers.is_empty() && suffices && !is_any_unreliable && self.setup.churn.is_none())
            .then_some((stragglers, left))
    }

    /// Impairs a member while the others are healthy.
    pub(super) fn impair(&mut self, now: Nanos, member: usize, impairment: Impairment) {
        self.totals.stragglers += 1;
        self.trace.event(now, Kind::Fault, member, 0, &[], || format!("stays impaired: {impairment}"));
        self.note(now, || TimelineEvent::Fault {
            text: format!("leaves a member impaired: {impairment}"),
            members: 1 << member,
            until: now + SECOND,
        });
        let total_loss = Quality { loss_ppm: 1_000_000, ..Quality::PERFECT };
        let (outgoing, incoming) =
            (LinkSelector { from: Some(member), to: None }, LinkSelector { from: None, to: Some(member) });
        match impairment {
            // Until [`World::heal_all`] starts it.
            Impairment::Down => self.kill(now, member, 3_600 * SECOND, CrashKind::Process),
            Impairment::Isolated => {
                self.network.degrade(outgoing, total_loss);
                self.network.degrade(incoming, total_loss);
            }
            Impairment::Deaf => _ = self.network.degrade(incoming, total_loss),
            Impairment::Mute => _ = self.network.degrade(outgoing, total_loss),
            Impairment::Slow => self.machines[member].sync_slowdown *= 500,
        }
    }

    /// Ends every fault for good.
    pub(super) fn heal_all(&mut self, now: Nanos) {
        self.is_healed = true;
        let quality = Quality { delay_min: 200_000, delay_tail: 100_000, ..Quality::HEALTHY };
        // Each cut has an event that would end it. Resetting the network ends all of them now.
        self.network.reset(quality);
        // Machines without a member are healed, too: one may be assigned later.
        for member in 0..self.machines.len() {
            self.cut_stop_short(now, member);
            self.restore_speed(now, member);
            self.resume(now, member);
            let machine = &mut self.machines[member];
            machine.disk.heal();
            machine.planned_crash = None;
            if machine.id.is_some() && machine.process.is_none() {
                let epoch = machine.epoch;
                self.events.push(now, queue::NEMESIS, Event::Start { member, epoch });
            }
        }
    }

    fn resume(&mut self, now: Nanos, member: usize) {
        let machine = &mut self.machines[member];
        if !machine.paused {
            return;
        }
        (machine.paused, machine.resumed_at) = (false, now);
        // Deferred events keep the order in which they arrived. The connections of different peers may be read in any
        // order. Turns are scheduled again.
        (machine.next_turn, machine.next_apply) = (None, None);
        let rng = &mut machine.rng;
        let read = [0; 8].map(|_: u8| if rng.chance(1, 2) { long_tail(rng, MILLI) } else { 0 });
        let waited = std::mem::take(&mut machine.deferred).into_iter();
        let waited = waited.filter(|event| !matches!(event, Event::Turn { .. } | Event::Apply { .. }));
        for (n, event) in waited.enumerate() {
            let delay = if let Event::Frame { from, .. } = event { read[from] } else { 0 };
            self.events.push(now + delay + n as u64, queue::member(member, 5), event);
        }
        self.schedule_turns(now, member);
    }

    pub(super) fn blackout(&mut self, now: Nanos, down: Nanos) {
        for member in self.members() {
            let more = self.machines[member].rng.below(200 * MILLI);
            self.kill(now, member, down + more, CrashKind::Power);
        }
    }

    pub(super) fn kill(&mut self, now: Nanos, member: usize, down: Nanos, crash: CrashKind) {
        let machine = &mut self.machines[member];
        let Some(id) = machine.id else { return };
        machine.paused = false;
        let deferred = std::mem::take(&mut machine.deferred);
        let process = machine.process.take();
        let (calls, subscriptions) = process.as_ref().map(Process::connections).unwrap_or_default();
        drop(process);
        machine.epoch += 1;
        let epoch = machine.epoch;
        if machine.rng.chance(1, 2) {
            machine.frames_valid_since = epoch;
        }
        machine.backends.crash();
        let lost = match crash {
            CrashKind::Process => 0,
            CrashKind::LogBitRot => {
                machine.is_log_damaged |= machine.disk.corrupt(&mut machine.rng);
                machine.is_normal &= !machine.is_log_damaged;
                machine.has_new_disk |= machine.is_log_damaged;
                u64::from(machine.is_log_damaged)
            }
            CrashKind::Power => machine.disk.power_cut(&mut machine.rng),
            CrashKind::DiskLost => {
                machine.replace_disk();
                0
            }
        };
        // A monotonic clock starts at an arbitrary time after a restart.
        let offset = machine.rng.below(1_000_000_000);
        let ppm = machine.clock.ppm();
        machine.clock = Clock::new(now, offset, ppm);
        self.trace
            .event(now, Kind::Disk, member, lost, &[crash as u8], || format!("crash ({crash:?}), {lost} bytes lost"));
        self.note(now, || TimelineEvent::Died { member, text: format!("dies ({crash:?}), {lost} bytes lost") });
        match crash {
            CrashKind::Process => self.totals.kills += 1,
            CrashKind::Power => {
                self.totals.power_cuts += 1;
                self.totals.power_cuts_with_loss += u64::from(lost > 0);
            }
            CrashKind::DiskLost => self.totals.wipes += 1,
            CrashKind::LogBitRot => self.totals.logs_with_bit_rot += lost,
        }
        if matches!(crash, CrashKind::DiskLost | CrashKind::LogBitRot) {
            self.membership.observe_lost_disk(id);
        }
        self.close_connections(now, member);
        for call in calls {
            self.send_answer(now, call, Err(CallError::Broken));
        }
        for subscription in subscriptions {
            self.break_stream(now, subscription);
        }
        for event in deferred {
            match event {
                Event::Request { call, .. } => self.send_answer(now, call, Err(CallError::Broken)),
                Event::FinishCall { resumed, .. } => self.send_answer(now, resumed.call(), Err(CallError::Broken)),
                Event::Subscribe { subscription, .. } => self.break_stream(now, subscription),
                _ => {}
            }
        }
        self.events.push(now + down, queue::NEMESIS, Event::Start { member, epoch });
    }

    /// Whether no member can meet a feature level that it does not support, once this machine has a build of `level`.
    /// The cluster's level may rise to what every build has ever advertised. While the membership changes nobody
    /// downgrades: the member that holds the level down may be removed.
    fn may_upgrade(&self, member: usize, level: FeatureLevel) -> bool {
        if self.setup.churn.is_some() && level < self.machines[member].supported_level {
            return false;
        }
        let after = self.members().into_iter().map(|other| {
            let Machine { supported_level: build, advertised_level: advertised, .. } = self.machines[other];
            if other == member { (level, advertised.max(level)) } else { (build, advertised) }
        });
        let (builds, advertised): (Vec<_>, Vec<_>) = after.unzip();
        builds.iter().min() >= advertised.iter().min()
    }

    /// Whether the others can do without this member's log: at most a minority may be without theirs.
    pub(super) fn may_lose_disk(&self, member: usize) -> bool {
        if self.setup.churn.is_some() {
            return self.quorum_survives_disk_loss(member);
        }
        // Before any member is `Normal` there is nothing to lose. But the others may treat a member that loses its disk
        // then as one that lost its disk later.
        let is_bootstrapped = self.machines.iter().any(|machine| machine.is_normal);
        let others = self.machines.iter().enumerate().filter(|(other, _)| *other != member);
        let without_log = others
            .filter(|(_, machine)| {
                if is_bootstrapped {
                    !machine.is_normal || machine.damage.is_unreliable()
                } else {
                    machine.has_new_disk
                }
            })
            .count()
            + 1;
        without_log <= (self.machines.len() - 1) / 2
    }

    pub(super) fn for_each_crossing_link(
        &mut self,
        side: u64,
        act: impl Fn(&mut crate::devices::network::Network, usize, usize),
    ) {
        let members = self.machines.len();
        for from in 0..members {
            for to in 0..members {
                if (side >> from) & 1 != (side >> to) & 1 {
                    act(&mut self.network, from, to);
                }
            }
        }
    }

    /// The clock has changed its rate: turns that were scheduled by it are scheduled again.
    fn reschedule_turns(&mut self, now: Nanos, member: usize) {
        (self.machines[member].next_turn, self.machines[member].next_apply) = (None, None);
        self.schedule_turns(now, member);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::plan::swarm::Setup;
    use crate::report::Recording;

    /// A learner that joined after all faults had ended used to stay slow, and the liveness check did not wait that
    /// long.
    #[test]
    fn machines_without_a_member_are_healed_too() {
        let setup = (0..).map(Setup::draw).find(|setup| setup.machines() > setup.members).expect("one of many");
        let mut world = World::new(Arc::new(setup), Recording::default());
        let last = world.machines.len() - 1;
        assert_eq!(world.machines[last].id, None);
        world.machines[last].sync_slowdown *= 50;
        world.heal_all(0);
        assert_eq!(world.machines[last].sync_slowdown, 1);
    }

    /// It may have stored its admission and died before it said so. Otherwise it would count both as a learner that may
    /// be promoted without a log and as one that has its log.
    #[test]
    fn the_disk_of_a_member_that_starts_admitted_is_not_new() {
        let mut setup = (0..).map(Setup::draw).find(|setup| setup.machines() == 1).expect("one of many");
        setup.schedule = Vec::new();
        let mut world = World::new(Arc::new(setup), Recording::default());
        world.advance(5 * SECOND).expect("no fault");
        world.machines[0].has_new_disk = true;
        world.kill(world.now(), 0, MILLI, CrashKind::Process);
        world.advance(6 * SECOND).expect("it starts");
        assert!(world.machines[0].is_normal && !world.machines[0].has_new_disk);
    }
}
