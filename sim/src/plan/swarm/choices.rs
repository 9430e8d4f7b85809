//! The parts of a setup that the user can choose, instead of leaving them to the seed.

use std::fmt;
use std::str::FromStr;

use super::Classes;
use crate::devices::time::Nanos;

/// Overrides for [`Setup::generate`](super::Setup::generate). The seed decides every value that is `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Choices {
    /// The length of the fault phase. A run with a chosen duration has the full load.
    pub duration: Option<Nanos>,
    /// The number of initial members, from 1 to 7.
    pub members: Option<usize>,
    /// The fault classes. A run omits the classes that its cluster or workload does not support.
    pub faults: Option<Classes>,
    /// Whether the run migrates from etcd. Its seed then decides all other values.
    pub is_migration: bool,
    /// Whether the members must have small disks. Otherwise the seed decides, unless the fault classes are chosen.
    pub has_small_disks: bool,
    /// Whether the members acknowledge writes without syncing them. Such a run never has small disks.
    pub skips_fsync: bool,
}

impl Choices {
    /// Returns these choices.
    #[must_use]
    pub(crate) fn new(duration: Option<Nanos>, members: Option<usize>, faults: Option<Classes>) -> Self {
        Self { duration, members, faults, ..Self::default() }
    }

    /// Returns the choice of a migration.
    #[must_use]
    pub(crate) fn migration() -> Self {
        Self { is_migration: true, ..Self::default() }
    }
}

impl Classes {
    /// Returns the switch of each class, with its name.
    fn switches(&mut self) -> Vec<(String, &mut bool)> {
        // The pattern has no `..`, so a class that is missing from the list is a compile error.
        macro_rules! named {
            ($($class:ident)*) => {{
                let Self { $($class),* } = self;
                vec![$((stringify!($class).replace('_', "-"), $class)),*]
            }};
        }
        named! {
            kill power wipe pause partition lossy_links slow_disk clock transfer disrupt_leaders isolate_leaders
            disrupt_transitions log_bit_rot disk_error disk_full crash_point slow_apply throttle swizzle flap
            rolling_restart upgrade divergence state_bit_rot lose_state straggler lossy_requests lag_members
            flags force
        }
    }

    /// Returns all classes.
    #[must_use]
    pub(crate) fn all() -> Self {
        let mut all = Self::default();
        all.switches().into_iter().for_each(|(_, is_on)| *is_on = true);
        all
    }

    /// Returns the classes that are enabled in both sets.
    pub(super) fn intersection(mut self, mut other: Self) -> Self {
        self.switches().into_iter().zip(other.switches()).for_each(|((_, ours), (_, theirs))| *ours &= *theirs);
        self
    }
}

/// Lists the enabled classes with commas. The alternate form adds a space after each comma.
impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut classes = *self;
        let names: Vec<_> = classes.switches().into_iter().filter_map(|(name, is_on)| is_on.then_some(name)).collect();
        let list = names.join(if f.alternate() { ", " } else { "," });
        f.write_str(if list.is_empty() { "none" } else { &list })
    }
}

impl FromStr for Classes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut classes = Self::default();
        match text.trim() {
            "none" => return Ok(classes),
            "all" => return Ok(Self::all()),
            _ => {}
        }
        for word in text.split(',').map(str::trim) {
            let Some((_, is_on)) = classes.switches().into_iter().find(|(name, _)| name == word) else {
                return Err(format!("unknown fault class {word:?}: expected all, none, or some of {:#}", Self::all()));
            };
            *is_on = true;
        }
        Ok(classes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Fault;
    use crate::plan::swarm::Setup;

    #[test]
    fn only_the_chosen_faults_are_scheduled_on_the_chosen_members() {
        let choices = Choices::new(None, Some(5), Some("kill, pause".parse().unwrap()));
        let setups: Vec<_> = (0..100).map(|seed| Setup::generate(seed, choices)).collect();
        assert!(setups.iter().all(|setup| setup.members == 5 && setup.degraded_links.is_empty()));
        let faults: Vec<_> = setups.iter().flat_map(Setup::basic_faults).map(|it| it.fault).collect();
        assert!(faults.iter().all(|fault| matches!(fault, Fault::Kill { .. } | Fault::Pause { .. })));
        assert!(faults.len() > 200, "{}", faults.len());
    }

    #[test]
    fn all_classes_give_a_valid_schedule_for_every_size() {
        for (seed, members) in (0..140).zip((1..=7).cycle()) {
            let setup = Setup::generate(seed, Choices::new(None, Some(members), Some(Classes::all())));
            assert_eq!(setup.check(), Ok(()), "seed {seed}");
        }
    }
}
