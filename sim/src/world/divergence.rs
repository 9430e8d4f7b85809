//! The applied state of a member diverges from the others'. The member must detect it, serve nobody, raise an alarm
//! that names it, start over as a recovering member and catch up. Or the stored state is damaged by bit rot: then a
//! scrub reports it, and the member must start over once the others can do without it.
//!
//! Whatever a diverged member says before it detects the divergence is lost on its way, so that the other checkers see
//! only correct members. This file checks that the member detects it in time, and what it says afterwards.

use bytes::Bytes;
use quorate_core::entry::RecoveryState;
use quorate_core::format::codec;
use quorate_core::raft::Role;
use quorate_core::replica::PeerMessage;
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::store::Applied;
use quorate_core::{LogIndex, NodeId};

use super::World;
use super::event::{Event, queue};
use super::machine::Machine;
use super::nemesis::CrashKind;
use crate::env::member::{Actions, Process};
use crate::oracles::{Verdict, Violation};
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// What is wrong with a member's applied state, as far as the nemesis knows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StateDamage {
    /// The state has diverged since the member applied this entry.
    pub(super) diverged_since: Option<LogIndex>,
    /// When the member received that entry.
    diverged_at: Nanos,
    /// The member applied a wrong entry itself. Otherwise it received a diverged snapshot.
    is_origin: bool,
    /// The member was seen to have a diverged state, and may have sent its hash to its peers.
    was_observed: bool,
    /// The cluster may exclude the present incarnation: its peers know a wrong hash, even if the member has recovered
    /// from an older state.
    pub(super) may_be_excluded: bool,
    /// A diverged member has sent a snapshot to this one, which has not installed another one since.
    was_sent_diverged_state: bool,
    /// When the member detected the divergence.
    pub(super) detected_at: Option<Nanos>,
    /// The stored state has bit rot. Each scrub reports it again.
    pub(super) has_bit_rot: bool,
    /// The state cannot be used any more. The value is where the log began then.
    pub(super) lost_log_start: Option<LogIndex>,
    /// The cluster has excluded the incarnation: the next start begins a new one.
    pub(super) is_excluded: bool,
}

impl StateDamage {
    /// The cluster may exclude the present incarnation, now or once it has installed the snapshot that it was sent.
    pub(super) fn is_unreliable(&self) -> bool {
        self.may_be_excluded || self.was_sent_diverged_state
    }
}

impl World {
    /// Whether states may be damaged in this run. The checker of an operator's calls does not know the alarms that
    /// members raise and clear for that.
    pub(super) fn may_damage_states(&self) -> bool {
        !self.setup.policies.has_operator()
    }

    /// Makes `member` apply something else than what was committed next, if a majority of the voters is sure to be
    /// correct.
    pub(super) fn diverge(&mut self, member: usize) {
        let Some(process) = &self.machines[member].process else { return };
        let (status, id) = (process.status(), self.machines[member].id);
        let voters = &status.config.voters;
        let is_following_voter = id.is_some_and(|id| voters.contains_key(&id)) && status.role == Role::Follower;
        let runs = |id| self.machine_of(id).is_some_and(|machine| self.machines[machine].process.is_some());
        let all_run = voters.keys().all(|id| runs(*id));
        let others_are_reliable = self.machines.iter().all(|machine| !machine.damage.is_unreliable());
        let is_normal = status.recovery_state == RecoveryState::Normal && status.config.outgoing.is_empty();
        if is_following_voter
            && all_run
            && others_are_reliable
            && is_normal
            && voters.len() >= 3
            && self.may_damage_states()
            && self.may_lose_disk(member)
        {
            let process = self.machines[member].process.as_mut().expect("just seen");
            process.tamper();
            self.machines[member].damage.may_be_excluded = true;
        }
    }

    /// A scrub of `member` finds bit rot in its stored state. The state in memory is correct. Two members may have bit
    /// rot at once, if all are `Normal`: the cluster has to rebuild them one after the other. No member is rebuilt
    /// without a majority of others, and while the membership changes there may be none.
    pub(super) fn rot_state(&mut self, now: Nanos, member: usize) {
        let others_suffice = self.setup.churn.is_none() && self.machines.len() >= 3;
        if !others_suffice || !self.may_damage_states() {
            return;
        }
        let all_remember =
            self.machines.iter().all(|it| it.is_normal && (!it.damage.may_be_excluded || it.damage.has_bit_rot));
        let found = self.machines.iter().filter(|machine| machine.damage.has_bit_rot).count();
        let machine = &mut self.machines[member];
        let Some(process) = machine.process.as_mut().filter(|_| all_remember && found < 2) else { return };
        if machine.damage.has_bit_rot || process.status().recovery_state != RecoveryState::Normal {
            return;
        }
        process.report_damage();
        (machine.damage.has_bit_rot, machine.damage.may_be_excluded) = (true, true);
        self.totals.states_with_bit_rot += 1;
        self.schedule_turns(now, member);
    }

