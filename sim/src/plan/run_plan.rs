//! A [`Setup`] together with the inputs for which that released type has no room.

use std::ops::{Deref, DerefMut};

use quorate_core::knob::Knob;

use super::planned::{self, Planned};
use super::schedule::file::Span;
use super::scheduler::Scheduler;
use super::swarm::{Choices, Setup};
use super::thresholds;
use crate::devices::time::Nanos;

/// A file with this line lists all of its faults and thresholds. The files of earlier releases leave some to the seed.
const COMPLETE: &str = "set schedule=complete";
const THRESHOLD: &str = "set threshold.";

/// All inputs of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunPlan {
    /// The settings, the released faults and the script.
    pub setup: Setup,
    /// `None` leaves these inputs to the seed.
    pub(crate) extras: Option<Extras>,
}

/// The simulator's own faults with their times, and the thresholds that differ from the server's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extras {
    pub(crate) faults: Vec<(Nanos, Planned)>,
    pub(crate) thresholds: Vec<(Knob, u32)>,
}

impl RunPlan {
    pub(crate) fn extras(&self) -> Extras {
        self.extras
            .clone()
            .unwrap_or_else(|| Extras { faults: planned::draw(self), thresholds: thresholds::draw(self) })
    }

    /// Returns the same run with all inputs listed, so that they can be printed and shrunk.
    #[must_use]
    pub fn complete(self) -> Self {
        Self { extras: Some(self.extras()), ..self }
    }

    /// Returns a copy that `change` has edited.
    pub(crate) fn changed(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut copy = self.clone();
        change(&mut copy);
        copy
    }

    /// Returns the schedule file.
    #[must_use]
    pub fn to_text_on(&self, scheduler: Option<Scheduler>) -> String {
        let Some(Extras { faults, thresholds }) = &self.extras else { return self.setup.to_text_on(scheduler) };
        let settings = thresholds.iter().map(|(knob, value)| format!("{THRESHOLD}{knob:?}={value}"));
        let faults = faults.iter().map(|(at, fault)| (*at, format!("{} {fault}", Span(*at))));
        self.setup.to_text_with(scheduler, [COMPLETE.into()].into_iter().chain(settings).collect(), faults.collect())
    }

    /// Reads a schedule file. [`Setup::from_text_on`] describes the arguments.
    ///
    /// # Errors
    /// Describes an invalid line.
    pub fn from_text_on(
        chosen: Option<Scheduler>,
        seed: u64,
        choices: Choices,
        text: &str,
    ) -> Result<(Self, Scheduler), String> {
        let text = crate::plan::schedule::normalize(text)?;
        let is_extra = |line: &str| {
            let is_fault = line.split_whitespace().nth(1).is_some_and(|name| Planned::NAMES.contains(&name));
            line == COMPLETE || line.starts_with(THRESHOLD) || (is_fault && !line.starts_with('#'))
        };
        let rest = Vec::from_iter(text.lines().map(|line| if is_extra(line.trim()) { "" } else { line }));
        let (setup, scheduler) = Setup::from_text_on(chosen, seed, choices, &rest.join("\n"))?;
        let mut extras: Option<Extras> = None;
        for (number, line) in (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| is_extra(line)) {
            extras.get_or_insert_default().add(&setup, line).map_err(|error| format!("line {number}: {error}"))?;
        }
        // The seed adds only the kinds of faults that it added in the releases that wrote such files.
        let extras = extras.or_else(|| {
            let mut faults = planned::draw(&setup);
            use Planned::{BlackHole, Memory, Prioritize, SlowCompaction, Uplink};
            faults.retain(|(_, it)| {
                !matches!(
                    it,
                    BlackHole { .. } | SlowCompaction { .. } | Memory { .. } | Uplink { .. } | Prioritize { .. }
                )
            });
            Some(Extras { faults, thresholds: Vec::new() })
        });
        Ok((Self { setup, extras }, scheduler))
    }
}

impl Extras {
    fn add(&mut self, setup: &Setup, line: &str) -> Result<(), String> {
        if let Some(setting) = line.strip_prefix(THRESHOLD) {
            let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
            let knob =
                *Knob::ALL.iter().find(|it| format!("{it:?}") == name).ok_or(format!("unknown threshold {name}"))?;
            let (low, high) = thresholds::range(knob).into_inner();
            let value = value.parse().ok().filter(|value| (low..=high).contains(value));
            if self.thresholds.iter().any(|(other, _)| *other == knob) {
                return Err(format!("{line}: it is set twice"));
            }
            self.thresholds.push((knob, value.ok_or(format!("{line}: expected {low} to {high}"))?));
        } else if line != COMPLETE {
            match Planned::parse(line).map_err(|error| error.to_string())? {
                (at, _) if at > setup.duration => return Err(format!("{line}: the time is after the end of the run")),
                (_, fault) if !fault.fits(setup) => {
                    return Err(format!("{line}: this run lacks the member or the feature"));
                }
                fault => self.faults.push(fault),
            }
        }
        Ok(())
    }
}

impl From<Setup> for RunPlan {
    fn from(setup: Setup) -> Self {
        Self { setup, extras: None }
    }
}

impl Deref for RunPlan {
    type Target = Setup;

    fn deref(&self) -> &Setup {
        &self.setup
    }
}

impl DerefMut for RunPlan {
    fn deref_mut(&mut self) -> &mut Setup {
        &mut self.setup
    }
}
