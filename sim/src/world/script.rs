//! Runs the client actions of a script, records those of a run as a script, and notes the events of a run for a report.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::LeaseId;
use quorate_core::entry::RecoveryState;
use quorate_core::raft::Role;
use quorate_jepsen::history::Op;

use super::World;
use super::event::{Event, queue};
use crate::env::member::CallId;
use crate::env::timeline::{TimedEvent, TimelineEvent};
use crate::plan::call::{Answer, CallError, Rpc};
use crate::plan::schedule::{Fault, ScheduledFault};
use crate::plan::script::{self, ActionKind, ClientAction, RequestKind, TokenChoice};
use crate::plan::wire;
use crate::plan::workload::client::ClientRequest;
use crate::plan::workload::operator::Task;
use crate::plan::workload::watcher::Watcher;
use crate::time::{MICRO, MILLI, Nanos};

/// Stands for the ID of a lease whose grant was never answered. Members do not choose such IDs here.
const UNANSWERED_LEASE: i64 = 1 << 61;

impl World {
    /// Schedules the actions of the script. Returns whether there is one.
    pub(super) fn schedule_script(&mut self) -> bool {
        let Some(script) = self.setup.script.clone() else { return false };
        for (action, ClientAction { at, client, kind }) in script.iter().enumerate() {
            let link = if matches!(kind, ActionKind::Request { .. }) { *client } else { self.link_of_watcher(*client) };
            self.events.push(*at, queue::client(link, 2), Event::ClientAction(action));
        }
        true
    }

    /// Performs an action of the script.
    pub(super) fn perform_client_action(&mut self, now: Nanos, number: usize) {
        if !self.final_phase.clients_are_active() {
            return;
        }
        let Some(ClientAction { client, kind, .. }) =
            self.setup.script.as_ref().and_then(|script| script.get(number)).cloned()
        else {
            return;
        };
        match kind {
            ActionKind::Request { member, patience, token_choice, rpc, bytes } => {
                let operator = client.checked_sub(self.link_of_operator(0));
                let pending = operator
                    .map_or_else(|| &self.clients[client].caller.pending, |at| &self.operators[at].caller.pending);
                if pending.is_some() {
                    self.events.push(now + MILLI, queue::client(client, 2), Event::ClientAction(number));
                    return;
                }
                let task = script::decode_request(rpc, &bytes).expect("a script is readable");
                if let Some(at) = operator {
                    let RequestKind::Task(task) = task else { return };
                    let operator = &mut self.operators[at];
                    operator.caller.member = member;
                    let token = token_choice.token(Some(&operator.credentials));
                    let request = self.invoke_task(now, client, task);
                    return self.operator_sends(now, client, request, token, patience);
                }
                let request = self.invoke_request(now, client, task);
                self.clients[client].caller.member = member;
                let token = token_choice.token(self.credentials.get(client));
                self.send_request(now, client, request, token, patience);
            }
            ActionKind::Watch { member, new } => {
                self.close_watch_stream(now, client);
                let new = new.into_iter().filter_map(|create| Watcher::from_create(create).ok()).collect();
                self.open_watch_stream(now, client, member, new);
            }
            ActionKind::WatchMore { new } => {
                let new = new.into_iter().filter_map(|create| Watcher::from_create(create).ok()).collect();
                self.add_watchers(now, client, new);
            }
            ActionKind::CancelWatch { id } => self.cancel_watcher(now, client, id),
            ActionKind::Progress => self.request_progress(now, client),
        }
    }

    /// Enters a request into the history.
    pub(super) fn invoke_request(&mut self, now: Nanos, client: usize, asked: RequestKind) -> ClientRequest {
        match asked {
            RequestKind::Task(Task::Op(op)) => self.invoke(now, client, op),
            RequestKind::Task(Task::Background(task)) => ClientRequest::Background(task),
            RequestKind::KeepAlive(lease) => ClientRequest::KeepAlive(lease),
            RequestKind::TimeToLive(lease) => ClientRequest::TimeToLive(lease),
        }
    }

    /// Records that a client sends a request.
    pub(super) fn record_request(
        &mut self,
        now: Nanos,
        CallId { client, call }: CallId,
        member: usize,
        (rpc, bytes): (Rpc, &Bytes),
        token_choice: TokenChoice,
        patience: Nanos,
    ) {
        let patience = patience / MICRO * MICRO;
        self.record_action(now, client, || {
            let bytes = match wire::operation(rpc, bytes) {
                // A script always names the leases that it asks for. An ID that a member chose during a replay could be
                // one that the script has for another lease. Once the grant is answered, `record_granted_lease` writes
                // down the real ID.
                Some(Op::LeaseGrant { id: None, ttl }) => {
                    let id = Some(LeaseId(UNANSWERED_LEASE | (client as i64) << 32 | call.cast_signed()));
                    wire::encode(&Op::LeaseGrant { id, ttl }).1
                }
                _ => bytes.clone(),
            };
            ActionKind::Request { member, patience, token_choice, rpc, bytes }
        });
        self.note(now, || TimelineEvent::RequestSent { client, call, member, text: script::describe(rpc, bytes) });
    }

