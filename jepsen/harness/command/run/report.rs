//! Formats the result of a run as text and as an HTML page.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use html_escape::encode_text;

use crate::page::chart::{Band, Chart, Scale};
use crate::page::{self, Clock};
use crate::run::failover::Failovers;
use crate::run::measure::{Measurements, Second};
use crate::run::nemesis::Episode;
use crate::run::recorder::Judgement;

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) title: String,
    pub(crate) workloads: Vec<String>,
    pub(crate) episodes: Vec<Episode>,
    /// Further facts about the run, one per line. They do not make it fail.
    pub(crate) notes: Vec<String>,
    pub(crate) measurements: Measurements,
    pub(crate) judgement: Judgement,
    /// Why the run ended early, if a server was the reason.
    pub(crate) trouble: Option<String>,
    pub(crate) recovery_max: Option<Duration>,
    /// The servers' election timeout, on which the bound for failovers depends.
    pub(crate) election_timeout: Duration,
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (self.from.as_secs_f64(), self.to.as_secs_f64());
        write!(
            f,
            "{from:7.1} .. {to:7.1} s  {}, all members served again after {:.1} s",
            self.text,
            self.recovery.as_secs_f64()
        )
    }
}

impl Episode {
    fn band(&self) -> Band {
        let (from, to, recovered) =
            (self.from.as_secs_f64(), self.to.as_secs_f64(), (self.to + self.recovery).as_secs_f64());
        Band { name: self.name.clone(), text: self.to_string(), from, to, recovered }
    }
}

impl Report {
    pub(crate) fn is_good(&self) -> bool {
        self.findings().is_empty()
    }

    fn is_too_slow(&self, episode: &Episode) -> bool {
        self.recovery_max.is_some_and(|max| episode.recovery > max)
    }

    /// Returns the statistics of the failovers, if any were measured.
    fn failovers(&self) -> Option<Failovers> {
        let times: Vec<Duration> = self.episodes.iter().filter_map(|episode| episode.failover).collect();
        (!times.is_empty()).then(|| Failovers::new(&times, self.election_timeout))
    }

    /// Returns the findings, worst first.
    fn findings(&self) -> Vec<String> {
        let anomaly = self.judgement.anomaly.as_ref();
        let anomaly = anomaly.map(|it| format!("ANOMALY, noticed at {:.1} s: {}", it.at as f64 / 1e9, it.text));
        let trouble = self.trouble.as_ref().map(|text| format!("FAILED: {text}"));
        let slow =
            self.episodes.iter().filter(|episode| self.is_too_slow(episode)).map(|episode| format!("SLOW: {episode}"));
        let slow_failovers = self.failovers().filter(|failovers| !failovers.are_within_bound());
        let slow_failovers = slow_failovers.map(|failovers| format!("SLOW: failovers: {failovers}"));
        anomaly.into_iter().chain(trouble).chain(slow).chain(slow_failovers).collect()
    }

    /// Returns the report as a self-contained HTML page.
    pub(crate) fn page(&self) -> String {
        let findings = self.findings();
        let mut body = format!("<p>{}</p>\n", encode_text(&self.summary()));
        body.extend(self.notes.iter().map(|note| format!("<p>{}</p>\n", encode_text(note))));
        body.extend(findings.is_empty().then(|| page::good("No anomaly.")));
        body.extend(findings.iter().map(|text| page::bad(text)));
        let anomaly = self.judgement.anomaly.as_ref();
        body.extend(anomaly.map(|anomaly| page::timeline(&anomaly.calls, Clock::Nanoseconds)));

        let seconds = self.measurements.seconds();
        let values = |of: fn(&Second) -> Option<f64>| seconds.iter().map(of).collect();
        let bands = self.episodes.iter().map(Episode::band).collect();
        let chart = Chart::new(seconds.len() as f64, bands, anomaly.map(|anomaly| anomaly.at as f64 / 1e9));
        if !self.episodes.is_empty() {
            body += &(page::heading("Faults") + &chart.faults());
        }
        let calls =
            [("answered", values(|it| Some(it.answered.into()))), ("failed", values(|it| Some(it.failed.into())))];
        body += &(page::heading("Calls per second") + &chart.plot(&calls, Scale::Linear));
        let latencies = [("median", values(|it| it.latency(0.5))), ("p99", values(|it| it.latency(0.99)))];
        body += &(page::heading("Latency in ms") + &chart.plot(&latencies, Scale::Logarithmic));
        if !self.episodes.is_empty() {
            let lines: String = self.episodes.iter().map(|episode| format!("{episode}\n")).collect();
            body += &format!("{}<pre>{}</pre>\n", page::heading("List of faults"), encode_text(&lines));
        }
        page::page(&self.title, &body)
    }

    fn summary(&self) -> String {
        let Judgement { operations, events, too_old, .. } = self.judgement;
        let faults = self.episodes.iter().filter(|episode| episode.is_fault).count();
        let workloads = self.workloads.join(", ");
        let summary = format!("{operations} operations, {events} watch events, {faults} faults; {workloads}");
        if too_old == 0 { summary } else { format!("{summary}; reads and watchers too old to check: {too_old}") }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.title, self.summary())?;
        self.notes.iter().try_for_each(|note| writeln!(f, "{note}"))?;
        let mut recoveries: BTreeMap<String, (usize, Duration)> = BTreeMap::new();
        for episode in &self.episodes {
            let row = recoveries.entry(episode.name.clone()).or_default();
            *row = (row.0 + 1, row.1.max(episode.recovery));
        }
        for (fault, (count, slowest)) in recoveries {
            writeln!(
                f,
                "  {count:4} {fault:16} all members served again after {:.1} s at most",
                slowest.as_secs_f64()
            )?;
        }
        if let Some(failovers) = self.failovers() {
            writeln!(f, "failovers: {failovers}")?;
        }
        for finding in self.findings() {
            writeln!(f, "{finding}")?;
        }
        if self.is_good() { writeln!(f, "no anomaly") } else { Ok(()) }
    }
}
