//! The timeline that reports show: the actions of members, clients, the network and the nemesis, with their times.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quorate_core::LeaseId;
use quorate_member::rpc::Rpc;

use super::member::CallId;
use super::states::States;
use crate::devices::name::{Name, Roster};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};

/// The events of a run, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    /// The events, ascending by time.
    pub events: Vec<TimedEvent>,
    /// Whether messages between members are included. They are most of the events.
    pub with_frames: bool,
    /// The members' states and logs, if they are recorded.
    pub(crate) states: Option<Box<States>>,
    /// With the states, the timelines of the trials that have failed after the main run.
    pub(crate) trials: Vec<TrialTimeline>,
    /// The last recorded status of each member.
    pub(super) statuses: BTreeMap<usize, TimedEvent>,
    /// The member and the method of each call that has arrived and has no answer yet, by its client and number.
    pub(super) open_calls: BTreeMap<(usize, u64), (usize, Rpc)>,
}

/// What has happened in a trial that has failed. It has its own members and its own clock.
#[derive(Clone, Debug)]
pub(crate) struct TrialTimeline {
    pub(crate) name: &'static str,
    /// The description of its violation.
    pub(crate) description: String,
    pub(crate) failed_at: Nanos,
    pub(crate) timeline: Timeline,
}

/// An event and its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimedEvent {
    /// When it happened.
    pub at: Nanos,
    /// What happened.
    pub event: TimelineEvent,
}

/// What happened to a member or client, or what it did.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub(crate) enum TimelineEvent {
    /// The nemesis injected a fault into these members (a bit mask), which ends at `until`.
    Fault { text: String, members: u64, until: Nanos },
    /// A member's process started.
    Started { member: usize, text: String },
    /// A member's process ended.
    Died { member: usize, text: String },
    /// A member's Raft status changed.
    Status { member: usize, role: &'static str, recovery_state: &'static str, term: u64, commit: u64 },
    /// A member sent a message. `arrives` is `None` if it is lost.
    Frame { from: usize, to: usize, arrives: Option<Nanos>, text: String },
    /// A running member received a message.
    FrameArrived { from: usize, to: usize, text: String },
    /// A request reached its member. It may be about a lease.
    RequestArrived { call: CallId, member: usize, lease: Option<LeaseId>, text: String },
    /// A member answered a request.
    AnswerSent { call: CallId, member: usize, text: String },
    /// A client sent a request.
    RequestSent { client: usize, call: u64, member: usize, text: String },
    /// A client got a response, or gave up.
    RequestEnded { client: usize, call: u64, text: String },
    /// A client of watches did or received something.
    Watch { client: usize, text: String },
    /// A fault of the schedule was skipped. The text names the fault.
    Skipped { text: String },
    /// A trial that follows the main run has failed, after these steps.
    TrialFailed { name: &'static str, steps: Vec<String> },
}

/// A time as text: seconds, with microseconds behind the point.
#[must_use]
pub(crate) fn seconds(at: Nanos) -> String {
    format!("{}.{:06}", at / SECOND, at % SECOND / MICRO)
}

/// Describes a failed trial in one line.
pub(crate) fn describe_trial(name: &str, steps: &[String]) -> String {
    format!("{name} fails{}{}", if steps.is_empty() { "" } else { " after: " }, steps.join("; "))
}

impl Timeline {
    /// An empty timeline.
    #[must_use]
    pub(crate) fn new(with_frames: bool, with_states: bool) -> Self {
        Self { with_frames, states: with_states.then(Box::default), ..Self::default() }
    }

    /// Records a status if it differs from the last one; if only the commit index does, every 100 ms at most.
    pub(crate) fn record_status(&mut self, at: Nanos, member: usize, event: TimelineEvent) {
        let is_known = |last: &TimedEvent| match (&last.event, &event) {
            (
                TimelineEvent::Status { role, recovery_state, term, commit, .. },
                TimelineEvent::Status {
                    role: new_role,
                    recovery_state: new_recovery_state,
                    term: new_term,
                    commit: new_commit,
                    ..
                },
            ) => {
                (role, recovery_state, term) == (new_role, new_recovery_state, new_term)
                    && (commit == new_commit || at < last.at + 100 * MILLI)
            }
            _ => false,
        };
        if !self.statuses.get(&member).is_some_and(is_known) {
            let status = TimedEvent { at, event };
            self.statuses.insert(member, status.clone());
            self.events.push(status);
        }
    }

