//! Writes and reads a whole setup as a schedule file, with one `set name=value` line for each setting.
//!
//! [`Setting`] is a released type and cannot grow, so this module handles all other
//! settings, and leaves the remaining lines to [`schedule::parse`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::{Choices, Classes, DURATION_MAX, Setup};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND, format_span, parse_span};
use crate::plan::schedule::{self, Setting};
use crate::plan::scheduler::Scheduler;

const MEMBERS: &str = "members";
const FAULT_CLASSES: &str = "fault-classes";
const SCHEDULER: &str = "scheduler";
const MODE: &str = "mode";
const DISKS: &str = "disks";
const FSYNC: &str = "fsync";
const FUTURE: &str = "reseed";
/// The duration that the seed has chosen. `--duration` overrides it, and `set duration` overrides both.
const DEFAULT_DURATION: &str = "default-duration";

/// The settings of features that only some seeds have.
const OPTIONAL: [&str; 5] = ["late-start", "admin-pause", "contender-pause", "controller-pause", "quota-bytes"];

/// The settings that a migration does not have, because the model etcd and the timed drills assume their values.
const FIXED_IN_MIGRATION: [&str; 7] =
    ["heartbeat", "election", "admin-pause", "turn-latency", "sync-latency", "apply-latency", "restore-latency"];

const BYTES_MAX: u64 = 64 << 20;
const COUNT_MAX: u64 = 1_000_000;

/// The place of a setting in a [`Setup`].
enum Field<'a> {
    Number(&'a mut u64),
    Count(&'a mut usize),
    Span(&'a mut Nanos),
}

impl Field<'_> {
    fn format(&self, value: u64) -> String {
        if matches!(self, Self::Span(_)) { format_span(value) } else { value.to_string() }
    }

    fn text(&self) -> String {
        match self {
            Self::Number(value) | Self::Span(value) => self.format(**value),
            Self::Count(value) => value.to_string(),
        }
    }

    fn set(self, text: &str, range: &RangeInclusive<u64>) -> Result<(), String> {
        let value = if matches!(self, Self::Span(_)) { parse_span(text) } else { text.parse().ok() };
        let Some(value) = value.filter(|value| range.contains(value)) else {
            return Err(format!("expected {} to {}", self.format(*range.start()), self.format(*range.end())));
        };
        match self {
            Self::Number(field) | Self::Span(field) => *field = value,
            Self::Count(field) => *field = usize::try_from(value).expect("the ranges are small"),
        }
        Ok(())
    }
}

/// The `set` lines of a file that have not been applied yet. Each name has the index of its line, and its value.
struct SetLines<'a> {
    lines: Vec<&'a str>,
    values: BTreeMap<&'a str, Vec<(usize, &'a str)>>,
}

impl<'a> SetLines<'a> {
    fn new(text: &'a str) -> Self {
        let (lines, mut values): (Vec<_>, BTreeMap<_, Vec<_>>) = (text.lines().collect(), BTreeMap::new());
        for (index, line) in lines.iter().enumerate() {
            if let Some((name, value)) = line.trim().strip_prefix("set ").and_then(|rest| rest.split_once('=')) {
                values.entry(name.trim()).or_default().push((index, value.trim()));
            }
        }
        Self { lines, values }
    }

    /// Passes the value of `name` to `apply`, if the file sets it, and blanks its line.
    fn take<T>(&mut self, name: &str, apply: impl FnOnce(&str) -> Result<T, String>) -> Result<Option<T>, String> {
        let ((index, value), result) = match self.values.remove(name).unwrap_or_default()[..] {
            [] => return Ok(None),
            [only] => (only, apply(only.1)),
            [_, second, ..] => (second, Err("it is set twice".into())),
        };
        self.lines[index] = "";
        result.map(Some).map_err(|error| format!("line {}: set {name}={value}: {error}", index + 1))
    }
}

