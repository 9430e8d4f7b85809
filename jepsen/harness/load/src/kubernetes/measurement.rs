//! Collects the measurements of one trial, and decides whether the store supported the load.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quorate_cli::failure::status_text;
use tonic::Status;

use super::api_server::Listed;
use super::histogram::Histogram;
use super::journal::{Fault, Journal};
use super::objects::Kind;

/// The load generator counts as late if it starts 1% of its actions this long after they were due.
const LATE: Duration = Duration::from_millis(100);
/// The lateness is the generator's own fault if it used this share of the one core that it can use.
const BUSY: f64 = 0.8;
/// The number of violations that are kept. A few are enough, because the others may follow from the first.
const FAULTS_MAX: usize = 10;

/// A write that is waiting for its response: when it was due, and its number.
pub(crate) type Ticket = (Duration, u64);

/// Resource usage per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    /// The CPU usage of this program, in cores.
    pub(crate) own_cores: f64,
    /// The CPU usage of the servers, if this program started them.
    pub(crate) server_cores: f64,
    /// The bytes that any process wrote to this machine's disks.
    pub(crate) disk_bytes: f64,
}

/// Whether the servers support a number of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Carried,
    /// The servers do not keep up.
    Refused(String),
    /// The load generator does not keep up, so the result is unknown.
    Unknown(String),
    /// A server violated a guarantee.
    Wrong(String),
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Carried => f.write_str("carried"),
            Verdict::Refused(why) => write!(f, "not carried: {why}"),
            Verdict::Unknown(why) => write!(f, "unknown: {why}"),
            Verdict::Wrong(why) => write!(f, "wrong: {why}"),
        }
    }
}

/// The measurements of one trial. Times are relative to its start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurement {
    /// The limit on write latency and on watch lag.
    limit: Duration,
    /// The time from when a write was due until its response.
    pub(crate) writes: Histogram,
    /// Writes that took longer than the limit.
    slow: u64,
    begun: u64,
    unanswered: BTreeSet<Ticket>,
    /// The number of writes that were retried because of a conflict.
    conflicts: u64,
    failures: BTreeMap<String, u64>,
    journals: Vec<Journal>,
    /// The time from a write's response to its event.
    pub(crate) behind: Histogram,
    /// The time that a consistent read waited for the watch cache.
    pub(crate) reads: Histogram,
    /// The time to list all objects of one kind.
    lists: Histogram,
    objects_listed: i64,
    pub(crate) compactions: u64,
    faults: Vec<String>,
    /// How late the load generator started each action.
    pub(crate) late: Histogram,
    pub(crate) usage: Usage,
}

impl Measurement {
    /// Starts a measurement with `watches` for each kind, which start after `revision`.
    pub(crate) fn new(limit: Duration, watches: usize, revision: i64) -> Self {
        Self { limit, journals: vec![Journal::new(watches, revision); Kind::ALL.len()], ..Self::default() }
    }

    /// Records the start of a write that was due at `due`.
    pub(crate) fn begin(&mut self, due: Duration) -> Ticket {
        self.begun += 1;
        self.unanswered.insert((due, self.begun));
        (due, self.begun)
    }

    /// Records that a write succeeded or failed.
    pub(crate) fn finish(&mut self, ticket: Ticket, kind: Kind, outcome: &Result<(i64, u64), Status>, now: Duration) {
        self.unanswered.remove(&ticket);
        let taken = now.saturating_sub(ticket.0);
        self.writes.record(taken);
        self.slow += u64::from(taken > self.limit);
        match outcome {
            Ok((revision, conflicts)) => {
                self.conflicts += conflicts;
                let outcome = self.journals[kind as usize].answered(*revision, now);
                self.note(kind, outcome);
            }
            Err(status) => self.failed(status),
        }
    }

    /// Records a failed call.
    pub(crate) fn failed(&mut self, status: &Status) {
        *self.failures.entry(status_text(status)).or_default() += 1;
    }

