//! `state` and `exclusion`: a member whose applied state diverges must detect that, stop serving, raise an alarm that
//! names it, restart as a recovering member and catch up. A member whose stored state has bit rot must restart in the
//! same way, once the others can do without it.
//!
//! The simulator drops a diverged member's answers, so the other oracles see only correct members. This file checks
//! that the member detects the divergence in time, and that it stops answering afterwards.

use std::collections::BTreeSet;

use quorate_core::LogIndex;
use quorate_core::store::io::Applied;

use super::catch_up::CatchUps;
use super::consensus::Consensus;
use super::evidence::Clue;
use super::{Oracle, Oracles, Verdict};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::damage::StateDamage;
use crate::env::event::{Event, queue};
use crate::env::member::Actions;

/// Tracks which states are diverged, so that they are recognized when a snapshot or a restart brings them back.
#[derive(Debug, Default)]
pub(crate) struct Divergence {
    /// The applied index and the hash of each state that a diverged member has had.
    diverged_states: BTreeSet<(LogIndex, u64)>,
}

impl Divergence {
    /// Forgets the states before `index`.
    pub(crate) fn prune(&mut self, index: LogIndex) {
        self.diverged_states.retain(|(at, _)| *at >= index);
    }

    /// Whether the state that a member has just applied differs from the correct state.
    ///
    /// States before the tampered entry are correct. The tampered entry may be harmless too, because its put may have
    /// been refused regardless of its value. Once the running hashes differ, they stay different.
    pub(crate) fn is_applied_state_diverged(
        &mut self,
        env: &mut Env,
        consensus: &Consensus,
        member: usize,
        applied: &Applied,
    ) -> bool {
        if env.machines[member].damage.differs_from_etcd {
            return true;
        }
        if env.machines[member].damage.diverged_since.is_none_or(|since| applied.index < since) {
            return false;
        }
        // A member may be the first to apply every entry, so only an earlier state of it can be compared.
        let state = (applied.index, u64::from(applied.hash));
        let first = *env.machines[member].damage.first_suspect.get_or_insert(state);
        if [first, state].iter().any(|(index, hash)| consensus.state_hash_at(*index) == Some(*hash)) {
            // Either the tampered entry had no effect, or the member has started from a snapshot whose installation was
            // not observed. In the second case, the hashes that it sent earlier still count.
            let StateDamage {
                is_origin,
                was_observed,
                may_be_excluded,
                has_other_cause,
                was_sent_diverged_state,
                has_bit_rot,
                lost_log_start,
                ..
            } = std::mem::take(&mut env.machines[member].damage);
            let damage = &mut env.machines[member].damage;
            (damage.may_be_excluded, damage.was_sent_diverged_state) =
                (may_be_excluded && (was_observed || has_other_cause), was_sent_diverged_state);
            (damage.has_bit_rot, damage.lost_log_start) = (has_bit_rot, lost_log_start);
            damage.has_other_cause = has_other_cause;
            env.totals.divergences -= u64::from(is_origin && !was_observed);
            return false;
        }
        env.machines[member].damage.was_observed = true;
        self.diverged_states.insert(state);
        true
    }

    /// Updates the known damage after a start. The member may be a new incarnation, or have a state from before or
    /// after its divergence.
    pub(crate) fn check_recovered_state(
        &mut self,
        env: &mut Env,
        consensus: &Consensus,
        member: usize,
        applied: LogIndex,
        hash: u64,
        is_new_incarnation: bool,
    ) {
        let is_known_diverged = self.is_known_diverged(consensus, applied, hash);
        let damage = &mut env.machines[member].damage;
        if is_new_incarnation {
            *damage = StateDamage::default();
        }
        (damage.detected_at, damage.was_sent_diverged_state) = (None, false);
        damage.first_suspect = None;
        damage.diverged_since = damage.diverged_since.filter(|since| applied >= *since);
        if damage.diverged_since.is_some() {
            self.diverged_states.insert((applied, hash));
        } else if is_known_diverged {
            // The snapshot was installed before a crash, and the installation was not seen.
            (damage.diverged_since, damage.may_be_excluded) = (Some(applied), true);
        }
    }

    /// Checks a snapshot that a member has installed. It may contain a diverged state, even if its sender has since
    /// restarted from an older, correct state.
    pub(crate) fn check_installed_snapshot(
        &self,
        env: &mut Env,
        consensus: &mut Consensus,
        member: usize,
        index: LogIndex,
        hash: u64,
    ) -> Verdict {
        // The member serves clients again, until it detects that this state has diverged, too.
        let damage = &mut env.machines[member].damage;
        (damage.detected_at, damage.was_sent_diverged_state, damage.has_bit_rot, damage.lost_log_start) =
            (None, false, false, None);
        damage.first_suspect = None;
        if !self.is_known_diverged(consensus, index, hash) {
            // The entries that it received after the snapshot, and applies next, may still be wrong.
            let since = env.machines[member].damage.diverged_since;
            env.machines[member].damage.diverged_since = since.filter(|since| *since > index);
            return consensus.check_restored(member, index, hash);
        }
        let damage = &mut env.machines[member].damage;
        (damage.diverged_since, damage.is_origin, damage.may_be_excluded) = (Some(index), false, true);
        Ok(())
    }

    /// Whether a diverged member had this state, and no correct member is known to have had it.
    fn is_known_diverged(&self, consensus: &Consensus, index: LogIndex, hash: u64) -> bool {
        self.diverged_states.contains(&(index, hash)) && consensus.state_hash_at(index) != Some(hash)
    }
}

