//! Renders a run as a self-contained HTML page that works offline.
//!
//! `page/page.html` is the template, with a placeholder for the run's data. The page shows all data as text, so keys
//! and values that clients wrote are never interpreted as markup.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::devices::name::Name;
use crate::devices::time::{MICRO, Nanos};
use crate::env::timeline::{TimedEvent, Timeline, TimelineEvent, describe_trial};
use crate::explain::story::{explain_fault, promise};
use crate::modes::report::Report;
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

/// The template.
const TEMPLATE: &str = include_str!("page/page.html");
/// The console's style sheets and logo, each with the text in the template that it replaces. The files are links, because
/// a package cannot include files from outside its directory.
const CONSOLE: [(&str, &str); 3] = [
    ("/*THEME*/", include_str!("page/theme.css")),
    ("/*CONTROLS*/", include_str!("page/controls.css")),
    ("<!--LOGO-->", include_str!("page/logo.svg")),
];
/// The text in the template that the run's data replaces.
const PLACEHOLDER: &str = "/*DATA*/";
/// The maximum number of messages on the page. The latest messages are kept.
const FRAMES_MAX: usize = 40_000;

/// Renders the page for a run.
#[must_use]
pub(crate) fn page(scheduler: Scheduler, setup: &Setup, report: &Report, timeline: &Timeline) -> String {
    page_with_log(scheduler, setup, report, timeline, &[])
}

/// A line of the log of an application that ran in the simulation.
#[cfg_attr(not(all(madsim, feature = "grpc")), allow(dead_code, reason = "only `Chaos` records a log"))]
pub(crate) struct LogLine {
    pub(crate) at: Nanos,
    pub(crate) source: String,
    pub(crate) text: String,
}

/// Renders the page for a run, with an application's log next to the faults.
pub(crate) fn page_with_log(
    scheduler: Scheduler,
    setup: &Setup,
    report: &Report,
    timeline: &Timeline,
    log: &[LogLine],
) -> String {
    let mut data = data(scheduler, setup, report, timeline);
    data["log"] = log.iter().map(|line| json!({"t": micros(line.at), "who": line.source, "text": line.text})).collect();
    data["end"] = json!(data["end"].as_u64().max(log.last().map(|line| micros(line.at))));
    let page = CONSOLE.iter().fold(TEMPLATE.to_owned(), |page, (place, text)| page.replacen(place, text, 1));
    // In a script element, only `<` could end the element or begin a comment.
    page.replacen(PLACEHOLDER, &data.to_string().replace('<', "\\u003c"), 1)
}

/// A request and, once it has ended, when and how.
struct Request {
    at: Nanos,
    client: usize,
    member: usize,
    text: String,
    end: Option<(Nanos, String)>,
}

fn micros(at: Nanos) -> u64 {
    at / MICRO
}

fn title(scheduler: Scheduler, setup: &Setup) -> String {
    let count = |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
    let mode = if setup.skips_fsync() { " without fsync" } else { "" };
    let (members, clients) = (count(setup.members, "member"), count(setup.clients, "client"));
    format!("Seed {}: {members}{mode}, {clients}, scheduler {scheduler}", setup.seed)
}

