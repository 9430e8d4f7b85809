//! Passes clients' requests, and members' answers to them, to the oracles that check them.

use bytes::Bytes;
use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_core::raft::Role;
use quorate_core::replica::io::Response;
use quorate_jepsen::history::Op;
use quorate_member::status::Status;

use super::audit::{Arrival, check_delivery, check_revocation};
use super::lease::{Requester, is_reused};
use super::{Oracles, Verdict, memory};
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::member::{Actions, CallId, ResumedCall, WatchDecision, WatchRevocation};
use crate::plan::script::RequestKind;
use crate::plan::workload::client::ClientRequest;
use crate::plan::workload::operator::Task;

impl Oracles {
    /// Adds the start of a client's operation to the history.
    pub(crate) fn invoke(&mut self, now: Nanos, client: usize, op: Op) -> ClientRequest {
        match &op {
            Op::LeaseRevoke(id) => self.leases.allow_early_end(*id),
            // Only small IDs are granted again. A script uses the large IDs that members chose, each once.
            Op::LeaseGrant { id: Some(id), .. } if is_reused(*id) => self.leases.allow_early_end(*id),
            // A compaction may take effect even if its client gets an error.
            Op::Compact(revision) => self.history.compacted_revision = self.history.compacted_revision.max(*revision),
            _ => {}
        }
        ClientRequest::Op(self.history.recorded.invoke(client as u64, now, op.clone()), op)
    }

    /// Adds the start of an operator's task to the history, if the task is an operation on keys or leases.
    pub(crate) fn invoke_task(&mut self, now: Nanos, link: usize, task: Task) -> ClientRequest {
        match task {
            Task::Background(task) => ClientRequest::Background(task),
            Task::Op(op) => {
                match &op {
                    Op::Compact(revision) => {
                        self.history.compacted_revision = self.history.compacted_revision.max(*revision)
                    }
                    Op::LeaseRevoke(lease) => self.leases.allow_early_end(*lease),
                    _ => {}
                }
                ClientRequest::Op(self.history.recorded.invoke(link as u64, now, op.clone()), op)
            }
        }
    }

    /// Adds the start of a scripted or external request to the history, if it is an operation on keys or leases.
    pub(crate) fn invoke_request(&mut self, now: Nanos, client: usize, asked: RequestKind) -> ClientRequest {
        match asked {
            RequestKind::Task(Task::Op(op)) => self.invoke(now, client, op),
            RequestKind::Task(Task::Background(task)) => ClientRequest::Background(task),
            RequestKind::KeepAlive(lease) => ClientRequest::KeepAlive(lease),
            RequestKind::TimeToLive(lease) => ClientRequest::TimeToLive(lease),
        }
    }

    /// Notifies the oracles that a request has reached `member`, whose clock shows `time`.
    pub(crate) fn record_arrival(&mut self, env: &Env, now: Nanos, member: usize, call: CallId, time: Instant) {
        let (Some(reference), Some(process)) = (&self.reference, &env.machines[member].process) else { return };
        let cost = self.audit.quota_cost(call.client, call.call);
        self.space.observe_arrival(now, (call.client, call.call), member, cost, reference.last_committed());
        let published = process.published();
        let exempt = if published.view.auth().is_enabled() { published.view.v2().bytes() } else { 0 };
        let (applied, bytes) = (published.applied, published.view.logical_bytes() - exempt);
        self.audit.observe_arrival(
            call.client,
            call.call,
            member,
            Arrival { committed: reference.last_committed(), applied, bytes, time },
        );
    }

