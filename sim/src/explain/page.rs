//! Renders the [view](super::view) of a run as a self-contained HTML page that works offline.
//!
//! `page/page.html` is the template, with placeholders for the styles, the scripts and the run's data. The page shows all
//! data as text, so keys and values that clients wrote are never interpreted as markup. `ci/console/report.test.js` tests
//! the page in a browser.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::explain::story::promise;
use crate::explain::view::events::{Event, Kind, Mark};
use crate::explain::view::moment::{Replay, Row};
use crate::explain::view::{Span, View, micros};
use crate::modes::report::Report;
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

mod excerpt;

use excerpt::Quota;

/// The template.
const TEMPLATE: &str = include_str!("page/page.html");
/// The parts of the page, each with the text in the template that it replaces. The first three are links to the console's
/// files, because a package cannot include files from outside its directory.
const PARTS: [(&str, &str); 8] = [
    ("/*THEME*/", include_str!("page/theme.css")),
    ("/*CONTROLS*/", include_str!("page/controls.css")),
    ("<!--LOGO-->", include_str!("page/logo.svg")),
    ("/*REPORT*/", include_str!("page/report.css")),
    ("/*SHARED*/", include_str!("page/shared.js")),
    ("/*CHART*/", include_str!("page/chart.js")),
    ("/*MOMENT*/", include_str!("page/moment.js")),
    ("/*MAIN*/", include_str!("page/main.js")),
];
/// The text in the template that the run's data replaces.
const PLACEHOLDER: &str = "/*DATA*/";

/// The events on the page. Each of them is a step of the cursor, and needs a moment.
const EVENTS: Quota = Quota { near: 12_000, notable: 1_000, spread: 500 };
/// The bars of each kind on the timeline: requests, faults, and the spans of a member.
const BARS: Quota = Quota { near: 5_000, notable: 100, spread: 5_000 };

/// Renders the page for a run. It opens at the time `at`, or else at the first key event of the violation.
#[must_use]
pub(crate) fn page(scheduler: Scheduler, setup: &Setup, report: &Report, view: &View<'_>, at: Option<Nanos>) -> String {
    let mut data = excerpt_of(view, at);
    data["title"] = match view.trial {
        Some(name) => format!("Seed {}: the trial {name}, on a cluster of its own", setup.seed).into(),
        None => title(scheduler, setup).into(),
    };
    data["settings"] = setup.to_text(Some(scheduler)).into();
    data["requestCount"] = view.requests.len().into();
    data["violation"] = json!(report.violation.as_ref().zip(view.violated_at).map(|((it, _), at)| {
        json!({
            "t": micros(at), "oracle": it.oracle, "text": it.description(), "promise": promise(it),
            "class": it.class().to_string(), "meaning": it.class().meaning(),
        })
    }));
    let page = PARTS.iter().fold(TEMPLATE.to_owned(), |page, (place, text)| page.replacen(place, text, 1));
    // In a script element, only `<` could end the element or begin a comment.
    page.replacen(PLACEHOLDER, &data.to_string().replace('<', "\\u003c"), 1)
}

fn title(scheduler: Scheduler, setup: &Setup) -> String {
    let count = |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
    let mode = if setup.skips_fsync() { " without fsync" } else { "" };
    let (members, clients) = (count(setup.members, "member"), count(setup.clients, "client"));
    format!("Seed {}: {members}{mode}, {clients}, scheduler {scheduler}", setup.seed)
}

/// An event on the page.
#[derive(Serialize)]
struct Step<'a> {
    #[serde(flatten)]
    event: &'a Event,
    /// A position in the list of moments.
    moment: usize,
    /// The number of events just before this one that the page leaves out.
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted: Option<usize>,
}

