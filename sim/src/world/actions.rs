//! Performs what a process asked for, and shows it to the checkers.

use bytes::Bytes;
use quorate_core::Revision;
use quorate_core::entry::RecoveryState;
use quorate_core::error::Error;
use quorate_core::raft::{self, Role};
use quorate_core::replica;
use quorate_core::request::KeyValue;
use quorate_core::store::RevisionEvents;
use quorate_jepsen::history::Observation;
use quorate_node::applier;
use quorate_node::status::Status;

use super::World;
use super::event::{Event, queue};
use crate::env::member::{Actions, CallId, Committed, Process, ResumedCall, Subscription};
use crate::oracles::lease::Requester;
use crate::oracles::{Verdict, Violation, header, memory, transfer};
use crate::plan::call::CallError;
use crate::time::{Nanos, long_tail};
use crate::trace::Kind;

impl World {
    /// Performs what the process of `member` asked for, and shows it to the checkers.
    pub(super) fn perform_actions(&mut self, now: Nanos, member: usize) -> Verdict {
        let mut actions = self.actions.take().unwrap_or_default();
        let sends_diverged_state = self.perform_each_action(now, member, &mut actions)?;
        let is_over = std::mem::take(&mut actions.is_excluded);
        self.actions = Some(actions);
        if is_over {
            return self.exclude_incarnation(now, member);
        }
        if sends_diverged_state {
            self.stop_diverged_sender(now, member);
        }
        Ok(())
    }

    /// Returns whether the member tried to send a diverged state that would outnumber the correct ones. Most turns ask
    /// for little: an empty list costs nothing.
    fn perform_each_action(&mut self, now: Nanos, member: usize, actions: &mut Actions) -> Result<bool, Violation> {
        if !actions.changed.is_empty() {
            self.check_status_changes(now, member, &mut actions.changed)?;
        }
        self.check_divergence(now, member, actions)?;
        if !actions.transfers.is_empty() {
            actions.transfers.drain(..).try_for_each(|answer| transfer::check(member, &answer))?;
        }
        if actions.is_other_cluster {
            return Err(Violation::new("recovery", format!("member {member} takes the others for another cluster")));
        }
        if std::mem::take(&mut actions.malformed) > 0 {
            return Err(Violation::new("codec", format!("member {member} received a frame that it cannot decode")));
        }
        if !actions.committed.is_empty() {
            self.check_commits(now, member, &mut actions.committed)?;
        }
        if !actions.applied.is_empty() {
            for input in actions.applied.drain(..) {
                self.check_applied(now, member, input, &mut actions.changes)?;
            }
            actions.changes.clear();
        }
        let mut sends_diverged_state = false;
        if !actions.frames.is_empty() {
            for frame in actions.frames.drain(..) {
                if frame.bulk && !self.may_send_snapshot(member, frame.to, &frame.bytes) {
                    sends_diverged_state = true;
                    continue;
                }
                self.send_frame(now, member, frame.to, frame.bytes, frame.bulk);
            }
        }
        self.handle_removals(now, member, actions)?;
        let epoch = self.machines[member].epoch;
        if !actions.resumed_calls.is_empty() {
            for resumed in actions.resumed_calls.drain(..) {
                if let Some(reads) = self.reads.as_ref().filter(|_| resumed.may_read()) {
                    reads.check_confirmed(now, member, resumed.call())?;
                }
                self.check_consensus_answer(now, member, &resumed)?;
                let at = now + 1 + self.machines[member].rng.below(2 * self.setup.latencies.turn);
                self.events.push(
                    at,
                    queue::member(member, 3),
                    Event::FinishCall { member, epoch, resumed: Box::new(resumed) },
                );
            }
        }
        if !actions.answers.is_empty() {
            for (call, answer) in actions.answers.drain(..) {
                self.answer(now, member, call, answer)?;
            }
        }
        if !actions.used_tokens.is_empty() || !actions.watch_decisions.is_empty() {
            self.record_watch_decisions(now, member, actions)?;
        }
        if !actions.watch.is_empty() {
            self.send_watch_messages(now, member, &mut actions.watch);
        }
        if !actions.history.is_empty() {
            for read in actions.history.drain(..) {
                let at = now + 1 + long_tail(&mut self.machines[member].rng, self.setup.latencies.apply);
                let input = Box::new(read.run());
                self.events.push(at, queue::member(member, 4), Event::HistoryRead { member, epoch, input });
            }
        }
        Ok(sends_diverged_state)
    }

