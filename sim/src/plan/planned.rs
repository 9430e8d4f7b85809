//! The faults of a schedule. [`Fault`] is released and cannot grow, so [`Planned`] adds the simulator's own kinds.
//!
//! To add a fault:
//! 1. Add a row to the table below. Schedule files, the shrinker and the report then know it.
//! 2. Draw it in [`draw`], from a stream that has never been used.
//! 3. Give it its effect in `nemesis/planned.rs`, and record whom it disturbs in `env/disturbances.rs`.

use std::fmt;

use quorate_core::rng::Rng;

use super::schedule::file::{Fields, ParseError, Span};
use super::schedule::{Fault, ScheduledFault};
use super::swarm::{Setup, Stream, pick, stream};
use super::words::words;
use super::workload::caller::{below, one_of};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};

/// Defines [`Planned`] from each fault's name and fields in a schedule file, and its description in a report.
macro_rules! planned {
    ($($variant:ident $name:literal { $($field:ident: $type:ty),* } => $text:literal,)*) => {
        /// A fault of any kind.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Planned {
            Released(Fault),
            $($variant { $($field: $type),* },)*
        }

        impl Planned {
            /// The names of the simulator's own faults.
            pub(super) const NAMES: &[&str] = &[$($name),*];

            /// Reads one of the simulator's own faults, or returns `None` for another `name`.
            fn from_fields(name: &str, fields: &Fields<'_>) -> Result<Option<Self>, ParseError> {
                Ok(Some(match name {
                    $($name => Self::$variant { $($field: fields.value(stringify!($field))?),* },)*
                    _ => return Ok(None),
                }))
            }

            /// Describes the fault in plain words, without its duration.
            #[allow(unused_variables, reason = "a description need not use every field")]
            pub(crate) fn explain(self) -> String {
                match self {
                    Self::Released(fault) => fault.explain(),
                    $(Self::$variant { $($field),* } => format!($text),)*
                }
            }
        }

        impl fmt::Display for Planned {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    Self::Released(fault) => fault.fmt(f),
                    $(Self::$variant { $($field),* } => {
                        write!(f, concat!($name $(, " ", stringify!($field), "={}")*) $(, $field)*)
                    })*
                }
            }
        }
    };
}

planned! {
    Bucket "bucket" { condition: Storage, span: Span } => "The archive's storage is {condition}",
    LoseObject "lose-object" { position: usize } => "The archive's storage loses an object",
    RestartProxy "restart-proxy" { down: Span } => "The proxy is down",
    BreakProxy "break-proxy" { member: usize } => "The proxy's connection to member {member} breaks",
    HugeEntries "huge-entries" { span: Span } => "Some entries take seconds to apply",
    BlackHole "black-hole" { member: usize, span: Span } => "The links from member {member} drop large packets",
    SlowCompaction "slow-compaction" { span: Span } => "Compactions delete no rows",
    StallCopy "stall-copy" { member: usize, span: Span } => "Member {member} cannot copy its tables",
    Reconfigure "reconfigure" { member: usize, variant: usize } => "Member {member} restarts with other limits",
    Memory "memory" { member: usize, mebibytes: u64, span: Span } => "Member {member} has {mebibytes} MiB of memory",
    Uplink "uplink" { member: usize, bandwidth: u64, span: Span } => "Member {member} can send {bandwidth} bytes/s",
    Prioritize "prioritize" { member: usize, priority: u64 } => "Member {member} gets the priority {priority}",
    // `place` counts the members from the one that leads when the outage begins.
    Outage "outage" { place: usize, ailment: Ailment } => "An outage is planned: {ailment}",
}

words! {
    /// A condition of the archive's storage. See [`crate::devices::bucket::Condition`].
    Storage: Down "down", Hung "hung", Slow "slow", Locked "locked", Flaky "flaky", Inconsistent "inconsistent",
    Full "full", WriteOnce "write-once", Unreadable "unreadable", HeadsOnly "heads-only"
}

