//! The command line. `--help` and `docs/reference/quorate-sim.md` are both generated from these definitions.

use std::num::{NonZero, ParseIntError};
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser, Subcommand};
use quorate_sim::Scheduler;
use quorate_sim::run::FROM_MAX;
use quorate_sim::swarm::Classes;

use crate::seeds::Seeds;
use crate::shard::Shard;

const EXIT_CODES: &str = "The exit code is 0 if all checks passed, 1 if a check failed, and 2 if the command line is \
                          invalid or a file cannot be used.";

/// Run Quorate clusters in a deterministic simulation, inject faults, and check the guarantees
#[derive(Debug, Parser)]
#[command(name = "quorate-sim", version, after_help = EXIT_CODES)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Run one seed, and print its trace hash, summary and verdict
    #[arg(long, conflicts_with = "seeds", required_unless_present = "seeds")]
    pub(crate) seed: Option<u64>,
    /// Run the seeds from A up to but not including B, and stop at the first failure
    #[arg(long, value_name = "A..B")]
    pub(crate) seeds: Option<Seeds>,
    /// With `--seeds`, run this many seeds in parallel
    #[arg(long, default_value_t = 1, conflicts_with = "seed")]
    pub(crate) jobs: usize,
    /// With `--seeds`, run only the seeds that leave the remainder I when divided by N
    #[arg(long, value_name = "I/N", default_value = "0/1", conflicts_with = "seed")]
    pub(crate) shard: Shard,
    /// With `--seeds`, start no further seed after this many minutes, and print how many seeds are left
    #[arg(long, value_name = "M", value_parser = minutes, conflicts_with = "seed")]
    pub(crate) minutes: Option<Duration>,
    /// Check determinism: run each seed twice, and print the first event that differs
    #[arg(long)]
    pub(crate) check: bool,
    /// With `--seeds`, continue after a failure, and list all failed seeds at the end
    #[arg(long, conflicts_with = "seed")]
    pub(crate) keep_going: bool,
    /// With `--seeds`, leave out the component tests and the runs of `liveness` that the seeds choose. `--faults`,
    /// `--unsafe-no-fsync` and `--require-marks` imply this
    #[arg(long, conflicts_with = "seed")]
    pub(crate) no_side_runs: bool,
    /// Fail if a required coverage mark (a rare branch of the code) was never reached. Needs a build with
    /// `--features marks`
    #[arg(long)]
    pub(crate) require_marks: bool,
    /// With `--seeds`, fail if an important situation or the effect of a fault occurs in clearly fewer than one of 20
    /// seeds. This needs at least 100 seeds. With 2,000 or more, also fail if two features are never active in one run
    #[arg(long, conflicts_with = "seed")]
    pub(crate) require_situations: bool,
    /// With `--seeds`, fail if the checker gives up on the histories of more than this many runs. The default is one
    /// per 1,000 seeds, and at least one
    #[arg(long, value_name = "RUNS", conflicts_with = "seed")]
    pub(crate) undecided_max: Option<u64>,
    /// Print all counters and coverage marks on a terminal. A pipe or a file always gets them
    #[arg(long, short)]
    pub(crate) verbose: bool,
    /// With `--seed`, print every event
    #[arg(long, conflicts_with = "seeds")]
    pub(crate) log: bool,
    /// With `--seed`, print the schedule (settings, faults and any client script) and exit without running it
    #[arg(long, conflicts_with_all = ["seeds", "check", "require_marks", "log", "shrink", "report", "json", "junit"])]
    pub(crate) print_schedule: bool,
    /// With `--seed`, run the schedule in this file instead of the generated one. `--print-schedule` shows the format
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "faults"])]
    pub(crate) schedule: Option<PathBuf>,
    /// If the run of `--seed` fails, search for a shorter run that fails in the same way, and write its schedule to
    /// this file
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    pub(crate) shrink: Option<PathBuf>,
    /// Stop the `--shrink` search after this many CPU seconds. To resume it, pass its file to `--schedule`
    #[arg(long, value_name = "SECONDS", default_value_t = 120.0, value_parser = positive_seconds)]
    #[arg(requires = "shrink", conflicts_with = "seeds")]
    pub(crate) shrink_cpu: f64,
    /// With `--seed`, write the run to this file as an HTML page. If `--shrink` found a shorter run, the page shows
    /// that run
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    pub(crate) report: Option<PathBuf>,
    /// Enable this mutant (a deliberately planted bug), for example R41. Needs a build with `--features mutants`
    #[arg(long, value_name = "NAME")]
    pub(crate) mutant: Option<String>,
    #[command(flatten)]
    pub(crate) shape: ShapeArguments,
    #[command(flatten)]
    pub(crate) results: ResultFiles,
}

