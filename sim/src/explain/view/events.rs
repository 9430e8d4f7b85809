//! Lists everything that happened in a run in words, and marks the events that concern the violation.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{LogLine, View, abridge, as_micros, micros};
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::env::states::Condition;
use crate::env::timeline::{TimedEvent, Timeline, TimelineEvent, describe_trial};
use crate::explain::story::describe_fault;
use crate::oracles::Violation;
use crate::plan::swarm::Setup;

mod changes;

const TEXT_CHARS_MAX: usize = 240;
/// The limit for an application's log lines and for faults, which are rare and worth reading in full.
const LONG_TEXT_CHARS_MAX: usize = 2_000;
/// A number with more digits than this is a random ID, of which a message shows only the last few.
const DIGITS_MAX: usize = 12;
const ID_DIGITS_SHOWN: usize = 3;

/// One line in the list of events.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Event {
    #[serde(rename = "t", serialize_with = "as_micros")]
    pub(crate) at: Nanos,
    pub(crate) kind: Kind,
    pub(crate) who: String,
    pub(crate) text: String,
    /// The members that take part, as a bit mask.
    pub(crate) members: u64,
    #[serde(skip_serializing_if = "Mark::is_none")]
    pub(crate) mark: Mark,
    #[serde(skip_serializing_if = "Option::is_none")]
    arrow: Option<Arrow>,
    #[serde(skip)]
    order: Order,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Fault,
    /// A line of an application's log.
    Log,
    /// A start, a crash, or a new role or condition.
    Member,
    /// A vote, or progress in a member's log.
    Progress,
    Message,
    Request,
    Violation,
}

/// How much an event has to do with the violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mark {
    None,
    Involved,
    /// The event is needed to tell how the violation came about.
    Key,
}

impl Mark {
    fn is_none(&self) -> bool {
        *self == Self::None
    }

    fn only_if(self, condition: bool) -> Self {
        if condition { self } else { Self::None }
    }
}

/// The order of simultaneous events. States are recorded after a step, but a member changes before it sends anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Order {
    Input,
    Change,
    Output,
    Verdict,
}

/// The way of a message. `arrives` is in microseconds, and `None` if the message is lost.
#[derive(Clone, Copy, Debug, Serialize)]
struct Arrow {
    from: usize,
    to: usize,
    arrives: Option<u64>,
}

/// A fault, or another action of the simulator.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Fault {
    #[serde(rename = "t", serialize_with = "as_micros")]
    pub(crate) at: Nanos,
    #[serde(serialize_with = "as_micros")]
    pub(crate) until: Nanos,
    pub(crate) text: String,
    members: u64,
    is_trial: bool,
}

/// A client's request.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Request {
    #[serde(rename = "t", serialize_with = "as_micros")]
    pub(crate) at: Nanos,
    client: usize,
    member: usize,
    text: String,
    /// In microseconds.
    end: Option<u64>,
    outcome: String,
    pub(crate) is_marked: bool,
}

impl Event {
    fn new(at: Nanos, kind: Kind, who: String, text: &str) -> Self {
        let chars_max = if matches!(kind, Kind::Log | Kind::Fault) { LONG_TEXT_CHARS_MAX } else { TEXT_CHARS_MAX };
        let text = abridge(text, chars_max);
        Self { at, kind, who, text, members: 0, mark: Mark::None, arrow: None, order: Order::Input }
    }

    fn of_member(at: Nanos, kind: Kind, member: usize, text: &str) -> Self {
        Self { members: 1 << member, ..Self::new(at, kind, Name(member).to_string(), text) }
    }
}