words! {
    /// The fault that a member keeps during an outage.
    Ailment: Paused "paused", RestartedAlone "restarted-alone", Down "down", Isolated "isolated", Deaf "deaf", Mute "mute",
    OutOfMemory "out-of-memory", SlowSyncs "slow-syncs", SlowApplier "slow-applier", HungSyncs "hung-syncs",
    HungApplier "hung-applier", Hung "hung"
}

impl From<Fault> for Planned {
    fn from(fault: Fault) -> Self {
        Self::Released(fault)
    }
}

impl Planned {
    /// Reads a line with a time and a fault.
    pub(crate) fn parse(line: &str) -> Result<(Nanos, Self), ParseError> {
        let (at, name, fields) = Fields::split(line)?;
        match Self::from_fields(name, &fields)? {
            Some(fault) => fields.check_known(name, &fault).map(|()| (at, fault)),
            None => line.parse::<ScheduledFault>().map(|it| (it.at, it.fault.into())),
        }
    }

    /// Whether the run has the part that this fault concerns.
    pub(crate) fn fits(self, setup: &Setup) -> bool {
        match self {
            Self::Bucket { .. } | Self::LoseObject { .. } => setup.archive().is_some(),
            Self::RestartProxy { .. } => setup.proxy().is_some(),
            Self::BreakProxy { member } => setup.proxy().is_some() && member < setup.machines(),
            _ if setup.is_migration() => false,
            Self::BlackHole { member, .. } | Self::Reconfigure { member, .. } => member < setup.machines(),
            Self::Memory { member, mebibytes, .. } => {
                member < setup.machines() && (32..=1 << 20).contains(&mebibytes) && !setup.skips_fsync()
            }
            Self::Uplink { member, bandwidth, .. } => member < setup.machines() && bandwidth >= 1_000,
            Self::Prioritize { member, .. } => member < setup.machines() && !setup.skips_fsync(),
            Self::StallCopy { member, .. } => member < setup.machines() && setup.small_disks().is_some(),
            Self::Outage { place, .. } => {
                place < setup.members && setup.churn.is_none() && !setup.policies.restricts_clients()
            }
            _ => true,
        }
    }
}

/// Draws the simulator's own faults, in the order of their times.
pub(crate) fn draw(setup: &Setup) -> Vec<(Nanos, Planned)> {
    let (mut faults, classes) = (outage(setup), setup.classes);
    let mut add = |number: usize, per_1000_seconds: u64, draw: &dyn Fn(&mut Rng) -> Planned| {
        let Some(pause_max) = (2_000 * SECOND).checked_div(per_1000_seconds) else { return };
        let rng = &mut stream(setup.seed, Stream::Schedule, 7_300 + number);
        let mut at = rng.below(pause_max);
        while at < setup.calm_from() {
            faults.push((at / MICRO * MICRO, draw(rng)));
            at += MILLI + rng.below(pause_max);
        }
    };
    let span = |rng: &mut Rng| Span((500 + rng.below(5_000)) * MILLI);
    let (restarts, breaks) = setup.proxy().map_or((0, 0), |proxy| (proxy.restarts, proxy.breaks));
    add(0, 300, &|rng| {
        use Storage::{Down, Flaky, Full, HeadsOnly, Hung, Inconsistent, Locked, Slow, Unreadable, WriteOnce};
        let rare = one_of(rng, &[Inconsistent, Full, WriteOnce, Unreadable, HeadsOnly]);
        let weights = [(2, Down), (2, Hung), (2, Slow), (2, Locked), (4, Flaky), (6, rare)];
        Planned::Bucket { condition: pick(rng, &weights), span: span(rng) }
    });
    add(1, 30, &|rng| Planned::LoseObject { position: below(rng, 1_000) });
    add(2, 2 * restarts, &|rng| Planned::RestartProxy { down: Span(rng.below(1_000) * MILLI) });
    add(3, breaks, &|rng| Planned::BreakProxy { member: below(rng, setup.machines()) });
    add(4, 200 * u64::from(classes.throttle), &|rng| Planned::BlackHole {
        member: below(rng, setup.machines()),
        span: span(rng),
    });
    add(5, 300 * u64::from(classes.slow_disk), &|rng| Planned::SlowCompaction { span: span(rng) });
    let stall = |rng: &mut Rng| Planned::StallCopy { member: below(rng, setup.machines()), span: span(rng) };
    add(6, 1_000 * u64::from(classes.slow_disk), &stall);
    add(7, 150 * u64::from(classes.kill), &|rng| Planned::Reconfigure {
        member: below(rng, setup.machines()),
        variant: below(rng, 1_000),
    });
    add(8, 300 * u64::from(classes.slow_apply), &|rng| memory(below(rng, setup.machines()), span(rng), rng));
    add(9, 300 * u64::from(classes.throttle), &|rng| uplink(below(rng, setup.machines()), span(rng), rng));
    faults.extend(lasting_conditions(setup).into_iter().map(|condition| (0, condition)));
    if stream(setup.seed, Stream::Extremes, 10).chance(1, 4) {
        faults.push((0, Planned::HugeEntries { span: Span(setup.calm_from()) }));
    }
    faults.retain(|(_, fault)| fault.fits(setup));
    faults.sort_by_key(|(at, _)| *at);
    faults
}

