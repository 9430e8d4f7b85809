//! The options that determine a run, and the command that reproduces it.

use std::env;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use quorate_sim::swarm::{Choices, Classes, Setup};
use quorate_sim::time::SECOND;
use quorate_sim::{Scheduler, SideRun};

use crate::arguments::{Arguments, ShapeArguments};
use crate::seeds::Seeds;

/// The options, other than the seed, that are needed to reproduce a failure.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Replay<'a> {
    /// `--duration`, in simulated seconds.
    pub(crate) duration: Option<u64>,
    pub(crate) members: Option<usize>,
    pub(crate) faults: Option<Classes>,
    pub(crate) small_disks: bool,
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
        ShapeArguments { duration, members, faults, small_disks, scheduler }: ShapeArguments,
    ) -> Self {
        Self { duration, members, faults, small_disks, scheduler: scheduler.unwrap_or_default(), ..Self::default() }
    }

    pub(crate) fn choices(&self) -> Choices {
        let mut choices = Choices::new(self.duration.map(|seconds| seconds * SECOND), self.members, self.faults);
        choices.has_small_disks = self.small_disks;
        choices
    }

    /// Returns the flags for [`Self::choices`], each after a space. A schedule replaces `--faults`.
    pub(crate) fn shape_flags(&self) -> String {
        let flags = [
            self.duration.map(|seconds| format!(" --duration {seconds}")),
            self.members.map(|members| format!(" --members {members}")),
            self.faults.filter(|_| self.schedule.is_none()).map(|faults| format!(" --faults {faults}")),
            self.small_disks.then(|| " --small-disks".to_owned()),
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

    /// Returns the command that repeats a side run.
    pub(crate) fn side_command(&self, run: SideRun) -> String {
        let mutant = self.mutant.map(|name| format!(" --mutant {name}")).unwrap_or_default();
        self.with_program(&(run.arguments() + &mutant))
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
            flags += &format!(" --schedule {}", path.display());
        }
        flags += &format!(" --scheduler {}", self.scheduler);
        self.with_program(&flags)
    }

    fn with_program(&self, flags: &str) -> String {
        let mut cargo = String::from("cargo run --release -p quorate-sim");
        if self.mutant.is_some() {
            cargo += " --features mutants";
        }
        if self.require_marks {
            cargo += " --features marks";
        }
        // A person who has started the program without Cargo may have no copy of the repository.
        match env::args_os().next().filter(|_| io::stdout().is_terminal() && env::var_os("CARGO").is_none()) {
            Some(program) => format!("{} {flags}", program.display()),
            None => format!("{cargo} -- {flags}"),
        }
    }
}
