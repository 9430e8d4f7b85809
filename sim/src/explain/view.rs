//! The view of a recorded run that the HTML page and `--at` share. Both only lay out what this module computes.
//!
//! A [`View`] has what concerns the whole run: its [events], each member's [health] over time, the losses of the
//! [crashes], and the [focus] of the violation. A [`moment::Replay`] derives the members and their logs at any time.

use crate::devices::time::{MICRO, Nanos};
use crate::env::states::States;
use crate::env::timeline::Timeline;
use crate::modes::report::Report;
use crate::plan::swarm::Setup;

mod crashes;
mod entries;
pub(crate) mod events;
mod focus;
mod health;
pub(crate) mod moment;
#[cfg(test)]
mod tests;
mod text;

use crashes::Crash;
use events::{Event, Fault, Mark, Request};
use focus::Focus;
pub(crate) use health::Span;

/// The most key events that a view lists. If there are more, the middle ones are left out.
const KEY_EVENTS_MAX: usize = 12;

/// A line of the log of an application that ran in the simulation.
#[cfg_attr(not(all(madsim, feature = "grpc")), allow(dead_code, reason = "only `Chaos` records a log"))]
pub(crate) struct LogLine {
    pub(crate) at: Nanos,
    pub(crate) source: String,
    pub(crate) text: String,
}

/// A recorded run, prepared for people.
pub(crate) struct View<'a> {
    states: &'a States,
    focus: Focus,
    /// Ascending by time.
    crashes: Vec<Crash>,
    pub(crate) end: Nanos,
    /// For each machine, its spans without gaps from time 0 to `end`.
    pub(crate) spans: Vec<Vec<Span>>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) requests: Vec<Request>,
    /// Ascending by time.
    pub(crate) events: Vec<Event>,
}

impl<'a> View<'a> {
    /// Returns `None` if the timeline has no states. `log` is the log of an application.
    pub(crate) fn new(setup: &Setup, report: &Report, timeline: &'a Timeline, log: &[LogLine]) -> Option<Self> {
        let states = timeline.states.as_deref()?;
        let violation = report.violation.as_ref();
        let times = timeline.events.iter().map(|it| it.at).chain(log.iter().map(|line| line.at));
        let end = times.chain(violation.map(|(_, at)| *at)).fold(report.totals.simulated_nanos.max(MICRO), Nanos::max);
        let mut view = Self {
            states,
            focus: violation.map(|(it, at)| Focus::new(it, *at, timeline, states)).unwrap_or_default(),
            crashes: crashes::find(states),
            end,
            spans: health::spans(states, setup.machines(), end),
            faults: Vec::new(),
            requests: Vec::new(),
            events: Vec::new(),
        };
        view.collect_events(setup, timeline, log, violation);
        Some(view)
    }

    /// Returns the events that lead to the violation, which is the last one. A run without a violation has none.
    pub(crate) fn key_events(&self) -> Vec<&Event> {
        let mut key = Vec::from_iter(self.events.iter().filter(|event| event.mark == Mark::Key));
        if key.len() > KEY_EVENTS_MAX {
            key.drain(KEY_EVENTS_MAX / 2..key.len() - KEY_EVENTS_MAX / 2);
        }
        key
    }
}

/// Returns a time in microseconds. A view does not tell apart the moments within one microsecond.
pub(crate) fn micros(at: Nanos) -> u64 {
    at / MICRO
}

fn as_micros<S: serde::Serializer>(at: &Nanos, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(micros(*at))
}

/// Returns at most `chars_max` characters of the first line of `text`, without control characters.
fn abridge(text: &str, chars_max: usize) -> String {
    let line = text.lines().next().unwrap_or_default();
    let printable = line.chars().map(|it| if it.is_control() { char::REPLACEMENT_CHARACTER } else { it });
    if line.chars().count() <= chars_max {
        printable.collect()
    } else {
        printable.take(chars_max - 1).chain(['…']).collect()
    }
}

/// Returns a role as it stands in a sentence.
fn role_in_words(role: &str) -> String {
    if role == "PreCandidate" { "pre-candidate".into() } else { role.to_lowercase() }
}
