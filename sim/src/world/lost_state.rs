//! A member loses its applied state, and its log stays sound. It starts with the log alone, serves nobody and tells its
//! peers. Once they have excluded this incarnation, it starts over as a recovering member. Or a snapshot restores its
//! state before that.
//!
//! Which states may be lost? The member's log still counts, so a member without a state is no loss to any quorum. But
//! it cannot send what its log no longer has, and no incarnation is excluded unless a quorum remains without it. So,
//! while the membership does not change, any states may be lost for which another member has a state that reaches to
//! where each of these logs begins. Whatever was committed later is in these logs, the other member can be elected with
//! their votes, and the others are rebuilt from it one by one. That holds beside lost disks, too, of which there is
//! never more than a minority. From then on the member counts as one without a log, since its incarnation may be
//! excluded at any time: no disk is lost, and no other state diverges, beyond that minority.
//!
//! While the membership changes, configurations may be small, and may leave out the member that has what is missing.
//! Then a state is lost only where the whole disk may be lost. A member gets another disk if the members named in its
//! log cannot restore it.

use quorate_core::entry::RecoveryState;
use quorate_core::request::Alarm;
use quorate_core::{Incarnation, LogIndex, NodeId};
use quorate_node::boot::BootResult;

use super::World;
use super::event::{Event, queue};
use super::machine::Machine;
use super::nemesis::CrashKind;
use crate::env::member::Process;
use crate::oracles::{Verdict, Violation};
use crate::time::{MICRO, MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// How often a member without a state asks its peers whether they have excluded it. (The server: `peer::over`)
const ASK_INTERVAL: Nanos = SECOND;

impl World {
    /// Whether this member runs without an applied state that its log continues.
    pub(super) fn is_state_lost(&self, member: usize) -> bool {
        self.machines[member].process.as_ref().is_some_and(Process::is_state_lost)
    }

    /// The process dies, and its applied state cannot be used any more.
    pub(super) fn lose_state(&mut self, now: Nanos, member: usize, down: Nanos) {
        let Some(start) = self.may_lose_state(member) else { return };
        let machine = &mut self.machines[member];
        machine.backends.corrupt();
        (machine.damage.lost_log_start, machine.damage.may_be_excluded) = (Some(start), true);
        self.totals.states_lost += 1;
        self.kill(now, member, down, CrashKind::Process);
    }

    /// Where the log of this member begins, if its state may be lost.
    fn may_lose_state(&self, member: usize) -> Option<LogIndex> {
        let machine = &self.machines[member];
        let raft = machine.process.as_ref()?.replica().raft();
        if !machine.is_sound() || !self.may_damage_states() {
            return None;
        }
        if self.setup.churn.is_some() {
            return self.quorum_survives_disk_loss(member).then_some(raft.log_start());
        }
        let others = || self.machines.iter().enumerate().filter(|(other, _)| *other != member).map(|(_, it)| it);
        let others_keep_logs = others().all(|it| !it.damage.is_unreliable() || it.damage.lost_log_start.is_some());
        let farthest = others().filter_map(|it| it.damage.lost_log_start).chain([raft.log_start()]).max()?;
        let reaches = |it: &Machine| {
            let raft = it.process.as_ref().map(|process| process.replica().raft());
            it.is_sound() && raft.is_some_and(|raft| raft.status().commit.min(raft.durable()) >= farthest)
        };
        (self.machines.len() >= 3 && others_keep_logs && others().any(reaches)).then_some(raft.log_start())
    }

    /// Checks a member that has just started: is its state lost exactly if it was destroyed?
    pub(super) fn check_started_state(&mut self, now: Nanos, member: usize, process: &Process) -> Verdict {
        let (raft, damage) = (process.replica().raft(), &mut self.machines[member].damage);
        let fails = |text: &str| Err(Violation::new("recovery", format!("member {member} {text}")));
        if !process.is_state_lost() {
            // The log reaches back to the first entry, and the member has applied all of it again: its peers never
            // learn of the loss. Or it has a snapshot, or a new incarnation.
            if damage.lost_log_start.take().is_some() && raft.log_start() == LogIndex(0) {
                damage.may_be_excluded = false;
            }
            return Ok(());
        }
        if damage.lost_log_start.is_none() {
            return fails("believes that its state is lost");
        }
        if process.boot_result != BootResult::Opened
            || raft.status().recovery_state != RecoveryState::Normal
            || raft.log_start() == LogIndex(0)
        {
            return fails("waits without a state, although its log does not count");
        }
        self.totals.stateless_starts += 1;
        let epoch = self.machines[member].epoch;
        self.events.push(now + MICRO, queue::NEMESIS, Event::AskIfExcluded { member, epoch });
        Ok(())
    }

    /// Checks a leader: if it has no state, it must transfer leadership to a voter that has one, as soon as nothing
    /// prevents that.
    pub(super) fn check_leader_has_state(&mut self, now: Nanos, member: usize) -> Verdict {
        let is_state_lost = self.is_state_lost(member);
        let voters = self.machines[member].process.iter().flat_map(|process| process.status().config.voters.keys());
        let is_whole = |machine: &Machine| {
            machine.is_normal
                && !machine.damage.is_unreliable()
                && machine.process.as_ref().is_some_and(|it| !it.is_state_lost())
        };
        let has_transfer_target =
            || voters.filter_map(|id| self.machine_of(*id)).any(|other| is_whole(&self.machines[other]));
        if !is_state_lost || !self.is_undisturbed(now) || self.setup.network.bandwidth > 0 || !has_transfer_target() {
            self.state_lost_leader_since = None;
            return Ok(());
        }
        let since = *self.state_lost_leader_since.get_or_insert(now);
        if now < since + self.transfer_time_max() {
            return Ok(());
        }
        let text = format!("the leader has had no state since {} ms, now it is member {member}", since / MILLI);
        Err(Violation::new("exclusion", text))
    }

    /// The transfer target has to catch up, and several may be tried one after the other.
    fn transfer_time_max(&self) -> Nanos {
        15 * SECOND + 20 * self.setup.knobs.election + self.catch_up_time_max()
    }

    /// A member without a state asks its peers whether they have excluded its incarnation.
    pub(super) fn ask_if_excluded(&mut self, now: Nanos, member: usize, epoch: u64) -> Verdict {
        let machine = &self.machines[member];
        let Some(process) = machine.process.as_ref().filter(|it| machine.epoch == epoch && it.is_state_lost()) else {
            return Ok(());
        };
        if !machine.paused && self.reached(member).any(|other| other.excludes(process)) {
            self.trace.event(now, Kind::Member, member, 0, &[], || "is told that it is excluded".into());
            return self.exclude_incarnation(now, member);
        }
        self.events.push(now + ASK_INTERVAL, queue::NEMESIS, Event::AskIfExcluded { member, epoch });
        Ok(())
    }

    /// Whether the cluster has excluded this incarnation: a member has applied the alarm that excludes it, or no active
    /// configuration names it. The member with the highest commit index decides which configurations are active.
    pub(super) fn is_excluded_by_cluster(&self, id: NodeId, incarnation: Incarnation) -> bool {
        let sound =
            self.machines.iter().filter_map(|machine| machine.process.as_ref()).filter(|it| !it.is_state_lost());
        let excludes_it = |it: &Process| it.published().view.excludes((id, incarnation));
        if sound.clone().any(excludes_it) {
            return true;
        }
        let normal =
            sound.map(|it| it.replica().raft()).filter(|raft| raft.status().recovery_state == RecoveryState::Normal);
        let farthest = normal.max_by_key(|raft| raft.status().commit);
        farthest.is_some_and(|raft| {
            let committed = raft.config_at(raft.status().commit);
            let named =
                |config: &quorate_core::entry::Configuration| config.members().any(|it| it == (id, incarnation));
            committed.is_some_and(|config| !named(&config)) && !named(&raft.status().config)
        })
    }
}

/// Incarnations are excluded one at a time: of two members excluded at once, neither could restore the other.
pub(super) fn check_single_exclusion(member: usize, alarms: impl Iterator<Item = Alarm>) -> Verdict {
    let mut excluded: Vec<NodeId> = alarms.filter_map(Alarm::excluded).map(|(id, _)| id).collect();
    excluded.sort_unstable();
    excluded.dedup();
    match excluded.len() {
        0 | 1 => Ok(()),
        _ => Err(Violation::new(
            "exclusion",
            format!("member {member} has applied alarms that exclude {excluded:?} at once"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::plan::schedule::Fault;
    use crate::plan::swarm::Setup;
    use crate::report::Recording;

    /// Three healthy members whose logs begin behind compacted entries.
    fn world() -> World {
        let mut setup = (0..)
            .map(|seed| Setup::draw_with(seed, Some(20 * SECOND)))
            .find(|it| {
                it.members == 3 && it.churn.is_none() && !it.policies.has_operator() && it.network.bandwidth == 0
            })
            .expect("one of many");
        (setup.schedule, setup.degraded_links) = (Vec::new(), Vec::new());
        (setup.knobs.catchup_entries, setup.knobs.flush_batches) = (1, 1);
        let mut world = World::new(Arc::new(setup), Recording::default());
        world.advance(10 * SECOND).expect("no fault");
        world
    }

    #[test]
    fn states_are_lost_only_while_another_member_can_restore_them() {
        let mut world = world();
        let now = world.now();
        assert!((0..3).all(|member| world.may_lose_state(member).is_some()));
        world.lose_state(now, 0, MILLI);
        world.lose_state(now, 1, MILLI);
        assert_eq!(world.may_lose_state(2), None, "nobody else has one");
        assert!(!world.may_lose_disk(2) && !world.may_lose_disk(0), "they are about to be excluded");
        world.advance(now + SECOND / 2).expect("they start");
        assert!(world.is_state_lost(0) && world.is_state_lost(1) && !world.is_state_lost(2));
        assert_eq!(world.unfinished_exclusion(), Some("member 0 has lost its state".into()));
        assert_eq!(world.check_answer_allowed(now, 0, true).unwrap_err().oracle, "exclusion");
        assert_eq!(world.check_answer_allowed(now, 2, true), Ok(()));
        world.advance(now + 30 * SECOND).expect("they are rebuilt");
        assert!((0..3).all(|member| !world.is_state_lost(member)));
        // A member may crash while it discards its log. Then it starts once more without a state.
        assert!(world.totals.stateless_starts >= 2);
        assert_eq!(world.totals.stateless_excluded, world.totals.stateless_starts);
    }

    #[test]
    fn an_incarnation_that_a_quorum_needs_is_not_excluded() {
        let mut world = world();
        let now = world.now();
        let identity = world.machines[0].process.as_ref().expect("it runs").replica().raft().identity().clone();
        // No peer learns that the member has no state.
        world.apply_fault(now, Fault::Partition { side: 1, span: 10 * SECOND });
        world.lose_state(now, 0, MILLI);
        world.advance(now + 10 * MILLI).expect("it starts");
        assert!(world.is_state_lost(0));
        assert!(!world.is_excluded_by_cluster(identity.member, identity.incarnation));
        assert_eq!(world.exclude_incarnation(now + 10 * MILLI, 0).unwrap_err().oracle, "exclusion");
        let other = Incarnation(identity.incarnation.0 ^ 1);
        assert!(world.is_excluded_by_cluster(identity.member, other), "no configuration names it");
    }

    #[test]
    fn excluding_two_members_at_once_is_a_violation() {
        let alarms =
            |ids: &[u64]| ids.iter().map(|id| Alarm::excluding(NodeId(*id), Incarnation(7))).collect::<Vec<_>>();
        assert_eq!(check_single_exclusion(0, alarms(&[]).into_iter()), Ok(()));
        assert_eq!(check_single_exclusion(0, alarms(&[1, 1]).into_iter()), Ok(()));
        assert_eq!(check_single_exclusion(0, alarms(&[1, 2]).into_iter()).unwrap_err().oracle, "exclusion");
    }
}
