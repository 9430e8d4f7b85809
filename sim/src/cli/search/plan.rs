//! The seeds of a search, the runs of each seed, and the commands that repeat them.

use std::time::Duration;
use std::{fmt, process};

use quorate_core::reach;

use crate::cli::arguments::RunArguments;
use crate::cli::run::Run;
use crate::cli::schedule_file::ScheduleFile;
use crate::cli::seeds::Seeds;
use crate::cli::shard::Shard;
use crate::cli::shell;
use crate::devices::trace::Digest;
use crate::modes::kinds::Kind;
use crate::modes::side_runs;
use crate::plan::scheduler::Scheduler;

/// The time limit of a search that has neither `--minutes` nor `--seeds`.
const DEFAULT_TIME: Duration = Duration::from_secs(600);
/// The number of seeds that replaces that limit in a search of schedule files.
const DEFAULT_SCHEDULE_SEEDS: u64 = 100;
/// The number of seeds at which a search can start. More would make the seeds too long to read.
const STARTS: u64 = 999_999;
/// The distance between two of those seeds.
const START_DISTANCE: u64 = 1_000_000;
/// The seeds that a search may use. No machine can run them all.
const SEEDS_MAX: u64 = 1_000_000_000_000;
/// One seed in this many runs twice, to check determinism. It is prime, so that each shard gets its share.
const CHECKED_ONE_IN: u64 = 47;

