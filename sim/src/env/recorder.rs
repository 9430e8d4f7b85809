//! Records a run as a script that can be replayed, and as a timeline for reports.

use bytes::Bytes;
use quorate_core::LeaseId;
use quorate_core::entry::RecoveryState;
use quorate_core::raft::Role;
use quorate_jepsen::history::Op;
use quorate_member::rpc::Rpc;

use super::Env;
use super::member::CallId;
use super::timeline::{TimedEvent, Timeline, TimelineEvent};
use crate::devices::time::{MICRO, Nanos};
use crate::devices::trace::Kind;
use crate::plan::call::{Answer, CallError};
use crate::plan::schedule::{Fault, ScheduledFault};
use crate::plan::script::{ActionKind, ClientAction, TokenChoice};
use crate::plan::{recorded, script, wire};

/// The optional recordings of a run. Each one costs memory and time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recording {
    /// The trace's log: a line for each event.
    pub log: bool,
    /// The clients' actions, as a script.
    pub client_actions: bool,
    /// The timeline.
    pub timeline: bool,
    /// In the timeline, the messages between members too.
    pub frames: bool,
    /// In the timeline, each member's state and log after every event too.
    pub states: bool,
}

impl Recording {
    /// Everything that the report and `--at` show.
    pub(crate) const FOR_VIEW: Self =
        Self { log: false, client_actions: false, timeline: true, frames: true, states: true };

    /// An empty timeline, if one is to be recorded.
    #[must_use]
    pub(crate) fn timeline(self) -> Option<Timeline> {
        self.timeline.then(|| Timeline::new(self.frames, self.states))
    }
}

/// A bit that marks the placeholder ID of a lease whose grant was never answered. Simulated members never choose
/// such IDs.
const UNANSWERED_LEASE: i64 = 1 << 61;

/// Keeps the recordings that [`Recording`] asks for.
pub(crate) struct Recorder {
    /// The clients' actions, if the run is recorded as a script.
    pub(crate) client_actions: Option<Vec<ClientAction>>,
    /// The faults that were drawn during the run, if it is recorded as a script.
    pub(crate) leader_faults: Vec<ScheduledFault>,
    pub(crate) timeline: Option<Timeline>,
}

impl Recorder {
    pub(crate) fn new(recording: Recording) -> Self {
        let client_actions = recording.client_actions.then(Vec::new);
        Self { client_actions, leader_faults: Vec::new(), timeline: recording.timeline() }
    }

    /// Adds an event to the timeline, if there is one.
    pub(crate) fn note(&mut self, at: Nanos, what: impl FnOnce() -> TimelineEvent) {
        if let Some(timeline) = &mut self.timeline {
            timeline.events.push(TimedEvent { at, event: what() });
        }
    }

    /// Adds the answer to a call to the timeline, or its timeout if `answer` is `None`.
    pub(crate) fn note_end(&mut self, at: Nanos, CallId { client, call }: CallId, answer: Option<&Answer>) {
        let text = || answer.map_or("gives up".into(), describe_answer);
        self.note(at, || TimelineEvent::RequestEnded { client, call, text: text() });
    }

    /// Adds a frame to the timeline, if frames are recorded.
    pub(crate) fn note_frame(&mut self, at: Nanos, what: impl FnOnce() -> TimelineEvent) {
        if self.timeline.as_ref().is_some_and(|timeline| timeline.with_frames) {
            self.note(at, what);
        }
    }

    /// Replaces the placeholder ID in the client's last recorded grant with the real ID, which later actions use.
    pub(crate) fn record_granted_lease(&mut self, client: usize, op: &Op) {
        let mut client_actions = self.client_actions.iter_mut().flatten().rev();
        let grant =
            client_actions.find(|action| action.client == client && matches!(action.kind, ActionKind::Request { .. }));
        if let Some(ClientAction { kind: ActionKind::Request { bytes, .. }, .. }) = grant {
            *bytes = wire::encode(op).1;
        }
    }

    /// Records a fault that a nemesis drew during the run.
    pub(crate) fn record_fault(&mut self, at: Nanos, fault: Fault) {
        let until = at + fault.span();
        self.note(at, || TimelineEvent::Fault { text: fault.to_string(), members: fault.members(), until });
        if self.client_actions.is_some() {
            self.leader_faults.push(ScheduledFault { at: at / MICRO * MICRO, fault: fault.in_micros() });
        }
    }

    /// Shortens the recorded partition that began at `at` to `span`, because it ended early.
    pub(crate) fn shorten_recorded_fault(&mut self, at: Nanos, side: u64, span: Nanos) {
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
}

impl Env {
    /// Records that a client sends a request.
    pub(crate) fn record_request(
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
            let bytes = match recorded::operation(rpc, bytes) {
                // A script gives every grant an explicit ID. Otherwise a member could choose an ID during a replay that
                // the script uses for another lease. `record_granted_lease` fills in the real ID once the grant is
                // answered.
                Some(Op::LeaseGrant { id: None, ttl }) => {
                    let id = Some(LeaseId(UNANSWERED_LEASE | (client as i64) << 32 | call.cast_signed()));
                    wire::encode(&Op::LeaseGrant { id, ttl }).1
                }
                _ => bytes.clone(),
            };
            ActionKind::Request { member, patience, token_choice, rpc, bytes }
        });
        self.recorder.note(now, || TimelineEvent::RequestSent {
            client,
            call,
            member,
            text: script::describe(rpc, bytes),
        });
    }

    /// Adds a skipped fault to the trace and the timeline.
    pub(crate) fn note_skipped_fault(&mut self, now: Nanos, fault: &dyn std::fmt::Display) {
        self.trace.event(now, Kind::Cluster, 0, 0, &[], || format!("skipped: {fault}"));
        self.recorder.note(now, || TimelineEvent::Skipped { text: fault.to_string() });
    }

    /// Records a client's action, if the run is recorded as a script.
    pub(crate) fn record_action(&mut self, now: Nanos, client: usize, what: impl FnOnce() -> ActionKind) {
        if let Some(script) = self.recorder.client_actions.as_mut().filter(|_| self.stage.clients_are_active()) {
            script.push(ClientAction { at: now / MICRO * MICRO, client, kind: what() });
        }
    }

    /// Adds the member's status to the timeline if it has changed. A new commit index is added at most every 100 ms.
    pub(crate) fn note_status(&mut self, now: Nanos, member: usize) {
        let Some(timeline) = &mut self.recorder.timeline else { return };
        let Some(process) = &self.machines[member].process else { return };
        let raft = process.replica().raft();
        let status = raft.status();
        let (role, recovery_state) = (role_name(status.role), recovery_state_name(status.recovery_state));
        let (term, commit) = (status.term.0, status.commit.0);
        timeline.record_status(now, member, TimelineEvent::Status { member, role, recovery_state, term, commit });
        self.note_states(now);
    }
}

pub(super) fn role_name(role: Role) -> &'static str {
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

/// Describes an answer for the timeline.
pub(crate) fn describe_answer(answer: &Answer) -> String {
    match answer {
        Ok(_) => "answered".into(),
        Err(CallError::Status(status)) => format!("refused, {}", status.message),
        Err(CallError::Refused) => "connection refused".into(),
        Err(CallError::Broken) => "the connection breaks".into(),
    }
}
