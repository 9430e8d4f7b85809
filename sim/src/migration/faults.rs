//! Aims faults at the running members of a migration, at its leader and at the switch. A schedule cannot name those in
//! advance, so [`Fault::DisruptTransitions`] turns these faults on, and shrinking replaces it by the recorded ones.

use quorate_core::NodeId;
use quorate_core::raft::Role;
use quorate_core::rng::Rng;

use super::guest::Input;
use super::scene::Scene;
use crate::devices::clock::DRIFT_PPM_MAX;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::migration::Timer;
use crate::env::timeline::TimelineEvent;
use crate::nemesis::faults::apply_fault;
use crate::plan::addresses::initial_member_id;
use crate::plan::draw::one_of;
use crate::plan::migration::place;
use crate::plan::schedule::Fault;

/// The longest duration of an aimed fault, and the longest time between two of them.
const SPAN_MAX: Nanos = 6 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Aimed {
    Kill,
    PowerCut,
    Blackout,
    Restart,
    Pause,
    SlowDisk,
    SlowApplier,
    Isolation,
    /// The member receives, but cannot send.
    Mute,
    /// The member sends, but cannot receive.
    Deaf,
    /// The member cannot send to any etcd, so that Quorate members get ahead if it leads.
    CutFromEtcd,
    Partition,
    Drift,
    Transfer,
}

/// The faults for a Quorate member that is about to switch.
const AT_SWITCH: &[Aimed] = &[Aimed::Kill, Aimed::PowerCut, Aimed::Pause, Aimed::Isolation, Aimed::Mute, Aimed::Deaf];
/// The faults that are drawn at other times, in addition to [`AT_SWITCH`].
const OTHERS: &[Aimed] = {
    use Aimed::*;
    &[Kill, PowerCut, Blackout, Restart, SlowDisk, SlowApplier, CutFromEtcd, Partition, Drift, Transfer]
};

pub(super) struct Faults {
    rng: Rng,
    /// Faults are aimed at running members until this time.
    until: Nanos,
    /// The number of faults that may still be aimed at a switch.
    left_for_switch: u64,
    /// The operator mutes the next Quorate member that takes this role before the switch.
    pub(super) role_to_mute: Option<Role>,
    /// The time by which all faults so far have ended.
    pub(super) over_at: Nanos,
}

impl Faults {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, until: 0, left_for_switch: 0, role_to_mute: None, over_at: 0 }
    }
}

