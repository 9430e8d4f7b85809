//! The flags of `quorate dev -- COMMAND`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use quorate_etcd::pflag::Args;

use super::{MEMBERS_DEFAULT, Options, UsageError};
use crate::dev::chaos::Fault;
use crate::dev::cluster::Action;

/// The flags that need `--chaos`.
const CHAOS_FLAGS: [&str; 4] = ["seed", "seeds", "faults", "timeline"];

/// A command to run against the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::dev) struct Fixture {
    /// The program, followed by its arguments.
    pub(in crate::dev) command: Vec<String>,
    /// The time limit of each run, or zero for none.
    pub(in crate::dev) timeout: Duration,
    pub(in crate::dev) chaos: Option<Chaos>,
}

/// The settings of `--chaos`.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::dev) struct Chaos {
    /// The seeds to run, or `None` for a random seed.
    pub(in crate::dev) seeds: Option<RangeInclusive<u64>>,
    pub(in crate::dev) faults: Vec<Fault>,
    pub(in crate::dev) timeline: Option<PathBuf>,
}

impl Fixture {
    /// Returns the command that follows `--` with its settings, or `None` if there is no command.
    pub(super) fn from_flags(args: &Args, options: &Options) -> Result<Option<Self>, UsageError> {
        let chaos_flag = CHAOS_FLAGS.into_iter().find(|flag| args.is_given(flag));
        let command_flag = ["chaos", "timeout"].into_iter().find(|flag| args.is_given(flag)).or(chaos_flag);
        match (args.split_at_dash(), command_flag) {
            (([], Some([])), _) => return Err(UsageError::EmptyCommand),
            _ if has_command(args) => {}
            (([_, ..], Some(_)), Some(_)) => return Err(UsageError::BeforeCommand(args.positional()[0].clone())),
            (_, Some(flag)) => return Err(UsageError::NeedsCommand(flag)),
            (_, None) => return Ok(None),
        }
        let chaos = match (args.bool("chaos"), chaos_flag) {
            (true, _) => Some(Chaos::from_flags(args, options)?),
            (false, Some(flag)) => return Err(UsageError::NeedsChaos(flag)),
            (false, None) => None,
        };
        if args.string("timeout").starts_with('-') {
            return Err(UsageError::NegativeTimeout);
        }
        Ok(Some(Self { command: args.positional().to_vec(), timeout: args.duration("timeout"), chaos }))
    }
}

impl Chaos {
    fn from_flags(args: &Args, options: &Options) -> Result<Self, UsageError> {
        let seeds = match (args.is_given("seed"), args.is_given("seeds")) {
            (true, true) => return Err(UsageError::SeedAndSeeds),
            (true, false) => Some(args.uint("seed")..=args.uint("seed")),
            (false, true) if options.data_dir.is_some() => return Err(UsageError::SeedsAndDataDir),
            (false, true) => Some(parse_seeds(args.string("seeds")).ok_or(UsageError::Seeds)?),
            (false, false) => None,
        };
        let parse_fault = |name: String| match Fault::ALL.into_iter().find(|fault| fault.name() == name) {
            Some(fault) if fault.applies_to(options.members.unwrap_or(MEMBERS_DEFAULT)) => Ok(fault),
            Some(_) => Err(UsageError::FaultNeedsMembers(name)),
            None => Err(UsageError::UnknownFault(name)),
        };
        let faults = match args.strings("faults") {
            names if names == ["all"] => Fault::ALL.to_vec(),
            names if names.is_empty() => return Err(UsageError::UnknownFault(String::new())),
            names => names.into_iter().map(parse_fault).collect::<Result<_, _>>()?,
        };
        match args.is_given("timeline").then(|| args.string("timeline")) {
            Some("") => Err(UsageError::EmptyPath("timeline")),
            timeline => Ok(Self { seeds, faults, timeline: timeline.map(PathBuf::from) }),
        }
    }

    /// Returns the flags that select the schedule of `seed`. `members` is the value of `--members`.
    pub(in crate::dev) fn flags(&self, seed: u64, members: Option<usize>) -> String {
        let mut flags = format!("--chaos --seed {seed}");
        if self.faults != Fault::ALL {
            flags += &format!(" --faults {}", self.faults.iter().map(|it| it.name()).collect::<Vec<_>>().join(","));
        }
        flags + &members.map(|size| format!(" --members {size}")).unwrap_or_default()
    }
}

/// Returns whether the arguments are a command. An action such as `kill m1` remains an action after `--`.
pub(super) fn has_command(args: &Args) -> bool {
    let is_action = match args.positional() {
        [action] => action == "recover",
        [action, member] => Action::named(action).is_some() && (member == "leader" || member.starts_with('m')),
        _ => false,
    };
    matches!(args.split_at_dash(), ([], Some(_))) && !is_action
}

/// Parses `A..B`, which excludes `B` and must not be empty.
fn parse_seeds(text: &str) -> Option<RangeInclusive<u64>> {
    let (start, end) = text.split_once("..")?;
    let (start, end): (u64, u64) = (start.parse().ok()?, end.parse().ok()?);
    (start < end).then(|| start..=end - 1)
}