    /// Records what a client does, if the run is recorded as a script.
    pub(super) fn record_action(&mut self, now: Nanos, client: usize, what: impl FnOnce() -> ActionKind) {
        if let Some(script) = self.client_actions.as_mut().filter(|_| self.final_phase.clients_are_active()) {
            script.push(ClientAction { at: now / MICRO * MICRO, client, kind: what() });
        }
    }

    /// Replaces the ID in the recorded grant by the one that the client received: later actions of the script use that
    /// one.
    pub(super) fn record_granted_lease(&mut self, client: usize, op: &Op) {
        let mut client_actions = self.client_actions.iter_mut().flatten().rev();
        let grant =
            client_actions.find(|action| action.client == client && matches!(action.kind, ActionKind::Request { .. }));
        if let Some(ClientAction { kind: ActionKind::Request { bytes, .. }, .. }) = grant {
            *bytes = wire::encode(op).1;
        }
    }

    /// Records a fault that was injected into a leader.
    pub(super) fn record_fault(&mut self, at: Nanos, fault: Fault) {
        let until = at + fault.span();
        self.note(at, || TimelineEvent::Fault { text: fault.to_string(), members: fault.members(), until });
        if self.client_actions.is_some() {
            self.leader_faults.push(ScheduledFault { at: at / MICRO * MICRO, fault: fault.in_micros() });
        }
    }

    /// A recorded partition has ended earlier, after `span`.
    pub(super) fn shorten_recorded_fault(&mut self, at: Nanos, side: u64, span: Nanos) {
        let is_it = |fault: &Fault| matches!(fault, Fault::Partition { side: other, .. } if *other == side);
        let recorded = self.leader_faults.iter_mut().rev().find(|it| it.at == at / MICRO * MICRO && is_it(&it.fault));
        let shorter = Fault::Partition { side, span }.in_micros();
        recorded.into_iter().for_each(|it| it.fault = shorter);
        let events = self.timeline.iter_mut().flat_map(|timeline| timeline.events.iter_mut().rev());
        for event in events.take_while(|it| it.at >= at) {
            if let TimelineEvent::Fault { text, members, until } = &mut event.event
                && event.at == at
                && *members == side
            {
                (*text, *until) = (shorter.to_string(), at + span);
            }
        }
    }

    /// Adds an event to the timeline, if there is one.
    pub(super) fn note(&mut self, at: Nanos, what: impl FnOnce() -> TimelineEvent) {
        if let Some(timeline) = &mut self.timeline {
            timeline.events.push(TimedEvent { at, event: what() });
        }
    }

    /// Adds the status of a member to the timeline, if it has changed; a new commit index at most every tenth of a
    /// second.
    pub(super) fn note_status(&mut self, now: Nanos, member: usize) {
        let Some(timeline) = &mut self.timeline else { return };
        let Some(process) = &self.machines[member].process else { return };
        let raft = process.replica().raft();
        let status = raft.status();
        let (role, recovery_state) = (role_name(status.role), recovery_state_name(status.recovery_state));
        let (term, commit) = (status.term.0, status.commit.0);
        timeline.record_status(now, member, TimelineEvent::Status { member, role, recovery_state, term, commit });
    }

    /// Adds a message to the timeline, if messages were asked for.
    pub(super) fn note_frame(&mut self, at: Nanos, what: impl FnOnce() -> TimelineEvent) {
        if self.timeline.as_ref().is_some_and(|timeline| timeline.with_frames) {
            self.note(at, what);
        }
    }
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Follower => "Follower",
        Role::PreCandidate => "PreCandidate",
        Role::Candidate => "Candidate",
        Role::Leader => "Leader",
    }
}

fn recovery_state_name(recovery_state: RecoveryState) -> &'static str {
    match recovery_state {
        RecoveryState::Bootstrapping => "Bootstrapping",
        RecoveryState::Recovering => "Recovering",
        RecoveryState::Normal => "Normal",
    }
}

/// The answer in few words.
pub(super) fn describe_answer(answer: &Answer) -> String {
    match answer {
        Ok(_) => "answered".into(),
        Err(CallError::Status(status)) => format!("refused, {}", status.message),
        Err(CallError::Refused) => "nobody listens".into(),
        Err(CallError::Broken) => "the connection breaks".into(),
    }
}

/// The requests that create these watchers, encoded.
pub(super) fn encode_creates(new: &[Watcher]) -> Vec<Bytes> {
    new.iter().map(|watcher| watcher.create().encode_to_vec().into()).collect()
}
