//! Clients of members that start or stop. The world does what the server's listeners do with a member's gate: it holds
//! calls, turns them away, and ends streams.
//!
//! The oracle `stop` is checked here: a stopping leader waits for its successor before it turns clients away, and a
//! stopping member finishes the calls that it has accepted.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::raft::Role;
use quorate_node::lifecycle::{Admission, Phase, StreamKind, admission_timeout, handover_timeout};
use quorate_node::status::Status;

use super::World;
use super::event::{Event, queue};
use super::nemesis::CrashKind;
use crate::env::member::{CallId, Process};
use crate::oracles::restart::is_listed;
use crate::oracles::{Verdict, Violation};
use crate::plan::call::{CallError, Rpc};
use crate::plan::swarm::{Stream, stream};
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// The connections of clients to one process.
#[derive(Default)]
pub(super) struct Connections {
    /// The process's phase as of its last turn, or `None` before the first.
    phase: Option<Phase>,
    /// When the process began to serve.
    ready_at: Option<Nanos>,
    /// Requests that wait for the gate, with the time of their arrival.
    held: Vec<(Nanos, Event)>,
    /// The calls that the process has accepted and not answered, by client and number.
    in_flight: BTreeMap<(usize, u64), InFlight>,
    stop: Option<Stop>,
}

struct InFlight {
    arrived: Nanos,
    rpc: Rpc,
    token: Option<Token>,
}

/// A graceful stop that is under way.
#[derive(Clone, Copy)]
struct Stop {
    began: Nanos,
    /// How long the member stays down afterwards.
    down: Nanos,
    /// The member led a cluster with other voters when it was told to stop.
    was_leader: bool,
}

impl World {
    /// Holds or refuses a request that the gate of `member` does not admit. Returns the request if it is to be served.
    pub(super) fn pass_gate(&mut self, now: Nanos, event: Event) -> Option<Event> {
        let Event::Request { member, call, rpc, token, bytes } = &event else { return Some(event) };
        let Some(gate) = self.machines[*member].process.as_ref().map(Process::gate) else { return Some(event) };
        match gate.admit(false) {
            // A client that has seen GOAWAY does not send the request.
            _ if gate.turns_clients_away() => self.send_answer(now, *call, Err(CallError::Refused)),
            Admission::Wait if !self.skips_gate(*rpc, bytes) => {
                self.machines[*member].connections.held.push((now, event));
            }
            Admission::Refuse(_) => self.send_answer(now, *call, Err(CallError::Refused)),
            Admission::Serve | Admission::Wait => {
                let in_flight = InFlight { arrived: now, rpc: *rpc, token: token.clone() };
                self.machines[*member].connections.in_flight.insert((call.client, call.call), in_flight);
                return Some(event);
            }
        }
        None
    }

    /// Whether a request reaches the handlers of a starting member, which the server never allows.
    ///
    /// Writes and linearizable reads must be correct without the gate. Mistakes in them, such as taking a reply meant
    /// for an earlier process, show mostly in the first moments after a start. So half of the seeds let them through.
    fn skips_gate(&self, rpc: Rpc, request: &Bytes) -> bool {
        let is_linearizable = match rpc {
            Rpc::Put | Rpc::DeleteRange | Rpc::LeaseGrant | Rpc::LeaseRevoke => true,
            Rpc::Range => pb::RangeRequest::decode(request.clone()).is_ok_and(|range| !range.serializable),
            _ => false,
        };
        let is_drawn = stream(self.setup.seed, Stream::Process, 1_000).chance(1, 2);
        is_linearizable && is_drawn && !self.is_healed && self.external.is_none()
    }

    /// A process has started on machine `member`.
    pub(super) fn observe_process_start(&mut self, now: Nanos, member: usize) {
        if let Some(id) = self.machines[member].id {
            self.restarts.observe_start(now, id, self.consensus.last_committed());
            self.observe_own_record(member);
        }
    }

    /// Shows the oracles how a starting member is listed in the state that it has just published.
    pub(super) fn observe_own_record(&mut self, member: usize) {
        if let Some(process) = self.machines[member].process.as_ref().filter(|it| it.gate().holds_connections()) {
            let (own, published) = (process.own_record(), process.published());
            self.restarts.observe_record(own, published.view.members().get(own.id), published.applied);
        }
    }