impl Scene<'_> {
    /// Notes a fault, and passes it to an etcd that has to act on it. Returns whether the nemesis has to apply it.
    pub(super) fn observe_fault(&mut self, fault: Fault) -> bool {
        let now = self.now();
        self.faults.over_at = self.faults.over_at.max(now + fault.span());
        match fault {
            _ if self.env.is_healed => {}
            Fault::DisruptTransitions { span } => {
                (self.faults.until, self.faults.left_for_switch) = (now + span, self.faults.rng.below(5));
                self.after(2 * SECOND, Timer::Fault(None));
            }
            Fault::Transfer { member } => {
                self.leader().into_iter().for_each(|id| self.input(id, Input::MoveLeader(initial_member_id(member))));
            }
            // The build stays the same, so this is a graceful restart.
            Fault::Upgrade { member, down, .. } => {
                self.env.recorder.note(now, || TimelineEvent::Fault {
                    text: "sends SIGTERM".into(),
                    members: 1 << member,
                    until: now,
                });
                match self.env.machines[member].has_guest {
                    true => self.input(initial_member_id(member), Input::Stop),
                    false => self.env.stop_gracefully(now, member, down),
                }
                return false;
            }
            _ => {}
        }
        true
    }

    /// May inject a fault at a member that has just taken `role`, and is within milliseconds of the switch.
    pub(super) fn disrupt_switch(&mut self, id: NodeId, role: Role) {
        if self.faults.role_to_mute.take_if(|it| *it == role).is_some() {
            let now = self.now();
            self.note(|| format!("mutes {id:?}"));
            self.faults.over_at = self.faults.over_at.max(now + SPAN_MAX);
            let cuts = self.cuts(SPAN_MAX, |from, _| from == id);
            return cuts.into_iter().for_each(|fault| _ = apply_fault(self.env, self.oracles, now, fault));
        }
        let Faults { rng, left_for_switch, .. } = self.faults;
        if *left_for_switch > 0 && rng.chance(1, 2) {
            *left_for_switch -= 1;
            match rng.below(6 * MILLI).checked_sub(3 * MILLI) {
                Some(delay) => self.after(delay, Timer::Fault(Some(id))),
                // This precedes the messages of the member's current turn.
                None => self.inject(Aimed::Mute, id),
            }
        }
    }

    /// Injects a fault at `target`. Without one, chooses the leader or any running member, and schedules the next fault.
    pub(super) fn aim_fault(&mut self, target: Option<NodeId>) {
        if let Some(id) = target {
            let aimed = one_of(&mut self.faults.rng, AT_SWITCH);
            return self.inject(aimed, id);
        }
        if self.now() >= self.faults.until {
            return;
        }
        let leader = self.leader().filter(|_| self.faults.rng.chance(1, 2));
        let running = leader.map_or_else(|| self.running(|_, _| true), |leader| vec![leader]);
        if !running.is_empty() {
            let rng = &mut self.faults.rng;
            let (aimed, id) = (one_of(rng, &[AT_SWITCH, OTHERS].concat()), one_of(rng, &running));
            self.inject(aimed, id);
        }
        let delay = self.faults.rng.below(SPAN_MAX);
        self.after(delay, Timer::Fault(None));
    }

    fn inject(&mut self, aimed: Aimed, id: NodeId) {
        let now = self.now();
        self.env.totals.faults += 1;
        for fault in self.draw(aimed, id) {
            self.env.trace.event(now, Kind::Fault, place(id), fault.span(), &[], || fault.to_string());
            self.env.recorder.record_fault(now, fault);
            if self.observe_fault(fault) {
                apply_fault(self.env, self.oracles, now, fault);
            }
        }
    }

    fn draw(&mut self, aimed: Aimed, id: NodeId) -> Vec<Fault> {
        let (rng, member) = (&mut self.faults.rng, place(id));
        let limit = one_of(rng, &[SECOND, SPAN_MAX]);
        let span @ down = MILLI + rng.below(limit);
        vec![match aimed {
            Aimed::Kill => Fault::Kill { member, down },
            Aimed::PowerCut => Fault::Power { member, down },
            Aimed::Blackout => Fault::Blackout { down },
            Aimed::Restart => Fault::Upgrade { member, level: self.env.setup.first_level().0, down },
            Aimed::Pause => Fault::Pause { member, span },
            Aimed::SlowDisk => Fault::SlowDisk { member, factor: 500, span },
            Aimed::SlowApplier => Fault::SlowApply { member, factor: 10_000, span },
            Aimed::Isolation => Fault::Partition { side: 1 << member, span },
            Aimed::Mute => return self.cuts(span, |from, _| from == id),
            Aimed::Deaf => return self.cuts(span, |_, to| to == id),
            Aimed::CutFromEtcd => return self.cuts(span, |from, to| from == id && self.member(to).runs_etcd()),
            Aimed::Partition => Fault::Partition { side: 1 + rng.below((1 << self.sites.len()) - 2), span },
            Aimed::Drift => {
                Fault::ClockRate { member, ppm: rng.below(2 * DRIFT_PPM_MAX as u64) as i64 - DRIFT_PPM_MAX }
            }
            Aimed::Transfer => Fault::Transfer { member: one_of(rng, &self.env.members()) },
        }]
    }

    /// Returns the faults that cut the directed links for which `is_cut` holds.
    fn cuts(&self, span: Nanos, is_cut: impl Fn(NodeId, NodeId) -> bool) -> Vec<Fault> {
        let links = self.ids().flat_map(|from| self.ids().map(move |to| (from, to)));
        let links = links.filter(|(from, to)| from != to && is_cut(*from, *to));
        links.map(|(from, to)| Fault::Cut { from: place(from), to: place(to), span }).collect()
    }

    /// Cuts the links to all etcd members from `sender`, or from all members. This is a step of the operator, so it is
    /// not recorded as a fault.
    pub(super) fn cut_from_etcds(&mut self, sender: Option<NodeId>, span: Nanos) {
        let now = self.now();
        for fault in self.cuts(span, |from, to| sender.is_none_or(|id| id == from) && self.member(to).runs_etcd()) {
            apply_fault(self.env, self.oracles, now, fault);
        }
    }
}