fn data(scheduler: Scheduler, setup: &Setup, report: &Report, timeline: &Timeline) -> Value {
    let (mut faults, mut members, mut watches, mut frames) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let mut requests: Vec<Request> = Vec::new();
    let mut pending: BTreeMap<(usize, u64), usize> = BTreeMap::new();
    let mut last_status: BTreeMap<usize, (&str, &str, u64)> = BTreeMap::new();
    let mut end = report.violation.as_ref().map_or(0, |(_, at)| *at).max(report.totals.simulated_nanos);
    for TimedEvent { at, event } in &timeline.events {
        let t = micros(*at);
        end = end.max(*at);
        match event {
            TimelineEvent::Fault { text, members, until } => {
                let fault = explain_fault(text);
                // Healing ends the faults of the schedule.
                let until = micros(if *at < setup.duration { setup.duration.min(*until) } else { *until });
                faults.push(json!({"t": t, "source": text, "plain": fault, "members": members, "until": until}));
            }
            TimelineEvent::Started { member, text } => {
                members.push(json!({"t": t, "k": "started", "m": member, "text": text}));
            }
            TimelineEvent::Died { member, text } => {
                members.push(json!({"t": t, "k": "died", "m": member, "text": text}));
            }
            TimelineEvent::Status { member, role, recovery_state, term, commit } => {
                let status = (*role, *recovery_state, *term);
                let is_new = last_status.insert(*member, status) != Some(status);
                members.push(json!({
                    "t": t, "k": "status", "m": member, "role": role, "recovery_state": recovery_state, "term": term,
                    "commit": commit, "isNew": is_new,
                }));
            }
            TimelineEvent::Frame { from, to, arrives, text } => frames.push((*at, *from, *to, *arrives, text)),
            TimelineEvent::RequestSent { client, call, member, text } => {
                pending.insert((*client, *call), requests.len());
                requests.push(Request { at: *at, client: *client, member: *member, text: text.clone(), end: None });
            }
            TimelineEvent::RequestEnded { client, call, text } => {
                if let Some(number) = pending.remove(&(*client, *call)) {
                    requests[number].end = Some((*at, text.clone()));
                }
            }
            TimelineEvent::Skipped { .. } => {}
            TimelineEvent::TrialFailed { name, steps } => {
                let text = format!("runs a trial on disks of its own: {}", describe_trial(name, steps));
                faults.push(json!({"t": t, "source": text, "plain": null, "members": 0, "until": t, "isTrial": true}));
            }
            TimelineEvent::Watch { client, text } => watches.push(json!({"t": t, "client": client, "text": text})),
        }
    }
    let kept = &frames[frames.len().saturating_sub(FRAMES_MAX)..];
    let frames_from = if kept.len() < frames.len() { kept.first().map_or(0, |(at, ..)| *at) } else { 0 };
    let frame = |(at, from, to, arrives, text): &(Nanos, usize, usize, Option<Nanos>, &String)| json!({"t": micros(*at), "f": from, "o": to, "a": arrives.map(micros), "text": text});
    let request = |request: &Request| {
        let (end, outcome) = request.end.as_ref().map_or((None, ""), |(at, text)| (Some(micros(*at)), text));
        let Request { at, client, member, text, .. } = request;
        json!({
            "t": micros(*at), "client": client, "member": member, "text": text, "end": end, "outcome": outcome,
        })
    };
    let violation = report.violation.as_ref().map(|(it, at)| {
        json!({
            "t": micros(*at), "oracle": it.oracle, "text": it.description(), "promise": promise(it),
            "class": it.class().to_string(), "meaning": it.class().meaning(),
        })
    });
    json!({
        "title": title(scheduler, setup),
        "settings": setup.to_text(Some(scheduler)),
        "totals": BTreeMap::from_iter(report.totals.labelled()),
        "lanes": (0..setup.machines()).map(|member| Name(member).to_string()).collect::<Vec<_>>(),
        "end": micros(end).max(1),
        "violation": violation,
        "faults": faults,
        "members": members,
        "watches": watches,
        "requests": requests.iter().map(request).collect::<Vec<_>>(),
        "frames": kept.iter().map(frame).collect::<Vec<_>>(),
        "framesFrom": micros(frames_from),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::SECOND;
    use crate::modes::report::Recording;

    #[test]
    #[ignore = "slow: simulates a long run"]
    fn a_page_needs_no_network_and_its_data_cannot_become_markup() {
        let setup = Setup::draw(2, Some(10 * SECOND));
        let keep = Recording { timeline: true, frames: true, ..Recording::default() };
        let report = Scheduler::Queue.run_recorded(setup.clone(), keep);
        let mut timeline = report.timeline.clone().expect("asked for");
        let text = "put </script><!--<script> \u{2028}\"'".to_owned();
        timeline
            .events
            .push(TimedEvent { at: 1, event: TimelineEvent::RequestSent { client: 0, call: 0, member: 0, text } });
        let page = page(Scheduler::Queue, &setup, &report, &timeline);
        assert_eq!(page.matches("</script>").count(), 2, "the data's element and the page's own");
        assert!(!page.contains("<!--"));
        assert!(
            ["http", "src=", "href=", "import", "fetch"].iter().all(|it| !TEMPLATE.contains(it)),
            "it needs no network"
        );
        let from = page.find("id=\"data\">").expect("its element") + 10;
        let to = from + page[from..].find("</script>").expect("its end");
        let data: Value = serde_json::from_str(&page[from..to]).expect("JSON");
        assert_eq!(data["lanes"].as_array().map(Vec::len), Some(setup.machines()));
        for list in ["faults", "members", "watches", "requests", "frames"] {
            assert!(data[list].as_array().is_some_and(|list| !list.is_empty()), "{list}");
        }
        assert!(data["requests"].to_string().contains("<!--<script>"));
    }
}