    /// Shows the members in all texts by their names.
    pub(crate) fn rename_members(&mut self, roster: &Roster) {
        self.states.iter_mut().for_each(|states| states.roster = roster.clone());
        for TimedEvent { event, .. } in &mut self.events {
            match event {
                TimelineEvent::Fault { text, .. }
                | TimelineEvent::Started { text, .. }
                | TimelineEvent::Died { text, .. }
                | TimelineEvent::Frame { text, .. }
                | TimelineEvent::FrameArrived { text, .. }
                | TimelineEvent::RequestArrived { text, .. }
                | TimelineEvent::AnswerSent { text, .. }
                | TimelineEvent::RequestSent { text, .. }
                | TimelineEvent::RequestEnded { text, .. }
                | TimelineEvent::Watch { text, .. } => *text = roster.rename(text),
                TimelineEvent::Status { .. } | TimelineEvent::Skipped { .. } | TimelineEvent::TrialFailed { .. } => {}
            }
        }
    }

    /// Returns when and how the request ended that was sent in the event at this position.
    pub(crate) fn end_of_request(&self, position: usize) -> Option<(Nanos, &str)> {
        let TimelineEvent::RequestSent { client, call, .. } = self.events[position].event else { return None };
        self.events[position..].iter().find_map(|later| match &later.event {
            TimelineEvent::RequestEnded { client: its_client, call: its_call, text }
                if (*its_client, *its_call) == (client, call) =>
            {
                Some((later.at, text.as_str()))
            }
            _ => None,
        })
    }

    /// The events until a time as text, a line for each. Messages are left out; of statuses, only new leaders are
    /// included.
    #[must_use]
    pub(crate) fn lines(&self, until: Nanos) -> Vec<String> {
        let mut lines = Vec::new();
        let mut leaders = Vec::new();
        for (n, TimedEvent { at, event }) in self.events.iter().enumerate().filter(|(_, event)| event.at <= until) {
            let (who, text) = match event {
                TimelineEvent::Fault { text, .. } => ("nemesis".into(), text.clone()),
                TimelineEvent::Started { member, text } => (Name(*member).to_string(), text.clone()),
                TimelineEvent::Died { member, text } => (Name(*member).to_string(), text.clone()),
                TimelineEvent::Status { member, role: "Leader", term, .. } if !leaders.contains(&(*member, *term)) => {
                    leaders.push((*member, *term));
                    (Name(*member).to_string(), format!("leads term {term}"))
                }
                TimelineEvent::RequestSent { client, member, text, .. } => {
                    let end =
                        self.end_of_request(n).map(|(end, text)| format!("{text} after {} ms", (end - at) / MILLI));
                    let end = end.unwrap_or_else(|| "(no answer yet)".into());
                    (format!("client {client}"), format!("to {}: {text}: {end}", Name(*member)))
                }
                TimelineEvent::Watch { client, text } => (format!("watcher {client}"), text.clone()),
                TimelineEvent::Skipped { text } => ("nemesis".into(), format!("skipped: {text}")),
                TimelineEvent::TrialFailed { name, steps } => ("trial".into(), describe_trial(name, steps)),
                TimelineEvent::Status { .. }
                | TimelineEvent::Frame { .. }
                | TimelineEvent::FrameArrived { .. }
                | TimelineEvent::RequestArrived { .. }
                | TimelineEvent::AnswerSent { .. }
                | TimelineEvent::RequestEnded { .. } => continue,
            };
            let mut line = String::new();
            write!(line, "{:>12}  {who:<10} {text}", seconds(*at)).expect("writing to a string");
            lines.push(line);
        }
        lines
    }
}