    /// Checks that a leader which makes progress forgets neither a request nor a lease, and that a member forgets the reads
    /// that have timed out.
    fn check_consensus_answer(&mut self, now: Nanos, member: usize, resumed: &ResumedCall) -> Verdict {
        let (Some(process), Some((id, answer))) = (&self.machines[member].process, resumed.answer()) else {
            return Ok(());
        };
        let status = process.status();
        match answer {
            Ok(response) if status.role == Role::Leader => {
                let ids = (id, process.last_request());
                let since = self.starvation.observe_answer(now, (member, status.term), ids, response);
                since.map_or(Ok(()), |since| self.leases.check_all_ended(now, now - since).map(drop))
            }
            Ok(_) => Ok(()),
            Err(error) => {
                if *error == Error::Timeout && !self.machines[member].has_led {
                    memory::check_reads(member, process)?;
                }
                // A change of the membership waits for more than a quorum.
                let is_of_admin = self.admin_of(resumed.call().client).is_some();
                if is_of_admin { Ok(()) } else { self.starvation.check_failure(member, id, error) }
            }
        }
    }

    /// The Raft status has changed.
    fn check_status_changes(&mut self, now: Nanos, member: usize, changed: &mut Vec<raft::Status>) -> Verdict {
        for status in changed.drain(..) {
            self.trace.event(now, Kind::Member, member, status.term.0, &[status.role as u8], || format!("{status:?}"));
            let id = self.machines[member].id.expect("a process is somebody's");
            let terms_led = self.consensus.terms_led();
            self.consensus.check_status(member, id, &status)?;
            let is_new_leader = self.consensus.terms_led() > terms_led;
            if is_new_leader {
                self.votes.check_election(id, &status)?;
            }
            self.membership.check_candidate(now, id, &status)?;
            if status.role == Role::Candidate {
                self.may_reconnect_stalled_leader(now);
                if self.has_late_frames() {
                    let late = self.machines[member].late_frames.after_campaign();
                    self.deliver_late(now, member, late);
                }
            }
            if status.role == Role::Leader {
                self.machines[member].has_led = true;
                self.may_disrupt_leader(now, member, status.term);
                self.may_isolate_leader(now, member, status.term);
                if is_new_leader && self.has_late_frames() {
                    let late = self.machines[member].late_frames.after_election();
                    self.deliver_late(now, member, late);
                }
            }
            let machine = &mut self.machines[member];
            if status.recovery_state == RecoveryState::Normal && !machine.is_normal {
                machine.is_normal = true;
                self.totals.readmissions += u64::from(machine.epoch > 1);
                machine.has_new_disk = false;
            }
        }
        Ok(())
    }

    /// Consensus has passed committed entries, or a snapshot, to the applier.
    fn check_commits(&mut self, now: Nanos, member: usize, committed: &mut Vec<Committed>) -> Verdict {
        for item in committed.drain(..) {
            match item {
                Committed::Entries(term, entries) => {
                    self.consensus.check_commit(member, term, &entries)?;
                    self.membership.check_commit(&entries)?;
                    self.level.check_commit(&entries)?;
                    self.check_committed_entries(now, &entries)?;
                }
                Committed::Snapshot(index) => self.consensus.check_snapshot_install(member, index)?,
            }
        }
        Ok(())
    }

    /// The member has checked the tokens of watch streams, and allowed or refused watches.
    fn record_watch_decisions(&mut self, now: Nanos, member: usize, actions: &mut Actions) -> Verdict {
        for token in actions.used_tokens.drain(..) {
            let time = self.machines[member].clock.read(now);
            self.audit.observe_token_use(member, token, time);
        }
        for decision in actions.watch_decisions.drain(..) {
            self.check_watch_decision(member, &decision)?;
        }
        Ok(())
    }

    /// Sends watch responses to their clients.
    fn send_watch_messages(&mut self, now: Nanos, member: usize, messages: &mut Vec<(Subscription, Bytes, u64)>) {
        for (subscription, bytes, cost) in messages.drain(..) {
            // A member without a correct state serves nobody. (The server: `grpc::Server::watch`)
            if self.is_diverged(member) || self.is_state_lost(member) {
                self.break_stream(now, subscription);
                continue;
            }
            let (link, at) = self.reply_arrival(now, self.link_of_watcher(subscription.client));
            self.events.push(at, queue::client(link, 1), Event::WatchMessage { subscription, bytes, cost });
        }
    }

    /// A member answers a client. If its state has diverged or is lost, the client sees a broken connection instead.
    pub(super) fn answer(&mut self, now: Nanos, member: usize, call: CallId, answer: Result<Bytes, Status>) -> Verdict {
        self.leases.observe_renewal_reply(now, member, &Requester::of(call));
        self.finish_in_flight(now, member, call, &answer)?;
        if self.is_diverged(member) || self.is_state_lost(member) {
            self.check_answer_allowed(now, member, answer.is_ok())?;
            self.send_answer(now, call, Err(CallError::Broken));
            return Ok(());
        }
        if let (Ok(bytes), Some(process)) = (&answer, &self.machines[member].process) {
            let raft = process.replica().raft();
            header::check(raft.identity().member, raft.status().term, bytes)?;
        }
        self.check_answer(now, member, call, &answer)?;
        self.send_answer(now, call, answer.map_err(CallError::Status));
        Ok(())
    }

