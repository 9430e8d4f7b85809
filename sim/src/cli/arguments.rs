//! The command line. The help of each command and `docs/reference/quorate-sim.md` are generated from these definitions.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser, Subcommand};

use super::seeds::Seeds;
use super::shard::Shard;
use crate::devices::time::{Nanos, SECOND, parse_span};
use crate::modes::kinds::Kind;
use crate::modes::run::FROM_MAX;
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::{Choices, Classes};

/// The output of `quorate-sim --help`. It must fit a screen of 24 lines and 80 columns.
pub(super) const OVERVIEW: &str = "\
Examples:
  quorate-sim search --minutes 1           Search fresh seeds on all cores
  quorate-sim --seed 5 --report run.html   Replay one seed, and draw it
  quorate-sim search --schedule FILE       Run your scenario with many seeds

Usage: quorate-sim search [KIND...] [--minutes M | --seeds A..B] [--shard I/N]
       quorate-sim --seed N [KIND] [--schedule FILE] [--log] [--at TIME]

Simulates Quorate clusters with faults, and checks their guarantees.

Commands:
  search   Run many seeds (the default). `search --help` lists all options

Options:
  --list             List the kinds, such as main, liveness and migration
  --members N        Start with this many members, from 1 to 7
  --faults CLASSES   Inject only these faults, such as kill,partition
  --merge DIR...     Check the results of all shards of a search together

Maintainers' commands:
  mutants  Check that the simulator detects each planted bug
  explore  Run a small cluster through every schedule with few deviations
";

const EXIT_CODES: &str = "The exit code is 0 if all checks passed, 1 if a check failed, and 2 if the command line is \
                          invalid or a file cannot be used.";

#[derive(Debug, Parser)]
#[command(name = "quorate-sim", version, override_help = OVERVIEW, args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) run: RunArguments,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Search many seeds on all cores, and shrink and draw a failure. With `--seed`, run one seed
    ///
    /// This is the default command, so you can omit its name.
    ///
    /// A search fails on a contradiction, and on a suspicion that recurs far more often than on correct code. It leaves
    /// a Markdown summary, JUnit and JSON results, and its counters in one directory. After a failure, the directory also
    /// has the shrunk schedule and the report, and the last 25 lines of the output explain the failure.
    #[command(after_help = EXIT_CODES)]
    Search(Box<RunArguments>),
    /// Enable each mutant in turn, and show which oracle detects it and after how many seeds
    ///
    /// A mutant is a deliberately planted bug. This command needs a build with `--features mutants`.
    Mutants(MutantsArguments),
    /// Run a small cluster through every schedule that has few deviations
    ///
    /// A deviation is one fault or one unusual order, such as a late message, a held sync or a crash. A failure prints a
    /// scenario that repeats it.
    Explore(ExploreArguments),
}

#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// The kinds to run with each seed, such as `main`, `liveness`, `migration`, `failover` or `components`. The default
    /// is `main`, to which a search adds a falling share of component tests and `liveness`
    #[arg(value_name = "KIND", value_delimiter = ',')]
    pub(crate) kinds: Vec<String>,
    /// Print the group, the name and the description of each kind instead of running it
    #[arg(long)]
    pub(crate) list: bool,
    /// Run the schedule in this file instead of the generated one. A search also accepts a directory of such files, and
    /// fails if one of their faults never happens
    #[arg(long, value_name = "PATH", conflicts_with = "faults")]
    pub(crate) schedule: Option<PathBuf>,
    /// Check determinism by running each seed twice. Without this flag, a search checks one seed in 47
    #[arg(long)]
    pub(crate) check: bool,
    /// Stop shrinking a failed run after this many CPU seconds. The default is 60, or 120 with `--seed`
    #[arg(long, value_name = "SECONDS", value_parser = positive_seconds)]
    pub(crate) shrink_cpu: Option<f64>,
    /// Print all counters. With `--seed`, a pipe or a file always gets them
    #[arg(long, short)]
    pub(crate) verbose: bool,
    /// Enable this mutant (a deliberately planted bug), for example R41. Needs a build with `--features mutants`
    #[arg(long, value_name = "NAME")]
    pub(crate) mutant: Option<String>,
    #[command(flatten)]
    pub(crate) files: ResultFiles,
    #[command(flatten)]
    pub(crate) search: SearchArguments,
    #[command(flatten)]
    pub(crate) single: SeedArguments,
    #[command(flatten)]
    pub(crate) shape: Shape,
    #[command(flatten)]
    pub(crate) requirements: Requirements,
}

