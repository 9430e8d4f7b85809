//! Builds a setup from a schedule file. Every line of the file takes effect, and the seed draws the rest, unless the
//! file is a [what-if scenario](super::what_if).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_core::knob::Knob;

use super::parts::Part;
use super::settings::{Kind, SETTINGS, Setting, THRESHOLD};
use super::what_if::WhatIf;
use super::{Choices, Churn, Classes, DURATION_MAX, Setup};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND, format_span, parse_micros, parse_span};
use crate::plan::schedule::aim::Role;
use crate::plan::schedule::file::{ScheduleFile, unknown};
use crate::plan::schedule::{Fault, ScheduledFault};
use crate::plan::scheduler::Scheduler;
use crate::plan::script::ActionKind;
use crate::plan::thresholds;

mod what_if;

/// The shortest run of a scenario that sets no duration.
const DURATION_MIN: Nanos = 6 * SECOND;
/// Such a run continues for this long after its last fault has ended.
const AFTERMATH: Nanos = 3 * SECOND;
/// It waits at most this long for the end of a fault.
const FAULT_SPAN_MAX: Nanos = 60 * SECOND;

/// The settings that the election timeout must exceed, each by a factor. A healthy cluster would otherwise lose its leader.
const BELOW_ELECTION: [(&str, u64); 4] =
    [("heartbeat", 5), ("sync-latency", 30), ("network-delay", 20), ("network-jitter", 5)];

impl Setup {
    /// Reads a schedule file for `seed`. A setting that the file omits comes from `choices`, or else from the seed. Also
    /// returns the scheduler, which is `chosen`, or else the file's.
    ///
    /// # Errors
    /// Describes the first invalid line, or the values that contradict each other.
    pub(crate) fn from_text(
        chosen: Option<Scheduler>,
        seed: u64,
        choices: Choices,
        text: &str,
    ) -> Result<(Self, Scheduler), String> {
        let file: ScheduleFile = text.parse()?;
        let reader = Reader::new(&file)?;
        let choices = reader.choices(choices)?;
        let scheduler = reader.scheduler(chosen, choices)?;
        let build = |members| reader.build(seed, Choices { members, ..choices });
        let setup = match build(choices.members.or(reader.is_realistic().then_some(3))) {
            // A real cluster has three members, unless the file names more.
            Err(error) if choices.members.is_none() && reader.is_realistic() => {
                [5, 7].into_iter().find_map(|members| build(Some(members)).ok()).ok_or(error)
            }
            // The seed's cluster may be too small for the faults, or too large for the machines.
            Err(_) if choices.members.is_none() && !choices.is_migration => [3, 5, 7, 1]
                .into_iter()
                .find_map(|members| build(Some(members)).ok())
                .map_or_else(|| build(Some(7)), Ok),
            setup => setup,
        };
        Ok((setup?, scheduler))
    }
}

/// A schedule file whose settings have known names.
struct Reader<'a> {
    file: &'a ScheduleFile,
    /// The line and the value of each setting.
    settings: BTreeMap<&'a str, (usize, &'a str)>,
    /// Whether the simulator has printed the file. If not, it is a scenario.
    is_complete: bool,
    what_if: Option<WhatIf>,
}

impl<'a> Reader<'a> {
    fn new(file: &'a ScheduleFile) -> Result<Self, String> {
        let mut reader = Self { file, settings: BTreeMap::new(), is_complete: false, what_if: None };
        for (line, name, value) in &file.settings {
            let known = match name.starts_with(THRESHOLD) {
                true => Vec::from_iter(Knob::ALL.iter().map(|knob| format!("{THRESHOLD}{knob:?}"))),
                false => Vec::from_iter(SETTINGS.iter().map(|setting| setting.name.to_owned())),
            };
            if !known.contains(name) {
                return Err(format!("line {line}: {}", unknown("setting", name, &known)));
            }
            if reader.settings.insert(name, (*line, value)).is_some() {
                return Err(reader.error(name, "it is set twice"));
            }
        }
        reader.is_complete = reader.has_word("schedule")?;
        reader.what_if = reader.read_what_if()?;
        Ok(reader)
    }