    /// Checks that a leader that makes progress forgets neither a request nor a lease, and that a member drops reads
    /// that have timed out.
    ///
    /// Exemption: a membership change may time out, although the leader serves other requests.
    pub(crate) fn check_consensus_answer(
        &mut self,
        env: &Env,
        now: Nanos,
        member: usize,
        resumed: &ResumedCall,
    ) -> Verdict {
        let (Some(process), Some((id, answer))) = (&env.machines[member].process, resumed.response()) else {
            return Ok(());
        };
        let status = process.status();
        if *answer == Ok(Response::KeptAlive(None)) {
            self.leases.check_renewal_refused(member, Requester::of(resumed.call()), status.term)?;
        }
        match answer {
            Ok(response) if status.role == Role::Leader => {
                let ids = (id, process.last_request());
                let since = self.starvation.observe_response(now, (member, status.term), ids, response);
                since.map_or(Ok(()), |since| self.leases.check_all_ended(now, now - since).map(drop))
            }
            Ok(_) => Ok(()),
            Err(error) => {
                if *error == Error::Timeout && !env.machines[member].has_led {
                    memory::check_reads(member, process)?;
                }
                // Membership changes are exempt, because they wait for more than a quorum.
                let is_of_admin = env.admin_links.contains(&resumed.call().client);
                if is_of_admin { Ok(()) } else { self.starvation.check_failure(member, id, error) }
            }
        }
    }

    /// Checks a member's answer against the users, quota and alarms of the reference model.
    pub(crate) fn check_answer(
        &mut self,
        env: &Env,
        now: Nanos,
        member: usize,
        call: CallId,
        answer: &Result<Bytes, Status>,
    ) -> Verdict {
        let (Some(reference), Some(process)) = (&self.reference, &env.machines[member].process) else { return Ok(()) };
        let applied = process.published().applied;
        if answer.as_ref().is_err_and(|status| *status == Error::NoSpace.into()) {
            // The voters may have changed since the latest measurement.
            self.disk_space.observe_cluster(env, now);
            self.space.observe_room(self.disk_space.cluster_room(now));
        }
        let may_refuse = self.space.check_disk((call.client, call.call), answer);
        if may_refuse.or_else(|suspicion| self.suspicions.raise(suspicion).map(|()| true))? {
            self.audit.observe_short_disk(call.client, call.call);
        }
        self.space.observe_answer(now, (call.client, call.call), applied, answer);
        let time = env.machines[member].clock.read(now);
        self.suspicions.tolerate(self.audit.check_answer(
            reference,
            (call.client, call.call),
            (member, applied, time),
            answer,
        ))
    }

    /// Checks that a member may send a chunk of a range, which is not the last one.
    pub(crate) fn check_chunk(&mut self, env: &Env, now: Nanos, member: usize, call: CallId) -> Verdict {
        let machine = &env.machines[member];
        let (Some(reference), Some(process)) = (&self.reference, &machine.process) else { return Ok(()) };
        let state = (member, process.published().applied, machine.clock.read(now));
        self.suspicions.tolerate(self.audit.check_chunk(reference, (call.client, call.call), state))
    }

    /// Records the tokens that a member has looked up for watch streams, and checks the watches that it allowed or
    /// refused, and the events that it sent.
    pub(crate) fn record_watch_decisions(
        &mut self,
        env: &Env,
        now: Nanos,
        member: usize,
        actions: &mut Actions,
    ) -> Verdict {
        for token in actions.used_tokens.drain(..) {
            let time = env.machines[member].clock.read(now);
            self.audit.observe_token_use(member, token, time);
        }
        for decision in actions.watch_decisions.drain(..) {
            self.check_watch_decision(member, &decision)?;
        }
        // A member without a correct state sends nothing.
        let reference = self.reference.as_ref().filter(|_| !env.is_diverged(member) && !env.is_state_lost(member));
        for delivery in actions.watch_deliveries.drain(..) {
            reference.map_or(Ok(()), |reference| check_delivery(reference, member, &delivery))?;
        }
        Ok(())
    }

    /// Checks that a member was right to end a watch stream.
    pub(crate) fn check_revocation(&self, env: &Env, member: usize, revocation: &WatchRevocation) -> Verdict {
        let reference = self.reference.as_ref().filter(|_| !env.is_diverged(member) && !env.is_state_lost(member));
        reference.map_or(Ok(()), |reference| check_revocation(reference, member, revocation))
    }

    /// Checks whether a member was right to allow or refuse a watch.
    fn check_watch_decision(&mut self, member: usize, decision: &WatchDecision) -> Verdict {
        let Some(reference) = &self.reference else { return Ok(()) };
        self.audit.check_watch(reference, member, decision)
    }
}
