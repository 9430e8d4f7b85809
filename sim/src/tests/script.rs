//! The clients' operations in a run can be recorded as a script, printed, parsed and replayed.

use crate::Scheduler::Madsim;
use crate::Scheduler::Queue;
use crate::devices::time::SECOND;
use crate::env::timeline::TimelineEvent::RequestSent;
use crate::modes::report::Recording;
use crate::plan::script::ActionKind;
use crate::plan::swarm::{Choices, Setup};

#[test]
#[ignore = "slow: simulates several runs"]
fn a_recorded_script_can_be_printed_parsed_and_repeated() {
    for seed in [1, 4] {
        let mut setup = Setup::draw(seed, Some(15 * SECOND));
        // The actions of contenders and controllers are not recorded.
        setup.control_plane.iter_mut().for_each(|plane| plane.controllers = 0);
        setup.contest.iter_mut().for_each(|contest| contest.contenders = 0);
        let first = Queue
            .run_recorded(setup.clone(), Recording { client_actions: true, timeline: true, ..Recording::default() });
        assert_eq!(first.hash, Queue.run(setup.clone(), false).hash, "seed {seed}: recording changes nothing");
        let client_actions = first.client_actions.expect("asked for");
        let asked =
            client_actions.iter().filter(|action| matches!(action.kind, ActionKind::Request { .. })).count() as u64;
        let events = first.timeline.expect("asked for").events;
        for client in 0..setup.clients {
            let sent = events.iter().filter(|it| matches!(it.event, RequestSent { client: by, .. } if by == client));
            let recorded =
                client_actions.iter().filter(|it| it.client == client && matches!(it.kind, ActionKind::Request { .. }));
            assert_eq!(recorded.count(), sent.count());
        }
        assert!(asked.max(first.totals.answered) <= first.totals.operations);
        let texts: Vec<String> = client_actions.iter().map(|action| action.describe()).collect();
        let grants: Vec<&String> = texts.iter().filter(|story| story.starts_with("lease grant")).collect();
        assert!(grants.len() > 3 && grants.iter().all(|grant| grant.contains(" as ")), "{grants:?}");
        let scripted = Setup { script: Some(client_actions.into()), ..setup.clone() };
        let (read, _) = Setup::from_text(None, seed, Choices::default(), &scripted.to_text(None))
            .expect("a printed schedule is valid");
        assert_eq!(read, scripted);
        let again = Queue.run(scripted, false);
        assert_eq!(again.violation, None, "seed {seed}");
        // A request is sent at its time or when the last one has ended; some wait longer than in the first run.
        assert!(again.totals.operations * 3 > asked, "{} of {asked}", again.totals.operations);
        assert!(again.totals.answered * 3 > first.totals.answered, "{}\n{}", first.totals, again.totals);
        assert!(again.totals.watch_events > 0);
    }
}

#[test]
#[ignore = "slow: simulates several runs"]
fn recording_a_timeline_changes_nothing() {
    let setup = Setup::draw(2, Some(10 * SECOND));
    let (with, without) = (Madsim.run_recorded(setup.clone(), Recording::FOR_VIEW), Madsim.run(setup, false));
    assert_eq!((with.hash, with.events), (without.hash, without.events));
    let lines = with.timeline.expect("requested").lines(u64::MAX);
    for word in ["leads term", "starts with", "nemesis", "answered after", "watches"] {
        assert!(lines.iter().any(|line| line.contains(word)), "{word}");
    }
}
