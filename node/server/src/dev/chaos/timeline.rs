//! The record of one run. Events are printed as they happen, so that they appear in order with the command's output.

use std::time::{Duration, Instant};

use time::OffsetDateTime;

use super::hits::{Counter, Hits, counted};
use super::lock;
use super::schedule::Fault;
use crate::dev::note;

const STYLE: &str = "\
:root { color-scheme: light dark; font: 15px/1.5 system-ui, sans-serif }
body { max-width: 80rem; margin: 2rem auto; padding: 0 1rem }
table { width: 100%; border-collapse: collapse; font-variant-numeric: tabular-nums }
tbody { border-top: 1px solid #8885 }
th, td { padding: .2rem .6rem; text-align: left }
.track { width: 35% }
.bar { height: 1rem; min-width: 3px; border-radius: 2px; background: #d9622b }";

/// The faults and the result of one seed.
pub(in crate::dev) struct Timeline {
    seed: u64,
    started: (Instant, OffsetDateTime),
    spans: Vec<Span>,
    /// The faults that were skipped, with each distinct reason.
    skipped: Vec<(Fault, String)>,
    /// The hits of each kind of fault in a finished run.
    table: String,
    /// The duration and the summary of a finished run.
    result: Option<(Duration, String)>,
}

/// One injected fault. Times count from the start of the command.
struct Span {
    fault: Fault,
    /// The fault's events. There is at least one.
    events: Vec<(Duration, String)>,
    ended: Option<Duration>,
    hits: Counter,
}

impl Timeline {
    pub(in crate::dev) fn new(seed: u64) -> Self {
        let started = (Instant::now(), OffsetDateTime::now_utc());
        Self { seed, started, spans: Vec::new(), skipped: Vec::new(), table: String::new(), result: None }
    }

    pub(in crate::dev) fn seed(&self) -> u64 {
        self.seed
    }

    pub(in crate::dev) fn has_faults(&self) -> bool {
        !self.spans.is_empty()
    }

    /// Returns the number of faults that a client could feel.
    pub(in crate::dev) fn felt(&self) -> usize {
        self.spans.iter().filter(|span| lock(&span.hits).is_felt()).count()
    }

    /// Records that the command starts now.
    pub(in crate::dev) fn start(&mut self) {
        self.started = (Instant::now(), OffsetDateTime::now_utc());
        note(&format!("Running seed {}.", self.seed));
    }

    /// Adds a span for a fault, and returns its position. The caller must add its first event.
    pub(super) fn begin(&mut self, fault: Fault, hits: &Counter) -> usize {
        self.spans.push(Span { fault, events: Vec::new(), ended: None, hits: Counter::clone(hits) });
        self.spans.len() - 1
    }

    /// Records an event of a fault.
    pub(super) fn add(&mut self, span: usize, text: &str) {
        let (now, span) = (self.started.0.elapsed(), &mut self.spans[span]);
        print(now, span.fault.name(), text);
        span.events.push((now, text.to_owned()));
    }

    /// Records that a fault is over, with the reason if it was cut short.
    pub(super) fn end(&mut self, span: usize, reason: Option<String>) {
        if let Some(reason) = reason {
            self.add(span, &format!("Gave up: {reason}."));
        }
        self.spans[span].ended = Some(self.started.0.elapsed());
    }

    /// Records that `fault` could not begin. A skip is not reported again for the same reason.
    pub(super) fn skip(&mut self, fault: Fault, reason: &str) {
        let skip = (fault, format!("Skipped: {reason}."));
        if !self.skipped.contains(&skip) {
            print(self.started.0.elapsed(), fault.name(), &skip.1);
            self.skipped.push(skip);
        }
    }

    /// Prints that the random faults start or stop.
    pub(super) fn announce(&self, text: &str) {
        print(self.started.0.elapsed(), "random", text);
    }

    /// Records the end of the command. `verdict` continues a sentence that begins with the seed. The table has a row for
    /// each `planned` fault, even if it never happened.
    pub(in crate::dev) fn finish(&mut self, verdict: &str, planned: &[Fault]) {
        if self.has_faults() {
            self.table = self.tabulate(planned);
            self.table.lines().for_each(note);
        }
        let (now, faults) = (self.started.0.elapsed(), counted(self.felt(), "fault"));
        let summary = format!("Seed {} {verdict} after {:.1}s and {faults}.", self.seed, now.as_secs_f64());
        note(&summary);
        self.result = Some((now, summary));
    }

    fn tabulate(&self, planned: &[Fault]) -> String {
        let mut table = "Fault          Injected  Felt   Calls  Streams  Dials\n".to_owned();
        for fault in Fault::ALL {
            let hits: Vec<Hits> = self.spans.iter().filter(|it| it.fault == fault).map(|it| *lock(&it.hits)).collect();
            let (name, injected, felt) = (fault.name(), hits.len(), hits.iter().filter(|it| it.is_felt()).count());
            let Hits { calls, streams, dials } = hits.into_iter().fold(Hits::default(), Hits::plus);
            if injected > 0 || planned.contains(&fault) {
                table += &format!("{name:<14} {injected:8} {felt:5} {calls:7} {streams:8} {dials:6}\n");
            }
        }
        table
    }

    /// Returns a self-contained web page about this run of `command`.
    pub(in crate::dev) fn html(&self, command: &str) -> String {
        let unfinished = (self.started.0.elapsed(), format!("Seed {} has not finished.", self.seed));
        let (total, summary) = self.result.as_ref().unwrap_or(&unfinished);
        let rows: String = self.spans.iter().map(|span| self.rows(span, *total)).collect();
        let skipped = self.skipped.iter().map(|(fault, text)| format!("<p><b>{}</b> {}\n", fault.name(), escape(text)));
        format!(
            "<!DOCTYPE html>\n<html lang=en>\n<meta charset=utf-8>\n<title>{summary}</title>\n<style>\n{STYLE}\n</style>\n\
             <h1>{summary}</h1>\n<p><code>{}</code>\n<pre>{}</pre>\n<table>\n\
             <thead><tr><th>Fault<th class=track>Position in the run<th>Time<th>UTC<th>Event\n{rows}</table>\n{}",
            escape(command),
            self.table,
            skipped.collect::<String>()
        )
    }

    /// Returns the table rows of `span`, in a run that took `total`.
    fn rows(&self, span: &Span, total: Duration) -> String {
        let [left, right] =
            [span.events[0].0, span.ended.unwrap_or(total)].map(|at| 100.0 * at.div_duration_f64(total));
        let events = span.events.iter().map(|(at, text)| {
            let (hour, minute, second, milli) = (self.started.1 + *at).to_hms_milli();
            format!(
                "<td>{:.3}s<td>{hour:02}:{minute:02}:{second:02}.{milli:03}<td>{}\n",
                at.as_secs_f64(),
                escape(text)
            )
        });
        let (name, count, width) = (span.fault.name(), span.events.len(), right - left);
        let hits = *lock(&span.hits);
        format!(
            "<tbody><tr><th rowspan={count}>{name}<td rowspan={count}>\
             <div class=bar style=\"margin-left: {left:.1}%; width: {width:.1}%\"></div><small>Hit {hits}</small>{}",
            events.collect::<Vec<_>>().join("<tr>")
        )
    }
}

fn print(at: Duration, name: &str, text: &str) {
    note(&format!("{:7.3}s {name:<13} {text}", at.as_secs_f64()));
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
