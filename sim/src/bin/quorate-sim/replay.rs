//! The options that determine a run, and the command that reproduces it.

use std::env;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use quorate_sim::swarm::Setup;
use quorate_sim::time::SECOND;

use crate::arguments::Arguments;
use crate::seeds::Seeds;

/// The options, other than the seed, that are needed to reproduce a failure.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Replay<'a> {
    /// `--duration`, in simulated seconds.
    pub(crate) duration: Option<u64>,
    pub(crate) check: bool,
    pub(crate) mutant: Option<&'a str>,
    pub(crate) require_marks: bool,
    pub(crate) schedule: Option<&'a Path>,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(arguments: &'a Arguments) -> Self {
        Self {
            duration: arguments.duration,
            check: arguments.check,
            mutant: arguments.mutant.as_deref(),
            // One seed of a range is not expected to reach all marks.
            require_marks: arguments.require_marks && arguments.seed.is_some(),
            schedule: arguments.schedule.as_deref(),
        }
    }

    /// Returns the setup that `seed` generates, before any schedule file is applied.
    pub(crate) fn generate(&self, seed: u64) -> Setup {
        Setup::draw_with(seed, self.duration.map(|seconds| seconds * SECOND))
    }

    /// Returns the command that runs `seed` again.
    pub(crate) fn seed_command(&self, seed: u64) -> String {
        self.command(format!("--seed {seed}"))
    }

    /// Returns the command that runs `seeds` again.
    pub(crate) fn range_command(&self, seeds: Seeds) -> String {
        self.command(format!("--seeds {seeds}"))
    }

    fn command(&self, mut flags: String) -> String {
        let mut cargo = String::from("cargo run --release -p quorate-sim");
        if let Some(seconds) = self.duration {
            flags += &format!(" --duration {seconds}");
        }
        if self.check {
            flags += " --check";
        }
        if let Some(mutant) = self.mutant {
            cargo += " --features mutants";
            flags += &format!(" --mutant {mutant}");
        }
        if self.require_marks {
            cargo += " --features marks";
            flags += " --require-marks";
        }
        if let Some(path) = self.schedule {
            flags += &format!(" --schedule {}", path.display());
        }
        // A person who has started the program without Cargo may have no copy of the repository.
        match env::args_os().next().filter(|_| io::stdout().is_terminal() && env::var_os("CARGO").is_none()) {
            Some(program) => format!("{} {flags}", program.display()),
            None => format!("{cargo} -- {flags}"),
        }
    }
}