    fn check_applied(
        &mut self,
        now: Nanos,
        member: usize,
        input: replica::Input,
        changes: &mut Vec<RevisionEvents>,
    ) -> Verdict {
        match input {
            replica::Input::Applied { applied, .. } => {
                self.trace.event(now, Kind::Backend, member, applied.hash, &[], || format!("state {}", applied.index));
                let status = self.machines[member].process.as_ref().map(Process::status);
                let term = status.filter(|status| status.role == Role::Leader).map(|status| status.term);
                self.leases.observe_applied(member, term, &applied);
                if self.is_applied_state_diverged(member, &applied) {
                    return Ok(());
                }
                self.consensus.check_applied(member, &applied)?;
                if let Some(reference) = &mut self.reference {
                    reference.check_applied(member, &applied)?;
                }
                self.checked.observe_state(applied.index, applied.compacted);
                let through = changes.partition_point(|change| change.revision <= applied.revision);
                self.record_revisions(now, member, applied.revision, changes.drain(..through).collect())?;
                for change in &applied.leases {
                    self.leases.check_change(change, now)?;
                }
            }
            replica::Input::Restored { index, hash, .. } => {
                self.trace.event(now, Kind::Backend, member, hash, &[], || format!("restored {index}"));
                self.totals.snapshot_installs += 1;
                self.machines[member].has_restored = true;
                self.audit.observe_restore(member);
                self.drills.observe_restore(member, index);
                self.machines[member].id.inspect(|id| self.restarts.observe_restore(now, *id));
                if let Some(process) = &self.machines[member].process {
                    self.starvation.observe_restore(member, process.last_request());
                }
                self.check_installed_snapshot(member, index, hash)?;
            }
            replica::Input::SnapshotWritten { sequence, .. } => {
                self.allow_time_for_chunk(member, sequence);
                self.drills.observe_chunk(member, sequence);
                self.extend_idle_read(now);
                self.may_disrupt_transition(now, member, 20);
            }
            _ => {}
        }
        Ok(())
    }

    /// Records in the history what new revisions changed, as soon as the first member has applied them. That shows
    /// what operations of unknown outcome did. Reading the store's own history must give the same changes, as far as it
    /// is not compacted.
    fn record_revisions(
        &mut self,
        now: Nanos,
        member: usize,
        revision: Revision,
        mut changes: Vec<RevisionEvents>,
    ) -> Verdict {
        let Some(process) = &self.machines[member].process else { return Ok(()) };
        if revision <= self.recorded_revision {
            return Ok(());
        }
        let fail = |text: String| Err(Violation::new("history", format!("member {member} {text}")));
        changes.retain(|change| change.revision > self.recorded_revision);
        if changes.len() as i64 != revision.0 - self.recorded_revision.0 {
            return fail(format!(
                "goes from revision {} to {revision} with {} changes",
                self.recorded_revision,
                changes.len()
            ));
        }
        let applier::Published { view, rows, .. } = process.published();
        let from = self.recorded_revision.max(view.compacted()).next();
        if from <= revision {
            let (read, through) = match view.history(rows, from, revision, u64::MAX, false) {
                Ok(read) => read,
                Err(error) => return fail(format!("cannot read {from}: {error}")),
            };
            let applied = &changes[changes.partition_point(|change| change.revision < from)..];
            if through != revision || !read.iter().map(without_prev_kv).eq(applied.iter().map(without_prev_kv)) {
                return fail(format!("reads from {from} through {through} {read:?}, but applied {applied:?}"));
            }
        }
        for RevisionEvents { revision, events } in changes {
            let keys = events.iter().map(|event| event.kv.key.clone()).collect();
            self.history.observe(now, Observation::ChangeOrder { revision, keys });
            if !self.contenders.is_empty() {
                self.locks.check_revision(revision, events.iter().map(|event| (&event.kv, event.deleted)))?;
            }
            for event in events {
                self.history.observe(
                    now,
                    match event.deleted {
                        true => Observation::Delete { key: event.kv.key, revision },
                        false => Observation::Put(event.kv),
                    },
                );
            }
        }
        self.recorded_revision = revision;
        Ok(())
    }
}

/// The changes of a revision without `prev_kv`, which compaction may have removed.
fn without_prev_kv(change: &RevisionEvents) -> (Revision, Vec<(&KeyValue, bool, u32)>) {
    (change.revision, change.events.iter().map(|event| (&event.kv, event.deleted, event.sub)).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::plan::swarm::Setup;
    use crate::report::Recording;

    #[test]
    fn a_frame_that_cannot_be_decoded_is_a_violation() {
        let mut world = World::new(Arc::new(Setup::draw(1)), Recording::default());
        assert_eq!(world.perform_actions(0, 0), Ok(()));
        world.actions.get_or_insert_default().malformed = 1;
        assert_eq!(world.perform_actions(0, 0).unwrap_err().oracle, "codec");
    }
}