/// Returns as much of `view` as a page can hold. It is complete around `at` and the key events.
fn excerpt_of(view: &View<'_>, at: Option<Nanos>) -> Value {
    let key_events = view.key_events();
    let mut anchors = Vec::from_iter(at.into_iter().chain(key_events.iter().map(|event| event.at)));
    let opening = anchors.first().copied().unwrap_or(0);
    anchors.push(opening);

    // Successive moments share most of their parts, so the page has each distinct part once.
    let mut cards = Table::new();
    let mut cells = Table::new();
    let mut rows = Table::new();
    let mut moments = Table::new();
    let mut replay = Replay::new(view);
    let is_notable =
        |event: &Event| event.mark != Mark::None || matches!(event.kind, Kind::Fault | Kind::Log | Kind::Member);
    let mut steps = Vec::new();
    let mut next = 0;
    for position in EVENTS.choose(&view.events, &anchors, |event| (event.at, is_notable(event))) {
        let event = &view.events[position];
        let moment = replay.moment(event.at);
        let card_ids = Vec::from_iter(moment.cards.into_iter().map(|card| cards.add(card)));
        let row_ids = Vec::from_iter(moment.rows.into_iter().map(|Row { index, differs, is_marked, cells: own }| {
            let cells = own.into_iter().map(|cell| cell.map(|cell| cells.add(cell))).collect();
            rows.add(Row { index, differs, is_marked, cells })
        }));
        let moment = moments.add((card_ids, row_ids, moment.faults));
        steps.push(Step { event, moment, omitted: Some(position - next).filter(|count| *count > 0) });
        next = position + 1;
    }

    let spans = view.spans.iter().map(|spans| bars(spans, &anchors, |span: &Span| (span.from, false)));
    json!({
        "lanes": (0..view.spans.len()).map(|member| Name(member).to_string()).collect::<Vec<_>>(),
        "end": micros(view.end),
        "opening": micros(opening),
        "spans": spans.collect::<Vec<_>>(),
        "faults": bars(&view.faults, &anchors, |fault| (fault.at, false)),
        "requests": bars(&view.requests, &anchors, |request| (request.at, request.is_marked)),
        "keyEvents": key_events,
        "events": steps,
        "moments": moments.into_list(),
        "cards": cards.into_list(),
        "rows": rows.into_list(),
        "cells": cells.into_list(),
    })
}

fn bars<'a, T>(all: &'a [T], anchors: &[Nanos], describe: impl Fn(&T) -> (Nanos, bool)) -> Vec<&'a T> {
    BARS.choose(all, anchors, describe).into_iter().map(|position| &all[position]).collect()
}

/// Numbers distinct values in the order in which they are added.
struct Table<T>(BTreeMap<T, usize>);

impl<T: Ord> Table<T> {
    fn new() -> Self {
        Self(BTreeMap::new())
    }

    fn add(&mut self, value: T) -> usize {
        let next = self.0.len();
        *self.0.entry(value).or_insert(next)
    }

    fn into_list(self) -> Vec<T> {
        let mut numbered = Vec::from_iter(self.0);
        numbered.sort_unstable_by_key(|(_, number)| *number);
        numbered.into_iter().map(|(value, _)| value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::SECOND;
    use crate::env::timeline::{TimedEvent, TimelineEvent};
    use crate::modes::report::Recording;

    #[test]
    #[ignore = "slow: simulates a long run"]
    fn a_page_is_bounded_and_needs_no_network_and_its_data_cannot_become_markup() {
        let setup = Setup::draw(2, Some(10 * SECOND));
        let report = Scheduler::Queue.run_recorded(setup.clone(), Recording::FOR_VIEW);
        let mut timeline = report.timeline.clone().expect("asked for");
        let text = "put </script><!--<script> \u{2028}\"'".to_owned();
        let event = TimelineEvent::RequestSent { client: 0, call: 0, member: 0, text };
        timeline.events.insert(0, TimedEvent { at: 0, event });
        let view = View::new(&setup, &report, &timeline, &[]).expect("it has states");
        let page = page(Scheduler::Queue, &setup, &report, &view, Some(5 * SECOND));
        assert_eq!(page.matches("</script>").count(), 2, "the data's element and the page's own");
        assert!(!page.contains("<!--"));
        let own = PARTS[3..].iter().map(|(_, text)| *text).chain([TEMPLATE]).collect::<String>();
        assert!(["http", "src=", "href=", "import", "fetch"].iter().all(|it| !own.contains(it)), "it needs no network");
        let from = page.find("id=\"data\">").expect("its element") + 10;
        let to = from + page[from..].find("</script>").expect("its end");
        let data: Value = serde_json::from_str(&page[from..to]).expect("JSON");
        assert_eq!(data["lanes"].as_array().map(Vec::len), Some(setup.machines()));
        for list in ["faults", "spans", "requests", "events", "moments", "cards", "rows", "cells"] {
            assert!(data[list].as_array().is_some_and(|list| !list.is_empty()), "{list}");
        }
        assert!(data["requests"].to_string().contains("<!--<script>"));
        assert!(view.events.len() > 2 * EVENTS.near, "only {} events", view.events.len());
        assert!(page.len() < 12 << 20, "{} bytes", page.len());
    }
}