impl Setup {
    /// Returns the name, the place and the valid range of each setting that this run has.
    fn fields(&mut self) -> Vec<(&'static str, Field<'_>, RangeInclusive<u64>)> {
        let has_small_disks = self.small_disks().is_some();
        use Field::{Count, Number, Span};
        let is_migration = self.is_migration();
        let Self { knobs, latencies, mix, network, .. } = self;
        let pause = || MILLI..=10 * SECOND;
        let mut fields = vec![
            ("keys", Number(&mut self.keys), 3..=1_000),
            ("client-pause", Span(&mut self.think), pause()),
            ("put-weight", Number(&mut mix.puts), 1..=1_000),
            ("range-weight", Number(&mut mix.ranges), 0..=1_000),
            ("delete-weight", Number(&mut mix.deletes), 0..=1_000),
            ("txn-weight", Number(&mut mix.txns), 0..=1_000),
            ("compaction-weight", Number(&mut mix.compactions), 0..=1_000),
            ("lease-percent", Number(&mut mix.leases), 0..=100),
            ("heartbeat", Span(&mut knobs.heartbeat), 10 * MILLI..=400 * MILLI),
            ("election", Span(&mut knobs.election), 100 * MILLI..=2 * SECOND),
            ("append-bytes", Number(&mut knobs.append_bytes_max), 1..=BYTES_MAX),
            ("inflight-messages", Number(&mut knobs.inflight_messages_max), 1..=COUNT_MAX),
            ("inflight-bytes", Number(&mut knobs.inflight_bytes_max), 2_000..=BYTES_MAX),
            ("segment-bytes", Number(&mut knobs.segment_bytes), 8 << 10..=BYTES_MAX),
            ("lease-checkpoint", Span(&mut knobs.lease_checkpoint), SECOND..=300 * SECOND),
            ("stream-bytes", Number(&mut knobs.stream_bytes_max), 200..=BYTES_MAX),
            ("fragment-bytes", Number(&mut knobs.fragment_bytes), 100..=BYTES_MAX),
            ("ring-bytes", Number(&mut knobs.ring_bytes_max), 0..=BYTES_MAX),
            ("history-bytes", Number(&mut knobs.history_bytes_max), 1..=BYTES_MAX),
            ("apply-inputs", Count(&mut knobs.apply_inputs_max), 1..=COUNT_MAX),
            ("read-retry", Span(&mut knobs.read_retry), 20 * MILLI..=500 * MILLI),
            ("apply-lag", Number(&mut knobs.apply_lag_max), 30..=COUNT_MAX),
            ("held-proposals", Count(&mut knobs.held_max), 3..=COUNT_MAX),
            ("chunk-bytes", Count(&mut knobs.slices.chunk_bytes), 1..=BYTES_MAX),
            ("batch-entries", Count(&mut knobs.slices.batch_entries), 1..=COUNT_MAX),
            ("compaction-keys", Count(&mut knobs.slices.compaction_keys), 1..=COUNT_MAX),
            ("start-spread", Span(&mut knobs.start_spread), MILLI..=SECOND),
            ("turn-latency", Span(&mut latencies.turn), MICRO..=MILLI),
            ("sync-latency", Span(&mut latencies.sync), MICRO..=20 * MILLI),
            ("apply-latency", Span(&mut latencies.apply), MICRO..=20 * MILLI),
            ("restore-latency", Span(&mut latencies.restore), 0..=3 * SECOND),
            ("client-latency", Span(&mut latencies.client), MICRO..=5 * MILLI),
            ("network-delay", Span(&mut network.delay_min), MICRO..=10 * MILLI),
            ("network-jitter", Span(&mut network.delay_tail), 0..=100 * MILLI),
        ];
        fields.extend(self.late_start.as_mut().map(|delay| ("late-start", Span(delay), 0..=30 * SECOND)));
        fields.extend(self.churn.as_mut().map(|it| ("admin-pause", Span(&mut it.pause), pause())));
        fields.extend(self.contest.as_mut().map(|it| ("contender-pause", Span(&mut it.pause), pause())));
        fields.extend(self.control_plane.as_mut().map(|it| ("controller-pause", Span(&mut it.pause), pause())));
        fields
            .extend(self.policies.quota_bytes.as_mut().map(|bytes| ("quota-bytes", Number(bytes), 1_000..=BYTES_MAX)));
        fields.retain(|(name, ..)| !has_small_disks || *name != "quota-bytes");
        fields.retain(|(name, ..)| !is_migration || !FIXED_IN_MIGRATION.contains(name));
        fields
    }

    /// Returns a schedule file that lists every setting. [`Setup::from_text`] turns it into this setup again.
    #[must_use]
    pub fn to_text(&self) -> String {
        self.to_text_on(None)
    }

    /// Returns [`Setup::to_text`] with a line that names `scheduler`.
    #[must_use]
    pub fn to_text_on(&self, scheduler: Option<Scheduler>) -> String {
        self.to_text_with(scheduler, Vec::new(), Vec::new())
    }

