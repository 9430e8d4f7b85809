//! Everything that determines one run, and the command that repeats it.

use std::path::Path;

use anyhow::Context as _;

use super::arguments::{RunArguments, Shape, Variant};
use super::schedule_file::ScheduleFile;
use super::shell;
use crate::devices::time::format_span;
use crate::modes::kinds::Kind;
use crate::modes::report::{Recording, Report};
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;

#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) kind: &'static Kind,
    pub(super) seed: u64,
    pub(super) schedule: Option<&'a ScheduleFile>,
    pub(super) variant: Option<Variant>,
    shape: Shape,
    /// The mutant that is enabled in this process.
    mutant: Option<&'a str>,
}

impl<'a> Run<'a> {
    /// Returns the run of `seed` with the schedule that the seed generates.
    pub(super) fn new(arguments: &'a RunArguments, kind: &'static Kind, seed: u64) -> Self {
        let shape = if kind.is_main() { arguments.shape } else { Shape::default() };
        Self { kind, seed, schedule: None, variant: None, shape, mutant: arguments.mutant.as_deref() }
    }

    /// Returns the same run with another seed.
    pub(super) fn with_seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    pub(super) fn with_variant(self, variant: Option<Variant>) -> Self {
        Self { variant, ..self }
    }

    /// Returns the same run with the schedule in `file`. Fails if the file is invalid, and warns of likely mistakes in it.
    pub(super) fn with_schedule(self, file: &'a ScheduleFile) -> anyhow::Result<Self> {
        let run = Self { schedule: Some(file), ..self };
        let (setup, _) = run.required_plan("--schedule")?;
        let warn = |text: &str| eprintln!("quorate-sim: warning: {}: {text}", file.path.display());
        if self.shape.choices().duration.is_some_and(|duration| duration != setup.duration) {
            warn("`set duration` overrides --duration");
        }
        Ok(run)
    }

    /// Returns the name under which the results count this run.
    pub(super) fn label(&self) -> String {
        match (self.schedule, self.variant) {
            (Some(file), _) => file.path.display().to_string(),
            (None, Some(_)) => "variants".into(),
            (None, None) => self.kind.name.into(),
        }
    }

    /// Returns the setup and its scheduler, or `None` if the kind has no schedule.
    pub(super) fn plan(&self) -> anyhow::Result<Option<(Setup, Scheduler)>> {
        let Some((seed, choices)) = self.kind.inputs(self.seed, self.shape.choices()) else { return Ok(None) };
        if let Some(ScheduleFile { path, text }) = self.schedule {
            let plan = Setup::from_text(self.shape.scheduler, seed, choices, text).map_err(anyhow::Error::msg);
            return plan.map(Some).with_context(|| format!("in {}, with seed {}", path.display(), self.seed));
        }
        let mut setup = Setup::generate(seed, choices);
        if let Some(Variant { number, at }) = self.variant {
            setup = setup.variant(at, number);
        }
        Ok(Some((setup, self.scheduler_without_file())))
    }

    /// Returns the setup and its scheduler, which `flag` needs.
    pub(super) fn required_plan(&self, flag: &str) -> anyhow::Result<(Setup, Scheduler)> {
        self.plan()?.with_context(|| format!("the kind `{}` has no schedule, which {flag} needs", self.kind.name))
    }

    pub(super) fn scheduler(&self) -> anyhow::Result<Scheduler> {
        Ok(self.plan()?.map_or(Scheduler::Queue, |(_, scheduler)| scheduler))
    }

    fn scheduler_without_file(&self) -> Scheduler {
        if self.kind.is_main() { self.shape.scheduler.unwrap_or_default() } else { Scheduler::Queue }
    }

    /// Performs the run. Fails if its schedule file is invalid.
    pub(super) fn perform(&self, recording: Recording) -> anyhow::Result<Report> {
        Ok(match self.plan()? {
            Some((setup, scheduler)) => scheduler.run_recorded(setup, recording),
            None => self.kind.run(self.seed, recording),
        })
    }

    /// Returns the command that repeats this run.
    pub(super) fn command(&self) -> String {
        let mut shape = self.shape;
        if self.kind.is_main() && self.schedule.is_none() {
            // The default depends on the build.
            shape.scheduler = Some(self.scheduler_without_file());
        }
        let mut flags = shape.flags();
        flags.extend(self.variant.map(|Variant { number, at }| format!("--variant {number}@{}", format_span(at))));
        self.command_with(flags, self.schedule.map(|file| file.path.as_path()))
    }

    /// Returns the command that runs the shrunk form of this run. The file at `path` has all other options.
    pub(super) fn shrunk_command(&self, path: &Path) -> String {
        self.command_with(Vec::new(), Some(path))
    }

    fn command_with(&self, flags: Vec<String>, schedule: Option<&Path>) -> String {
        let mut arguments = vec![format!("--seed {}", self.seed)];
        arguments.extend((!self.kind.is_main()).then(|| self.kind.name.to_owned()));
        arguments.extend(flags);
        arguments.extend(self.mutant.map(|name| format!("--mutant {name}")));
        arguments.extend(schedule.map(|path| format!("--schedule {}", shell::quote(path))));
        shell::command(arguments)
    }
}