    /// Checks the answer to a call, which is no longer in flight then.
    pub(super) fn finish_in_flight(
        &mut self,
        now: Nanos,
        member: usize,
        call: CallId,
        answer: &Result<Bytes, Status>,
    ) -> Verdict {
        let in_flight = self.machines[member].connections.in_flight.remove(&(call.client, call.call));
        self.report_clients_gone(member);
        let (Some(InFlight { arrived, rpc, token }), Some(process)) = (in_flight, &self.machines[member].process)
        else {
            return Ok(());
        };
        if self.is_diverged(member) || self.is_state_lost(member) {
            return Ok(()); // The client does not get this answer.
        }
        let (id, applied) = (process.own_record().id, process.published().applied);
        match (answer, token) {
            (Ok(reply), _) => {
                if rpc == Rpc::Authenticate {
                    let reply: pb::AuthenticateResponse = wire::message(reply.clone());
                    self.restarts.observe_login(reply.token.into(), arrived);
                }
                self.restarts.check_served(id, applied)
            }
            (Err(status), Some(token)) if *status == Error::InvalidAuthToken.into() => {
                let session = self.reference.as_ref().and_then(|reference| reference.session(&token));
                match session.is_some_and(|session| session.is_open(applied)) {
                    true => self.restarts.check_refusal(now, id, &token, self.setup.policies.session_ttl),
                    false => Ok(()),
                }
            }
            (Err(status), _) => self.check_failure_in_rolling_restart(member, (rpc, arrived), status),
        }
    }

    /// Carries out what the gate of `member` says after a turn of its driver, and checks it.
    pub(super) fn follow_gate(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &mut self.machines[member];
        let Some(process) = &machine.process else { return Ok(()) };
        let (gate, published) = (process.gate(), process.published());
        let (id, phase) = (process.own_record().id, gate.phase());
        let before = machine.connections.phase.replace(phase).unwrap_or(Phase::Starting);
        if gate.admit(false) == Admission::Serve && !process.replica().is_diverged() {
            self.restarts.check_served(id, published.applied)?;
        }
        self.check_leader_in_rolling_restart(member, gate)?;
        if phase == before {
            return Ok(());
        }
        self.trace.event(now, Kind::Member, member, phase as u64, &[], || format!("is {phase:?}"));
        if phase == Phase::Serving {
            self.machines[member].connections.ready_at = Some(now);
            self.restarts.check_ready(now, id)?;
            self.check_vote(now, member)?;
            self.check_sessions(now, member)?;
        }
        self.release_held(now, member);
        if gate.turns_clients_away() && before < Phase::Draining {
            self.check_handover(now, member)?;
        }
        if gate.interruption(StreamKind::Endless, false).is_some() {
            self.end_streams(now, member);
        }
        self.report_clients_gone(member);
        if phase == Phase::Stopped { self.exit(now, member, before) } else { Ok(()) }
    }

    /// Checks that a member that has become ready votes.
    fn check_vote(&self, now: Nanos, member: usize) -> Verdict {
        let Some(process) = &self.machines[member].process else { return Ok(()) };
        let raft = process.replica().raft();
        let config = raft.config_at(raft.status().commit).expect("the log has its last committed configuration");
        self.restarts.check_vote(now, (raft.identity().member, raft.identity().incarnation), &config)
    }

    /// Tries every open session on a member that has become ready, because few clients happen to bring the right token.
    fn check_sessions(&self, now: Nanos, member: usize) -> Verdict {
        let machine = &self.machines[member];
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
        refused.try_for_each(|token| self.restarts.check_refusal(now, id, token, self.setup.policies.session_ttl))
    }

    /// Lets the requests that have waited for the gate try again.
    fn release_held(&mut self, now: Nanos, member: usize) {
        let limit = admission_timeout(std::time::Duration::from_nanos(self.setup.knobs.election));
        for (at, (arrived, event)) in (now + 1..).zip(std::mem::take(&mut self.machines[member].connections.held)) {
            match event {
                Event::Request { call, .. } if u128::from(now - arrived) >= limit.as_nanos() => {
                    self.send_answer(now, call, Err(CallError::Refused));
                }
                event => self.events.push(at, queue::member(member, 5), event),
            }
        }
    }

    fn end_streams(&mut self, now: Nanos, member: usize) {
        let Some(process) = &mut self.machines[member].process else { return };
        let (_, subscriptions) = process.connections();
        subscriptions.iter().for_each(|subscription| process.unsubscribe(*subscription));
        subscriptions.into_iter().for_each(|subscription| self.break_stream(now, subscription));
    }

