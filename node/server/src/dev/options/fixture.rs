//! The flags of `quorate dev -- COMMAND` and `--chaos`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use quorate_etcd::pflag::Args;

use super::{Options, UsageError};
use crate::dev::chaos::{Fault, Plan};
use crate::dev::cluster::Action;

/// The flags that need `--chaos`, apart from [`PLAN_FLAGS`].
const RUN_FLAGS: [&str; 4] = ["seed", "seeds", "timeline", "require-faults"];
/// The flags that shape the schedule of a seed.
const PLAN_FLAGS: [&str; 5] = ["faults", "faults-after", "faults-for", "longest-fault", "overlap"];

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
    /// The given flags on which the schedule depends, each after a space.
    pub(in crate::dev) schedule_flags: String,
    pub(in crate::dev) requires_faults: bool,
    pub(in crate::dev) timeline: Option<PathBuf>,
}

impl Fixture {
    /// Returns the command that follows `--` with its settings, or `None` if there is no command.
    pub(super) fn from_flags(args: &Args, options: &Options) -> Result<Option<Self>, UsageError> {
        let chaos_flags = RUN_FLAGS.into_iter().chain(PLAN_FLAGS);
        let chaos_flag = chaos_flags.clone().find(|flag| args.is_given(flag));
        // `--chaos --faults none` only adds the relay, which is also useful without a command.
        let is_relay_only =
            options.plan.as_ref().is_some_and(|plan| plan.faults.is_empty()) && args.positional().is_empty();
        let mut given = ["chaos", "timeout"].into_iter().chain(chaos_flags).filter(|flag| args.is_given(flag));
        let command_flag = given.find(|flag| !(is_relay_only && ["chaos", "faults"].contains(flag)));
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
        Ok(Some(Self { command: args.positional().to_vec(), timeout: duration(args, "timeout")?, chaos }))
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
        let given = PLAN_FLAGS.into_iter().chain(["members"]).filter(|flag| args.is_given(flag));
        let schedule_flags = given.map(|flag| format!(" --{flag} {}", args.strings(flag).join(","))).collect();
        let requires_faults = args.bool("require-faults");
        match args.is_given("timeline").then(|| args.string("timeline")) {
            Some("") => Err(UsageError::EmptyPath("timeline")),
            timeline => Ok(Self { seeds, schedule_flags, requires_faults, timeline: timeline.map(PathBuf::from) }),
        }
    }
}

/// Returns the settings of the random faults for a cluster of `size` members.
pub(super) fn plan(args: &Args, size: usize) -> Result<Plan, UsageError> {
    let (names, mut faults) = (args.strings("faults"), Vec::new());
    if names.is_empty() {
        return Err(UsageError::UnknownFault(String::new()));
    }
    for name in &names {
        match (name.as_str(), Fault::named(name)) {
            ("all", _) => faults.extend(Fault::defaults()),
            ("none", _) if names.len() == 1 => {}
            ("none", _) => return Err(UsageError::NoneAndFaults),
            (_, Some(fault)) if fault.applies_to(size) => faults.push(fault),
            (_, Some(_)) => return Err(UsageError::FaultNeedsMembers(name.clone())),
            (_, None) => return Err(UsageError::UnknownFault(name.clone())),
        }
    }
    let positive = |flag| match args.is_given(flag).then(|| args.duration(flag)) {
        Some(Duration::ZERO) => Err(UsageError::NotPositive(flag)),
        duration => Ok(duration),
    };
    let overlap @ 1..=8 = args.uint("overlap") else { return Err(UsageError::Overlap) };
    let (period, longest) = (positive("faults-for")?, positive("longest-fault")?);
    Ok(Plan { faults, after: duration(args, "faults-after")?, period, longest, overlap: overlap as usize })
}

fn duration(args: &Args, flag: &'static str) -> Result<Duration, UsageError> {
    if args.string(flag).starts_with('-') { Err(UsageError::Negative(flag)) } else { Ok(args.duration(flag)) }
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