/// Draws an amount of memory at which the index of a short run may be small, tight or too large.
fn memory(member: usize, span: Span, rng: &mut Rng) -> Planned {
    Planned::Memory { member, mebibytes: one_of(rng, &[32, 36, 48, 64, 96, 192]), span }
}

fn uplink(member: usize, span: Span, rng: &mut Rng) -> Planned {
    Planned::Uplink { member, bandwidth: one_of(rng, &[5_000, 20_000, 80_000, 400_000]), span }
}

/// Draws the ways in which the machines differ from the start of the run.
fn lasting_conditions(setup: &Setup) -> Vec<Planned> {
    let (rng, classes, span) = (&mut stream(setup.seed, Stream::Schedule, 7_400), setup.classes, Span(setup.duration));
    let mut conditions = Vec::new();
    for member in 0..setup.machines() {
        if classes.transfer && rng.chance(1, 2) {
            conditions.push(Planned::Prioritize { member, priority: 1 + rng.below(2) });
        }
        if classes.slow_apply && rng.chance(1, 3) {
            conditions.push(memory(member, span, rng));
        }
        if classes.throttle && rng.chance(1, 3) {
            conditions.push(uplink(member, span, rng));
        }
    }
    conditions
}

/// Gives the largest possible minority an ailment. Without failover clients, the leader becomes slow.
fn outage(setup: &Setup) -> Vec<(Nanos, Planned)> {
    use Ailment::{
        Deaf, Down, Hung, HungApplier, HungSyncs, Isolated, Mute, OutOfMemory, Paused, RestartedAlone, SlowApplier,
        SlowSyncs,
    };
    let (rng, has_clients) = (&mut stream(setup.seed, Stream::Schedule, 96), setup.requires_failover());
    let first = if has_clients && rng.chance(1, 2) { below(rng, setup.members) } else { 0 };
    let places = (first..first + (setup.members - 1) / 2).filter(|_| setup.has_outage());
    let strike = |place: usize| {
        let ailment = match (place == first && !has_clients) || rng.chance(1, 4) {
            true if !has_clients && rng.chance(1, 2) => one_of(rng, &[SlowSyncs, SlowApplier]),
            true => one_of(rng, &[HungSyncs, HungApplier, Hung]),
            false => one_of(rng, &[Paused, RestartedAlone, Down, Isolated, Deaf, Mute, OutOfMemory, OutOfMemory]),
        };
        (0, Planned::Outage { place: place % setup.members, ailment })
    };
    places.map(strike).collect()
}