    /// Tells a member that turns clients away when its last call and stream have ended.
    fn report_clients_gone(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        if let Some(process) = &mut machine.process
            && process.gate().turns_clients_away()
            && machine.connections.in_flight.is_empty()
            && process.connections().1.is_empty()
        {
            process.clients_gone();
        }
    }

    /// Sends SIGTERM to the process of `member`, which starts again `down` after its exit. A process that cannot take the
    /// signal is killed.
    pub(super) fn stop_gracefully(&mut self, now: Nanos, member: usize, down: Nanos) {
        let machine = &mut self.machines[member];
        let can_stop = !machine.paused && machine.connections.stop.is_none();
        let Some(process) = machine.process.as_mut().filter(|_| can_stop) else {
            return self.kill(now, member, down, CrashKind::Process);
        };
        let was_leader = process.status().role == Role::Leader && process.status().config.voters.len() > 1;
        machine.connections.stop = Some(Stop { began: now, down, was_leader });
        process.stop();
        self.trace.event(now, Kind::Fault, member, 0, &[], || "is told to stop".into());
        self.schedule_turns(now, member);
    }

    /// Checks a member that begins to turn clients away.
    fn check_handover(&self, now: Nanos, member: usize) -> Verdict {
        let machine = &self.machines[member];
        let (Some(process), Some(stop)) = (&machine.process, machine.connections.stop) else { return Ok(()) };
        let limit = handover_timeout(std::time::Duration::from_nanos(self.setup.knobs.election));
        // The margin covers a member's clock that runs fast.
        let has_waited = u128::from(now - stop.began) >= limit.as_nanos() * 9 / 10;
        let has_served = process.gate().phase() != Phase::Leaving;
        let status = process.status();
        let leads = status.role == Role::Leader && status.config.voters.len() > 1;
        if stop.was_leader && leads && has_served && !has_waited {
            return Err(Violation::new("stop", format!("member {member} turns clients away while it still leads")));
        }
        Ok(())
    }

    /// The process of `member` has reached [`Phase::Stopped`] from phase `before`.
    fn exit(&mut self, now: Nanos, member: usize, before: Phase) -> Verdict {
        /// A stopping member waits for its calls longer than this, however fast its clock runs.
        const DRAIN_MIN: Nanos = 4 * SECOND;
        let connections = &self.machines[member].connections;
        let stop = connections.stop.expect("a process stops only when it is told to");
        let is_admitted = |call: &&InFlight| call.arrived >= connections.ready_at.unwrap_or(Nanos::MAX);
        if let Some(call) = connections.in_flight.values().find(is_admitted).filter(|_| now < stop.began + DRAIN_MIN) {
            let text = format!(
                "member {member} exits from phase {before:?} with a {:?} in flight, {} ms after it was told to stop",
                call.rpc,
                (now - stop.began) / MILLI
            );
            return Err(Violation::new("stop", text));
        }
        self.last_disruption = now;
        self.kill(now, member, stop.down, CrashKind::Process);
        Ok(())
    }

    /// The process of `member` has died. Its held requests were never seen.
    pub(super) fn close_connections(&mut self, now: Nanos, member: usize) {
        for (_, event) in std::mem::take(&mut self.machines[member].connections).held {
            if let Event::Request { call, .. } = event {
                self.send_answer(now, call, Err(CallError::Refused));
            }
        }
    }

    /// Kills the process of `member` if it is stopping, so that the stop does not outlast the faults.
    pub(super) fn cut_stop_short(&mut self, now: Nanos, member: usize) {
        if self.machines[member].connections.stop.is_some() {
            self.kill(now, member, 0, CrashKind::Process);
        }
    }

    /// Describes a member that is not ready, or that another member lists with an outdated name or client URL.
    pub(super) fn unfinished_start(&self) -> Option<String> {
        let targets = self.probe_targets();
        let processes = || targets.iter().filter_map(|member| self.machines[*member].process.as_ref());
        processes().find_map(|process| {
            let own = process.own_record();
            if process.gate().phase() != Phase::Serving {
                return Some(format!("member {} is {:?}", own.id, process.gate().phase()));
            }
            let mut records = processes().filter_map(|other| other.published().view.members().get(own.id));
            let outdated = records.find(|record| !is_listed(own, Some(record)))?;
            Some(format!("{own:?} is still listed as {outdated:?}"))
        })
    }
}