// The files for other programs.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ResultFiles {
    /// Write the result of each seed and all counters to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write a JUnit XML report to this file, with one test for each seed
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,
}

// The number of threads of a command that uses the whole machine by default.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct AllCores {
    /// Run this many seeds in parallel. The default is the number of cores
    #[arg(long)]
    jobs: Option<usize>,
}

impl AllCores {
    pub(crate) fn get(self) -> usize {
        self.jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, NonZero::get))
    }
}

// The flags that override the choices of a seed.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ShapeArguments {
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

impl ShapeArguments {
    /// Fails if the runs would lack a fault that the user has named.
    pub(crate) fn check(self) -> anyhow::Result<()> {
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
}

fn faults_help() -> String {
    format!(
        "Schedule only these classes of faults: `all`, `none`, or a comma-separated list of {:#}. By default, the seed \
         chooses",
        Classes::all()
    )
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Search fresh seeds on all cores, and shrink and draw a failure. Use this command in CI
    ///
    /// The search fails on a contradiction, and on a suspicion that recurs far more often than on correct code. It lists
    /// the other suspicions with their commands.
    ///
    /// It leaves a Markdown summary, JUnit and JSON results, and its counters in one directory. After a failure, the
    /// directory also has the shrunk schedule and the report, and the last 25 lines of the output explain the failure.
    Search(SearchArguments),
    /// Run a large range of seeds, split across machines and resumable
    ///
    /// A campaign runs the seeds in pieces of 50, and checks the first tenth of each piece for determinism. It records
    /// each finished piece in a ledger, so a later campaign on the same code skips that piece. If a piece's ledger file
    /// is damaged, the campaign prints a warning and runs the piece again.
    ///
    /// In a build with `--features marks`, the ledger also keeps the seeds that reach rare branches. Each piece runs ten
    /// variants of them, which continue from the rare branch with other faults and new random choices.
    ///
    /// If a seed fails, the campaign writes an HTML report to the ledger directory and stops. The last line of its
    /// output is the command that reproduces the failure. A campaign also fails if it tested too little, because rare
    /// events were too infrequent or the checker gave up on too many histories.
    ///
    /// `ci/sim/campaign.sh` builds the simulator with `--features marks` and runs this command.
    #[command(args_override_self = true)]
    Campaign(CampaignArguments),
    /// Run one piece of a campaign. Only `campaign` starts this command
    #[command(hide = true)]
    CampaignPiece(PieceArguments),
    /// Simulate the failover of quoratectl and the proxies, while a minority of the members stays broken
    ///
    /// Each seed selects a seed of the main run that has these clients and such an outage.
    Failover(FailoverArguments),
    /// Enable each mutant in turn, and show which oracle detects it and after how many seeds
    ///
    /// A mutant is a deliberately planted bug. This command needs a build with `--features mutants`.
    Mutants(MutantsArguments),
    /// Run component tests, disasters and other trials by name
    Trial(TrialArguments),
    /// Simulate migrations from a running etcd cluster to Quorate
    ///
    /// Each seed migrates a cluster of model etcd members under load, or begins a migration and goes back. The
    /// summary counts how often the runs reached each important situation. These seeds are unrelated to those of the
    /// other commands.
    Migration(MigrationArguments),
    /// Require progress while faults stay
    ///
    /// Each seed keeps a majority healthy and gives the other members lasting faults, or slows down all members, or
    /// transfers data over slow links. These seeds are unrelated to those of the other commands.
    Liveness(SeedArguments),
    /// Run a small cluster through every schedule that has few deviations
    ///
    /// A deviation is one fault or one unusual order, such as a late message, a held sync or a crash. A failure prints a
    /// scenario that repeats it.
    Explore(ExploreArguments),
}

#[derive(Debug, Args)]
pub(crate) struct SearchArguments {
    /// Start no further seed after this many minutes, such as 10 or 0.5. The default is 10, or no limit with `--seeds`
    #[arg(long, value_name = "M", value_parser = positive_minutes)]
    pub(crate) minutes: Option<Duration>,
    /// Let this commit hash choose the seeds, so that each search of a commit starts with the same ones
    #[arg(long, value_name = "HASH", value_parser = commit, conflicts_with = "seeds")]
    pub(crate) commit: Option<u64>,
    /// Run the seeds from A up to but not including B, instead of fresh ones
    #[arg(long, value_name = "A..B")]
    pub(crate) seeds: Option<Seeds>,
    /// Run only the seeds that leave the remainder I when divided by N
    #[arg(long, value_name = "I/N", default_value = "0/1")]
    pub(crate) shard: Shard,
    /// Write the results to this directory, and replace those of an earlier search
    #[arg(long, value_name = "DIR", default_value = "sim-results")]
    pub(crate) out: PathBuf,
    /// Stop shrinking a failed run after this many CPU seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60.0, value_parser = positive_seconds)]
    pub(crate) shrink_cpu: f64,
    #[command(flatten)]
    pub(crate) jobs: AllCores,
    /// Enable this mutant (a deliberately planted bug), for example R41. Needs a build with `--features mutants`
    #[arg(long, value_name = "NAME")]
    pub(crate) mutant: Option<String>,
    #[command(flatten)]
    pub(crate) shape: ShapeArguments,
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
    #[arg(long, value_name = "M", value_parser = minutes)]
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
pub(crate) struct SeedArguments {
    /// Run one seed, and print its trace hash, summary and verdict
    #[arg(long, conflicts_with = "seeds", required_unless_present = "seeds")]
    pub(crate) seed: Option<u64>,
    /// Run the seeds from A up to but not including B, and stop at the first failure
    #[arg(long, value_name = "A..B")]
    pub(crate) seeds: Option<Seeds>,
    /// With `--seeds`, run this many seeds in parallel
    #[arg(long, default_value_t = 1, conflicts_with = "seed")]
    pub(crate) jobs: usize,
    /// Check determinism: run each seed twice, and compare the trace hashes
    #[arg(long)]
    pub(crate) check: bool,
    /// With `--seeds`, continue after a failure, and list all failed seeds at the end
    #[arg(long, conflicts_with = "seed")]
    pub(crate) keep_going: bool,
    /// With `--seed`, print every event
    #[arg(long, conflicts_with = "seeds")]
    pub(crate) log: bool,
    /// Enable this mutant (a deliberately planted bug), for example M05. Needs a build with `--features mutants`
    #[arg(long, value_name = "NAME")]
    pub(crate) mutant: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct MigrationArguments {
    #[command(flatten)]
    pub(crate) run: SeedArguments,
    /// With `--seed`, print the schedule (the operator's steps, settings and faults) and exit without running it
    #[arg(long, conflicts_with_all = ["seeds", "check", "log", "shrink", "report"])]
    pub(crate) print_schedule: bool,
    /// With `--seed`, run the schedule in this file instead of the generated one
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    pub(crate) schedule: Option<PathBuf>,
    /// If the run of `--seed` fails, remove faults and requests while it still fails, and write its schedule to this file
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    pub(crate) shrink: Option<PathBuf>,
    /// Stop the `--shrink` search after this many CPU seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 120.0, value_parser = positive_seconds)]
    #[arg(requires = "shrink", conflicts_with = "seeds")]
    pub(crate) shrink_cpu: f64,
    /// With `--seed`, write the run to this file as an HTML page. With `--shrink`, the page shows the shrunk run
    #[arg(long, value_name = "FILE", conflicts_with = "seeds")]
    pub(crate) report: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct FailoverArguments {
    /// The seeds from A up to but not including B
    #[arg(value_name = "A..B", default_value = "0..200")]
    pub(crate) seeds: Seeds,
    /// Run this many seeds in parallel
    #[arg(long, default_value_t = 1)]
    pub(crate) jobs: usize,
}

#[derive(Debug, Args)]
pub(crate) struct TrialArguments {
    /// Groups or beginnings of names, separated by commas, such as `store` or `protocol/`. `components` selects all
    /// component tests
    #[arg(value_name = "NAMES", required_unless_present = "list")]
    pub(crate) names: Option<String>,
    /// The seeds from A up to but not including B
    #[arg(value_name = "A..B", default_value = "0..200")]
    pub(crate) seeds: Seeds,
    /// Run this many seeds in parallel
    #[arg(long, default_value_t = 1)]
    pub(crate) jobs: usize,
    /// Print the group, the name and the description of each trial instead of running it
    #[arg(long)]
    pub(crate) list: bool,
    /// Print the mean CPU time of each trial in microseconds, on one core
    #[arg(long, conflicts_with = "list")]
    pub(crate) costs: bool,
    /// Enable this mutant (a deliberately planted bug). Needs a build with `--features mutants`
    #[arg(long, value_name = "NAME")]
    pub(crate) mutant: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CampaignArguments {
    /// The seeds from A up to but not including B
    #[arg(value_name = "A..B", default_value = "0..200")]
    pub(crate) seeds: Seeds,
    /// Run only shard I of N, counting from 0. Shards do not communicate, so each can run on a different machine
    #[arg(long, value_name = "I/N", default_value = "0/1")]
    pub(crate) shard: Shard,
    /// Start no new piece after this many minutes, and print how many seeds are left
    #[arg(long, value_name = "M", value_parser = minutes)]
    pub(crate) minutes: Option<Duration>,
    /// Record the finished pieces in a subdirectory of this directory
    #[arg(long, value_name = "DIR", default_value = "target/sim")]
    pub(crate) ledger: PathBuf,
    /// A name for this version of the code, such as a commit. The campaign reuses only results that were recorded
    /// under the same name. The default is a hash of the executable
    #[arg(long, value_name = "NAME", value_parser = code)]
    pub(crate) code: Option<String>,
    /// Fail if the whole shard has run and a required coverage mark was never reached. Without this flag, such marks
    /// are only listed. Needs a build with `--features marks`
    #[arg(long)]
    pub(crate) require_marks: bool,
    /// Print all counters and coverage marks on a terminal. A pipe or a file always gets them
    #[arg(long, short)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) jobs: AllCores,
    #[command(flatten)]
    pub(crate) results: ResultFiles,
    #[command(flatten)]
    pub(crate) shape: ShapeArguments,
}

#[derive(Debug, Args)]
pub(crate) struct PieceArguments {
    pub(crate) seeds: Seeds,
    /// The ledger's subdirectory for this campaign.
    #[arg(long)]
    pub(crate) directory: PathBuf,
    #[arg(long)]
    pub(crate) jobs: usize,
    #[arg(long)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) shape: ShapeArguments,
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

/// Parses a time limit. An empty value means no limit, so that a script can pass a variable that is not set.
fn minutes(text: &str) -> Result<Duration, ParseIntError> {
    if text.is_empty() {
        return Ok(Duration::MAX);
    }
    Ok(Duration::from_secs(text.parse::<u64>()?.saturating_mul(60)))
}

/// Accepts only simple names, because the name becomes a directory in the ledger.
fn code(text: &str) -> Result<String, &'static str> {
    let is_valid = text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character));
    is_valid.then(|| text.to_owned()).ok_or("expected a letter or digit, followed by letters, digits, '-', '_' or '.'")
}