    /// Whether the state of this member has diverged.
    pub(super) fn is_diverged(&self, member: usize) -> bool {
        self.machines[member].damage.diverged_since.is_some()
    }

    /// Checks what a process has found out about its state.
    pub(super) fn check_divergence(&mut self, now: Nanos, member: usize, actions: &mut Actions) -> Verdict {
        if let Some(index) = actions.tampered.take() {
            self.trace.event(now, Kind::Fault, member, index.0, &[], || format!("applies a changed entry {index}"));
            let damage = &mut self.machines[member].damage;
            (damage.diverged_since, damage.diverged_at, damage.is_origin) = (Some(index), now, true);
            self.totals.divergences += 1;
            if self.is_undisturbed(now) {
                let epoch = self.machines[member].epoch;
                self.events.push(
                    now + self.detection_time_max(),
                    queue::NEMESIS,
                    Event::DivergenceDeadline { member, epoch, since: now },
                );
            }
        }
        let damage = self.machines[member].damage;
        if let Some((index, ours, theirs)) = actions.diverged.take() {
            if damage.diverged_since.is_none_or(|since| index < since) {
                let text = format!("member {member} has {ours:016x} after {index}, the majority {theirs:016x}");
                return Err(Violation::new("state", text));
            }
            self.trace.event(now, Kind::Member, member, index.0, &[], || {
                format!("detects that its state has diverged by {index}")
            });
            self.machines[member].damage.detected_at = Some(now);
            self.totals.divergences_detected += 1;
        }
        Ok(())
    }

    /// The member was told that the cluster has excluded its incarnation: checks that this is so, and restarts it.
    pub(super) fn exclude_incarnation(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &self.machines[member];
        let (Some(id), Some(process)) = (machine.id, &machine.process) else { return Ok(()) };
        if !machine.damage.may_be_excluded {
            return Err(Violation::new(
                "state",
                format!("member {member} was excluded, although its state is correct"),
            ));
        }
        let incarnation = process.replica().raft().identity().incarnation;
        let is_named = process.published().view.excludes((id, incarnation));
        let is_over = is_named || (process.is_state_lost() && self.is_excluded_by_cluster(id, incarnation));
        if !is_over && !self.old_images.is_put_back(member) {
            return Err(Violation::new(
                "exclusion",
                format!("member {member} was told that it is excluded, and no alarm names it"),
            ));
        }
        self.totals.incarnations_excluded += 1;
        self.totals.stateless_excluded += u64::from(process.is_state_lost());
        let machine = &mut self.machines[member];
        // Often it is back before its peers notice.
        let span = if machine.rng.chance(1, 2) { 50 * MILLI } else { 2 * self.setup.knobs.election };
        let down = MILLI + machine.rng.below(span);
        self.kill(now, member, down, CrashKind::Process);
        let machine = &mut self.machines[member];
        (machine.damage.is_excluded, machine.is_normal) = (true, false);
        // The process may crash while it discards its log.
        let fate = &mut machine.rng.split(machine.epoch);
        if !self.is_healed && fate.chance(1, 2) {
            let crash = if fate.chance(2, 3) { CrashKind::Power } else { CrashKind::Process };
            machine.disk.set_crash_point(u32::try_from(fate.below(24)).expect("few changes"));
            machine.planned_crash = Some((crash, 100 * MILLI));
        }
        self.membership.observe_lost_disk(id);
        Ok(())
    }

    /// Whether a member may send this frame to `to`. `false` for a part of a diverged snapshot, if the diverged members
    /// would outnumber the correct ones.
    pub(super) fn may_send_snapshot(&mut self, from: usize, to: NodeId, bytes: &Bytes) -> bool {
        let Some(since) = self.machines[from].damage.diverged_since else { return true };
        let Ok(PeerMessage::Snapshot(chunk)) = codec::decode(bytes.clone()) else { return true };
        if chunk.index < since {
            return true;
        }
        let may = !self.would_outnumber_correct_members(from, to);
        if let Some(other) = self.machine_of(to).filter(|_| may) {
            self.machines[other].damage.was_sent_diverged_state = true;
        }
        may
    }

