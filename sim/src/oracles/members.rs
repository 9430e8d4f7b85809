//! Passes the frames, commits and published states of members to the oracles that check them.

use quorate_core::NodeId;
use quorate_core::entry::Entry;
use quorate_core::raft::eviction::Reader;
use quorate_core::raft::{Body, Message, Role};
use quorate_core::replica::{LeaderReply, LeaderRequest, PeerMessage};
use quorate_core::store::batches;
use quorate_jepsen::history::{Op, Response};

use super::consensus::check_durable;
use super::lease::Requester;
use super::{Oracles, Verdict, copies, failover, memory, reload};
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::frames::Summary;
use crate::env::member::Committed;
use crate::env::situations::Situation;
use crate::plan::workload::Token;

/// The history's client ID for the operations that it learns from the log: automatic compactions and restores.
pub(super) const MEMBERS: u64 = u64::MAX;

impl Oracles {
    /// Checks a frame that arrives at machine `to`.
    pub(crate) fn check_frame(
        &mut self,
        env: &Env,
        now: Nanos,
        to: usize,
        sender: NodeId,
        summary: &Summary,
    ) -> Verdict {
        let machine = &env.machines[to];
        let Some(process) = &machine.process else { return Ok(()) };
        match *summary {
            Summary::Short(PeerMessage::LeaderRequest {
                request_id,
                boot_id,
                request: LeaderRequest::KeepAlive(id),
            }) => {
                let requester = Requester::Member { id: sender, boot_id, request_id };
                self.leases.observe_renewal(to, requester, id);
                self.leases.observe_queued_renewal(to, requester, id);
            }
            Summary::Short(PeerMessage::Raft(ref message)) => {
                let raft = process.replica().raft();
                // On an overloaded link, the earlier replies may still wait in a bundle.
                let is_idle = !process.has_input() && machine.next_sync.is_none() && !raft.is_overloaded(sender);
                let is_linked = env.is_connected(now, to, sender);
                if is_idle && is_linked && !self.membership.is_removed(sender) {
                    self.suspicions.tolerate(self.terms.check_message(to, raft.status(), sender, message))?;
                }
                if raft.status().role == Role::Leader {
                    // A read of old entries waits for a running sync. If that hangs, the `liveness` oracle requires a handover.
                    let is_reading = machine.next_sync.is_some() && raft.oldest_read_for_follower().is_some();
                    let is_ready = !is_reading && !process.can_apply() && !machine.damage.is_unreliable();
                    self.suspicions.tolerate(self.replication.check_message(
                        now,
                        (to, raft, is_ready && is_linked),
                        sender,
                        message,
                    ))?;
                }
            }
            Summary::Short(PeerMessage::SnapshotAck { snapshot, sequence: u64::MAX, .. }) => {
                self.replication.observe_lost_snapshot(to, sender, snapshot);
            }
            // Chunks with rows are still arriving, so the leader may wait for room in its window.
            Summary::Short(PeerMessage::SnapshotAck { snapshot, sequence: 1.., installed: None }) => {
                self.replication.observe_sent(to, sender, Some(snapshot));
            }
            _ => {}
        }
        Ok(())
    }

    /// Notifies the oracles that machine `from` sends a frame to `receiver`.
    pub(crate) fn observe_frame_sent(
        &mut self,
        env: &Env,
        now: Nanos,
        from: usize,
        receiver: NodeId,
        summary: &Summary,
    ) -> Verdict {
        match *summary {
            Summary::Short(PeerMessage::LeaderReply { request_id, boot_id, ref reply }) => {
                let requester = Requester::Member { id: receiver, boot_id, request_id };
                if let (Some(LeaderReply::KeptAlive(None)), Some(raft)) = (reply, env.raft_of(from)) {
                    self.suspicions.tolerate(self.leases.check_renewal_refused(from, requester, raft.status().term))?;
                }
                self.leases.observe_renewal_reply(now, from, &requester);
            }
            Summary::Short(PeerMessage::Raft(Message { body: Body::Stale, .. })) => {
                self.terms.observe_stale_sent(from, receiver)
            }
            Summary::Short(PeerMessage::Raft(Message {
                term, body: Body::VoteReply { granted: true, .. }, ..
            })) => {
                if let Some(voter) = env.machines[from].id {
                    self.votes.observe_vote(voter, receiver, term);
                }
            }
            Summary::Append => self.replication.observe_sent(from, receiver, None),
            Summary::Chunk(ref chunk) => self.replication.observe_sent(from, receiver, Some(chunk.snapshot)),
            _ => {}
        }
        Ok(())
    }

