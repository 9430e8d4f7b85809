//! Applies a member's gate to clients, as the server's listeners do. While a member starts or stops, calls are held or
//! refused, and streams are ended.
//!
//! The oracle `stop` is checked here: a stopping leader waits for its successor before it turns clients away, and a
//! stopping member finishes the calls that it has accepted.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::entry::BASELINE;
use quorate_core::error::Error;
use quorate_core::raft::Role;
use quorate_member::lifecycle::{Admission, Phase, StreamKind, admission_timeout, handover_timeout};
use quorate_member::rpc::Rpc;
use quorate_member::status::Status;

use super::Host;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::connections::InFlight;
use crate::env::event::{Event, queue};
use crate::env::machine::CrashKind;
use crate::env::member::{CallId, Process};
use crate::oracles::{Oracle, Verdict};
use crate::plan::call::CallError;
use crate::plan::swarm::{Stream, stream};
use crate::plan::wire;

impl Host<'_> {
    /// Holds or refuses a request that its member's gate does not admit. Returns the event if it is to be handled now.
    pub(crate) fn pass_gate(&mut self, now: Nanos, event: Event) -> Option<Event> {
        let Event::Request { member, call, rpc, token, bytes } = &event else { return Some(event) };
        let Some(gate) = self.env.machines[*member].process.as_ref().map(Process::gate) else { return Some(event) };
        // A recipe's requests begin inside the member.
        let recipes = &self.env.machines[*member].connections.recipes;
        let is_internal = gate.closes_ports() && recipes.iter().any(|(link, _)| *link == call.client);
        match gate.admit(false) {
            // A client that has seen GOAWAY does not send the request.
            _ if gate.turns_clients_away() && !is_internal => self.env.send_answer(now, *call, Err(CallError::Refused)),
            Admission::Wait if !self.skips_gate(*rpc, bytes) => {
                self.env.machines[*member].connections.held.push((now, event));
            }
            Admission::Refuse(error) => self.env.send_answer(now, *call, Err(CallError::Status(error.into()))),
            Admission::Serve
                if matches!(rpc, Rpc::Put | Rpc::DeleteRange | Rpc::LeaseGrant | Rpc::LeaseRevoke)
                    && gate.check_in_service().is_err() =>
            {
                let refusal = gate.check_in_service().map(|()| Bytes::new());
                self.env.send_answer(now, *call, refusal.map_err(CallError::Status));
            }
            Admission::Serve | Admission::Wait => {
                let in_flight = InFlight { arrived: now, rpc: *rpc, token: token.clone() };
                self.env.machines[*member].connections.in_flight.insert((call.client, call.call), in_flight);
                return Some(event);
            }
        }
        None
    }

    /// Whether a request reaches the handlers of a starting member, which the server never allows.
    ///
    /// Writes and linearizable reads must be correct without the gate. Their bugs, such as accepting a reply meant for
    /// an earlier process, show mostly just after a start. Half of the seeds therefore let them through.
    fn skips_gate(&self, rpc: Rpc, request: &Bytes) -> bool {
        let is_linearizable = match rpc {
            Rpc::Put | Rpc::DeleteRange | Rpc::LeaseGrant | Rpc::LeaseRevoke => true,
            Rpc::Range => pb::RangeRequest::decode(request.clone()).is_ok_and(|range| !range.serializable),
            _ => false,
        };
        let is_drawn =
            stream(self.env.setup.seed, Stream::Process, 1_000).chance(1, 2) && !self.env.setup.is_realistic();
        // Only the gate keeps clients from a new cluster until its log shows that it awaits a restore.
        is_linearizable && is_drawn && !self.env.is_healed && !self.env.is_embedded && !self.oracles.awaits_restore()
    }

    /// Tells the member that the client of `call` has timed out. Half of the clients vanish without that notice.
    pub(crate) fn cancel_call(&mut self, now: Nanos, call: CallId) {
        for member in (0..self.env.machines.len()).filter(|_| call.call.is_multiple_of(2)) {
            let machine = &mut self.env.machines[member];
            if machine.process.as_mut().is_some_and(|process| process.cancel(call)) {
                machine.connections.in_flight.remove(&(call.client, call.call));
                self.env.machines[member].report_clients_gone();
                self.env.schedule_turns(now, member);
            }
        }
    }

    /// Removes a call from those in flight, and checks its answer.
    pub(crate) fn finish_in_flight(
        &mut self,
        now: Nanos,
        member: usize,
        call: CallId,
        answer: &Result<Bytes, Status>,
    ) -> Verdict {
        let in_flight = self.env.machines[member].connections.in_flight.remove(&(call.client, call.call));
        self.env.machines[member].report_clients_gone();
        let (Some(InFlight { arrived, rpc, token }), Some(process)) = (in_flight, &self.env.machines[member].process)
        else {
            return Ok(());
        };
        if self.env.is_diverged(member) || self.env.is_state_lost(member) {
            return Ok(()); // The client does not get this answer.
        }
        let (id, applied) = (process.own_record().id, process.published().applied);
        match (answer, token) {
            (Ok(reply), _) => {
                if rpc == Rpc::Authenticate {
                    let reply: pb::AuthenticateResponse = wire::message(reply.clone());
                    self.oracles.restarts.observe_login(reply.token.into(), arrived);
                }
                self.oracles.suspicions.tolerate(self.oracles.restarts.check_served(id, applied))
            }
            (Err(status), Some(token)) if *status == Error::InvalidAuthToken.into() => {
                let session = self.oracles.reference.as_ref().and_then(|reference| reference.session(&token));
                match session.is_some_and(|session| session.is_open(applied)) {
                    true => self.oracles.restarts.check_refusal(now, id, &token, self.env.setup.policies.session_ttl),
                    false => Ok(()),
                }
            }
            // The cluster refuses this call until its level has risen, whether or not a member restarts.
            (Err(_), _)
                if matches!(rpc, Rpc::BeginRestore | Rpc::CheckRestore)
                    && process.published().view.feature_level() < BASELINE =>
            {
                Ok(())
            }
            // The audit checks that the cluster was paused.
            (Err(status), _) if *status == Error::PausedForRestore.into() => Ok(()),
            (Err(status), _) => self.oracles.suspicions.tolerate(self.final_phase.rolling_restart.check_failure(
                member,
                (rpc, arrived),
                status,
            )),
        }
    }

    /// Checks the member's gate after a turn of its driver, and acts on a change of its phase.
    pub(crate) fn follow_gate(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &mut self.env.machines[member];
        let Some(process) = &machine.process else { return Ok(()) };
        let (gate, published) = (process.gate(), process.published());
        let (id, phase) = (process.own_record().id, gate.phase());
        let earlier = machine.connections.gate.replace(gate);
        let before = earlier.map_or(Phase::Starting, |earlier| earlier.phase());
        let ending =
            earlier.filter(|it| *it != gate).and_then(|it| gate.interruption_since(it, StreamKind::Endless, false));
        if gate.admit(false) == Admission::Serve && !process.replica().is_diverged() {
            self.oracles.suspicions.tolerate(self.oracles.restarts.check_served(id, published.applied))?;
        }
        self.oracles.suspicions.tolerate(self.final_phase.rolling_restart.check_leader(member, gate))?;
        if ending == Some(Error::PausedForRestore) {
            self.end_streams(now, member);
        }
        if phase == before {
            return Ok(());
        }
        self.env.trace.event(now, Kind::Member, member, phase as u64, &[], || format!("is {phase:?}"));
        if gate.turns_clients_away() && !gate.closes_ports() {
            // This drain is the only one that the calls in flight get, even if a stop follows.
            self.env.machines[member].connections.ready_at = None;
        }
        if phase == Phase::Serving {
            self.env.machines[member].connections.ready_at = Some(now);
            self.oracles.suspicions.tolerate(self.oracles.restarts.check_ready(now, id))?;
            self.oracles.check_vote(self.env, now, member)?;
            self.oracles.check_sessions(self.env, now, member)?;
        }
        self.release_held(now, member);
        if gate.closes_ports() && before < Phase::Draining {
            self.oracles.suspicions.tolerate(self.check_handover(now, member))?;
        }
        if gate.interruption(StreamKind::Endless, false).is_some() {
            self.end_streams(now, member);
        }
        self.env.machines[member].report_clients_gone();
        if phase == Phase::Stopped { self.exit(now, member, before) } else { Ok(()) }
    }

    /// Retries the requests that have waited for the gate, and refuses those that have waited too long.
    fn release_held(&mut self, now: Nanos, member: usize) {
        let limit = admission_timeout(std::time::Duration::from_nanos(self.env.setup.knobs.election));
        for (at, (arrived, event)) in (now + 1..).zip(std::mem::take(&mut self.env.machines[member].connections.held)) {
            match event {
                Event::Request { call, .. } if u128::from(now - arrived) >= limit.as_nanos() => {
                    self.env.send_answer(now, call, Err(CallError::Refused));
                }
                event => self.env.events.push(at, queue::member(member, 5), event),
            }
        }
    }

    pub(super) fn end_streams(&mut self, now: Nanos, member: usize) {
        let Some(process) = &mut self.env.machines[member].process else { return };
        let (_, subscriptions) = process.connections();
        subscriptions.iter().for_each(|subscription| process.unsubscribe(*subscription));
        subscriptions.into_iter().for_each(|subscription| self.env.break_stream(now, subscription));
    }

    /// Checks that a stopping leader has handed over, or has waited long enough, before it turns clients away.
    fn check_handover(&self, now: Nanos, member: usize) -> Verdict {
        let machine = &self.env.machines[member];
        let (Some(process), Some(stop)) = (&machine.process, machine.connections.stop) else { return Ok(()) };
        let limit = handover_timeout(std::time::Duration::from_nanos(self.env.setup.knobs.election));
        // The margin covers a member's clock that runs fast.
        let has_waited = u128::from(now - stop.began) >= limit.as_nanos() * 9 / 10;
        let has_served = process.gate().phase() != Phase::Leaving;
        let status = process.status();
        let leads = status.role == Role::Leader && status.config.voters.len() > 1;
        if stop.was_leader && leads && has_served && !has_waited {
            return Err(Oracle::Stop
                .suspicion(format!("{member} turns clients away while it still leads", member = Name(member))));
        }
        Ok(())
    }

    /// Checks and restarts a process that has gone from phase `before` to [`Phase::Stopped`].
    fn exit(&mut self, now: Nanos, member: usize, before: Phase) -> Verdict {
        /// A stopping member waits for its calls longer than this, however fast its clock runs.
        const DRAIN_MIN: Nanos = 4 * SECOND;
        let connections = &self.env.machines[member].connections;
        let stop = connections.stop.expect("a process stops only when it is told to");
        let is_admitted = |call: &&InFlight| call.arrived >= connections.ready_at.unwrap_or(Nanos::MAX);
        if let Some(call) = connections.in_flight.values().find(is_admitted).filter(|_| now < stop.began + DRAIN_MIN) {
            let text = format!(
                "{member} exits from phase {before:?} with a {:?} in flight, {} ms after it was told to stop",
                call.rpc,
                (now - stop.began) / MILLI,
                member = Name(member)
            );
            self.oracles.suspicions.raise(Oracle::Stop.suspicion(text))?;
        }
        let machine = &mut self.env.machines[member];
        match machine.process.as_mut().map(|process| process.close(&machine.backends)) {
            Some(Err(error)) => self.env.disk_failed(now, member, &error),
            _ => {
                let archiver = self.env.detach_archiver(now, member);
                self.env.kill(now, member, stop.down, CrashKind::Process);
                self.env.machines[member].archiver = archiver;
            }
        }
        Ok(())
    }
}
