//! The flags of `quorate dev -- COMMAND` and `--chaos`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use quorate_etcd::go::parse_duration;
use quorate_etcd::pflag::Args;
use quorate_member::rpc::Rpc;

use super::{FLAGS, Options, UsageError};
use crate::chaos::{Fault, Plan, Turn};
use crate::cluster::Action;
use crate::quote;

/// The flags that need `--chaos`, apart from [`PLAN_FLAGS`].
const RUN_FLAGS: [&str; 8] = ["seed", "seeds", "timeline", "json", "junit", "shrink", "shrink-for", "require-faults"];
/// The flags that shape the schedule of a seed.
const PLAN_FLAGS: [&str; 8] =
    ["faults", "faults-after", "faults-for", "longest-fault", "overlap", "steps", "revoke", "no-revoke"];
/// The highest number in `--steps`. A run reaches it after several days.
pub(super) const STEP_MAX: u32 = 1_000_000;

/// A command to run against the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fixture {
    /// The program, followed by its arguments.
    pub(crate) command: Vec<String>,
    /// The time limit of each run, or zero for none.
    pub(crate) timeout: Duration,
    pub(crate) chaos: Option<Chaos>,
}

/// The settings of `--chaos`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Chaos {
    /// The seeds to run, or `None` for a random seed.
    pub(crate) seeds: Option<RangeInclusive<u64>>,
    /// The given flags on which the schedule depends, each after a space.
    pub(crate) schedule_flags: String,
    pub(crate) requires_faults: bool,
    /// The kinds that `--require-faults` requires.
    pub(crate) named: Vec<Fault>,
    /// Whether `--faults` has `all`. An outage may then be named only because `all` lacks it.
    pub(crate) has_defaults: bool,
    /// The time limit of `--shrink`, if that flag was given.
    pub(crate) shrink: Option<Duration>,
    pub(crate) timeline: Option<PathBuf>,
    pub(crate) json: Option<PathBuf>,
    pub(crate) junit: Option<PathBuf>,
    /// The given flags that a repetition needs, with their values.
    kept_flags: Vec<(&'static str, String)>,
    /// The command, quoted for a shell.
    command: String,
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
        let mut schedule_flags: String = given
            .map(|flag| match flag {
                "revoke" | "no-revoke" => format!(" --{flag}={}", args.bool(flag)),
                _ => format!(" --{flag} {}", args.strings(flag).join(",")),
            })
            .collect();
        for (flag, needed) in [("steps", "seed"), ("shrink-for", "shrink")] {
            if args.is_given(flag) && !args.is_given(needed) {
                return Err(UsageError::NeedsFlag(flag, needed));
            }
        }
        let shrink = match args.bool("shrink").then(|| args.duration("shrink-for")) {
            Some(Duration::ZERO) => return Err(UsageError::NotPositive("shrink-for")),
            Some(_) if options.data_dir.is_some() => return Err(UsageError::ShrinkAndDataDir),
            limit => limit,
        };
        let path = |flag| match args.is_given(flag).then(|| args.string(flag)) {
            Some("") => Err(UsageError::EmptyPath(flag)),
            path => Ok(path.map(PathBuf::from)),
        };
        let (timeline, json, junit) = (path("timeline")?, path("json")?, path("junit")?);
        let files: Vec<PathBuf> =
            [&timeline, &json, &junit].into_iter().flatten().flat_map(std::path::absolute).collect();
        if (1..files.len()).any(|index| files[..index].contains(&files[index])) {
            return Err(UsageError::SameFile);
        }
        let kept = FLAGS
            .iter()
            .map(|flag| flag.name)
            .filter(|it| args.is_given(it) && *it != "chaos" && !RUN_FLAGS.contains(it));
        let mut kept_flags: Vec<_> = kept.map(|flag| (flag, args.string(flag).to_owned())).collect();
        // A repetition may lack `--require-faults`.
        if implies_revoke(args) {
            schedule_flags += " --revoke";
            kept_flags.push(("revoke", true.to_string()));
        }
        Ok(Self {
            seeds,
            schedule_flags,
            requires_faults: args.bool("require-faults"),
            named: named_faults(args),
            has_defaults: has_set(args, "all"),
            shrink,
            timeline,
            json,
            junit,
            kept_flags,
            command: args.positional().iter().map(|word| quote(word)).collect::<Vec<_>>().join(" "),
        })
    }

    /// Returns whether the command's output passes through this process.
    pub(crate) fn records_output(&self) -> bool {
        self.shrink.is_some() || [&self.timeline, &self.json, &self.junit].iter().any(|path| path.is_some())
    }

    /// Returns the shell command that repeats `seed`, with `only` these steps if they are given.
    pub(crate) fn command_line(&self, seed: u64, only: Option<&[Turn]>) -> String {
        let mut flags = self.kept_flags.clone();
        if let Some(only) = only {
            let steps: Vec<String> = only.iter().map(Turn::to_string).collect();
            let added = if only.is_empty() { ("faults", "none".to_owned()) } else { ("steps", steps.join(",")) };
            flags.retain(|(name, _)| !["steps", added.0].contains(name));
            flags.push(added);
        }
        let flags: Vec<String> = flags.iter().map(|(name, value)| format!(" --{name}={}", quote(value))).collect();
        let requirement = if self.requires_faults && only.is_none() { " --require-faults" } else { "" };
        format!("quorate dev --chaos --seed={seed}{requirement}{} -- {}", flags.concat(), self.command)
    }
}