    /// Checks the invariants that hold between two turns of a member's driver.
    pub(crate) fn check_between_turns(&mut self, env: &mut Env, now: Nanos, member: usize) -> Verdict {
        let machine = &mut env.machines[member];
        let raft = machine.process.as_ref().map(|process| process.replica().raft());
        let kept = raft.map_or(0, |raft| raft.status().last.0 - raft.log_start().0);
        // A deep check reads the whole log, so it is rarer for long logs. It always runs after a snapshot.
        let is_deep = machine.rng.chance(1, 64 + kept / 4) | self.deep_checks.take_restored(member);
        let Some(process) = &env.machines[member].process else { return Ok(()) };
        let raft = process.replica().raft();
        let id = raft.identity().member;
        let is_awaited = raft.match_indexes().any(|it| raft.awaited_by(Reader::Follower(it.member)).is_some());
        env.situations.note_if(is_awaited, Situation::FollowerFromDisk);
        env.situations.note_if(raft.awaited_by(Reader::Applier).is_some(), Situation::ApplierFromDisk);
        let gate = process.gate();
        env.situations.note_if(gate.stall().is_some() && gate.turns_clients_away(), Situation::Stall);
        self.suspicions.tolerate(self.stalls.check_turn(env, now, member, process))?;
        self.disk_space.observe_turn(process);
        self.decided.observe_log(now, raft.status().last, raft.entries_after(raft.status().commit));
        if is_deep {
            self.suspicions.tolerate(memory::check_log(member, raft, process.replica().applied_index()))?;
        }
        self.suspicions.tolerate(self.rules.check_turn(member, env.machines[member].clock.read(now), process))?;
        self.suspicions.of_internals(self.copies.check_turn(member, process, is_deep))?;
        self.suspicions.tolerate(self.leadership.check_quorum_contact(
            now,
            (member, id),
            raft.status(),
            raft.config_index(),
        ))?;
        let apply_lag = raft.status().commit.0.saturating_sub(process.replica().applied_index().0);
        let is_backlog_full = process.replica().is_backlog_full(failover::WRITE_BYTES_MAX);
        self.failover.observe_load(
            now,
            member,
            is_backlog_full || apply_lag > process.replica().config().apply_lag_max,
        );
        if raft.status().role == Role::Leader {
            let machines = env.machines.iter().enumerate().filter(|(other, _)| !env.machines[*other].is_rolled_back);
            let processes = machines.map(|(_, machine)| Some((machine.process.as_ref()?, &machine.disk)));
            let followers =
                processes.map(|running| running.map(|(process, disk)| (process.replica().raft(), disk.durable_log())));
            self.suspicions.tolerate(self.consensus.check_leader(member, raft, &followers.collect::<Vec<_>>()))?;
            self.suspicions.tolerate(self.replication.check_match_indexes(member, raft))?;
            self.suspicions.tolerate(self.retries.check_leader(env, now, member, process.replica()))?;
            if let Some(reference) = &mut self.reference {
                let known = reference.last_committed();
                reference.lifetimes.observe_leader(raft, known);
            }
        }
        self.suspicions.tolerate(check_durable(member, raft, &env.machines[member].disk.durable_log()))?;
        self.suspicions.tolerate(memory::check_commands(member, process))?;
        if is_deep {
            process.replica().check_deep();
        }
        if raft.status().role == Role::Leader {
            self.suspicions.tolerate(self.stateless_leader.check_leader_has_state(env, &self.catch_ups, now, member))
        } else {
            Ok(())
        }
    }

    /// Notifies the membership oracle if the latest configuration in the member's log has changed.
    pub(crate) fn record_config(&mut self, env: &mut Env, machine: usize) {
        let Some(process) = &env.machines[machine].process else { return };
        let raft = process.replica().raft();
        let (index, config) = (raft.config_index(), &raft.status().config);
        let seen = &env.machines[machine].config;
        if env.setup.churn.is_some() && (seen.0 != index || seen.1 != *config) {
            self.membership.observe_configuration(index, config);
            env.machines[machine].config = (index, config.clone());
        }
    }

    /// Checks the committed entries and snapshots that consensus has passed to the applier.
    pub(crate) fn check_commits(
        &mut self,
        env: &mut Env,
        now: Nanos,
        member: usize,
        committed: &mut Vec<Committed>,
    ) -> Verdict {
        for item in committed.drain(..) {
            match item {
                Committed::Entries(term, entries) => {
                    self.consensus.check_commit(member, term, &entries)?;
                    entries.iter().for_each(|entry| _ = self.decided.observe_entry(now, entry));
                    self.level.check_commit(&entries)?;
                    self.level.check_requested()?;
                    // The history must get a restore between the compactions before it and those after it.
                    batches(&entries).try_for_each(|entries| self.check_committed_entries(env, now, entries))?;
                    let denied = self.reference.as_ref().map(|reference| &reference.denied_changes);
                    self.membership.check_commit(&entries, denied)?;
                }
                Committed::Snapshot(index) => self.consensus.check_snapshot_install(member, index)?,
            }
        }
        Ok(())
    }