    /// Records that a watch of `kind` delivered the event of `revision`.
    pub(crate) fn brought(&mut self, kind: Kind, watch: usize, revision: i64, now: Duration) {
        match self.journals[kind as usize].brought(watch, revision, now) {
            Ok(behind) => self.behind.record(behind),
            fault => self.note(kind, fault),
        }
    }

    /// Records that a watch of `kind` claims to be complete up to `revision`.
    pub(crate) fn bookmark(&mut self, kind: Kind, watch: usize, revision: i64) {
        let outcome = self.journals[kind as usize].advance(watch, revision);
        self.note(kind, outcome);
    }

    fn note<T>(&mut self, kind: Kind, outcome: Result<T, Fault>) {
        if let Err(fault) = outcome {
            self.fault(format!("a watch of {}: {fault}", kind.place()));
        }
    }

    /// Records that a server violated a guarantee.
    pub(crate) fn fault(&mut self, text: String) {
        if self.faults.len() < FAULTS_MAX {
            self.faults.push(text);
        }
    }

    /// Returns the lag of the slowest watch.
    fn watches_behind(&self, now: Duration) -> Duration {
        self.journals.iter().map(|journal| journal.behind(now)).max().unwrap_or_default()
    }

    /// Returns whether every write was answered and all its events have arrived.
    pub(crate) fn is_complete(&self) -> bool {
        self.unanswered.is_empty() && self.watches_behind(Duration::MAX).is_zero()
    }

    /// Ends the measurement, and counts missing responses and events as failures.
    pub(crate) fn end(&mut self, now: Duration) {
        let behind = self.watches_behind(now);
        if !behind.is_zero() {
            self.behind.record(behind);
        }
        for _ in std::mem::take(&mut self.unanswered) {
            self.failed(&Status::deadline_exceeded("no answer"));
        }
    }

    /// Records a complete list of one kind.
    pub(crate) fn listed(&mut self, kind: Kind, listed: Listed, taken: Duration) {
        let Listed { objects, promised } = listed;
        if objects != promised {
            self.fault(format!("a list of {} has {objects} objects instead of {promised}", kind.place()));
        }
        self.lists.record(taken);
        self.objects_listed += objects;
    }

    /// Returns whether the trial is already certain to fail. `planned` is its total number of writes.
    pub(crate) fn is_hopeless(&self, planned: u64, now: Duration) -> bool {
        let overdue = self.unanswered.range(..(now.saturating_sub(self.limit), 0)).count() as u64;
        let behind = self.watches_behind(now).max(self.behind.longest());
        self.refusal(self.slow + overdue, planned.max(self.begun), behind).is_some()
    }

    /// Returns the result of a finished trial.
    pub(crate) fn verdict(&self) -> Verdict {
        if let Some(fault) = self.faults.first() {
            return Verdict::Wrong(fault.clone());
        }
        let late = self.late.percentile(99);
        if late > LATE && self.usage.own_cores > BUSY {
            let text =
                format!("the load program itself was {} late: it used {:.2} cores", ms(late), self.usage.own_cores);
            return Verdict::Unknown(text);
        }
        self.refusal(self.slow, self.writes.count(), self.behind.longest()).map_or(Verdict::Carried, Verdict::Refused)
    }

