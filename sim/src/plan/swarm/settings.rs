//! Writes and reads a whole setup as a schedule file, with one `set name=value` line for each setting.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::knob::Knob;

use super::{Choices, Classes, DURATION_MAX, Setup, whole_run};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND, format_span, parse_micros, parse_span};
use crate::plan::schedule::{self, Fault, file};
use crate::plan::scheduler::Scheduler;
use crate::plan::thresholds;

const MEMBERS: &str = "members";
const FAULT_CLASSES: &str = "fault-classes";
const SCHEDULER: &str = "scheduler";
const MODE: &str = "mode";
const DISKS: &str = "disks";
const FSYNC: &str = "fsync";
const FUTURE: &str = "reseed";
const DURATION: &str = "duration";
const CLIENTS_FOLLOW: &str = "clients-follow";
/// `set schedule=complete` says that a file lists all of its faults. The files of earlier releases leave some to the seed.
const SCHEDULE: &str = "schedule";
/// The prefix of the name of each threshold.
const THRESHOLD: &str = "threshold.";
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
    /// A span in whole microseconds.
    Micros(&'a mut Nanos),
    /// The count of something that the run does not have, which is always 0.
    Absent,
}

impl Field<'_> {
    fn format(&self, value: u64) -> String {
        match self {
            Self::Span(_) => format_span(value),
            Self::Micros(_) => file::Span(value).to_string(),
            _ => value.to_string(),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Number(value) | Self::Span(value) | Self::Micros(value) => self.format(**value),
            Self::Count(value) => value.to_string(),
            Self::Absent => "0".into(),
        }
    }

    fn set(self, text: &str, range: &RangeInclusive<u64>) -> Result<(), String> {
        let value = match self {
            Self::Span(_) => parse_span(text),
            Self::Micros(_) => parse_micros(text),
            _ => text.parse().ok(),
        };
        let Some(value) = value.filter(|value| range.contains(value)) else {
            return Err(format!("expected {} to {}", self.format(*range.start()), self.format(*range.end())));
        };
        match self {
            Self::Number(field) | Self::Span(field) | Self::Micros(field) => *field = value,
            Self::Count(field) => *field = usize::try_from(value).expect("the ranges are small"),
            Self::Absent => {}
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
                values.entry(file::current_name(name.trim())).or_default().push((index, value.trim()));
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

    /// Takes a setting whose only valid value is `word`, and returns whether the file has it.
    fn take_word(&mut self, name: &str, word: &str) -> Result<bool, String> {
        Ok(self.take(name, |value| (value == word).then_some(()).ok_or(format!("expected {word}")))?.is_some())
    }

    /// Takes the thresholds that the file sets.
    fn take_thresholds(&mut self) -> Result<Vec<(Knob, u32)>, String> {
        let mut values = Vec::new();
        for &knob in Knob::ALL.iter() {
            let (low, high) = thresholds::range(knob).into_inner();
            let value = self.take(&format!("{THRESHOLD}{knob:?}"), |value| {
                value
                    .parse()
                    .ok()
                    .filter(|value| (low..=high).contains(value))
                    .ok_or(format!("expected {low} to {high}"))
            })?;
            values.extend(value.map(|value| (knob, value)));
        }
        Ok(values)
    }
}

impl Setup {
    /// Returns the name, the place and the valid range of each setting that this run has.
    fn fields(&mut self) -> Vec<(&'static str, Field<'_>, RangeInclusive<u64>)> {
        let has_small_disks = self.small_disks().is_some();
        use Field::{Absent, Count, Micros, Number, Span};
        let is_migration = self.is_migration();
        let Self { knobs, latencies, mix, network, .. } = self;
        let pause = || MILLI..=10 * SECOND;
        let (admins, admin_pause) = self.churn.as_mut().map(|it| (&mut it.admins, &mut it.pause)).unzip();
        let (contenders, contender_pause) = self.contest.as_mut().map(|it| (&mut it.contenders, &mut it.pause)).unzip();
        let (controllers, controller_pause) =
            self.control_plane.as_mut().map(|it| (&mut it.controllers, &mut it.pause)).unzip();
        let actors = |name, count| match count {
            Some(count) => (name, Count(count), 0..=8),
            None => (name, Absent, 0..=0),
        };
        let mut fields = vec![
            ("clients-from", Micros(&mut self.clients_from), 0..=self.duration),
            ("clients", Count(&mut self.clients), 0..=100),
            ("watchers", Count(&mut self.watchers), 0..=100),
            actors("admins", admins.filter(|_| !is_migration)),
            actors("contenders", contenders),
            actors("controllers", controllers),
            ("variation", Number(&mut self.variation), 0..=u64::MAX),
            ("catchup-entries", Number(&mut knobs.catchup_entries), 1..=u64::MAX),
            ("flush-batches", Number(&mut knobs.flush_batches), 1..=u64::MAX),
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
        fields.extend(admin_pause.map(|it| ("admin-pause", Span(it), pause())));
        fields.extend(contender_pause.map(|it| ("contender-pause", Span(it), pause())));
        fields.extend(controller_pause.map(|it| ("controller-pause", Span(it), pause())));
        fields
            .extend(self.policies.quota_bytes.as_mut().map(|bytes| ("quota-bytes", Number(bytes), 1_000..=BYTES_MAX)));
        fields.retain(|(name, ..)| !has_small_disks || *name != "quota-bytes");
        fields.retain(|(name, ..)| !is_migration || !FIXED_IN_MIGRATION.contains(name));
        fields
    }

    /// Returns a schedule file that lists every setting, and names `scheduler` if there is one. [`Setup::from_text`] turns
    /// it into this setup again.
    #[must_use]
    pub fn to_text(&self, scheduler: Option<Scheduler>) -> String {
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
        // The files of earlier releases differ from the generated run in these inputs alone.
        let basics = |setup: &Self| {
            setup.changed(|it| (it.thresholds, it.schedule) = (Vec::new(), setup.basic_faults().copied().collect()))
        };
        let is_generated = basics(self) == basics(&Self::generate(self.seed, Choices::default()));
        lines.push(if is_generated {
            format!("set {DEFAULT_DURATION}={}", format_span(self.duration))
        } else {
            format!("set {DURATION}={}", file::Span(self.duration))
        });
        lines.extend(self.clone().fields().iter().map(|(name, field, _)| format!("set {name}={}", field.text())));
        lines.extend(self.script.as_ref().map(|_| format!("set {CLIENTS_FOLLOW}=script")));
        lines.extend(self.future.map(|(at, sample)| format!("set {FUTURE}={sample}@{}", format_span(at))));
        lines.push(format!("set {SCHEDULE}=complete"));
        lines.extend(self.thresholds.iter().map(|(knob, value)| format!("set {THRESHOLD}{knob:?}={value}")));
        lines.extend(self.timed_lines());
        lines.join("\n") + "\n"
    }

    /// Returns the lines of the faults and the script, in the order of their times.
    fn timed_lines(&self) -> impl Iterator<Item = String> {
        let mut timed = Vec::from_iter(self.schedule.iter().map(|it| (it.at, it.to_string())));
        let client_actions = self.script.iter().flat_map(|script| script.iter());
        timed.extend(client_actions.map(|action| (action.at, format!("{action} # {}", action.describe()))));
        timed.sort_by_key(|(at, _)| *at);
        timed.into_iter().map(|(_, line)| line)
    }

    /// Reads a schedule file for `seed`. A setting that the file omits comes from `choices`, or else from the steady
    /// run of the seed. Also returns the scheduler, which is `chosen`, or else the file's.
    ///
    /// # Errors
    /// Describes the first invalid line, or the values that contradict each other.
    pub fn from_text(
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
        choices.is_migration |= lines.take_word(MODE, "migration")?;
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
        choices.skips_fsync |= lines.take_word(FSYNC, "off")?;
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
        // The duration comes first, because the valid range of other settings depends on it.
        lines.take(DURATION, |value| Field::Micros(&mut setup.duration).set(value, &(SECOND..=DURATION_MAX)))?;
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
        let has_script = lines.take_word(CLIENTS_FOLLOW, "script")?;
        let is_complete = lines.take_word(SCHEDULE, "complete")?;
        setup.thresholds = lines.take_thresholds()?;
        let file = schedule::parse(&lines.lines.join("\n")).map_err(|error| error.to_string())?;
        if let Some(other) = file.seed.filter(|other| *other != seed) {
            return Err(format!(
                "the file was made for seed {other}: to use it with another seed, remove its `# seed {other}` line"
            ));
        }
        setup.check_election_timeout()?;
        if let Some(action) = file.client_actions.first().filter(|_| !has_script) {
            return Err(format!("{action}: client actions require the line `set {CLIENTS_FOLLOW}=script`"));
        }
        (setup.schedule, setup.script) = (file.faults, has_script.then(|| Arc::from(file.client_actions)));
        setup.check()?;
        if !is_complete && setup.thresholds.is_empty() && !setup.schedule.iter().any(|it| it.fault.needs_whole_run()) {
            setup.add_unlisted_faults();
        }
        Ok((setup, scheduler))
    }

    /// Adds the kinds of faults that the seed added in the releases whose files did not list all faults.
    fn add_unlisted_faults(&mut self) {
        use Fault::{BlackHole, Memory, Prioritize, SlowCompaction, Uplink};
        let mut faults = whole_run::draw(self);
        faults.retain(|(_, it)| {
            !matches!(it, BlackHole { .. } | SlowCompaction { .. } | Memory { .. } | Uplink { .. } | Prioritize { .. })
        });
        self.add_faults(faults);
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
        Setup::from_text(None, 1, Choices::default(), text).map(|(setup, _)| setup)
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
            assert_eq!(setup.contradicted_comments(&setup.to_text(None)), [0; 0]);
            assert_eq!(
                Setup::from_text(None, seed, Choices::default(), &setup.to_text(None)),
                Ok((setup, Scheduler::Queue))
            );
        }
    }

    #[test]
    fn edited_settings_take_effect() {
        let setup =
            read("\u{feff}set members=7\r\nset election = 1.5s\rset keys=9\n1.5s kill member=6 down=20ms").unwrap();
        assert_eq!((setup.members, setup.clocks.len(), setup.knobs.election, setup.keys), (7, 7, 1_500 * MILLI, 9));
        assert_eq!(setup.basic_faults().next().unwrap().to_string(), "1500000us kill member=6 down=20000us");
        assert_eq!(read("set fate=9").unwrap().variation, 9);
    }

    #[test]
    fn a_chosen_duration_overrides_only_that_of_the_seed() {
        let (text, chosen) =
            (Setup::generate(1, Choices::default()).to_text(None), Choices::new(Some(70 * SECOND), None, None));
        assert_eq!(Setup::from_text(None, 1, chosen, &text).unwrap().0.duration, 70 * SECOND);
        assert_eq!(Setup::from_text(None, 1, chosen, &(text + "set duration=80s")).unwrap().0.duration, 80 * SECOND);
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
        let text = Setup::draw(1).to_text(None).replacen("5 members", "3 members", 1) + "# my own: note";
        assert_eq!(read(&text).unwrap().contradicted_comments(&text), [1]);
    }
}