    /// Whether the correct members would be no majority any more once `to` has the diverged state of `from`. Then no
    /// member could tell which state is correct, and the cluster would exclude the correct ones.
    fn would_outnumber_correct_members(&self, from: usize, to: NodeId) -> bool {
        let Some(process) = &self.machines[from].process else { return false };
        let (raft, voters) = (process.replica().raft(), &process.status().config.voters);
        // A member that is so far behind that it needs a snapshot will receive the diverged state, too.
        let stays_right = |machine: &Machine| {
            let reaches = |other: &Process| other.status().last >= raft.log_start();
            machine.damage.diverged_since.is_none()
                && !machine.damage.was_sent_diverged_state
                && machine.process.as_ref().is_some_and(reaches)
        };
        let others = voters.keys().filter(|id| **id != to).filter_map(|id| self.machine_of(*id));
        let right = others
            .filter(|other| stays_right(&self.machines[*other]))
            .count()
            .saturating_sub(self.pending_removals(None));
        let all = voters.len() + usize::from(!voters.contains_key(&to));
        right <= all / 2
    }

    /// The diverged members are about to outnumber the correct ones. The leader that sends the diverged state is down
    /// for a while, and another one serves the members that are behind.
    pub(super) fn stop_diverged_sender(&mut self, now: Nanos, member: usize) {
        self.trace.event(now, Kind::Fault, member, 0, &[], || {
            "is stopped: diverged members would outnumber the correct ones".into()
        });
        self.last_disruption = now;
        let down = SECOND + 5 * self.setup.knobs.election;
        self.kill(now, member, down, CrashKind::Process);
    }

    /// Whether all members run at full speed and can reach each other.
    pub(super) fn is_undisturbed(&self, now: Nanos) -> bool {
        let members = self.members();
        let is_well = |member: &usize| {
            let machine = &self.machines[*member];
            let is_fast = machine.sync_slowdown == 1
                && machine.apply_slowdown == 1
                && machine.syncs_stalled_until < now
                && !machine.paused;
            machine.process.is_some() && is_fast
        };
        let pairs = members.iter().flat_map(|from| members.iter().map(move |to| (*from, *to)));
        members.iter().all(is_well)
            && now > self.links_impaired_until
            && self.leader().is_some()
            && pairs.into_iter().all(|(from, to)| self.network.is_open(from, to))
    }

    /// A member detects a divergence within a second, and the time that messages and applying take. A peer may have to
    /// load its state first.
    fn detection_time_max(&self) -> Nanos {
        let (latencies, network) = (self.setup.latencies, self.setup.network);
        let step = latencies.turn + latencies.sync + latencies.apply + network.delay_min + 4 * network.delay_tail;
        SECOND + 20 * step + 2 * latencies.restore
    }

    /// By now the member must have detected its divergence, unless a fault has got in the way.
    pub(super) fn check_divergence_detected(&mut self, now: Nanos, member: usize, epoch: u64, since: Nanos) -> Verdict {
        let machine = &self.machines[member];
        let is_late =
            machine.epoch == epoch && machine.damage.diverged_since.is_some() && machine.damage.detected_at.is_none();
        // A removed member receives no hashes. And a later divergence has a deadline of its own: the entry of the first
        // one may have been refused, and then did no harm.
        let is_late = is_late && !machine.removed && machine.damage.diverged_at == since;
        let has_sent_hash = machine.process.as_ref().is_some_and(|process| {
            let diverged_since = machine.damage.diverged_since.unwrap_or_default();
            process.published().applied >= diverged_since && self.setup.network.bandwidth == 0
        });
        if is_late && has_sent_hash && self.is_undisturbed(now) && self.last_disruption < since {
            let text = format!("member {member} has diverged since {} ms and has not detected it", since / MILLI);
            return Err(Violation::new("exclusion", text));
        }
        let has_found_out = machine.epoch != epoch || machine.damage.detected_at.is_some();
        self.totals.divergences_detected_in_time += u64::from(has_found_out);
        Ok(())
    }

    /// Checks an answer of a member: it must not answer if it has no state, or has detected that its state has
    /// diverged.
    pub(super) fn check_answer_allowed(&self, now: Nanos, member: usize, is_answer: bool) -> Verdict {
        let machine = &self.machines[member];
        if is_answer && self.is_state_lost(member) {
            return Err(Violation::new("exclusion", format!("member {member} answers without a state")));
        }
        // An answer that was ready before is in transit for a moment, or for as long as the process was paused.
        let since = machine.damage.detected_at.map(|since| since.max(machine.resumed_at) + 100 * MILLI);
        if is_answer && machine.damage.diverged_since.is_some() && since.is_some_and(|since| now > since) {
            return Err(Violation::new(
                "exclusion",
                format!("member {member} answers although it has detected its divergence"),
            ));
        }
        Ok(())
    }