    fn refusal(&self, slow: u64, writes: u64, behind: Duration) -> Option<String> {
        if let Some((text, count)) = self.failures.iter().max_by_key(|(_, count)| **count) {
            return Some(format!("{} calls failed, {count} with {text:?}", self.failures.values().sum::<u64>()));
        }
        if slow * 100 > writes {
            return Some(format!("{slow} of {writes} writes took longer than {}", ms(self.limit)));
        }
        (behind > self.limit).then(|| format!("a watch was {} behind", ms(behind)))
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures = |histogram: &Histogram| {
            let of = |share| ms(histogram.percentile(share));
            format!("median {}, 99 % {}, longest {}", of(50), of(99), ms(histogram.longest()))
        };
        writeln!(f, "  {} writes, {} repeated: {}", self.writes.count(), self.conflicts, figures(&self.writes))?;
        writeln!(f, "  {} events came after their writes' answers: {}", self.behind.count(), figures(&self.behind))?;
        writeln!(f, "  {} consistent reads: {}", self.reads.count(), figures(&self.reads))?;
        let (lists, longest) = (self.lists.count(), ms(self.lists.longest()));
        writeln!(
            f,
            "  {lists} lists of {} objects, longest {longest}; {} compactions",
            self.objects_listed, self.compactions
        )?;
        let Usage { own_cores, server_cores, disk_bytes } = self.usage;
        let (megabytes, late) = (disk_bytes / 1e6, ms(self.late.percentile(99)));
        writeln!(f, "  servers: {server_cores:.2} cores; written to disks: {megabytes:.0} MB/s")?;
        write!(f, "  load program: {own_cores:.2} cores, 99 % of its actions at most {late} late")
    }
}

/// Formats a duration in milliseconds, with a decimal for small values.
pub(crate) fn ms(duration: Duration) -> String {
    let ms = duration.as_secs_f64() * 1000.0;
    if ms < 10.0 { format!("{ms:.1} ms") } else { format!("{ms:.0} ms") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Simulates 100 concurrent writes, of which `slow` take two seconds. One watch delivers each write `behind` later.
    fn measured(slow: i64, behind: Duration) -> Measurement {
        let mut measurement = Measurement::new(SECOND, 1, 0);
        let tickets: Vec<Ticket> = (0..100).map(|_| measurement.begin(Duration::ZERO)).collect();
        for (revision, ticket) in (1..).zip(tickets) {
            let now = if revision > 100 - slow { 2 * SECOND } else { SECOND / 100 };
            measurement.finish(ticket, Kind::Pod, &Ok((revision, 0)), now);
            measurement.brought(Kind::Pod, 0, revision, now + behind);
        }
        measurement
    }

    #[test]
    fn one_slow_write_in_a_hundred_is_carried_and_two_are_not() {
        assert_eq!(measured(1, SECOND).verdict(), Verdict::Carried);
        assert!(matches!(measured(2, SECOND).verdict(), Verdict::Refused(why) if why.contains("2 of 100 writes")));
    }

    #[test]
    fn no_watch_may_be_behind_and_no_call_may_fail() {
        assert!(matches!(measured(0, 2 * SECOND).verdict(), Verdict::Refused(why) if why.contains("2000 ms behind")));
        let mut measurement = measured(0, SECOND);
        measurement.failed(&Status::unavailable("etcdserver: request timed out"));
        assert!(matches!(measurement.verdict(), Verdict::Refused(why) if why.contains("request timed out")));
    }

    #[test]
    fn a_fault_outweighs_everything() {
        let mut measurement = measured(50, 2 * SECOND);
        measurement.brought(Kind::Pod, 0, 7, SECOND);
        assert!(matches!(measurement.verdict(), Verdict::Wrong(why) if why.contains("revision 7 came after 100")));
    }

    #[test]
    fn a_busy_load_program_blames_itself_and_a_starved_one_does_not() {
        let mut measurement = measured(50, SECOND);
        (0..100).for_each(|_| measurement.late.record(SECOND));
        measurement.usage.own_cores = 0.95;
        assert!(matches!(measurement.verdict(), Verdict::Unknown(_)));
        measurement.usage.own_cores = 0.3;
        assert!(matches!(measurement.verdict(), Verdict::Refused(_)));
    }

    #[test]
    fn a_step_is_hopeless_as_soon_as_too_many_writes_wait() {
        let mut measurement = Measurement::new(SECOND, 1, 0);
        for _ in 0..11 {
            measurement.begin(Duration::ZERO);
        }
        assert!(!measurement.is_hopeless(1000, SECOND));
        assert!(measurement.is_hopeless(1000, SECOND * 2));
        assert!(!measurement.is_hopeless(1100, SECOND * 2));
    }
}