/// Records that a member has applied a tampered entry, and checks its report if it has detected a divergence.
pub(crate) fn check_divergence(env: &mut Env, now: Nanos, member: usize, actions: &mut Actions) -> Verdict {
    if let Some(index) = actions.tampered.take() {
        env.trace.event(now, Kind::Fault, member, index.0, &[], || format!("applies a changed entry {index}"));
        let damage = &mut env.machines[member].damage;
        (damage.diverged_since, damage.diverged_at, damage.is_origin) = (Some(index), now, true);
        damage.first_suspect = None;
        env.totals.divergences += 1;
        if env.is_undisturbed(now) {
            let epoch = env.machines[member].epoch;
            env.events.push(
                now + detection_time_max(env),
                queue::NEMESIS,
                Event::DivergenceDeadline { member, epoch, since: now },
            );
        }
    }
    let damage = env.machines[member].damage;
    if let Some((index, ours, theirs)) = actions.diverged.take() {
        if damage.diverged_since.is_none_or(|since| index < since) {
            let text =
                format!("{member} has {ours:016x} after {index}, the majority {theirs:016x}", member = Name(member));
            return Err(Oracle::State.violation(text).involving([Clue::Member(member), Clue::Entry(index)]));
        }
        env.trace.event(now, Kind::Member, member, index.0, &[], || {
            format!("detects that its state has diverged by {index}")
        });
        env.machines[member].damage.detected_at = Some(now);
        env.totals.divergences_detected += 1;
    }
    Ok(())
}

/// Returns the time within which a member must detect a divergence: a second, plus the time for messages and
/// applying. A peer may have to load its state first.
fn detection_time_max(env: &Env) -> Nanos {
    let (latencies, network) = (env.setup.latencies, env.setup.network);
    let delay = network.delay_min.max(env.network.madsim_delay.unwrap_or(0)) + 4 * network.delay_tail;
    let step = latencies.turn + latencies.sync + latencies.apply + delay;
    SECOND + 20 * step + 2 * latencies.restore
}

/// Returns the latest step of a catch-up of `member`, or of the fastest majority of voters with which it can compare itself.
fn latest_awaited_step(env: &Env, catch_ups: &CatchUps, member: usize) -> Nanos {
    let voters = Vec::from_iter(env.raft_of(member).into_iter().flat_map(|raft| raft.status().config.voters.keys()));
    let others = voters.iter().filter_map(|id| env.machine_of(**id));
    let mut awaited = Vec::from_iter(others.filter(|other| *other != member && env.machines[*other].is_sound()));
    awaited.sort_by_key(|other| catch_ups.latest_step_of(&[*other]));
    awaited.truncate(voters.len() / 2 + 1);
    awaited.push(member);
    catch_ups.latest_step_of(&awaited)
}

/// Checks at the deadline that the member has detected its divergence, unless another fault has delayed it. A catch-up moves
/// the deadline, because a majority must have hashed the same index. A leader without a state moves it too, because such a
/// leader cannot start a comparison. `lost_state.rs` checks that this leader hands over.
pub(crate) fn check_divergence_detected(
    env: &mut Env,
    oracles: &Oracles,
    member: usize,
    epoch: u64,
    since: Nanos,
) -> Verdict {
    let machine = &env.machines[member];
    let is_late =
        machine.epoch == epoch && machine.damage.diverged_since.is_some() && machine.damage.detected_at.is_none();
    // A removed member is exempt, because it receives no hashes. A later divergence has its own deadline, because the
    // first tampered entry may have been refused and had no effect.
    let is_late = is_late && !machine.removed && machine.damage.diverged_at == since;
    let has_sent_hash = machine.process.as_ref().is_some_and(|process| {
        let diverged_since = machine.damage.diverged_since.unwrap_or_default();
        process.published().applied >= diverged_since && env.setup.network.bandwidth == 0
    });
    if is_late && has_sent_hash && env.is_undisturbed(since) && !env.disturbances.has_fault_since(since) {
        let began = latest_awaited_step(env, &oracles.catch_ups, member).max(oracles.stateless_leader.led_at());
        let deadline = began + detection_time_max(env);
        if env.events.now() < deadline {
            env.events.push(deadline, queue::NEMESIS, Event::DivergenceDeadline { member, epoch, since });
            return Ok(());
        }
        let text =
            format!("{member} has not detected its divergence since time {} ms", since / MILLI, member = Name(member));
        let entry = machine.damage.diverged_since.map(Clue::Entry);
        return Err(Oracle::Exclusion
            .suspicion(text)
            .involving([Clue::Member(member), Clue::WaitedSince(since)])
            .involving(entry));
    }
    let has_found_out = machine.epoch != epoch || machine.damage.detected_at.is_some();
    env.totals.divergences_detected_in_time += u64::from(has_found_out);
    Ok(())
}

/// Checks that a member does not answer if it has no state, or after it has detected its divergence.
pub(crate) fn check_answer_allowed(env: &Env, now: Nanos, member: usize, is_answer: bool) -> Verdict {
    let machine = &env.machines[member];
    if is_answer && env.is_state_lost(member) {
        return Err(Oracle::Exclusion.violation(format!("{member} answers without a state", member = Name(member))));
    }
    // An answer that was ready before the detection may still be sent a moment later, or after a pause of the process.
    let since = machine.damage.detected_at.map(|since| since.max(machine.resumed_at) + 100 * MILLI);
    if is_answer && machine.damage.diverged_since.is_some() && since.is_some_and(|since| now > since) {
        return Err(Oracle::Exclusion
            .violation(format!("{member} answers although it has detected its divergence", member = Name(member))));
    }
    Ok(())
}
