//! Tests the view of a run with conflicting logs. `ci/console/report.test.js` covers crashes and stuck members.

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
set members=3
set duration=10s
set fault-classes=none
set late-start=off
set clients=8
set client-pause=20ms
set election=1s
set network-delay=1ms
set network-jitter=1ms
set drills=off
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