// The files for other programs.
#[derive(Clone, Debug, Args)]
pub(crate) struct ResultFiles {
    /// Also write the result of each seed and all counters to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Also write a JUnit XML report to this file, with one test for each seed
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "A search")]
#[group(conflicts_with = "seed")]
pub(crate) struct SearchArguments {
    /// Start no further seed after this many minutes, such as 10 or 0.5. Without this flag and `--seeds`, a search takes
    /// 10 minutes, or 100 seeds with `--schedule`
    #[arg(long, value_name = "M", value_parser = positive_minutes)]
    pub(crate) minutes: Option<Duration>,
    /// Run the seeds from A up to but not including B, instead of fresh ones
    #[arg(long, value_name = "A..B")]
    pub(crate) seeds: Option<Seeds>,
    /// Let this commit hash choose the seeds, so that each search of a commit starts with the same ones
    #[arg(long, value_name = "HASH", value_parser = commit, conflicts_with = "seeds")]
    pub(crate) commit: Option<u64>,
    /// Run only the seeds that leave the remainder I when divided by N
    #[arg(long, value_name = "I/N", default_value = "0/1")]
    pub(crate) shard: Shard,
    /// Run no seed, but check the results in these directories together. They must be all shards of one search
    #[arg(long, value_name = "DIR", num_args = 1..)]
    #[arg(conflicts_with_all = ["kinds", "schedule", "check", "mutant", "minutes", "seeds", "commit", "shard"])]
    #[arg(conflicts_with_all = ["Shape", "Requirements"])]
    pub(crate) merge: Vec<PathBuf>,
    /// Write the results to this directory, and replace those of an earlier search
    #[arg(long, value_name = "DIR", default_value = "sim-results")]
    pub(crate) out: PathBuf,
    /// Run this many seeds in parallel. The default is the number of cores
    #[arg(long)]
    pub(crate) jobs: Option<usize>,
    /// Continue after a failure, and list all failed seeds at the end
    #[arg(long)]
    pub(crate) keep_going: bool,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "One seed")]
#[group(requires = "seed", conflicts_with_all = ["SearchArguments", "Requirements"])]
pub(crate) struct SeedArguments {
    /// Run one seed, and print its trace hash, summary and verdict. It fails on a contradiction or a suspicion
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Print the faults, the leaders and the requests. With `--verbose`, print every event
    #[arg(long)]
    pub(crate) log: bool,
    /// Write the run to this file as an HTML page. If `--shrink` found a shorter run, the page shows that run
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Print the members, their logs and the nearby events at this simulated time, such as 2.1s. With `--report`, the page
    /// opens there. If `--shrink` found a shorter run, the time refers to that run
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) at: Option<Nanos>,
    /// Print the schedule (settings, faults and any client script) and exit without running it
    #[arg(long, conflicts_with_all = ["check", "log", "shrink", "report", "at", "json", "junit"])]
    pub(crate) print_schedule: bool,
    /// If the run fails, search for a shorter run that fails in the same way, and write its schedule to this file
    #[arg(long, value_name = "FILE")]
    pub(crate) shrink: Option<PathBuf>,
    /// Make new random choices and repeat a few faults from this time on. A search prints this flag if a variant fails
    #[arg(long, value_name = "NUMBER@TIME", value_parser = variant, conflicts_with = "schedule")]
    pub(crate) variant: Option<Variant>,
}

/// The arguments of `Setup::variant`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Variant {
    pub(crate) number: u64,
    pub(crate) at: Nanos,
}

