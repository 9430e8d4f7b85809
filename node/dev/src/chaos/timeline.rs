//! The record of one run. Events are printed as they happen, so that they appear in order with the command's output.

mod page;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use time::OffsetDateTime;

pub(crate) use self::page::printable;
use super::hits::{Counter, counted};
use super::lock;
use super::schedule::{Fault, Step, Turn};
use super::totals::Totals;
use crate::{Printer, note};

/// The number of lines that are kept from the start of the command's output, and from its end.
const FIRST_LINES: usize = 2000;
const LAST_LINES: usize = 8000;
/// The number of lines of output that a failure quotes.
const EXCERPT_LINES: usize = 20;

/// The faults, the output and the result of one seed. Times count from the start of the command.
pub(crate) struct Timeline {
    seed: u64,
    is_quiet: bool,
    started: (Instant, OffsetDateTime),
    spans: Vec<Span>,
    /// The events outside the spans, with the name of their fault.
    notices: Vec<(Duration, &'static str, String)>,
    output: VecDeque<(Duration, String)>,
    /// The number of lines that are missing after the [`FIRST_LINES`].
    omitted_lines: usize,
    /// Only the reasons are filled in until the run has finished.
    totals: Totals,
    /// The duration and the summary of a finished run.
    result: Option<(Duration, String)>,
    /// Whether the command has ever connected.
    pub(crate) is_connected: bool,
    pub(crate) failure: Option<Failure>,
    /// The longest TTL of a lease that a client has lost.
    pub(super) lost_ttl: Duration,
    /// The TTL of a lease that was too long to expire in this run, and that `--revoke` would have ended.
    pub(crate) unexpired_ttl: Option<Duration>,
    /// Whether a fault has revoked a lease before its TTL was over.
    pub(crate) has_revoked: bool,
}

/// One injected fault.
struct Span {
    step: Step,
    /// The fault's events. There is at least one.
    events: Vec<(Duration, String)>,
    ended: Option<Duration>,
    hits: Counter,
}

/// Why a run has not passed.
#[derive(Clone)]
pub(crate) struct Failure {
    /// The check that has failed, named as in the results of `quorate-sim`.
    pub(crate) oracle: &'static str,
    pub(crate) message: String,
    pub(crate) shrunk: Option<Shrunk>,
}

/// The result of `--shrink`.
#[derive(Clone, serde::Serialize)]
pub(crate) struct Shrunk {
    pub(crate) command: String,
    pub(crate) faults: Vec<&'static str>,
    pub(crate) runs: usize,
    pub(crate) failures: usize,
}

impl Failure {
    pub(crate) fn new(oracle: &'static str, message: String) -> Self {
        Self { oracle, message, shrunk: None }
    }
}

impl Shrunk {
    pub(crate) fn summary(&self) -> String {
        let faults = match self.faults.len() {
            0 => "Without any random fault".to_owned(),
            count => format!("With {} ({})", counted(count, "fault"), self.faults.join(", ")),
        };
        format!("{faults}, the command failed in {} of {}:", self.failures, counted(self.runs, "run"))
    }
}

impl Timeline {
    /// Returns an empty timeline. A quiet run prints neither its events nor the command's output.
    pub(crate) fn new(seed: u64, is_quiet: bool) -> Self {
        Self {
            seed,
            is_quiet,
            started: (Instant::now(), OffsetDateTime::now_utc()),
            spans: Vec::new(),
            notices: Vec::new(),
            output: VecDeque::new(),
            omitted_lines: 0,
            totals: Totals::default(),
            result: None,
            is_connected: false,
            failure: None,
            unexpired_ttl: None,
            lost_ttl: Duration::ZERO,
            has_revoked: false,
        }
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    pub(crate) fn printer(&self) -> Printer {
        if self.is_quiet { |_| {} } else { note }
    }

    pub(crate) fn totals(&self) -> &Totals {
        &self.totals
    }

    pub(crate) fn has_faults(&self) -> bool {
        !self.spans.is_empty()
    }

    /// Returns whether any fault has reached a client, even without its full effect.
    pub(crate) fn has_hits(&self) -> bool {
        self.spans.iter().map(|span| *lock(&span.hits)).any(|hits| hits.has_any() || hits.is_felt())
    }

    /// Returns the random faults that were injected, in the order of the schedule.
    pub(crate) fn steps(&self) -> Vec<(Turn, Fault)> {
        let mut steps: Vec<_> = self.spans.iter().map(|span| (span.step.turn, span.step.fault)).collect();
        steps.retain(|(turn, _)| turn.number > 0);
        steps.sort_by_key(|(turn, _)| (turn.number, turn.method.map(|method| method.path())));
        steps.dedup();
        steps
    }

    /// Records that the command starts now.
    pub(crate) fn start(&mut self) {
        self.started = (Instant::now(), OffsetDateTime::now_utc());
        self.printer()(&format!("Running seed {}.", self.seed));
    }

    /// Adds a span for a fault, and returns its position. The caller must add its first event.
    pub(super) fn begin(&mut self, step: Step, hits: &Counter) -> usize {
        let is_incomplete = lock(hits).has_had_effect == Some(false);
        self.explain(
            step.fault,
            if is_incomplete { "the command exited before it was complete" } else { "it hit no call or stream" },
        );
        self.spans.push(Span { step, events: Vec::new(), ended: None, hits: Counter::clone(hits) });
        self.spans.len() - 1
    }

    /// Records an event of a fault.
    pub(super) fn add(&mut self, span: usize, text: &str) {
        let now = self.print(self.spans[span].step.fault.name(), text);
        self.spans[span].events.push((now, text.to_owned()));
    }

    /// Records that a fault is over, with the reason if it was cut short.
    pub(super) fn end(&mut self, span: usize, reason: Option<String>) {
        if let Some(reason) = reason {
            self.add(span, &format!("Gave up: {reason}."));
            self.explain(self.spans[span].step.fault, &reason);
        }
        self.spans[span].ended = Some(self.started.0.elapsed());
    }

    /// Records that `fault` could not begin. A skip is not reported again for the same reason.
    pub(super) fn skip(&mut self, fault: Fault, reason: &str) {
        self.explain(fault, reason);
        let text = format!("Skipped: {reason}.");
        if !self.notices.iter().any(|(_, name, other)| *name == fault.name() && *other == text) {
            self.notices.push((self.print(fault.name(), &text), fault.name(), text));
        }
    }

    /// Sets the reason that the summary gives if no fault of this kind is felt.
    pub(super) fn explain(&mut self, fault: Fault, reason: &str) {
        self.totals.row(fault).reason = Some(reason.to_owned());
    }

    /// Records that the random faults start or stop.
    pub(super) fn announce(&mut self, text: &str) {
        self.notices.push((self.print("random", text), "random", text.to_owned()));
    }

    /// Records a line of the command's output.
    pub(crate) fn add_output(&mut self, line: String) {
        if self.output.len() == FIRST_LINES + LAST_LINES {
            self.output.remove(FIRST_LINES);
            self.omitted_lines += 1;
        }
        self.output.push_back((self.started.0.elapsed(), line));
    }

    /// Fixes the hits, because the command has exited. Faults continue while the rest of its output is passed on.
    pub(crate) fn close(&mut self, is_connected: bool) {
        self.is_connected = is_connected;
        for span in &mut self.spans {
            let hits = *lock(&span.hits);
            span.hits = Counter::new(hits.into());
            self.totals.row(span.step.fault).ended += usize::from(span.ended.is_some());
        }
    }

    /// Records the result. `verdict` continues a sentence that begins with the seed. The totals have a row for
    /// each `planned` fault, even if it never happened.
    pub(crate) fn finish(&mut self, verdict: &str, planned: &[Fault]) {
        planned.iter().for_each(|fault| _ = self.totals.row(*fault));
        for span in &self.spans {
            let (row, hits) = (self.totals.row(span.step.fault), *lock(&span.hits));
            row.injected += 1;
            row.felt += usize::from(hits.is_felt());
            row.hits = row.hits.plus(hits);
        }
        if self.has_faults() {
            self.totals.table().lines().for_each(self.printer());
        }
        let (now, faults) = (self.started.0.elapsed(), counted(self.totals.felt(), "fault"));
        let summary = format!("Seed {} {verdict} after {:.1}s and {faults}.", self.seed, now.as_secs_f64());
        self.printer()(&summary);
        self.result = Some((now, summary));
    }

    /// Returns this run's entry in `--json`. `command` repeats the run.
    pub(crate) fn json(&self, command: &str) -> Value {
        let fault = |span: &Span| {
            let events: Value =
                span.events.iter().map(|(at, text)| json!({ "seconds": at.as_secs_f64(), "text": text })).collect();
            let step = Some(span.step.turn.number).filter(|number| *number > 0);
            json!({ "name": span.step.fault.name(), "step": step, "felt": lock(&span.hits).is_felt(), "events": events })
        };
        let failure = self.failure.as_ref().map(|Failure { oracle, message, shrunk }| {
            json!({ "oracle": oracle, "message": message, "output": self.excerpt(), "command": command, "shrunk": shrunk })
        });
        let faults: Value = self.spans.iter().map(fault).collect();
        json!({ "seed": self.seed, "wall_seconds": self.duration().as_secs_f64(), "faults": faults, "failure": failure })
    }

    fn duration(&self) -> Duration {
        self.result.as_ref().map_or_else(|| self.started.0.elapsed(), |(duration, _)| *duration)
    }

    /// Returns the last lines of the command's output.
    fn excerpt(&self) -> String {
        let lines = self.output.iter().skip(self.output.len().saturating_sub(EXCERPT_LINES));
        lines.map(|(_, line)| line.as_str()).collect::<Vec<_>>().join("\n")
    }

    /// Prints an event, and returns its time.
    fn print(&self, name: &str, text: &str) -> Duration {
        let now = self.started.0.elapsed();
        self.printer()(&format!("{:7.3}s {name:<13} {text}", now.as_secs_f64()));
        now
    }
}
