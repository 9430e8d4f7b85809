//! Writes a setup as a schedule file.

use super::settings::{Kind, SETTINGS, THRESHOLD};
use super::{Choices, Setup};
use crate::devices::name::Name;
use crate::devices::time::format_span;
use crate::plan::schedule::file::Span;
use crate::plan::scheduler::Scheduler;

impl Setup {
    /// Returns a schedule file that lists every setting, and names `scheduler` if there is one. [`Setup::from_text`] turns
    /// it into this setup again.
    #[must_use]
    pub(crate) fn to_text(&self, scheduler: Option<Scheduler>) -> String {
        let mut lines = vec![self.describe()];
        lines.push("# Comments have no effect. To change the run, edit the lines below.".into());
        lines.extend(scheduler.map(|scheduler| format!("set scheduler={scheduler}")));
        lines.push("set schedule=complete".into());
        let is_generated = *self == Self::generate(self.seed, Choices::default());
        let duration = if is_generated { "default-duration" } else { "duration" };
        lines.push(format!("set {duration}={}", Span(self.duration)));
        lines.extend(self.setting_lines());
        lines.extend(self.what_if_lines());
        lines.extend(self.timed_lines());
        lines.join("\n") + "\n"
    }

    /// Returns the `set` lines of the setup, except for its duration.
    pub(crate) fn setting_lines(&self) -> Vec<String> {
        let (has_small_disks, skips_fsync) = (self.small_disks.is_some(), self.skips_fsync());
        let choices = Choices { members: Some(self.members), has_small_disks, skips_fsync, ..Choices::default() };
        let own = Self::draw_steady(self.seed, choices);
        let has_own_classes =
            !self.is_realistic() && (own.classes, &own.degraded_links) == (self.classes, &self.degraded_links);
        let (mut copy, what_if) = (self.clone(), self.what_if.as_ref());
        let values =
            SETTINGS.iter().filter(|it| !(it.is_fixed_in_migration && self.is_migration())).filter_map(|setting| {
                let value = match (&setting.kind, setting.part) {
                    (_, Some(part)) if !self.may_switch(part) => None,
                    (_, Some(part)) if !self.has(part) => setting.off.map(String::from),
                    (Kind::Switch, _) => Some("on".into()),
                    (Kind::Value { place, .. }, _) => place(&mut copy).map(|place| setting.format(place.get())),
                    (Kind::Special(word), _) => match setting.name {
                        "members" => (!self.is_migration()).then(|| self.members.to_string()),
                        "mode" => self.is_migration().then(|| (*word).into()),
                        "disks" => has_small_disks.then(|| (*word).into()),
                        "fsync" => skips_fsync.then(|| (*word).into()),
                        "clients-follow" => self.script.is_some().then(|| (*word).into()),
                        "fault-classes" => (!self.is_migration() && !has_own_classes).then(|| self.classes.to_string()),
                        "defaults" => what_if.map(|it| if it.is_realistic { "realistic" } else { "random" }.into()),
                        "clients-near" => what_if.map(|it| Name(it.clients_near).to_string()),
                        "reseed" => self.future.map(|(at, sample)| format!("{sample}@{}", format_span(at))),
                        _ => None,
                    },
                };
                value.map(|value| format!("set {}={value}", setting.name))
            });
        values.chain(self.thresholds.iter().map(|(knob, value)| format!("set {THRESHOLD}{knob:?}={value}"))).collect()
    }

    /// Returns the `link` lines and the `expect` lines.
    pub(crate) fn what_if_lines(&self) -> Vec<String> {
        let Some(what_if) = &self.what_if else { return Vec::new() };
        let distances = what_if.distances.iter().map(ToString::to_string);
        distances.chain(what_if.expectations.iter().map(ToString::to_string)).collect()
    }

    /// Returns the lines of the faults and the script, in the order of their times.
    pub(crate) fn timed_lines(&self) -> Vec<String> {
        let mut timed = Vec::from_iter(self.schedule.iter().map(|it| (it.at, it.to_string())));
        timed.extend(self.aimed_faults.iter().map(|it| (it.at, it.to_string())));
        let client_actions = self.script.iter().flat_map(|script| script.iter());
        timed.extend(client_actions.map(|action| (action.at, format!("{action} # {}", action.describe()))));
        timed.sort_by_key(|(at, _)| *at);
        timed.into_iter().map(|(_, line)| line).collect()
    }
}