// What a search must achieve besides the usual verdict.
#[derive(Clone, Copy, Debug, Default, Args, serde::Serialize, serde::Deserialize)]
#[command(next_help_heading = "A search for maintainers")]
pub(crate) struct Requirements {
    /// Fail on each suspicion, and if the checker gives up on more than one history in 1,000
    #[arg(long)]
    pub(crate) strict: bool,
    /// Fail if no main run reached a required coverage mark (a rare branch of the code). Needs a build with
    /// `--features marks`
    #[arg(long)]
    pub(crate) require_marks: bool,
    /// Fail if an important situation or the effect of a fault occurs in clearly fewer than one of 20 main runs. This
    /// needs at least 100 seeds. With 1,000, also require 100 of each rare event, and with 2,000 each pair of features
    #[arg(long)]
    pub(crate) require_situations: bool,
}

impl Requirements {
    pub(crate) fn flags(self) -> Vec<String> {
        let flags = [
            self.strict.then_some("--strict"),
            self.require_marks.then_some("--require-marks"),
            self.require_situations.then_some("--require-situations"),
        ];
        flags.into_iter().flatten().map(str::to_owned).collect()
    }
}

// The flags that override the choices of a seed in the main run.
#[derive(Clone, Copy, Debug, Default, Args)]
#[command(next_help_heading = "The main run")]
pub(crate) struct Shape {
    /// Inject faults under full load for this many simulated seconds, from 10 to 86400. By default, most seeds choose a
    /// short run with a light load
    #[arg(long, value_name = "SECONDS", value_parser = duration())]
    pub(crate) duration: Option<u64>,
    /// Start with this many members, from 1 to 7. By default, the seed chooses
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(1..=7))]
    pub(crate) members: Option<usize>,
    #[arg(long, value_name = "CLASSES", help = faults_help())]
    pub(crate) faults: Option<Classes>,
    /// Give the members small disks, and let clients take backups. By default, a sixth of the seeds do
    #[arg(long)]
    pub(crate) small_disks: bool,
    /// Let the members acknowledge writes without syncing them, like the server's flag of this name. A power cut then loses
    /// acknowledged writes, so this shows what a failure looks like
    #[arg(long, conflicts_with = "small_disks")]
    pub(crate) unsafe_no_fsync: bool,
    /// Run the members as nodes of `madsim`, or on the simulator's own `queue`, which is faster. The default is `madsim`
    /// if this build contains it. With `--schedule`, it is the scheduler that the file names, or else `queue`
    #[arg(long, value_name = "NAME")]
    pub(crate) scheduler: Option<Scheduler>,
}

impl Shape {
    /// Fails if a flag would have no effect on the runs of `kinds`, or if they would lack a fault that the user has named.
    pub(crate) fn check(self, kinds: &[&Kind]) -> anyhow::Result<()> {
        let without_queue = Self { scheduler: self.scheduler.filter(|it| *it != Scheduler::Queue), ..self };
        if let Some(flag) = without_queue.flags().first() {
            anyhow::ensure!(kinds.iter().any(|kind| kind.is_main()), "{flag} applies only to the kind `main`");
        }
        let is_unsupported = |faults: Classes| faults != Classes::all() && faults != faults.without_fsync();
        anyhow::ensure!(
            !self.unsafe_no_fsync || !self.faults.is_some_and(is_unsupported),
            "--unsafe-no-fsync supports only the faults {}",
            Classes::all().without_fsync()
        );
        Ok(())
    }

    /// Whether the seeds may have side runs, which would ignore the chosen faults and the lack of syncs.
    pub(crate) fn allows_side_runs(self) -> bool {
        self.faults.is_none() && !self.unsafe_no_fsync
    }

    pub(crate) fn choices(self) -> Choices {
        let choices = Choices::new(self.duration.map(|seconds| seconds * SECOND), self.members, self.faults);
        Choices { has_small_disks: self.small_disks, skips_fsync: self.unsafe_no_fsync, ..choices }
    }

    /// Returns the flags that give this shape, each with its value.
    pub(crate) fn flags(self) -> Vec<String> {
        let flags = [
            self.duration.map(|seconds| format!("--duration {seconds}")),
            self.members.map(|members| format!("--members {members}")),
            self.faults.map(|faults| format!("--faults {faults}")),
            self.small_disks.then(|| "--small-disks".to_owned()),
            self.unsafe_no_fsync.then(|| "--unsafe-no-fsync".to_owned()),
            self.scheduler.map(|scheduler| format!("--scheduler {scheduler}")),
        ];
        flags.into_iter().flatten().collect()
    }
}

