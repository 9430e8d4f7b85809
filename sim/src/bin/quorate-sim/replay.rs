//! The options that determine a run, and the command that reproduces it.

use std::env;
use std::path::Path;

use quorate_sim::swarm::{Choices, Classes, Setup};
use quorate_sim::time::SECOND;
use quorate_sim::{Scheduler, SideRun};

use crate::arguments::{Arguments, ShapeArguments};
use crate::seeds::Seeds;
use crate::shard::Shard;

/// The options, other than the seed, that are needed to reproduce a failure.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Replay<'a> {
    /// `--duration`, in simulated seconds.
    pub(crate) duration: Option<u64>,
    pub(crate) members: Option<usize>,
    pub(crate) faults: Option<Classes>,
    pub(crate) small_disks: bool,
    pub(crate) unsafe_no_fsync: bool,
    pub(crate) scheduler: Scheduler,
    pub(crate) check: bool,
    pub(crate) mutant: Option<&'a str>,
    pub(crate) require_marks: bool,
    pub(crate) schedule: Option<&'a Path>,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(arguments: &'a Arguments) -> Self {
        Self {
            check: arguments.check,
            mutant: arguments.mutant.as_deref(),
            // One seed of a range is not expected to reach all marks.
            require_marks: arguments.require_marks && arguments.seed.is_some(),
            schedule: arguments.schedule.as_deref(),
            ..Self::of_shape(arguments.shape)
        }
    }

    pub(crate) fn of_shape(
        ShapeArguments { duration, members, faults, small_disks, unsafe_no_fsync, scheduler }: ShapeArguments,
    ) -> Self {
        Self {
            duration,
            members,
            faults,
            small_disks,
            unsafe_no_fsync,
            scheduler: scheduler.unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(crate) fn choices(&self) -> Choices {
        let mut choices = Choices::new(self.duration.map(|seconds| seconds * SECOND), self.members, self.faults);
        (choices.has_small_disks, choices.skips_fsync) = (self.small_disks, self.unsafe_no_fsync);
        choices
    }

    /// Returns the flags for [`Self::choices`], each after a space. A schedule replaces `--faults`.
    pub(crate) fn shape_flags(&self) -> String {
        let flags = [
            self.duration.map(|seconds| format!(" --duration {seconds}")),
            self.members.map(|members| format!(" --members {members}")),
            self.faults.filter(|_| self.schedule.is_none()).map(|faults| format!(" --faults {faults}")),
            self.small_disks.then(|| " --small-disks".to_owned()),
            self.unsafe_no_fsync.then(|| " --unsafe-no-fsync".to_owned()),
        ];
        flags.into_iter().flatten().collect()
    }

    /// Returns the setup that `seed` generates.
    pub(crate) fn generate(&self, seed: u64) -> Setup {
        Setup::generate(seed, self.choices())
    }

    /// Returns the command that runs `seed` again.
    pub(crate) fn seed_command(&self, seed: u64) -> String {
        self.command(format!("--seed {seed}"))
    }

    /// Returns the command that runs `seeds` again.
    pub(crate) fn range_command(&self, seeds: Seeds) -> String {
        self.command(format!("--seeds {seeds}"))
    }

    /// Returns the command that searches `seeds` again.
    pub(crate) fn search_command(&self, seeds: Seeds, shard: Shard) -> String {
        let shard = if shard == Shard::WHOLE { String::new() } else { format!(" --shard {shard}") };
        self.command(format!("search --seeds {seeds}{shard}"))
    }

    /// Returns the command that runs the schedule file at `path`. The file has all other options.
    pub(crate) fn schedule_command(&self, seed: u64, path: &Path) -> String {
        subcommand(&format!("--seed {seed} --schedule {}", quote(path)), self.mutant)
    }

    /// Returns the command that repeats a side run.
    pub(crate) fn side_command(&self, run: SideRun) -> String {
        subcommand(&run.arguments(), self.mutant)
    }

    fn command(&self, mut flags: String) -> String {
        flags += &self.shape_flags();
        if self.check {
            flags += " --check";
        }
        if let Some(mutant) = self.mutant {
            flags += &format!(" --mutant {mutant}");
        }
        if self.require_marks {
            flags += " --require-marks";
        }
        if let Some(path) = self.schedule {
            flags += &format!(" --schedule {}", quote(path));
        }
        flags += &format!(" --scheduler {}", self.scheduler);
        format!("{} {flags}", program(self.mutant.is_some(), self.require_marks))
    }
}

/// Returns the command line with these `arguments`, which enables `mutant`.
pub(crate) fn subcommand(arguments: &str, mutant: Option<&str>) -> String {
    let flag = mutant.map(|name| format!(" --mutant {name}")).unwrap_or_default();
    format!("{} {arguments}{flag}", program(mutant.is_some(), false))
}

/// Returns the words that start this program in the way that it was started. An installed program has no repository.
fn program(has_mutants: bool, has_marks: bool) -> String {
    if env::var_os("CARGO_PKG_NAME").is_none_or(|package| package != env!("CARGO_PKG_NAME")) {
        return quote(Path::new(&env::args_os().next().unwrap_or_else(|| "quorate-sim".into())));
    }
    let words = [
        Some("cargo run"),
        (!cfg!(debug_assertions)).then_some("--release"),
        Some("-p quorate-sim"),
        has_mutants.then_some("--features mutants"),
        has_marks.then_some("--features marks"),
        Some("--"),
    ];
    Vec::from_iter(words.into_iter().flatten()).join(" ")
}

/// Returns `path` as one word of a shell command.
pub(crate) fn quote(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = text.chars().all(|it| it.is_alphanumeric() || "/._-+:@".contains(it));
    if is_plain { text.into_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
