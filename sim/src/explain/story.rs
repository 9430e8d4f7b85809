//! Tells a failed run in a few lines of plain text.

use crate::devices::name::Name;
use crate::devices::time::{Nanos, format_seconds};
use crate::env::timeline::{TimedEvent, Timeline, TimelineEvent};
use crate::modes::kinds;
use crate::oracles::{Oracle, Violation};
use crate::plan::schedule::ScheduledFault;

/// The last lines of a story are always kept, because they lead to the violation.
const LAST_LINES: usize = 2;

/// How much a line contributes to a story that is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    /// A request of the final checks.
    Check,
    Election,
    /// A client's action while the faults lasted. Shrinking keeps only those that matter.
    Action,
    Fault,
}

/// Returns the promise that `violation` breaks. For a trial, that is the trial's own description.
#[must_use]
pub(crate) fn promise(violation: &Violation) -> &'static str {
    let name = violation.description().strip_prefix("trial ").and_then(|rest| Some(rest.split_once(": ")?.0));
    let trial = kinds::all().find(|trial| Some(trial.name) == name);
    trial.map(|trial| trial.about).or(violation.kind().map(Oracle::promise)).unwrap_or_default()
}

/// Returns at most `lines_max` lines about the faults, elections and requests up to the time `until`. The faults have ended
/// at `healed`. If there are more events, the last line says how many it omits. If a trial has failed after the main run,
/// the lines are the steps of that trial.
#[must_use]
pub(crate) fn story(timeline: &Timeline, healed: Nanos, until: Nanos, lines_max: usize) -> Vec<String> {
    let all = lines(timeline, healed, until);
    if all.len() <= lines_max {
        return all.into_iter().map(|(_, line)| line).collect();
    }
    let mut kept = Vec::from_iter(0..all.len());
    kept.sort_by_key(|at| std::cmp::Reverse((at + LAST_LINES >= all.len(), all[*at].0, *at)));
    kept.truncate(lines_max.saturating_sub(1));
    kept.sort_unstable();
    let omitted = format!("(The report has {} more events.)", all.len() - kept.len());
    kept.into_iter().map(|at| all[at].1.clone()).chain([omitted]).collect()
}

fn lines(timeline: &Timeline, healed: Nanos, until: Nanos) -> Vec<(Weight, String)> {
    let last = timeline.events.iter().rfind(|it| it.at <= until);
    if let Some(TimedEvent { event: TimelineEvent::TrialFailed { name, steps }, .. }) = last {
        let title = (Weight::Fault, format!("The trial {name} follows the main run, on disks of its own."));
        return [title].into_iter().chain(steps.iter().map(|step| (Weight::Action, format!("  {step}")))).collect();
    }
    let (mut lines, mut leader) = (Vec::new(), None);
    for (position, TimedEvent { at, event }) in timeline.events.iter().enumerate().filter(|(_, it)| it.at <= until) {
        let of_client = if *at < healed { Weight::Action } else { Weight::Check };
        let (weight, text) = match event {
            TimelineEvent::Fault { text, until, .. } => {
                (Weight::Fault, describe_fault(text, until.saturating_sub(*at)))
            }
            TimelineEvent::Status { member, role: "Leader", term, .. } if leader != Some((*member, *term)) => {
                leader = Some((*member, *term));
                (Weight::Election, format!("{member} leads term {term}", member = Name(*member)))
            }
            TimelineEvent::RequestSent { client, member, text, .. } => {
                let end = timeline.end_of_request(position).filter(|(at, _)| *at <= until);
                let outcome = end.map_or("no answer yet", |(_, outcome)| outcome);
                (of_client, format!("Client {client} to {member}: {text}: {outcome}", member = Name(*member)))
            }
            TimelineEvent::Watch { client, text } => (of_client, format!("Watcher {client} {text}")),
            _ => continue,
        };
        lines.push((weight, format!("{:>9}  {}", format_seconds(*at), text.lines().next().unwrap_or_default())));
    }
    lines
}

/// Describes a fault of the timeline, which lasts for `span`.
pub(super) fn describe_fault(text: &str, span: Nanos) -> String {
    match (explain_fault(text), span) {
        (Some(plain), 0) => plain,
        (Some(plain), _) => format!("{plain} for {}", format_seconds(span)),
        (None, _) => format!("The simulator {text}"),
    }
}

/// Describes the fault that a timeline names by its line in a schedule file. Returns `None` for any other text.
fn explain_fault(text: &str) -> Option<String> {
    format!("0us {text}").parse::<ScheduledFault>().ok().map(|it| it.fault.explain())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::{MILLI, SECOND};

    #[test]
    fn a_long_story_keeps_its_faults_and_its_end() {
        let put = |call| TimelineEvent::RequestSent { client: 0, call, member: 1, text: format!("put k {call}") };
        let blackout = TimelineEvent::Fault { text: "blackout down=5ms".into(), members: 0, until: 1_005 * MILLI };
        let answer = TimelineEvent::RequestEnded { client: 0, call: 0, text: "answered".into() };
        let events = [put(0), blackout, answer].into_iter().chain((1..9).map(put));
        let mut timeline = Timeline::default();
        timeline.events = Vec::from_iter((0..).zip(events).map(|(n, event)| TimedEvent { at: n * SECOND, event }));
        assert_eq!(
            story(&timeline, 2 * SECOND, 9 * SECOND, 5),
            [
                "  0.000 s  Client 0 to m2: put k 0: answered",
                "  1.000 s  All members lose power for 0.005 s",
                "  8.000 s  Client 0 to m2: put k 6: no answer yet",
                "  9.000 s  Client 0 to m2: put k 7: no answer yet",
                "(The report has 5 more events.)",
            ]
        );
    }

    #[test]
    fn a_failed_trial_has_its_own_promise_and_story() {
        let violation = Oracle::Standalone.violation("trial survivor: m1 does not start");
        assert!(promise(&violation).starts_with("A cluster that has lost its quorum is rebuilt from a survivor"));
        let blackout = TimelineEvent::Fault { text: "blackout down=5ms".into(), members: 0, until: 5 * MILLI };
        let trial = TimelineEvent::TrialFailed { name: "survivor", steps: vec!["m2 stops".into()] };
        let mut timeline = Timeline::default();
        timeline.events = vec![TimedEvent { at: 0, event: blackout }, TimedEvent { at: SECOND, event: trial }];
        let lines = story(&timeline, SECOND, SECOND, 5);
        assert_eq!(lines, ["The trial survivor follows the main run, on disks of its own.", "  m2 stops"]);
    }
}
