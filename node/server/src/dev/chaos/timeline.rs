//! The record of one run. Events are printed as they happen, so that they appear in order with the command's output.

use std::time::{Duration, Instant};

use time::OffsetDateTime;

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
    /// The duration and the summary of a finished run.
    result: Option<(Duration, String)>,
}

/// One injected fault. Times count from the start of the command.
struct Span {
    fault: Fault,
    /// The fault's events. There is at least one.
    events: Vec<(Duration, String)>,
    ended: Option<Duration>,
}

impl Timeline {
    pub(in crate::dev) fn new(seed: u64) -> Self {
        let started = (Instant::now(), OffsetDateTime::now_utc());
        Self { seed, started, spans: Vec::new(), skipped: Vec::new(), result: None }
    }

    pub(in crate::dev) fn seed(&self) -> u64 {
        self.seed
    }

    pub(in crate::dev) fn has_faults(&self) -> bool {
        !self.spans.is_empty()
    }

    /// Records that the command starts now.
    pub(in crate::dev) fn start(&mut self) {
        *self = Self::new(self.seed);
        note(&format!("Running seed {}.", self.seed));
    }

    /// Records the first event of a fault.
    pub(super) fn begin(&mut self, fault: Fault, text: &str) {
        self.spans.push(Span { fault, events: Vec::new(), ended: None });
        self.add(text);
    }

    /// Records another event of the current fault.
    pub(super) fn add(&mut self, text: &str) {
        let (now, span) = (self.started.0.elapsed(), self.spans.last_mut().expect("a fault has begun"));
        print(now, span.fault, text);
        span.events.push((now, text.to_owned()));
    }

    /// Records that the current fault is over.
    pub(super) fn end(&mut self) {
        self.spans.last_mut().expect("a fault has begun").ended = Some(self.started.0.elapsed());
    }

    /// Records that `fault` could not begin or continue. A skip is not reported again for the same reason.
    pub(super) fn abandon(&mut self, fault: Fault, reason: &str) {
        let skip = (fault, format!("Skipped: {reason}."));
        if self.spans.last().is_some_and(|span| span.ended.is_none()) {
            self.add(&format!("Gave up: {reason}."));
            self.end();
        } else if !self.skipped.contains(&skip) {
            print(self.started.0.elapsed(), fault, &skip.1);
            self.skipped.push(skip);
        }
    }

    /// Records the end of the command. `verdict` continues a sentence that begins with the seed.
    pub(in crate::dev) fn finish(&mut self, verdict: &str) {
        let (now, count) = (self.started.0.elapsed(), self.spans.len());
        let noun = if count == 1 { "fault" } else { "faults" };
        let summary = format!("Seed {} {verdict} after {:.1}s and {count} {noun}.", self.seed, now.as_secs_f64());
        note(&summary);
        self.result = Some((now, summary));
    }

    /// Returns a self-contained web page about this run of `command`.
    pub(in crate::dev) fn html(&self, command: &str) -> String {
        let unfinished = (self.started.0.elapsed(), format!("Seed {} has not finished.", self.seed));
        let (total, summary) = self.result.as_ref().unwrap_or(&unfinished);
        let rows: String = self.spans.iter().map(|span| self.rows(span, *total)).collect();
        let skipped = self.skipped.iter().map(|(fault, text)| format!("<p><b>{}</b> {}\n", fault.name(), escape(text)));
        format!(
            "<!DOCTYPE html>\n<html lang=en>\n<meta charset=utf-8>\n<title>{summary}</title>\n<style>\n{STYLE}\n</style>\n\
             <h1>{summary}</h1>\n<p><code>{}</code>\n<table>\n\
             <thead><tr><th>Fault<th class=track>Position in the run<th>Time<th>UTC<th>Event\n{rows}</table>\n{}",
            escape(command),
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
        format!(
            "<tbody><tr><th rowspan={count}>{name}<td rowspan={count}>\
             <div class=bar style=\"margin-left: {left:.1}%; width: {width:.1}%\"></div>{}",
            events.collect::<Vec<_>>().join("<tr>")
        )
    }
}

fn print(at: Duration, fault: Fault, text: &str) {
    note(&format!("{:7.3}s {:<13} {text}", at.as_secs_f64(), fault.name()));
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