    /// Whether the state that a member has applied differs from the correct one. Entries before the wrong one do no
    /// harm, and the first member that applies them reports what they changed. The wrong entry may do no harm either:
    /// its put may have been refused, whatever its value. Once running hashes differ, they stay different.
    pub(super) fn is_applied_state_diverged(&mut self, member: usize, applied: &Applied) -> bool {
        if self.machines[member].damage.diverged_since.is_none_or(|since| applied.index < since) {
            return false;
        }
        if self.consensus.state_hash_at(applied.index) == Some(applied.hash) {
            // The wrong entry did no harm. Or the member has started on a snapshot whose installation was not seen:
            // then the hashes that it sent before still count.
            let StateDamage {
                is_origin,
                was_observed,
                may_be_excluded,
                was_sent_diverged_state,
                has_bit_rot,
                lost_log_start,
                ..
            } = std::mem::take(&mut self.machines[member].damage);
            let damage = &mut self.machines[member].damage;
            (damage.may_be_excluded, damage.was_sent_diverged_state) =
                (may_be_excluded && (was_observed || has_bit_rot || lost_log_start.is_some()), was_sent_diverged_state);
            (damage.has_bit_rot, damage.lost_log_start) = (has_bit_rot, lost_log_start);
            self.totals.divergences -= u64::from(is_origin && !was_observed);
            return false;
        }
        self.machines[member].damage.was_observed = true;
        self.diverged_states.insert((applied.index, applied.hash));
        true
    }

    /// A member has started on what its disks held: as a new incarnation, or with a state from before or after the
    /// divergence.
    pub(super) fn check_recovered_state(
        &mut self,
        member: usize,
        applied: LogIndex,
        hash: u64,
        is_new_incarnation: bool,
    ) {
        let is_known_diverged = self.is_known_diverged(applied, hash);
        let damage = &mut self.machines[member].damage;
        if is_new_incarnation {
            *damage = StateDamage::default();
        }
        (damage.detected_at, damage.was_sent_diverged_state) = (None, false);
        damage.diverged_since = damage.diverged_since.filter(|since| applied >= *since);
        if damage.diverged_since.is_some() {
            self.diverged_states.insert((applied, hash));
        } else if is_known_diverged {
            // The snapshot was installed before a crash, and the installation was not seen.
            (damage.diverged_since, damage.may_be_excluded) = (Some(applied), true);
        }
    }

    /// A member has installed a snapshot. The sender's state may have diverged, even if the sender has recovered from
    /// an older state since.
    pub(super) fn check_installed_snapshot(&mut self, member: usize, index: LogIndex, hash: u64) -> Verdict {
        // It serves clients again, until it detects that this state has diverged, too.
        let damage = &mut self.machines[member].damage;
        (damage.detected_at, damage.was_sent_diverged_state, damage.has_bit_rot, damage.lost_log_start) =
            (None, false, false, None);
        if !self.is_known_diverged(index, hash) {
            // The entries that it received after the snapshot, and applies next, may still be wrong.
            let since = self.machines[member].damage.diverged_since;
            self.machines[member].damage.diverged_since = since.filter(|since| *since > index);
            return self.consensus.check_restored(member, index, hash);
        }
        let damage = &mut self.machines[member].damage;
        (damage.diverged_since, damage.is_origin, damage.may_be_excluded) = (Some(index), false, true);
        Ok(())
    }

    /// Whether a diverged member had this state, and no correct member is known to have had it.
    fn is_known_diverged(&self, index: LogIndex, hash: u64) -> bool {
        self.diverged_states.contains(&(index, hash)) && self.consensus.state_hash_at(index) != Some(hash)
    }

    /// A member that is still diverged, or an exclusion that is not finished. Removed members do not count: one may
    /// never learn even of its removal.
    pub(super) fn unfinished_exclusion(&self) -> Option<String> {
        let is_member = |member: &usize| self.machines[*member].id.is_some_and(|id| !self.membership.is_removed(id));
        if let Some(member) = (0..self.machines.len()).find(|member| self.is_diverged(*member) && is_member(member)) {
            return Some(format!("the state of member {member} has diverged"));
        }
        if let Some(member) = self.machines.iter().position(|machine| machine.damage.has_bit_rot) {
            return Some(format!("the stored state of member {member} has bit rot"));
        }
        let is_lost = |member: &usize| self.machines[*member].damage.lost_log_start.is_some() && is_member(member);
        if let Some(member) = (0..self.machines.len()).find(is_lost) {
            return Some(format!("member {member} has lost its state"));
        }
        let leader = self.machines[self.leader()?].process.as_ref()?;
        // A majority was correct all the time, so no such alarm may stay on.
        let is_owed = |alarm: &Alarm| alarm.excluded().is_some() || alarm.kind == AlarmKind::Corrupt;
        let alarm = leader.published().view.alarms().find(is_owed)?;
        Some(format!("the alarm {alarm:?} is on"))
    }
}
