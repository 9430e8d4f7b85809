//! Performs the outputs of a process, and reports them to the oracles.

use quorate_core::entry::RecoveryState;
use quorate_core::raft::Role;
use quorate_core::store::RevisionEvents;
use quorate_core::{raft, replica};
use quorate_member::applier;

use super::Host;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, long_tail};
use crate::devices::trace::Kind;
use crate::env::RunStage;
use crate::env::event::{Event, queue};
use crate::env::member::{Actions, Process};
use crate::env::situations::Situation;
use crate::nemesis::state_damage::{may_send_snapshot, stop_diverged_sender};
use crate::nemesis::traffic::send_frame;
use crate::oracles::divergence::check_divergence;
use crate::oracles::{Oracle, Verdict, Violation, rules, transfer};

impl Host<'_> {
    /// Performs the outputs that the process of `member` has left in the buffer.
    pub(crate) fn perform_actions(&mut self, now: Nanos, member: usize) -> Verdict {
        let mut actions = self.actions.take().unwrap_or_default();
        if let Some(migration) = &mut self.migration {
            migration.scene(self.env, self.oracles).observe_member(member, &mut actions)?;
        }
        let sends_diverged_state = self.perform_each_action(now, member, &mut actions)?;
        self.observe_rebuild_request(now, member);
        let is_over = std::mem::take(&mut actions.is_excluded);
        *self.actions = Some(actions);
        if is_over {
            return self.exclude_incarnation(now, member);
        }
        if sends_diverged_state {
            stop_diverged_sender(self.env, now, member);
        }
        Ok(())
    }

    /// Returns whether the member tried to spread a diverged state to a majority. Most turns have few outputs, so empty
    /// lists are skipped.
    fn perform_each_action(&mut self, now: Nanos, member: usize, actions: &mut Actions) -> Result<bool, Violation> {
        if !actions.changed.is_empty() {
            self.check_status_changes(now, member, &mut actions.changed)?;
        }
        self.oracles.suspicions.of_internals(check_divergence(self.env, now, member, actions))?;
        if !actions.transfers.is_empty() {
            actions.transfers.drain(..).try_for_each(|answer| transfer::check(member, &answer))?;
        }
        if actions.is_other_cluster {
            return Err(Oracle::Recovery.violation(format!(
                "{member} wrongly concludes that its peers belong to another cluster",
                member = Name(member)
            )));
        }
        if std::mem::take(&mut actions.malformed) > 0 {
            return Err(Oracle::Codec
                .violation(format!("{member} received a frame that it cannot decode", member = Name(member))));
        }
        if !actions.committed.is_empty() {
            let verdict = self.oracles.check_commits(self.env, now, member, &mut actions.committed);
            self.oracles.suspicions.of_internals(verdict)?;
        }
        if !actions.applied.is_empty() {
            for input in actions.applied.drain(..) {
                let verdict = self.check_applied(now, member, input, &mut actions.changes);
                self.oracles.suspicions.of_internals(verdict)?;
            }
            actions.changes.clear();
        }
        let mut sends_diverged_state = false;
        if !actions.frames.is_empty() {
            for frame in actions.frames.drain(..) {
                if frame.bulk && !may_send_snapshot(self.env, member, frame.to, &frame.bytes) {
                    sends_diverged_state = true;
                    continue;
                }
                if frame.bulk {
                    self.final_phase.drills.observe_bulk_frame(&frame.bytes);
                }
                let faults = (&mut self.nemesis.late_frames, Some(&mut self.nemesis.lossy_requests));
                send_frame(self.env, self.oracles, faults, now, member, frame)?;
            }
        }
        self.env.add_links(now, member);
        self.handle_removals(now, member, actions)?;
        let epoch = self.env.machines[member].epoch;
        if !actions.resumed_calls.is_empty() {
            for resumed in actions.resumed_calls.drain(..) {
                if let Some(reads) = self.oracles.reads.as_ref().filter(|_| resumed.may_read()) {
                    self.oracles.suspicions.tolerate(reads.check_confirmed(now, member, resumed.call()))?;
                }
                let verdict = self.oracles.check_consensus_answer(self.env, now, member, &resumed);
                self.oracles.suspicions.tolerate(verdict)?;
                let at = now + 1 + self.env.machines[member].rng.below(2 * self.env.setup.latencies.turn);
                self.env.events.push(
                    at,
                    queue::member(member, 3),
                    Event::FinishCall { member, epoch, resumed: Box::new(resumed) },
                );
            }
        }
        if !actions.answers.is_empty() {
            for (call, answer) in actions.answers.drain(..) {
                self.answer(now, member, call, answer, None)?;
            }
        }
        if !actions.used_tokens.is_empty()
            || !actions.watch_decisions.is_empty()
            || !actions.watch_deliveries.is_empty()
        {
            self.oracles.record_watch_decisions(self.env, now, member, actions)?;
        }
        if !actions.watch.is_empty() {
            self.send_watch_messages(now, member, &mut actions.watch);
        }
        for revocation in actions.revoked_streams.drain(..) {
            self.oracles.check_revocation(self.env, member, &revocation)?;
            self.env.break_stream(now, revocation.subscription);
        }
        if !actions.history.is_empty() {
            for read in actions.history.drain(..) {
                let rng = &mut self.env.machines[member].rng;
                // A slow read leaves time to cancel or replace its watchers.
                let is_slow = !self.env.is_healed && !self.env.is_embedded && rng.chance(1, 4);
                let at = now + 1 + long_tail(rng, if is_slow { 20 * MILLI } else { self.env.setup.latencies.apply });
                let input = Box::new(read.run());
                if matches!(*input, applier::Input::EventsRead { .. }) && self.env.is_in_touch(member) {
                    self.oracles.catch_ups.observe_past_events(now, member);
                }
                self.env.events.push(at, queue::member(member, 4), Event::HistoryRead { member, epoch, input });
            }
        }
        Ok(sends_diverged_state)
    }

    /// Handles the changes of a member's Raft status.
    fn check_status_changes(&mut self, now: Nanos, member: usize, changed: &mut Vec<raft::Status>) -> Verdict {
        for status in changed.drain(..) {
            let leader = status.leader.and_then(|id| self.env.machine_of(id));
            self.env.trace.event(now, Kind::Member, member, status.term.0, &[status.role as u8], || {
                format!(
                    "{status:?}{}",
                    leader.map_or(String::new(), |leader| format!(", so {leader} leads", leader = Name(leader)))
                )
            });
            let id = self.env.machines[member].id.expect("a running process belongs to a member");
            let terms_led = self.oracles.consensus.terms_led();
            self.oracles.suspicions.tolerate(self.oracles.consensus.check_status(member, id, &status))?;
            let is_new_leader = self.oracles.consensus.terms_led() > terms_led;
            if is_new_leader {
                self.oracles.suspicions.tolerate(self.oracles.votes.check_election(id, &status))?;
            }
            self.oracles.suspicions.tolerate(self.oracles.membership.check_candidate(now, id, &status))?;
            self.nemesis.laggards.observe_status(self.env, now, member, &status);
            self.nemesis.lossy_requests.observe_status(self.env, now, &status);
            if status.role == Role::Candidate {
                self.nemesis.leader_isolation.observe_candidate(self.env, now);
                self.nemesis.late_frames.after_campaign(self.env, now, member);
            }
            if status.role == Role::Leader {
                self.env.machines[member].has_led = true;
                self.nemesis.leader_disruption.observe_leader(self.env, now, member, status.term);
                self.nemesis.leader_isolation.observe_leader(self.env, now, member, status.term);
                if is_new_leader {
                    self.env.situations.note_effect(now, true, Situation::Transfer);
                    self.nemesis.late_frames.after_election(self.env, now, member);
                }
            }
            let machine = &mut self.env.machines[member];
            if status.recovery_state == RecoveryState::Normal && !machine.is_normal {
                machine.is_normal = true;
                self.env.totals.readmissions += u64::from(machine.epoch > 1);
                machine.has_new_disk = false;
            }
        }
        Ok(())
    }

    /// Handles a report from the applier to consensus.
    fn check_applied(
        &mut self,
        now: Nanos,
        member: usize,
        input: replica::io::Input,
        changes: &mut Vec<RevisionEvents>,
    ) -> Verdict {
        match input {
            replica::io::Input::Applied { applied, .. } => {
                self.env
                    .trace
                    .event(now, Kind::Backend, member, applied.hash.into(), &[], || format!("state {}", applied.index));
                let status = self.env.machines[member].process.as_ref().map(Process::status);
                let term = status.filter(|status| status.role == Role::Leader).map(|status| status.term);
                self.oracles.leases.observe_applied(member, term, &applied);
                if self.oracles.divergence.is_applied_state_diverged(
                    self.env,
                    &self.oracles.consensus,
                    member,
                    &applied,
                ) {
                    return Ok(());
                }
                if self.env.setup.skips_fsync() {
                    return Ok(()); // A revision that no client has seen may be lost, so the history must not have it.
                }
                self.oracles.consensus.check_applied(member, &applied)?;
                if let Some(reference) = &mut self.oracles.reference {
                    reference.check_applied(member, &applied)?;
                }
                self.oracles.checked.observe_state(applied.index, applied.compacted);
                self.oracles.decided.observe_state(now, applied.index, applied.revision);
                let through = changes.partition_point(|change| change.revision <= applied.revision);
                self.oracles.history.record_revisions(
                    self.env,
                    &mut self.oracles.locks,
                    now,
                    member,
                    applied.revision,
                    changes.drain(..through).collect(),
                )?;
                self.oracles.leases.check_applied(&applied, now)?;
                if applied.is_restored {
                    self.nemesis.transitions.observe_restore_step(self.env, now, member, true);
                }
            }
            replica::io::Input::Restored { index, hash, .. } => {
                let hash = u64::from(hash);
                self.env.trace.event(now, Kind::Backend, member, hash, &[], || format!("restored {index}"));
                self.env.totals.snapshot_installs += 1;
                self.oracles.deep_checks.observe_restore(member);
                self.oracles.audit.observe_restore(member);
                self.oracles.repeated_snapshots.observe_restore(member, index);
                self.final_phase.drills.observe_restore(member, index);
                self.env.machines[member].id.inspect(|id| self.oracles.restarts.observe_restore(now, *id));
                if let Some(process) = &self.env.machines[member].process {
                    self.oracles.suspicions.tolerate(rules::check_restored(member, process, index))?;
                }
                if self.env.is_diverged(member) {
                    // Events that were read from the wrong state may still be on their way to these streams.
                    self.end_streams(now, member);
                }
                self.oracles.divergence.check_installed_snapshot(
                    self.env,
                    &mut self.oracles.consensus,
                    member,
                    index,
                    hash,
                )?;
            }
            replica::io::Input::SnapshotWritten { sequence, .. } => {
                let has_load = matches!(self.env.stage, RunStage::Faults | RunStage::Healing);
                let is_disturbed_since = |since| has_load || self.env.disturbances.has_fault_since(since);
                self.oracles.catch_ups.observe_chunk(now, member, sequence, is_disturbed_since);
                let verdict =
                    self.oracles.repeated_snapshots.check_chunk(self.env, &self.oracles.consensus, member, sequence);
                self.oracles.suspicions.tolerate(verdict)?;
                self.final_phase.drills.observe_chunk(member, sequence);
                self.final_phase.idle_reads.observe_catch_up(&self.final_phase.probe, now);
                self.nemesis.transitions.observe_chunk(self.env, now, member);
            }
            _ => {}
        }
        Ok(())
    }
}
