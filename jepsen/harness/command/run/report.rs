//! Formats the result of a run as text and as an HTML page.

use std::collections::BTreeMap;
use std::fmt;
use std::fmt::Write as _;
use std::time::Duration;

use quorate_jepsen::failover::Failovers;

use crate::page::{self, Span, escaped};
use crate::run::measure::{Measurements, Second};
use crate::run::name_of;
use crate::run::nemesis::Episode;
use crate::run::recorder::Judgement;

/// A name, and a value for each second that has one.
type Curve<'a> = (&'a str, &'a dyn Fn(&Second) -> Option<f64>);

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) title: String,
    pub(crate) workloads: Vec<String>,
    pub(crate) episodes: Vec<Episode>,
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
        let slow_failovers = slow_failovers.map(|failovers| format!("SLOW: kill9: {failovers}"));
        anomaly.into_iter().chain(trouble).chain(slow).chain(slow_failovers).collect()
    }

    /// Returns the report as a self-contained HTML page.
    pub(crate) fn page(&self) -> String {
        let findings = self.findings();
        let mut body = format!("<p>{}</p>\n", escaped(&self.summary()));
        body.extend(findings.is_empty().then(|| page::good("No anomaly.")));
        body.extend(findings.iter().map(|text| page::bad(text)));
        body.extend(self.judgement.anomaly.iter().map(|anomaly| page::timeline(&anomaly.calls)));
        body += &page::heading("Calls per second");
        body += &self.plot(&[("answered", &|it| Some(it.answered.into())), ("failed", &|it| Some(it.failed.into()))]);
        body += &page::heading("Latency in ms");
        body += &self.plot(&[("median", &|it| it.latency(0.5)), ("p99", &|it| it.latency(0.99))]);
        body += &page::heading("Faults");
        let span = |episode: &Episode| Span {
            from: episode.from.as_millis() as u64,
            to: Some((episode.to + episode.recovery).as_millis() as u64),
            text: episode.to_string(),
            is_offending: self.is_too_slow(episode),
        };
        body += &page::timeline(&self.episodes.iter().map(span).collect::<Vec<_>>());
        page::page(&self.title, &body)
    }

    fn summary(&self) -> String {
        let Judgement { operations, events, too_old, .. } = self.judgement;
        let (faults, workloads) = (self.episodes.len(), self.workloads.join(", "));
        let summary = format!("{operations} operations, {events} watch events, {faults} faults; {workloads}");
        if too_old == 0 { summary } else { format!("{summary}; reads and watchers too old to check: {too_old}") }
    }

    /// Plots curves over time as SVG, with the faults as shaded bands.
    fn plot(&self, curves: &[Curve<'_>]) -> String {
        const WIDTH: f64 = 1000.0;
        const HEIGHT: f64 = 200.0;
        let seconds = self.measurements.seconds();
        let x = |second: f64| second * WIDTH / (seconds.len().max(1) as f64);
        let values = curves.iter().flat_map(|(_, of)| seconds.iter().filter_map(of));
        let top = values.fold(1.0, f64::max);
        let mut svg = format!("<svg viewBox='-60 -20 {} {}'>", WIDTH + 70.0, HEIGHT + 50.0);
        for episode in &self.episodes {
            let (from, to) = (x(episode.from.as_secs_f64()), x((episode.to + episode.recovery).as_secs_f64()));
            let (width, text) = ((to - from).max(1.0), escaped(&episode.to_string()));
            let _ = write!(
                svg,
                "<rect class=fault x={from:.1} width={width:.1} height={HEIGHT}><title>{text}</title></rect>"
            );
        }
        for (number, (name, of)) in curves.iter().enumerate() {
            let mut path = String::new();
            let mut is_down = true;
            for (second, values) in seconds.iter().enumerate() {
                let Some(value) = of(values) else {
                    is_down = true;
                    continue;
                };
                let step = if std::mem::take(&mut is_down) { 'M' } else { 'L' };
                let _ = write!(path, "{step}{:.1} {:.1}", x(second as f64 + 0.5), HEIGHT - value * HEIGHT / top);
            }
            let _ = write!(
                svg,
                "<path class=c{number} d='{path}'/><text class=c{number} x={} y=-6>{name}</text>",
                120 * number
            );
        }
        let _ = write!(svg, "<text x=-4 y=10 class=axis>{top:.0}</text><text x=-4 y={HEIGHT} class=axis>0</text>");
        let _ = write!(svg, "<text x=0 y={}>0 s</text>", HEIGHT + 16.0);
        let _ = write!(svg, "<text x={WIDTH} y={} class=axis>{} s</text></svg>", HEIGHT + 16.0, seconds.len());
        svg
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.title, self.summary())?;
        let mut recoveries: BTreeMap<String, (usize, Duration)> = BTreeMap::new();
        for episode in &self.episodes {
            let row = recoveries.entry(name_of(&episode.fault)).or_default();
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
            writeln!(f, "kill9: {failovers}")?;
        }
        for finding in self.findings() {
            writeln!(f, "{finding}")?;
        }
        if self.is_good() { writeln!(f, "no anomaly") } else { Ok(()) }
    }
}