/// Parses the items of `--steps`, which have the form `NUMBER[:METHOD][@TIME]`.
fn parse_steps(items: &[String]) -> Option<Vec<Turn>> {
    let parse = |item: &String| {
        let (number, at) = item.split_once('@').unwrap_or((item, "0s"));
        let (number, method) = match number.split_once(':') {
            Some((number, name)) => (number, Some(*Rpc::ALL.iter().find(|rpc| format!("{rpc:?}") == name)?)),
            None => (number, None),
        };
        let number = number.parse().ok().filter(|number| (1..=STEP_MAX).contains(number))?;
        Some(Turn { number, method, at: parse_duration(at).ok().filter(|_| !at.starts_with('-'))? })
    };
    let turns: Vec<Turn> = items.iter().map(parse).collect::<Option<_>>()?;
    let precedes = |a: &Turn, b: &Turn| a.number < b.number || (a.number == b.number && a.method != b.method);
    (!turns.is_empty() && turns.is_sorted_by(precedes)).then_some(turns)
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
            ("delays", _) => faults.extend(Fault::DELAYS),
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
    let only =
        args.is_given("steps").then(|| parse_steps(&args.strings("steps")).ok_or(UsageError::Steps)).transpose()?;
    // The schedule begins with the faults that hit single calls.
    let call_steps = Fault::ALL.iter().filter(|fault| fault.hits_calls() && faults.contains(fault)).count();
    if let Some(turn) = only.iter().flatten().find(|turn| turn.method.is_some() && turn.number as usize > call_steps) {
        return Err(UsageError::StepMethod(turn.number));
    }
    let may_revoke = match (args.is_given("revoke"), args.is_given("no-revoke")) {
        (true, true) => return Err(UsageError::RevokeAndNoRevoke),
        (false, true) => !args.bool("no-revoke"),
        (_, false) => args.bool("revoke") || implies_revoke(args),
    };
    Ok(Plan {
        faults,
        named: named_faults(args),
        is_brief: has_set(args, "delays") && !has_set(args, "all"),
        only,
        after: duration(args, "faults-after")?,
        period,
        longest,
        overlap: overlap as usize,
        is_overlap_strict: args.is_given("overlap"),
        may_revoke,
        takes_long_leases: may_revoke || args.bool("no-revoke") || named_faults(args).contains(&Fault::LeaseExpiry),
    })
}

fn has_set(args: &Args, set: &str) -> bool {
    args.strings("faults").iter().any(|name| name == set)
}

/// Returns the kinds that `--faults` singles out.
fn named_faults(args: &Args) -> Vec<Fault> {
    args.strings("faults").into_iter().filter_map(|name| Fault::named(&name)).collect()
}

/// Returns whether the flags require a lost lease, and leave open how. A long lease would not expire in time.
fn implies_revoke(args: &Args) -> bool {
    let is_open = !args.is_given("revoke") && !args.is_given("no-revoke");
    is_open && args.bool("require-faults") && named_faults(args).contains(&Fault::LeaseExpiry)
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
