//! The random faults of a migration. Each one ends by itself after a few seconds.

use quorate_core::NodeId;
use quorate_core::rng::Rng;

use super::counts::Count;
use super::plan::pick;
use super::process::Input;
use super::world::{Event, World, place};
use crate::devices::clock::DRIFT_PPM_MAX;
use crate::devices::network::Quality;
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// The longest duration of a fault.
const DURATION_MAX: Nanos = 6 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    PowerCut,
    PowerCutOfAll,
    Restart,
    Pause,
    SlowDisk,
    StalledApplier,
    Isolation,
    /// The member receives, but cannot send.
    Mute,
    /// The member sends, but cannot receive.
    Deaf,
    /// The member cannot send to any etcd, so that Quorate members get ahead if it leads.
    CutFromEtcd,
    Partition,
    Drift,
    MoveLeader,
}

const RANDOM: &[Fault] = {
    use Fault::*;
    &[
        Kill,
        Kill,
        PowerCut,
        PowerCut,
        PowerCutOfAll,
        Restart,
        Pause,
        SlowDisk,
        StalledApplier,
        Isolation,
        Mute,
        Deaf,
        CutFromEtcd,
        Partition,
        Drift,
        MoveLeader,
    ]
};
/// The faults for a Quorate member that is about to switch.
const AIMED: &[Fault] = &[Fault::Kill, Fault::PowerCut, Fault::Pause, Fault::Isolation, Fault::Mute, Fault::Deaf];

pub(crate) struct Faults {
    rng: Rng,
    /// The number of faults that may still be aimed at a switch.
    aimed_left: u64,
    /// The time by which all faults so far have ended.
    pub(crate) over_at: Nanos,
}

impl Faults {
    pub(crate) fn new(mut rng: Rng) -> Self {
        Self { aimed_left: rng.below(5), rng, over_at: 0 }
    }
}

impl World {
    /// Draws the quality of the network, and schedules the first fault, unless the plan is calm.
    pub(super) fn begin_faults(&mut self) {
        if self.plan.is_calm() {
            return self.faults.aimed_left = 0;
        }
        let rng = &mut self.faults.rng;
        self.network.reset(Quality {
            delay_tail: pick(rng, &[MILLI / 10, MILLI, 10 * MILLI]),
            loss_ppm: pick(rng, &[0, 5_000, 50_000]),
            duplicate_ppm: pick(rng, &[0, 20_000]),
            reorder_ppm: pick(rng, &[0, 20_000]),
            reorder_delay_max: pick(rng, &[10 * MILLI, 3 * SECOND]),
            ..Quality::HEALTHY
        });
        self.faults.over_at = self.plan.faults_until;
        self.after(2 * SECOND, Event::Fault(None));
    }

    /// May inject a fault at a member that is within milliseconds of the switch.
    pub(super) fn aim_fault(&mut self, id: NodeId) {
        let Faults { rng, aimed_left, .. } = &mut self.faults;
        if *aimed_left > 0 && rng.chance(1, 2) {
            *aimed_left -= 1;
            match rng.below(6 * MILLI).checked_sub(3 * MILLI) {
                Some(delay) => self.after(delay, Event::Fault(Some(id))),
                // This precedes the messages of the member's current turn.
                None => self.inject(Fault::Mute, id),
            }
        }
    }

    pub(super) fn inject_fault(&mut self, target: Option<NodeId>) {
        if let Some(id) = target {
            let fault = pick(&mut self.faults.rng, AIMED);
            return self.inject(fault, id);
        }
        if self.now() >= self.plan.faults_until {
            return self.network.reset(Quality::HEALTHY);
        }
        let leader = self.leader().filter(|_| self.faults.rng.chance(1, 2));
        let running = leader.map_or_else(|| self.running(|_, _| true), |leader| vec![leader]);
        if !running.is_empty() {
            let (fault, id) = (pick(&mut self.faults.rng, RANDOM), pick(&mut self.faults.rng, &running));
            self.inject(fault, id);
        }
        let delay = self.faults.rng.below(5 * SECOND);
        self.after(delay, Event::Fault(None));
    }

    fn inject(&mut self, fault: Fault, id: NodeId) {
        let limit = pick(&mut self.faults.rng, &[SECOND, DURATION_MAX]);
        let (now, duration) = (self.now(), MILLI + self.faults.rng.below(limit));
        let until = now + duration;
        self.faults.over_at = self.faults.over_at.max(until);
        self.oracles.counts.add(Count::Faults, 1);
        self.note(Kind::Fault, id, duration, || format!("{fault:?} for {} ms", duration / MILLI));
        match fault {
            Fault::Kill => self.kill(id, false, duration),
            Fault::PowerCut => self.kill(id, true, duration),
            Fault::PowerCutOfAll => self.ids().for_each(|id| self.kill(id, true, duration)),
            Fault::Restart => self.input(id, Input::Stop),
            Fault::Pause => self.machine_mut(id).paused_until = until,
            Fault::SlowDisk => self.machine_mut(id).slow_disk_until = until,
            Fault::StalledApplier => self.machine_mut(id).stalled_applier_until = until,
            Fault::Isolation => self.cut(duration, |from, to| from == id || to == id),
            Fault::Mute => self.cut(duration, |from, _| from == id),
            Fault::Deaf => self.cut(duration, |_, to| to == id),
            Fault::CutFromEtcd => self.cut_from_etcds(id, duration),
            Fault::Partition => {
                let sides = self.faults.rng.next_u64();
                self.cut(duration, |from, to| sides >> from.0 & 1 != sides >> to.0 & 1);
            }
            Fault::Drift => {
                let ppm = self.faults.rng.below(2 * DRIFT_PPM_MAX as u64) as i64 - DRIFT_PPM_MAX;
                self.machine_mut(id).clock.set_rate(now, ppm);
            }
            Fault::MoveLeader => {
                let ids: Vec<NodeId> = self.ids().collect();
                let to = pick(&mut self.faults.rng, &ids);
                self.input(id, Input::MoveLeader(to));
            }
        }
    }

    /// Cuts the directed links for which `is_cut` holds, for this duration.
    pub(super) fn cut(&mut self, duration: Nanos, is_cut: impl Fn(NodeId, NodeId) -> bool) {
        let all = self.ids().flat_map(|from| self.ids().map(move |to| (from, to)));
        let links: Vec<(NodeId, NodeId)> = all.filter(|(from, to)| is_cut(*from, *to)).collect();
        links.iter().for_each(|(from, to)| self.network.cut(place(*from), place(*to)));
        self.after(duration, Event::Heal(links));
    }

    /// Drops what member `id` sends to etcd members, for this duration.
    pub(super) fn cut_from_etcds(&mut self, id: NodeId, duration: Nanos) {
        let etcds = self.running(|_, machine| machine.runs_etcd());
        self.cut(duration, |from, to| from == id && etcds.contains(&to));
    }
}