    /// Returns [`Setup::to_text_on`] with further `settings`, and further `timed` lines.
    pub(crate) fn to_text_with(
        &self,
        scheduler: Option<Scheduler>,
        settings: Vec<String>,
        timed: Vec<(Nanos, String)>,
    ) -> String {
        let mut lines = vec![self.describe()];
        lines.push("# Comments have no effect. To change the run, edit the lines below.".into());
        lines.extend(scheduler.map(|scheduler| format!("set {SCHEDULER}={scheduler}")));
        lines.push(if self.is_migration() {
            format!("set {MODE}=migration")
        } else {
            format!("set {MEMBERS}={}", self.members)
        });
        let has_small_disks = self.small_disks().is_some();
        lines.extend(has_small_disks.then(|| format!("set {DISKS}=small")));
        let skips_fsync = self.skips_fsync();
        lines.extend(skips_fsync.then(|| format!("set {FSYNC}=off")));
        let own = Self::draw_steady(
            self.seed,
            Choices { members: Some(self.members), has_small_disks, skips_fsync, ..Choices::default() },
        );
        if !self.is_migration() && (own.classes, &own.degraded_links) != (self.classes, &self.degraded_links) {
            lines.push(
                "# The classes decide about clock drift and degraded links. They add no lines to this file.".into(),
            );
            lines.push(format!("set {FAULT_CLASSES}={}", self.classes));
        }
        let is_generated = *self == Self::generate(self.seed, Choices::default());
        lines.extend(self.settings().map(|setting| match setting {
            Setting::Duration(span) if is_generated => format!("set {DEFAULT_DURATION}={}", format_span(span)),
            _ => setting.to_string(),
        }));
        lines.extend(self.clone().fields().iter().map(|(name, field, _)| format!("set {name}={}", field.text())));
        lines.extend(self.future.map(|(at, sample)| format!("set {FUTURE}={sample}@{}", format_span(at))));
        lines.extend(settings.into_iter().chain(self.timed_lines(timed)));
        lines.join("\n") + "\n"
    }

    /// Reads a schedule file for `seed`. A setting that the file omits comes from `choices`, or else from the steady
    /// run of the seed.
    ///
    /// # Errors
    /// Describes the first invalid line, or the values that contradict each other.
    pub fn from_text(seed: u64, choices: Choices, text: &str) -> Result<Self, String> {
        Self::from_text_on(Some(Scheduler::Queue), seed, choices, text).map(|(setup, _)| setup)
    }

    /// Reads a schedule file like [`Setup::from_text`], and also returns its scheduler. `chosen` overrides the file's.
    ///
    /// # Errors
    /// See [`Setup::from_text`].
    pub fn from_text_on(
        chosen: Option<Scheduler>,
        seed: u64,
        mut choices: Choices,
        text: &str,
    ) -> Result<(Self, Scheduler), String> {
        let text = crate::plan::schedule::normalize(text)?;
        let mut lines = SetLines::new(&text);
        let members = lines.take(MEMBERS, |value| match (value.parse(), choices.members) {
            (Ok(members), Some(chosen)) if members != chosen => Err(format!("it contradicts --members {chosen}")),
            (Ok(members @ 1..=7), _) => Ok(members),
            _ => Err("expected 1 to 7".into()),
        })?;
        choices.members = members.or(choices.members);
        choices.faults = lines.take(FAULT_CLASSES, str::parse::<Classes>)?.or(choices.faults);
        let mut default = 0;
        let range = 6 * SECOND..=DURATION_MAX;
        let has_default = lines.take(DEFAULT_DURATION, |value| Field::Span(&mut default).set(value, &range))?;
        choices.duration = choices.duration.or(has_default.map(|()| default));
        let mode = lines.take(MODE, |value| (value == "migration").then_some(()).ok_or("expected migration".into()))?;
        choices.is_migration |= mode.is_some();
        // Earlier releases had only the queue, so their files name no scheduler.
        let scheduler = lines.take(SCHEDULER, |value| chosen.map_or_else(|| value.parse(), Ok))?;
        let scheduler = scheduler.or(chosen).unwrap_or(Scheduler::Queue);
        if choices.is_migration && scheduler != Scheduler::Queue {
            return Err("a migration runs only on the scheduler `queue`".into());
        }
        let disks = lines.take(DISKS, |value| match value {
            _ if choices.is_migration => Err("a migration does not have this setting".into()),
            "small" => Ok(()),
            _ => Err("expected small".into()),
        })?;
        choices.has_small_disks |= disks.is_some();
        let fsync = lines.take(FSYNC, |value| (value == "off").then_some(()).ok_or("expected off".into()))?;
        choices.skips_fsync |= fsync.is_some();
        if choices.skips_fsync && (choices.has_small_disks || choices.is_migration) {
            return Err("a run without syncs can neither have small disks nor be a migration".into());
        }
        let mut setup = match choices.is_migration {
            true if choices != Choices::migration() => {
                return Err("the members, the fault classes and --duration cannot be chosen for a migration".into());
            }
            true => Self::draw_migration(seed),
            false => Self::draw_steady(seed, choices),
        };
        for (name, field, range) in setup.fields() {
            lines.take(name, |value| field.set(value, &range))?;
        }
        for name in OPTIONAL.into_iter().chain(FIXED_IN_MIGRATION) {
            lines.take(name, |_| Err::<(), _>(format!("the run of seed {seed} does not have this setting")))?;
        }
        setup.future = lines.take(FUTURE, |value| {
            let future = value.split_once('@').and_then(|(sample, at)| parse_span(at).zip(sample.parse().ok()));
            future.ok_or_else(|| "expected a number and a time, such as 7@1.5s".into())
        })?;
        let file = schedule::parse(&lines.lines.join("\n")).map_err(|error| error.to_string())?;
        if let Some(other) = file.seed.filter(|other| *other != seed) {
            return Err(format!(
                "the file was made for seed {other}: to use it with another seed, remove its `# seed {other}` line"
            ));
        }
        setup.check_election_timeout()?;
        Ok((setup.with(file)?, scheduler))
    }

