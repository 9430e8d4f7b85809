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
    /// The name of the failed trial that the view shows instead of the main run.
    pub(crate) trial: Option<&'static str>,
    /// The time of the violation, which a trial measures on its own clock.
    pub(crate) violated_at: Option<Nanos>,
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
        let mut violation = report.violation.as_ref().map(|(violation, at)| (violation, *at));
        let description = violation.map(|(violation, _)| violation.description());
        let trial = timeline.trials.iter().find(|trial| Some(trial.description.as_str()) == description);
        let (timeline, duration) = match trial {
            Some(trial) => {
                violation = violation.map(|(violation, _)| (violation, trial.failed_at));
                (&trial.timeline, trial.failed_at)
            }
            None => (timeline, report.totals.simulated_nanos),
        };
        let states = timeline.states.as_deref()?;
        let violated_at = violation.map(|(_, at)| at);
        let times = timeline.events.iter().map(|it| it.at).chain(log.iter().map(|line| line.at));
        let end = times.chain(violated_at).fold(duration.max(MICRO), Nanos::max);
        let mut focus = violation.map(|(it, at)| Focus::new(it, at, timeline, states)).unwrap_or_default();
        focus.is_trial = trial.is_some();
        let mut view = Self {
            states,
            focus,
            trial: trial.map(|trial| trial.name),
            violated_at,
            crashes: crashes::find(states),
            end,
            spans: health::spans(states, setup.machines().max(states.machines()), end),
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

/// `ci/console/report.test.js` covers crashes and stuck members.
#[cfg(test)]
mod tests {
    use quorate_core::LogIndex;

    use super::View;
    use super::events::{Kind, Mark};
    use super::moment::{Moment, Replay};
    use crate::devices::time::{MILLI, Nanos, SECOND};
    use crate::modes::report::{Recording, Report};
    use crate::oracles::Oracle;
    use crate::oracles::evidence::Clue;
    use crate::plan::scheduler::Scheduler;
    use crate::plan::swarm::{Choices, Setup};

    /// A quick cluster with busy clients, whatever the seed draws.
    const CLUSTER: &str = "\
        set members=3\n\
        set duration=10s\n\
        set fault-classes=none\n\
        set late-start=off\n\
        set clients=8\n\
        set client-pause=20ms\n\
        set election=1s\n\
        set network-delay=1ms\n\
        set network-jitter=1ms\n\
        set catchup-entries=100000\n\
        set drills=off\n\
    ";

    fn run(scenario: &str) -> Report {
        let text = format!("{CLUSTER}{scenario}");
        let (setup, scheduler) =
            Setup::from_text(Some(Scheduler::Queue), 1, Choices::default(), &text).expect("it is valid");
        scheduler.run_recorded(setup, Recording::FOR_VIEW)
    }

    fn view(report: &Report) -> View<'_> {
        let (setup, timeline) = report.setup.as_ref().zip(report.timeline.as_ref()).expect("asked for");
        View::new(setup, report, timeline, &[]).expect("it has states")
    }

    fn moment(view: &View<'_>, at: Nanos) -> Moment {
        Replay::new(view).moment(at)
    }

    #[test]
    #[ignore = "slow: simulates a long run"]
    fn the_log_of_a_deposed_leader_differs_and_evidence_selects_the_key_events() {
        let mut report = run("2s partition member=leader span=4s");
        let (index, at) = {
            let view = view(&report);
            assert!(view.key_events().is_empty());
            let moment = moment(&view, 5_900 * MILLI);
            let row = moment.rows.iter().find(|row| row.differs).expect("the old leader has entries of its own");
            assert_eq!(row.cells.iter().flatten().filter(|cell| cell.differs).count(), 1);
            (row.index, 9 * SECOND)
        };

        let violation = Oracle::Committed.violation("made up").involving([Clue::Entry(LogIndex(index))]);
        report.violation = Some((violation, at));
        let view = view(&report);
        let key = Vec::from_iter(view.events.iter().filter(|event| event.mark == Mark::Key));
        let count = |words: &str| key.iter().filter(|event| event.text.contains(words)).count();
        assert_eq!([count("appends"), count("discards"), count("commits")], [2, 1, 1], "{key:#?}");
        assert_eq!(key.last().map(|event| event.kind), Some(Kind::Violation));
        assert!(view.events.iter().all(|event| event.at <= at || event.mark == Mark::None));
        assert!(moment(&view, key[0].at).rows.iter().any(|row| row.index == index && row.is_marked));
    }
}
