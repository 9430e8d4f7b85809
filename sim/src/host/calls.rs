//! Passes clients' calls and watch requests to a member, and sends its answers and watch messages back.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::{LeaseId, Term};
use quorate_member::rpc::Rpc;
use quorate_member::status::Status;

use super::Host;
use crate::devices::time::{MILLI, Nanos, long_tail};
use crate::devices::trace::Kind;
use crate::env::event::{Event, queue};
use crate::env::member::{CallId, CallProgress, Process, ResumedCall, Subscription};
use crate::oracles::divergence::check_answer_allowed;
use crate::oracles::lease::Requester;
use crate::oracles::{Verdict, header, memory};
use crate::plan::call::CallError;
use crate::plan::wire;
use crate::plan::workload::Token;

impl Host<'_> {
    /// Passes a request to the member's process, or refuses it if the process is down.
    pub(crate) fn receive_request(
        &mut self,
        now: Nanos,
        member: usize,
        call: CallId,
        rpc: Rpc,
        token: Option<Token>,
        bytes: Bytes,
    ) -> Verdict {
        let machine = &self.env.machines[member];
        let (local, wall) = (machine.clock.read(now), machine.wall.read(now));
        self.oracles.record_arrival(self.env, now, member, call, local);
        // A call that the audit does not check also keeps its session alive, and other clients may share that session.
        if let Some(token) = token.clone() {
            self.oracles.audit.observe_token_use(member, token, local);
        }
        if let Some(reads) = &mut self.oracles.reads {
            reads.observe_call(now, member, call);
        }
        self.env.trace.event(now, Kind::Call, member, call.call, &bytes, || format!("{call:?} {rpc:?}"));
        if matches!(rpc, Rpc::BeginRestore | Rpc::StageRestore | Rpc::PauseRestore | Rpc::CommitRestore) {
            self.nemesis.transitions.observe_restore_step(self.env, now, member, rpc == Rpc::CommitRestore);
        }
        if matches!(rpc, Rpc::MemberAdd | Rpc::MemberPromote | Rpc::MemberRemove) {
            self.nemesis.laggards.observe_request(self.env, now, member);
        }
        match &mut self.env.machines[member].process {
            None => self.env.send_answer(now, call, Err(CallError::Refused)),
            Some(process) => {
                self.env.recorder.note_arrival(now, member, call, rpc, &bytes);
                if rpc == Rpc::LeaseKeepAlive {
                    let request: pb::LeaseKeepAliveRequest = wire::message(bytes.clone());
                    self.oracles.leases.observe_renewal(member, Requester::of(call), LeaseId(request.id));
                    // With users, the call may first wait for its authorization.
                    if !self.env.setup.policies.auth {
                        self.oracles.leases.observe_queued_renewal(member, Requester::of(call), LeaseId(request.id));
                    }
                }
                process.set_wall_clock(wall);
                process.begin_call(local, call, rpc, token, bytes, self.actions.get_or_insert_default());
                self.perform_actions(now, member)?;
                self.env.schedule_turns(now, member);
            }
        }
        Ok(())
    }

    /// Resumes a call. The client sees a broken connection if the process has restarted since `epoch`.
    pub(crate) fn finish_call(&mut self, now: Nanos, member: usize, epoch: u64, resumed: ResumedCall) -> Verdict {
        let local = self.env.machines[member].clock.read(now);
        let Some(process) = self.env.process_if(member, epoch) else {
            self.env.send_answer(now, resumed.call(), Err(CallError::Broken));
            return Ok(());
        };
        let (call, built_in) = (resumed.call(), resumed.built_in());
        if let Some(token) = resumed.token() {
            self.oracles.audit.observe_token_use(member, token, local);
        }
        let progress = process.finish(local, resumed);
        match progress {
            CallProgress::Answered(answer) => self.answer(now, member, call, answer, built_in)?,
            CallProgress::Waiting => {}
            // As in `answer`, clients must not see data from a diverged state.
            CallProgress::Streaming(_) if self.env.is_diverged(member) || self.env.is_state_lost(member) => {
                self.answer(now, member, call, Err(Error::Stopped.into()), None)?;
            }
            CallProgress::Streaming(resumed) => {
                if resumed.has_sent_chunk() {
                    self.oracles.check_chunk(self.env, now, member, call)?;
                }
                let at = now + 1 + long_tail(&mut self.env.machines[member].rng, 5 * MILLI);
                let event = Event::FinishCall { member, epoch, resumed: Box::new(resumed) };
                self.env.events.push(at, queue::member(member, 3), event);
            }
        }
        self.tick_budget(now, member)?;
        self.env.schedule_turns(now, member);
        Ok(())
    }

    /// Advances and checks the member's memory budget, if it has one.
    pub(super) fn tick_budget(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &mut self.env.machines[member];
        let Some(process) = &mut machine.process else { return Ok(()) };
        let evicted = process.tick_budget(machine.clock.read(now), !self.env.stage.is_final());
        self.oracles.suspicions.tolerate(memory::check_budget(member, process))?;
        evicted.into_iter().for_each(|subscription| self.env.break_stream(now, subscription));
        Ok(())
    }

    /// Checks a member's answer and sends it. If the member's state is diverged or lost, the client sees a broken
    /// connection instead of an answer from that state. `built_in` is the applied term when the answer was built, unless that
    /// happened just now.
    ///
    /// Exemption: a diverged member returns wrong data until it detects the divergence. The simulator drops those
    /// replies and events.
    pub(crate) fn answer(
        &mut self,
        now: Nanos,
        member: usize,
        call: CallId,
        answer: Result<Bytes, Status>,
        built_in: Option<Term>,
    ) -> Verdict {
        self.oracles.leases.observe_renewal_reply(now, member, &Requester::of(call));
        self.finish_in_flight(now, member, call, &answer)?;
        if self.env.is_diverged(member) || self.env.is_state_lost(member) {
            self.oracles.suspicions.tolerate(check_answer_allowed(self.env, now, member, answer.is_ok()))?;
            let stopped = answer.err().filter(|status| *status == Error::Stopped.into());
            self.env.send_answer(now, call, Err(stopped.map_or(CallError::Broken, CallError::Status)));
            return Ok(());
        }
        if let (Ok(bytes), Some(process)) = (&answer, &self.env.machines[member].process) {
            let raft = process.replica().raft();
            let published = process.published();
            // The log is the independent source, but a snapshot may have replaced the entry.
            let applied_term = raft.term_at(published.applied).unwrap_or(published.view.term());
            header::check(raft.identity().member, built_in.unwrap_or(applied_term), bytes)?;
        }
        self.oracles.check_answer(self.env, now, member, call, &answer)?;
        self.env.send_answer(now, call, answer.map_err(CallError::Status));
        Ok(())
    }

    /// Opens a watch stream on the member, and passes it the first requests.
    pub(crate) fn subscribe(
        &mut self,
        now: Nanos,
        member: usize,
        subscription: Subscription,
        token: Option<Token>,
        requests: Vec<pb::WatchRequest>,
    ) -> Verdict {
        // Learners, and members that are starting, stopping or withholding their data, do not serve watches.
        let serves =
            |process: &&mut Process| !process.is_learner() && process.accepts_streams() && !process.withholds_data();
        let Some(process) = self.env.machines[member].process.as_mut().filter(serves) else {
            self.env.break_stream(now, subscription);
            return Ok(());
        };
        process.subscribe(subscription, token);
        self.watch_requests(now, member, subscription, requests)
    }

    /// Passes the requests of a watch stream to the member's process.
    pub(crate) fn watch_requests(
        &mut self,
        now: Nanos,
        member: usize,
        subscription: Subscription,
        requests: Vec<pb::WatchRequest>,
    ) -> Verdict {
        let local = self.env.machines[member].clock.read(now);
        if let Some(process) = &mut self.env.machines[member].process {
            for request in requests {
                process.watch(local, subscription, request, self.actions.get_or_insert_default());
            }
            self.perform_actions(now, member)?;
            self.env.schedule_turns(now, member);
        }
        Ok(())
    }

    /// Sends watch responses to their clients.
    pub(crate) fn send_watch_messages(
        &mut self,
        now: Nanos,
        member: usize,
        messages: &mut Vec<(Subscription, Bytes, u64)>,
    ) {
        for (subscription, bytes, cost) in messages.drain(..) {
            // A member without a correct state serves no clients. The server does this in `grpc::Server::watch`.
            if self.env.is_diverged(member) || self.env.is_state_lost(member) {
                self.env.with_process(now, member, |process| process.unsubscribe(subscription));
                self.env.break_stream(now, subscription);
                continue;
            }
            let (link, at) = self.env.reply_arrival(now, self.env.link_of_watcher(subscription.client));
            self.env.events.push(at, queue::client(link, 1), Event::WatchMessage { subscription, bytes, cost });
        }
    }
}