    /// Rejects timings with which a healthy cluster could not keep a leader.
    fn check_election_timeout(&self) -> Result<(), String> {
        let parts = [
            ("heartbeat", self.knobs.heartbeat, 5),
            ("sync-latency", self.latencies.sync, 30),
            ("network-delay", self.network.delay_min, 20),
            ("network-jitter", self.network.delay_tail, 10),
        ];
        match parts.into_iter().find(|(_, span, factor)| span * factor > self.knobs.election) {
            Some((name, span, factor)) => Err(format!(
                "election must be at least {factor} times {name}, which is {:?}",
                Duration::from_nanos(span)
            )),
            None => Ok(()),
        }
    }

    /// Returns the numbers of the lines in `text` that have the form of this setup's description, but other values.
    /// The user has probably edited such a comment, and expects it to change the run.
    #[must_use]
    pub fn contradicted_comments(&self, text: &str) -> Vec<usize> {
        let description = self.describe();
        let own: BTreeMap<_, _> = description.lines().filter_map(|line| line.split_once(':')).collect();
        let differs = |(label, value): (&str, &str)| own.get(label).is_some_and(|own| *own != value);
        let lines = (1..)
            .zip(text.lines().flat_map(|line| line.split('\r')))
            .filter(|(_, line)| line.trim().split_once(':').is_some_and(differs));
        lines.map(|(number, _)| number).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Setup, String> {
        Setup::from_text(1, Choices::default(), text)
    }

    #[test]
    fn a_file_restores_its_setup_without_any_flags() {
        let chosen = Choices::new(None, Some(7), Some("kill,clock".parse().unwrap()));
        let all = [
            Choices::default(),
            Choices::migration(),
            chosen,
            Choices::new(Some(20 * SECOND), None, Some(Classes::all())),
        ];
        for (seed, choices) in (0..300).zip(all.into_iter().cycle()) {
            let setup = Setup { future: (seed % 2 == 0).then_some((seed, 7)), ..Setup::generate(seed, choices) };
            assert_eq!(setup.contradicted_comments(&setup.to_text()), [0; 0]);
            assert_eq!(Setup::from_text(seed, Choices::default(), &setup.to_text()), Ok(setup));
        }
    }

    #[test]
    fn edited_settings_take_effect() {
        let setup =
            read("\u{feff}set members=7\r\nset election = 1.5s\rset keys=9\n1.5s kill member=6 down=20ms").unwrap();
        assert_eq!((setup.members, setup.clocks.len(), setup.knobs.election, setup.keys), (7, 7, 1_500 * MILLI, 9));
        assert_eq!(setup.schedule[0].to_string(), "1500000us kill member=6 down=20000us");
    }

    #[test]
    fn a_chosen_duration_overrides_only_that_of_the_seed() {
        let (text, chosen) =
            (Setup::generate(1, Choices::default()).to_text(), Choices::new(Some(70 * SECOND), None, None));
        assert_eq!(Setup::from_text(1, chosen, &text).unwrap().duration, 70 * SECOND);
        assert_eq!(Setup::from_text(1, chosen, &(text + "set duration=80s")).unwrap().duration, 80 * SECOND);
    }

    #[test]
    fn invalid_settings_are_refused_with_their_line() {
        let cases = [
            ("\nset election=5", "line 2: set election=5: expected 100ms to 2s"),
            (
                "set members=1\nset late-start=1s",
                "line 2: set late-start=1s: the run of seed 1 does not have this setting",
            ),
            ("set members=9", "line 1: set members=9: expected 1 to 7"),
            ("set keys=5\nset keys=6", "line 2: set keys=6: it is set twice"),
            ("set keys=5\nset luck=6", "line 2: unknown setting luck"),
            ("set election=1s\nset heartbeat=300ms", "election must be at least 5 times heartbeat, which is 300ms"),
        ];
        for (text, error) in cases {
            assert_eq!(read(text).unwrap_err(), error);
        }
    }

    #[test]
    fn an_edited_comment_is_found() {
        let text = Setup::draw(1).to_text().replacen("5 members", "3 members", 1) + "# my own: note";
        assert_eq!(read(&text).unwrap().contradicted_comments(&text), [1]);
    }
}