    fn is_set(&self, name: &str) -> bool {
        self.settings.contains_key(name)
    }

    /// Returns an error about the line that sets `name`.
    fn error(&self, name: &str, error: &str) -> String {
        let (line, value) = self.settings[name];
        format!("line {line}: set {name}={value}: {error}")
    }

    /// Passes the value of `name` to `parse`, if the file sets it.
    fn get<T>(&self, name: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<Option<T>, String> {
        self.settings.get(name).map(|(_, value)| parse(value).map_err(|error| self.error(name, &error))).transpose()
    }

    /// Returns the value of `name`, if the file sets it. If `parse` refuses the value, the error lists the valid ones.
    fn value<T>(&self, name: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, String> {
        self.get(name, |value| parse(value).ok_or_else(|| format!("expected {}", row(name).values())))
    }

    /// Returns whether the file has a setting that has only one valid value.
    fn has_word(&self, name: &str) -> Result<bool, String> {
        Ok(self.value(name, |value| (value == row(name).values()).then_some(()))?.is_some())
    }

    fn duration(&self, name: &str, range: RangeInclusive<Nanos>) -> Result<Option<Nanos>, String> {
        self.value(name, |value| parse_micros(value).filter(|span| range.contains(span)))
    }

    /// Adds the settings that the seed needs before it draws anything.
    fn choices(&self, mut choices: Choices) -> Result<Choices, String> {
        let members = self.value("members", |value| value.parse().ok().filter(|members| (1..=7).contains(members)))?;
        if let Some((_, chosen)) = members.zip(choices.members).filter(|(members, chosen)| members != chosen) {
            return Err(self.error("members", &format!("it contradicts --members {chosen}")));
        }
        choices.members = members.or(choices.members);
        choices.faults = self.get("fault-classes", str::parse)?.or(choices.faults);
        if self.is_realistic() && !choices.is_migration {
            choices.faults.get_or_insert(Classes::default());
        }
        choices.duration = choices.duration.or(self.duration("default-duration", DURATION_MIN..=DURATION_MAX)?);
        choices.is_migration |= self.has_word("mode")?;
        choices.has_small_disks |= self.has_word("disks")?;
        choices.has_small_disks |= !self.is_complete && self.faults().any(|it| matches!(it.fault, Fault::Bloat { .. }));
        choices.skips_fsync |= self.has_word("fsync")?;
        if choices.skips_fsync && (choices.has_small_disks || choices.is_migration) {
            return Err("a run without syncs can neither have small disks nor be a migration".into());
        }
        if self.what_if.is_some() && (choices.skips_fsync || choices.is_migration) {
            return Err(
                "a migration or a run without syncs cannot be a what-if scenario; remove `set mode` or `set fsync`"
                    .into(),
            );
        }
        if choices.is_migration && choices != Choices::migration() {
            return Err(
                "the members, the disks, the fault classes and --duration cannot be chosen for a migration".into()
            );
        }
        Ok(choices)
    }

    fn scheduler(&self, chosen: Option<Scheduler>, choices: Choices) -> Result<Scheduler, String> {
        // A printed schedule without a scheduler comes from a command that has only the queue.
        // madsim would add its own delays to the round trips of a what-if scenario.
        let needs_queue = self.is_complete || choices.is_migration || self.what_if.is_some();
        let default = if needs_queue { Scheduler::Queue } else { Scheduler::default() };
        let scheduler = self.get("scheduler", |value| chosen.map_or_else(|| value.parse(), Ok))?.or(chosen);
        match scheduler.unwrap_or(default) {
            scheduler if choices.is_migration && scheduler != Scheduler::Queue => {
                Err("a migration runs only on the scheduler `queue`".into())
            }
            scheduler => Ok(scheduler),
        }
    }

    fn build(&self, seed: u64, choices: Choices) -> Result<Setup, String> {
        let mut setup = self.draw(seed, choices)?;
        if !self.is_complete && !self.is_realistic() {
            setup.draw_additions();
        }
        let switches = self.switches()?;
        let (services, others): (Vec<_>, Vec<_>) = self
            .implied_switches()
            .into_iter()
            .chain(switches.iter().map(|(part, (is_on, _))| (*part, *is_on)))
            .partition(|(part, _)| part.is_service());
        others.into_iter().for_each(|(part, is_on)| setup.switch(part, is_on));
        self.fit_membership(&mut setup);
        self.set_values(&mut setup)?;
        self.fit_round_trips(&mut setup)?;
        self.fit_speeds(&mut setup)?;
        self.set_events(&mut setup)?;
        if !self.is_realistic() {
            setup.draw_services();
        }
        services.into_iter().for_each(|(part, is_on)| setup.switch(part, is_on));
        setup.fit_services();
        for (part, (is_on, name)) in switches {
            if setup.has(part) != is_on || (part == Part::Quota && is_on && !setup.may_switch(part)) {
                return Err(self.error(name, &format!("it cannot be combined with {}", part.obstacles())));
            }
        }
        self.set_thresholds(&mut setup)?;
        setup.future = self.value("reseed", |value| {
            value.split_once('@').and_then(|(sample, at)| parse_span(at).zip(sample.parse().ok()))
        })?;
        self.check_events(&setup)?;
        if !self.is_complete && !self.is_set("machines") && setup.has(Part::Admins) {
            // A scenario must be valid for every seed, so it cannot rely on the spare machines of this one.
            let machines = self.needed_machines(setup.members);
            let churn = setup.churn.filter(|_| self.changes_membership()).map(|churn| Churn { machines, ..churn });
            self.check_events(&setup.changed(|it| it.churn = churn))?;
        }
        Ok(setup)
    }

    /// Draws the run that the file modifies, and gives it its duration.
    fn draw(&self, seed: u64, choices: Choices) -> Result<Setup, String> {
        let mut setup = match choices.is_migration {
            true => Setup::draw_migration(seed),
            false => Setup::draw_steady(seed, choices),
        };
        if !self.is_complete && !choices.is_migration {
            setup = setup.shortened();
            setup.duration = choices.duration.unwrap_or_else(|| self.fitting_duration());
        }
        setup.what_if.clone_from(&self.what_if);
        if self.is_realistic() {
            setup.make_realistic();
        }
        setup.duration = self.duration("duration", SECOND..=DURATION_MAX)?.unwrap_or(setup.duration);
        Ok(setup)
    }

    /// Returns a duration that leaves time for every line of the file.
    fn fitting_duration(&self) -> Nanos {
        let span = |fault: Fault| if self.what_if.is_some() { what_if::effective_span(fault) } else { fault.span() };
        let aftermath = if self.what_if.is_some() { what_if::AFTERMATH } else { AFTERMATH };
        let ends = self.faults().map(|it| it.at.saturating_add(span(it.fault).min(FAULT_SPAN_MAX)));
        let actions = self.file.client_actions.iter().map(|(_, action)| action.at);
        let starts = ["clients-from", "late-start"].map(|name| parse_span(self.settings.get(name)?.1));
        let last = ends.chain(actions).chain(starts.into_iter().flatten()).max().unwrap_or(0);
        (last.saturating_add(aftermath) / MICRO * MICRO).clamp(DURATION_MIN, DURATION_MAX)
    }

    /// Returns the faults of the file, with some member for each role.
    fn faults(&self) -> impl Iterator<Item = ScheduledFault> {
        self.file.faults.iter().flat_map(|(_, line)| line.example())
    }

    /// Returns the parts that the file's settings switch on or off. Each value has the part's state, and the name of the
    /// deciding setting for error messages.
    fn switches(&self) -> Result<BTreeMap<Part, (bool, &'static str)>, String> {
        let mut switches = BTreeMap::new();
        for (setting, part) in SETTINGS.iter().filter_map(|setting| Some((setting, setting.part?))) {
            let is_on = self.value(setting.name, |value| match setting.kind {
                _ if Some(value) == setting.off => Some(false),
                Kind::Switch => (value == "on").then_some(true),
                _ => setting.parse(value).map(|_| true),
            })?;
            // A part is on if any of its settings is. For example, `admins=0` with `machines=5` gives unused spare machines.
            if let Some(is_on) = is_on.filter(|is_on| *is_on || !switches.contains_key(&part)) {
                switches.insert(part, (is_on, setting.name));
            }
        }
        // The file's own changes need the spare machines, even without administrators.
        switches.retain(|part, (is_on, _)| *is_on || *part != Part::Admins || !self.changes_membership());
        Ok(switches)
    }

    /// Returns the parts that the faults of a scenario need or exclude. The file's settings override them.
    fn implied_switches(&self) -> Vec<(Part, bool)> {
        let of_fault = |it: ScheduledFault| -> &[(Part, bool)] {
            match it.fault {
                Fault::Bucket { .. } | Fault::LoseObject { .. } => &[(Part::Archive, true)],
                Fault::RestartProxy { .. } | Fault::BreakProxy { .. } => &[(Part::Proxy, true)],
                Fault::LagMembers { .. } | Fault::KeepLearner { .. } => &[(Part::Admins, true)],
                // The probe that checks the other members' progress can neither log in nor free space.
                Fault::Straggler { .. } | Fault::Outage { .. } => {
                    &[(Part::Admins, false), (Part::Auth, false), (Part::Quota, false)]
                }
                Fault::Force { .. } => &[(Part::Admins, true), (Part::Archive, false)],
                // One lost disk could lose all data before the late member joins.
                Fault::Wipe { .. } | Fault::LogBitRot { .. } | Fault::LoseState { .. } => &[(Part::LateStart, false)],
                fault if fault.changes_membership() => &[(Part::Admins, true)],
                _ => &[],
            }
        };
        let needs_learner = self.file.faults.iter().any(|(_, line)| line.names(Role::Learner));
        let learner = needs_learner.then_some((Part::Admins, true));
        learner.into_iter().chain(self.faults().flat_map(of_fault).copied()).filter(|_| !self.is_complete).collect()
    }

    /// Replaces the seed's numbers and spans with those of the file.
    fn set_values(&self, setup: &mut Setup) -> Result<(), String> {
        for setting in SETTINGS {
            let Kind::Value { place, .. } = setting.kind else { continue };
            let Some(&(_, text)) = self.settings.get(setting.name) else { continue };
            if setting.is_fixed_in_migration && setup.is_migration() {
                return Err(self.error(setting.name, "a migration does not have this setting"));
            }
            if Some(text) != setting.off || setting.parse(text).is_some() {
                let value = self.value(setting.name, |text| setting.parse(text))?;
                place(setup).zip(value).into_iter().for_each(|(place, value)| place.set(value));
            }
        }
        if self.is_set("machines") && setup.has(Part::Admins) && setup.machines() <= setup.members {
            return Err(self.error("machines", &format!("expected more than the {} members", setup.members)));
        }
        if self.is_set("clients-from") && setup.clients_from > setup.duration {
            return Err(self.error("clients-from", "the time is after the end of the run"));
        }
        setup.fit_clocks();
        Ok(())
    }

    /// Adapts the speeds and limits that the seed has drawn to those that the file sets.
    fn fit_speeds(&self, setup: &mut Setup) -> Result<(), String> {
        for (name, factor) in BELOW_ELECTION.into_iter().filter(|(name, _)| self.is_set(name)) {
            let least = self.value(name, |text| row(name).parse(text))?.unwrap_or(0) * factor;
            if self.is_set("election") && setup.knobs.election < least {
                return Err(
                    self.error("election", &format!("expected at least {}, {factor} times {name}", format_span(least)))
                );
            }
            setup.knobs.election = setup.knobs.election.max(least);
        }
        for (name, factor) in BELOW_ELECTION {
            let (most, Kind::Value { place, .. }) = (setup.knobs.election / factor, &row(name).kind) else { continue };
            place(setup).filter(|place| place.get() > most).into_iter().for_each(|place| place.set(most));
        }
        let limits = setup.knobs;
        setup.fit_limits_to_applier();
        let is_too_slow = (self.is_set("history-bytes") && setup.knobs.history_bytes_max != limits.history_bytes_max)
            || (self.is_set("apply-inputs") && setup.knobs.apply_inputs_max != limits.apply_inputs_max);
        if is_too_slow {
            setup.knobs = limits;
            if !self.is_set("apply-latency") {
                setup.latencies.apply = MILLI / 10;
            }
        }
        Ok(())
    }

    /// Replaces the seed's faults with those of the file, and adds its script.
    fn set_events(&self, setup: &mut Setup) -> Result<(), String> {
        let (faults, actions) = (self.file.faults.iter().map(|(_, line)| line), &self.file.client_actions);
        setup.schedule = faults.clone().filter_map(|line| line.fixed()).flatten().collect();
        setup.aimed_faults = faults.filter(|line| line.fixed().is_none()).cloned().collect();
        let has_script = self.has_word("clients-follow")?;
        if let Some((line, _)) = actions.first().filter(|_| !has_script) {
            return Err(format!("line {line}: client actions require the line `set clients-follow=script`"));
        }
        setup.script = has_script.then(|| actions.iter().map(|(_, action)| action.clone()).collect());
        // The run has at least the clients that its script names.
        for (_, action) in actions.iter().filter(|(_, action)| !self.is_complete && action.client < 100) {
            let (name, count) = match action.kind {
                ActionKind::Request { .. } => ("clients", &mut setup.clients),
                _ => ("watchers", &mut setup.watchers),
            };
            if !self.is_set(name) {
                *count = (*count).max(action.client + 1);
            }
        }
        Ok(())
    }

    fn set_thresholds(&self, setup: &mut Setup) -> Result<(), String> {
        let are_listed = self.has_word("thresholds")? || self.is_complete || self.is_realistic();
        let drawn = if are_listed { Vec::new() } else { thresholds::draw(setup) };
        setup.thresholds.clear();
        for &knob in Knob::ALL.iter() {
            let range = thresholds::range(knob);
            let value = self.get(&format!("{THRESHOLD}{knob:?}"), |value| {
                let value = value.parse().ok().filter(|value| range.contains(value));
                value.ok_or_else(|| format!("expected {} to {}", range.start(), range.end()))
            })?;
            let drawn = drawn.iter().find(|(other, _)| *other == knob).copied();
            setup.thresholds.extend(value.map(|value| (knob, value)).or(drawn));
        }
        Ok(())
    }

    fn check_events(&self, setup: &Setup) -> Result<(), String> {
        for (number, line) in &self.file.faults {
            setup.check_line(line).map_err(|error| format!("line {number}: {line}: {error}"))?;
        }
        if let Some((number, line)) = self.file.faults.iter().find(|(_, line)| line.fixed().is_none())
            && line.names(Role::Same)
        {
            return Err(format!("line {number}: {line}: `same` needs an earlier fault that names a role"));
        }
        for (number, action) in &self.file.client_actions {
            setup.check_action(action).map_err(|error| format!("line {number}: {error}"))?;
        }
        self.check_what_if(setup)
    }
}

fn row(name: &str) -> &'static Setting {
    SETTINGS.iter().find(|setting| setting.name == name).expect("the table has this setting")
}

#[cfg(test)]
mod tests;