pub(super) struct Plan<'a> {
    pub(super) arguments: &'a RunArguments,
    /// The seeds of all shards.
    seeds: Seeds,
    /// Whether the search is meant to finish its seeds. Otherwise only the time limit ends it.
    pub(super) is_bounded: bool,
    /// The wall time after which no further seed starts.
    pub(super) time_limit: Option<Duration>,
    /// The scheduler of the first run.
    pub(super) scheduler: Scheduler,
    /// The runs that the user has asked for, with the first seed.
    runs: Vec<Run<'a>>,
    has_side_runs: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        arguments: &'a RunArguments,
        kinds: &[&'static Kind],
        files: &'a [ScheduleFile],
    ) -> anyhow::Result<Self> {
        let (search, requirements) = (&arguments.search, arguments.requirements);
        anyhow::ensure!(
            !requirements.require_marks || reach::COUNTED,
            "this build does not count coverage marks: rebuild with `--features marks`"
        );
        anyhow::ensure!(
            !(requirements.require_marks || requirements.require_situations)
                || (files.is_empty() && kinds.iter().any(|kind| kind.is_main())),
            "--require-marks and --require-situations need the kind `main`, without --schedule"
        );
        anyhow::ensure!(
            files.is_empty() || kinds.len() == 1,
            "--schedule needs one kind, but the names select {}",
            kinds.len()
        );

        let count = if files.is_empty() || search.minutes.is_some() { SEEDS_MAX } else { DEFAULT_SCHEDULE_SEEDS };
        let from = (1 + search.commit.unwrap_or_else(fresh_number) % STARTS) * START_DISTANCE;
        let seeds = search.seeds.unwrap_or(Seeds { from, to: from + count });
        anyhow::ensure!(search.shard.count_in(seeds) > 0, "shard {} has none of the seeds {seeds}", search.shard);
        let is_bounded = search.seeds.is_some() || count < SEEDS_MAX;

        let mut runs = Vec::from_iter(kinds.iter().map(|kind| Run::new(arguments, kind, seeds.from)));
        if !files.is_empty() {
            runs = files.iter().map(|file| runs[0].with_schedule(file)).collect::<anyhow::Result<_>>()?;
        }
        Ok(Self {
            arguments,
            seeds,
            is_bounded,
            time_limit: search.minutes.or((!is_bounded).then_some(DEFAULT_TIME)),
            scheduler: runs[0].scheduler()?,
            runs,
            has_side_runs: arguments.kinds.is_empty() && files.is_empty() && arguments.shape.allows_side_runs(),
        })
    }

    /// Returns the number of this shard's seeds.
    pub(super) fn count(&self) -> u64 {
        self.arguments.search.shard.count_in(self.seeds)
    }

    /// Returns the seed before which this shard begins `position` others.
    pub(super) fn seed_at(&self, position: u64) -> u64 {
        self.arguments.search.shard.seed_at(self.seeds, position)
    }

    /// Returns the runs that the user has asked for.
    pub(super) fn runs(&self, seed: u64) -> impl Iterator<Item = Run<'a>> {
        self.runs.iter().map(move |run| run.with_seed(seed))
    }

    pub(super) fn side_runs(&self, position: u64) -> Vec<Run<'a>> {
        let runs = if self.has_side_runs { side_runs::of(self.seed_at(position), position) } else { Vec::new() };
        runs.into_iter().map(|(kind, seed)| Run::new(self.arguments, kind, seed)).collect()
    }

    /// Whether `run` must be performed twice.
    pub(super) fn checks_determinism(&self, run: &Run<'_>) -> bool {
        run.kind.has_trace() && (self.arguments.check || run.seed % CHECKED_ONE_IN == CHECKED_ONE_IN - 1)
    }

    /// Returns the arguments that decide what a seed runs, and how it is checked.
    fn flags(&self) -> Vec<String> {
        let RunArguments { kinds, shape, schedule, check, mutant, requirements, .. } = self.arguments;
        let mut shape = *shape;
        if schedule.is_none() && self.runs[0].kind.is_main() {
            // The default depends on the build.
            shape.scheduler = Some(self.scheduler);
        }
        let mut flags = [kinds.clone(), shape.flags(), requirements.flags()].concat();
        flags.extend(check.then(|| "--check".into()));
        flags.extend(mutant.as_ref().map(|name| format!("--mutant {name}")));
        flags.extend(schedule.as_deref().map(|path| format!("--schedule {}", shell::quote(path))));
        flags
    }

    /// Describes what all shards of this search have in common. With fresh seeds, each shard starts at another seed.
    pub(super) fn settings(&self) -> String {
        let (mut words, search) = (self.flags(), &self.arguments.search);
        words.extend(search.seeds.map(|seeds| format!("--seeds {seeds}")));
        words.extend(search.commit.map(|number| format!("--commit {number:07x}")));
        if self.arguments.schedule.is_some() {
            let mut digest = Digest::default();
            for file in self.runs.iter().filter_map(|run| run.schedule) {
                digest.text(&file.text);
            }
            words.push(format!("(files with the hash {:016x})", digest.get()));
        }
        words.extend(reach::COUNTED.then(|| "(built with marks)".into()));
        words.join(" ")
    }

    /// Returns the command that searches this shard's seeds from `from` up to but not including `to`.
    pub(super) fn command(&self, from: u64, to: u64) -> String {
        let shard = self.arguments.search.shard;
        let shard = (shard != Shard::WHOLE).then(|| format!("--shard {shard}"));
        let start = ["search".to_owned(), format!("--seeds {}", Seeds { from, to })];
        shell::command(start.into_iter().chain(shard).chain(self.flags()))
    }

    /// Returns the command that searches this shard's seeds from `position` on.
    pub(super) fn remaining_command(&self, position: u64) -> String {
        self.command(self.seed_at(position), self.seeds.to)
    }
}

impl fmt::Display for Plan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time_limit.filter(|_| !self.is_bounded) {
            Some(limit) => write!(f, "from seed {} for {:.0} s", self.seed_at(0), limit.as_secs_f64()),
            None => write!(f, "the seeds {}", self.seeds),
        }
    }
}

/// Returns a number that differs between searches, also on machines that start at the same time.
#[expect(clippy::disallowed_types, reason = "the choice of the seeds is not part of the simulation")]
fn fresh_number() -> u64 {
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Digest::default().number(now.as_secs()).number(now.subsec_nanos().into()).number(process::id().into()).get()
}