fn faults_help() -> String {
    format!(
        "Schedule only these classes of faults: `all`, `none`, or a comma-separated list of {:#}. By default, the seed \
         chooses",
        Classes::all()
    )
}

#[derive(Debug, Args)]
pub(crate) struct ExploreArguments {
    /// The scenarios to start from. The default is all
    pub(crate) names: Vec<String>,
    /// The most deviations in a run, up to 3. The default is 1, or 0 with `--scenario`. From 2 on, scenarios with more than
    /// three voters get one less
    #[arg(long, short = 'k', value_name = "K", value_parser = clap::value_parser!(u8).range(..=3))]
    pub(crate) deviations: Option<u8>,
    /// Read the scenarios from this file of up to 1 MiB
    #[arg(long, value_name = "FILE")]
    pub(crate) scenario: Option<PathBuf>,
    /// Use this many threads
    #[arg(long, default_value_t = 1)]
    pub(crate) jobs: usize,
    /// Stop soon after this many minutes
    #[arg(long, value_name = "M", value_parser = positive_minutes)]
    pub(crate) minutes: Option<Duration>,
    /// Begin with the scenario at this position, modulo their number
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) from: usize,
    /// Print every event of each scenario's own run
    #[arg(long)]
    pub(crate) log: bool,
    /// Enable this mutant (a deliberately planted bug), for example R115. Needs a build with `--features mutants`
    #[arg(long, value_name = "NAME")]
    pub(crate) mutant: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct MutantsArguments {
    /// The mutants to enable. The default is all mutants that a seed can detect
    pub(crate) names: Vec<String>,
    /// Start at this seed
    #[arg(long, value_name = "SEED", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=FROM_MAX))]
    pub(crate) from: u64,
    /// Start at the seed that this file lists for the mutant, if any. Each line has a mutant and a seed
    #[arg(long, value_name = "FILE")]
    pub(crate) first_seeds: Option<PathBuf>,
    /// Detect each mutant this many times, each time with new seeds, and show the median
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub(crate) tries: u64,
    /// Give up on a mutant after its tries have used this many CPU seconds in total
    #[arg(long, value_name = "SECONDS", default_value_t = 600.0, value_parser = positive_seconds)]
    pub(crate) cpu: f64,
    /// Record the tries in this file. Skip the tries that the same executable has already recorded with the same
    /// `--from` and `--cpu`
    #[arg(long, value_name = "FILE")]
    pub(crate) ledger: Option<PathBuf>,
    /// Run the seeds on `madsim` or on the `queue`. Migrations and component tests never use madsim
    #[arg(long, value_name = "NAME", default_value = "queue")]
    pub(crate) scheduler: Scheduler,
}

fn duration() -> RangedU64ValueParser {
    clap::value_parser!(u64).range(10..=86_400)
}

fn positive_seconds(text: &str) -> Result<f64, &'static str> {
    let seconds = text.parse().ok().filter(|seconds: &f64| seconds.is_finite() && *seconds > 0.0);
    seconds.ok_or("expected a number of seconds greater than 0")
}

fn positive_minutes(text: &str) -> Result<Duration, &'static str> {
    let minutes = positive_seconds(text).or(Err("expected a number of minutes greater than 0"))?;
    Duration::try_from_secs_f64(60.0 * minutes).or(Err("the number of minutes is too large"))
}

/// Returns the number in the first seven digits of a commit hash, so that its short form gives the same number.
fn commit(text: &str) -> Result<u64, &'static str> {
    let digits = text.get(..7).filter(|_| text.bytes().all(|byte| byte.is_ascii_hexdigit()));
    digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).ok_or("expected at least 7 hexadecimal digits")
}

fn time(text: &str) -> Result<Nanos, &'static str> {
    parse_span(text).ok_or("expected a time with its unit, such as 2.1s or 350ms")
}

fn variant(text: &str) -> Result<Variant, &'static str> {
    let parse = |(number, at): (&str, &str)| {
        Some(Variant { number: number.parse().ok()?, at: parse_span(at).filter(|at| *at < Nanos::MAX / 2)? })
    };
    text.split_once('@').and_then(parse).ok_or("write it as NUMBER@TIME, for example 7@1.5s")
}