    /// Runs committed entries through the reference model, and records the compactions and alarms that result.
    fn check_committed_entries(&mut self, env: &mut Env, now: Nanos, entries: &[Entry]) -> Verdict {
        let Some(reference) = &mut self.reference else { return Ok(()) };
        if env.measures_indexes || env.setup.small_disks.is_some() {
            reference.observe_small_machines();
        }
        if let Some(leader) = env.leader().and_then(|leader| env.machines[leader].process.as_ref()) {
            reference.observe_leader(leader.replica().applied_index(), leader.replica().raft().status().last);
        }
        for compaction in reference.check_commit(now, entries)? {
            self.history.compacted_revision = self.history.compacted_revision.max(compaction.at);
            env.totals.auto_compactions += 1;
            let id = self.history.recorded.invoke(MEMBERS, now, Op::Compact(compaction.at));
            self.history.recorded.complete(id, now, Response::Compact(compaction.revision));
        }
        self.archive.iter_mut().for_each(|archive| archive.observe_commit(reference));
        self.check_ended_restores(env, now)?;
        for (at, id) in self.reference.as_mut().expect("checked above").take_no_space_alarms() {
            let machine = env.machine_of(id);
            let reference = self.reference.as_ref().expect("checked above");
            // A member that has been removed since may have raised the alarm before.
            self.suspicions
                .tolerate(machine.map_or(Ok(()), |machine| self.space.check_alarm(reference, machine, id, at)))?;
        }
        Ok(())
    }

    /// Notifies the `published` oracle of a starting member's own record in the state that it has just published.
    pub(crate) fn observe_own_record(&mut self, env: &Env, member: usize) {
        if let Some(process) = env.machines[member].process.as_ref().filter(|it| it.gate().holds_connections()) {
            let (own, published) = (process.own_record(), process.published());
            self.restarts.observe_record(own, published.view.members().get(own.id), published.applied);
        }
    }

    /// Checks the state that a member has published.
    pub(crate) fn check_published_state(&mut self, env: &Env, now: Nanos, member: usize) -> Verdict {
        if env.is_diverged(member) || env.is_state_lost(member) {
            return Ok(());
        }
        let Some(process) = &env.machines[member].process else { return Ok(()) };
        let published = process.published();
        if let Some(reference) = &mut self.reference {
            let time = env.machines[member].clock.read(now);
            self.audit.observe_published(reference, member, published.applied, time);
            reference.check_published(member, published.applied, &published.view)?;
        }
        self.suspicions.of_internals(copies::check_applier(member, process))?;
        self.suspicions.tolerate(self.rules.check_published(member, process, self.reference.as_ref()))?;
        if process.can_apply() {
            return Ok(());
        }
        self.suspicions.tolerate(memory::check_versions(
            member,
            process,
            env.machines[member].versions_read(),
            env.machines.len(),
        ))?;
        self.deep_checks.observe_stage(member, published.view.restore().is_staging());
        if !self.deep_checks.are_rows_due(member, published.applied, published.view.compacted()) {
            return Ok(());
        }
        self.check_rows(env, member)
    }

    /// Checks the rows that a member stores, unless its applier still has work or its state is damaged.
    pub(crate) fn check_rows(&self, env: &Env, member: usize) -> Verdict {
        let Some(process) = &env.machines[member].process else { return Ok(()) };
        if process.can_apply() || env.is_diverged(member) || env.is_state_lost(member) {
            return Ok(());
        }
        let published = process.published();
        self.suspicions.tolerate(memory::check_versions(
            member,
            process,
            env.machines[member].versions_read(),
            env.machines.len(),
        ))?;
        process.store().check_deep(&published.rows);
        reload::check(member, process.store(), &published.rows)?;
        let Some(reference) = &self.reference else { return Ok(()) };
        let bytes = published.view.logical_bytes();
        self.suspicions.tolerate(reference.check_rows(member, published.applied, bytes, &published.rows))
    }

    /// Checks that a member that has become ready is a voter.
    pub(crate) fn check_vote(&self, env: &Env, now: Nanos, member: usize) -> Verdict {
        let Some(process) = &env.machines[member].process else { return Ok(()) };
        let raft = process.replica().raft();
        let config = raft.config_at(raft.status().commit).expect("the log has its last committed configuration");
        let own = (raft.identity().member, raft.identity().incarnation);
        self.suspicions.tolerate(self.restarts.check_vote(now, own, &config))
    }

    /// Tries every open session on a member that has just become ready, because clients rarely happen to send the right
    /// token.
    pub(crate) fn check_sessions(&self, env: &Env, now: Nanos, member: usize) -> Verdict {
        let machine = &env.machines[member];
        let (Some(process), Some(reference)) = (&machine.process, &self.reference) else { return Ok(()) };
        let (id, published) = (process.own_record().id, process.published());
        // A copy, because looking a session up extends it.
        let mut sessions = published.sessions.lock().expect("no holder panics").clone();
        let is_open = |token: &&Token| reference.session(token).is_some_and(|it| it.is_open(published.applied));
        let mut refused = self
            .restarts
            .tokens()
            .filter(is_open)
            .filter(|token| sessions.user(machine.clock.read(now), token).is_none());
        refused.try_for_each(|token| self.restarts.check_refusal(now, id, token, env.setup.policies.session_ttl))
    }
}
