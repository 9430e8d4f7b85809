//! Faults that name their members by role, such as `leader`. The nemesis chooses the members when the fault is due.

use std::fmt;
use std::str::FromStr;

use super::file::Span;
use super::{Fault, ScheduledFault};
use crate::devices::time::Nanos;
use crate::plan::words::words;

/// A file can name this many members, so that they fit into a bit mask. Only a migration has more than eight machines.
pub(super) const MEMBERS_MAX: usize = u64::BITS as usize;

words! {
    /// A way to choose a member during the run.
    pub(crate) Role: Leader "leader", Follower "follower", Learner "learner", Any "any", Same "same"
}

/// A member as a schedule file names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The member on this machine.
    Member(usize),
    /// A member that has this role.
    Role(Role),
}

impl Target {
    pub(crate) fn member(self) -> Option<usize> {
        match self {
            Self::Member(member) => Some(member),
            Self::Role(_) => None,
        }
    }
}

/// Parses a name from `m1` on, or a machine's number from 0 on.
pub(crate) fn parse_member(word: &str) -> Option<usize> {
    let member = match word.strip_prefix('m') {
        Some(number) => number.parse::<usize>().ok()?.checked_sub(1)?,
        None => word.parse().ok()?,
    };
    (member < MEMBERS_MAX).then_some(member)
}

impl FromStr for Target {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        match parse_member(word) {
            Some(member) => Ok(Self::Member(member)),
            None => word.parse().map(Self::Role).map_err(|error| format!("{error}, or m1 to m7")),
        }
    }
}

/// One fault line of a schedule file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AimedFault {
    pub(crate) at: Nanos,
    /// The line without its time.
    pub(super) text: String,
    /// The members that the line names. They are all different.
    pub(crate) targets: Vec<Target>,
    /// The line's faults, in which member `n` stands for `targets[n]`.
    pub(super) patterns: Vec<Fault>,
}

impl AimedFault {
    /// Returns the faults for `members`, which has one member for each target.
    pub(crate) fn faults(&self, members: &[usize]) -> Vec<Fault> {
        self.patterns.iter().map(|fault| fault.map_members(|target| members[target])).collect()
    }

    /// Returns the faults of a line that names no role.
    pub(crate) fn fixed(&self) -> Option<Vec<ScheduledFault>> {
        self.targets.iter().all(|target| target.member().is_some()).then(|| self.example())
    }

    /// Returns the faults that the line has if its roles fall to the first members that it does not name.
    pub(crate) fn example(&self) -> Vec<ScheduledFault> {
        let mut others = (0..).filter(|member| !self.targets.contains(&Target::Member(*member)));
        let members = Vec::from_iter(self.targets.iter().filter_map(|it| it.member().or_else(|| others.next())));
        self.faults(&members).into_iter().map(|fault| ScheduledFault { at: self.at, fault }).collect()
    }

    /// Whether the line names `role`.
    pub(crate) fn names(&self, role: Role) -> bool {
        self.targets.contains(&Target::Role(role))
    }

    /// Returns the name of the fault, such as `kill`.
    pub(crate) fn name(&self) -> &str {
        self.text.split(' ').next().unwrap_or_default()
    }
}

impl fmt::Display for AimedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", Span(self.at), self.text)
    }
}