impl View<'_> {
    /// Fills in the faults, the requests and the events.
    pub(super) fn collect_events(
        &mut self,
        setup: &Setup,
        timeline: &Timeline,
        log: &[LogLine],
        violation: Option<(&Violation, Nanos)>,
    ) {
        let mut pending = BTreeMap::new();
        for event in &timeline.events {
            let event = self.translate(event, setup.duration, &mut pending);
            self.events.extend(event);
        }
        self.events.extend(log.iter().map(|line| Event::new(line.at, Kind::Log, line.source.clone(), &line.text)));
        let changes = changes::events(self);
        self.events.extend(changes);
        self.add_conditions(self.focus.waited_since.or(self.violated_at));
        if let Some(since) = self.focus.waited_since {
            let event =
                Event::new(since, Kind::Fault, "simulator".into(), "The time that the failed check measures begins");
            self.events.push(Event { mark: Mark::Key, ..event });
        }
        for event in &mut self.events {
            if self.focus.is_final_step(event.at, event.members) {
                event.mark = event.mark.max(Mark::Involved);
            }
            event.mark = event.mark.only_if(self.focus.precedes_violation(event.at));
        }
        if let Some((violation, at)) = violation {
            let event = Event::new(at, Kind::Violation, "violation".into(), violation.description());
            self.events.push(Event { mark: Mark::Key, order: Order::Verdict, ..event });
        }
        self.events.sort_by_key(|event| (event.at, event.order));
    }

    /// Returns the event for the list, and records its fault or request. `pending` has the position of each open request.
    fn translate(
        &mut self,
        TimedEvent { at, event }: &TimedEvent,
        healed: Nanos,
        pending: &mut BTreeMap<(usize, u64), usize>,
    ) -> Option<Event> {
        let at = *at;
        let mark = |mark: Mark, call: (usize, u64)| mark.only_if(self.focus.calls.contains(&call));
        let of_client = |client: usize, member: usize, text: &str| Event {
            members: 1 << member,
            ..Event::new(at, Kind::Request, format!("client {client}"), text)
        };
        Some(match event {
            TimelineEvent::Fault { text, members, until } => {
                // Healing ends the faults of the schedule.
                let until = if at < healed { healed.min(*until) } else { *until };
                let text = describe_fault(text, until.saturating_sub(at));
                self.add_fault(Fault { at, until, text, members: *members, is_trial: false })
            }
            TimelineEvent::TrialFailed { name, steps } => {
                let text = format!("The simulator runs a trial on disks of its own: {}", describe_trial(name, steps));
                self.add_fault(Fault { at, until: at, text, members: 0, is_trial: true })
            }
            TimelineEvent::Started { member, text } | TimelineEvent::Died { member, text } => {
                Event::of_member(at, Kind::Member, *member, text)
            }
            TimelineEvent::Frame { from, to, arrives, text } => {
                let fate = if arrives.is_some() { "" } else { " (lost)" };
                let text = format!("sends to {}{fate}: {}", Name(*to), shorten_ids(text));
                let arrow = Some(Arrow { from: *from, to: *to, arrives: arrives.map(micros) });
                let event = Event::of_member(at, Kind::Message, *from, &text);
                // The step that breaks a rule often shows in what it sends.
                let mark = Mark::Key.only_if(self.focus.has_member(*from) && self.focus.is_final_step(at, 1 << from));
                Event { arrow, mark, order: Order::Output, ..event }
            }
            TimelineEvent::FrameArrived { from, to, text } => Event::of_member(
                at,
                Kind::Message,
                *to,
                &format!("receives from {}: {}", Name(*from), shorten_ids(text)),
            ),
            TimelineEvent::RequestSent { client, call, member, text } => {
                let mark = mark(Mark::Key, (*client, *call));
                pending.insert((*client, *call), self.requests.len());
                self.requests.push(Request {
                    at,
                    client: *client,
                    member: *member,
                    text: abridge(text, TEXT_CHARS_MAX),
                    end: None,
                    outcome: String::new(),
                    is_marked: mark != Mark::None,
                });
                Event { mark, ..of_client(*client, *member, &format!("asks {}: {text}", Name(*member))) }
            }
            TimelineEvent::RequestArrived { call, member, text, .. } => {
                let text = format!("receives from client {}: {text}", call.client);
                let mark = mark(Mark::Involved, (call.client, call.call));
                Event { mark, ..Event::of_member(at, Kind::Request, *member, &text) }
            }
            TimelineEvent::AnswerSent { call, member, text } => {
                let event =
                    Event::of_member(at, Kind::Request, *member, &format!("answers client {}: {text}", call.client));
                Event { mark: mark(Mark::Key, (call.client, call.call)), order: Order::Output, ..event }
            }
            TimelineEvent::RequestEnded { client, call, text } => {
                let mark = mark(Mark::Involved, (*client, *call));
                let request = &mut self.requests[pending.remove(&(*client, *call))?];
                request.end = Some(micros(at));
                request.outcome = abridge(text, TEXT_CHARS_MAX);
                Event { mark, ..of_client(*client, request.member, &format!("{text}: {}", request.text)) }
            }
            TimelineEvent::Watch { client, text } => Event::new(at, Kind::Request, format!("watcher {client}"), text),
            _ => return None,
        })
    }

    fn add_fault(&mut self, fault: Fault) -> Event {
        let event =
            Event { members: fault.members, ..Event::new(fault.at, Kind::Fault, "simulator".into(), &fault.text) };
        let is_in_wait = self.focus.waited_since.is_some_and(|since| fault.at >= since);
        self.faults.push(fault);
        Event { mark: Mark::Key.only_if(is_in_wait), ..event }
    }

    /// Adds an event for each new condition of a member. A crash has its own event. A lack of progress makes key events
    /// of the bad conditions that last until the time `since` or longer.
    fn add_conditions(&mut self, since: Option<Nanos>) {
        for (member, spans) in self.spans.iter().enumerate() {
            for same in spans.chunk_by(|one, other| one.has_condition_of(other)) {
                let (first, until) = (&same[0], same[same.len() - 1].until);
                let lasts = since.is_some_and(|since| until >= since) && first.condition != Condition::Healthy;
                let matters = self.focus.is_about_progress || self.focus.is_trial;
                let is_key = lasts && matters && first.condition != Condition::Absent;
                if first.condition <= Condition::Down && !is_key {
                    continue;
                }
                let reason = first.reason.as_ref().map_or(String::new(), |reason| format!(": it {reason}"));
                let text = format!("is {}{reason}", first.condition.name());
                let event = Event::of_member(first.from, Kind::Member, member, &text);
                self.events.push(Event { mark: Mark::Key.only_if(is_key), order: Order::Change, ..event });
            }
        }
    }
}

fn shorten_ids(text: &str) -> String {
    let characters = Vec::from_iter(text.chars());
    let mut shortened = String::new();
    for run in characters.chunk_by(|one, other| one.is_ascii_digit() && other.is_ascii_digit()) {
        if run.len() > DIGITS_MAX {
            shortened.push('…');
            shortened.extend(&run[run.len() - ID_DIGITS_SHOWN..]);
        } else {
            shortened.extend(run);
        }
    }
    shortened
}
