//! The table of faults, from which they are parsed, printed and described.
//!
//! To add a fault:
//! 1. Add a variant to [`Fault`] and a row to the table below. Schedule files, the shrinker and the report then know it.
//! 2. Draw it in `swarm/faults.rs` or `swarm/whole_run.rs`, from a stream that has never been used.
//! 3. Give it its effect in `nemesis/faults.rs` or `nemesis/whole_run.rs`, and record whom it disturbs.

use std::fmt;

use super::schedule::Fault;
use super::schedule::fields::{AtMost, Fields, Format, Impaired, Links, Number, Signed, Time, Word};
use super::schedule::file::ParseError;
use crate::devices::disk::DiskOperation;
use crate::devices::network::LinkSelector;

/// The factor of a fault that slows something down. The maximum is ten times what a seed draws.
const FACTOR: AtMost = AtMost(10_000);
/// A rate of up to 100%, in parts per million.
const PPM: AtMost = AtMost(1_000_000);

/// Returns the name of a field in a schedule file.
macro_rules! key {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $key:literal) => {
        $key
    };
}

/// Each row has a fault's name in a schedule file, its variant, the [`Format`] of each field, and its description in a report.
/// A field in brackets follows from the name.
macro_rules! faults {
    ($(
        $name:literal $variant:ident { $($field:ident $(as $key:literal)?: $format:expr),* } $([$($fixed:tt)+])?
            => $text:literal $(, $argument:expr)*;
    )*) => {
        impl Fault {
            /// Reads the fault with this name.
            pub(super) fn from_fields(name: &str, fields: &Fields<'_>) -> Result<Self, ParseError> {
                match name {
                    $($name => Ok(Self::$variant {
                        $($field: $format.read(fields, key!($field $($key)?))?,)*
                        $($($fixed)+)?
                    }),)*
                    _ => Err(ParseError(format!("unknown fault {name}"))),
                }
            }

            /// Describes the fault in plain words, without its duration.
            #[allow(unused_variables, reason = "a description need not use every field")]
            pub(crate) fn explain(self) -> String {
                match self {
                    $(Self::$variant { $($field,)* $($($fixed)+)? } => format!($text $(, $argument)*),)*
                }
            }
        }

        impl fmt::Display for Fault {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match *self {
                    $(Self::$variant { $($field,)* $($($fixed)+)? } => {
                        f.write_str($name)?;
                        $($format.write(f, key!($field $($key)?), $field)?;)*
                    })*
                }
                Ok(())
            }
        }
    };
}

faults! {
    // Processes and machines
    "kill" Kill { member: Number, down: Time } => "Member {member} crashes and is down";
    "upgrade" Upgrade { member: Number, level: Number, down: Time }
        => "Member {member} gets a build of feature level {level} and is down";
    "power" Power { member: Number, down: Time } => "Member {member} loses power";
    "blackout" Blackout { down: Time } => "All members lose power";
    "pause" Pause { member: Number, span: Time } => "Member {member} is paused";
    "crash-point" CrashPoint { member: Number, changes: Number, down: Time } [power: false]
        => "Member {member} will crash during a later write";
    "crash-point-power" CrashPoint { member: Number, changes: Number, down: Time } [power: true]
        => "Member {member} will crash during a later write";
    "reconfigure" Reconfigure { member: Number, variant: Number } => "Member {member} restarts with other limits";
    "memory" Memory { member: Number, mebibytes: Number, span: Time } => "Member {member} has {mebibytes} MiB of memory";
    "clock-rate" ClockRate { member: Number, ppm: Signed }
        => "The clock of member {member} drifts by {:.1}%", ppm as f64 / 1e4;
    "wall-clock" WallClock { member: Number, by: Signed } => "The wall clock of member {member} jumps by {by} s";
    "straggler" Straggler { member: Number, impairment: Impaired }
        => "Member {member} will stay {impairment} when the others are healed";
    "outage" Outage { place: Number, ailment: Word } => "An outage is planned: {ailment}";

    // Disks and applied state
    "wipe" Wipe { member: Number, down: Time } => "Member {member} loses its disk and is down";
    "log-bit-rot" LogBitRot { member: Number, down: Time } => "Member {member} gets a damaged log and is down";
    "divergence" Divergence { member: Number } => "Member {member} applies its next put incorrectly";
    "state-bit-rot" StateBitRot { member: Number } => "Member {member} finds damage in its database";
    "lose-state" LoseState { member: Number, down: Time } => "Member {member} loses its database and is down";
    "slow-disk" SlowDisk { member: Number, factor: FACTOR, span: Time } => "Member {member} syncs {factor} times more slowly";
    "disk-stall" DiskStall { member: Number, span: Time } => "Member {member} cannot sync";
    "slow-apply" SlowApply { member: Number, factor: FACTOR, span: Time }
        => "Member {member} applies entries {factor} times more slowly";
    "fail-sync" DiskError { member: Number } [operation: DiskOperation::Sync]
        => "Member {member} gets an error from its next sync";
    "fail-write" DiskError { member: Number } [operation: DiskOperation::Write]
        => "Member {member} gets an error from its next write";
    "fail-read" DiskError { member: Number } [operation: DiskOperation::Read]
        => "Member {member} gets an error from its next read";
    "disk-full" DiskFull { member: Number, room: Number, span: Time } => "Member {member} has a nearly full disk";
    "huge-entries" HugeEntries { span: Time } => "Some entries take seconds to apply";
    "slow-compaction" SlowCompaction { span: Time } => "Compactions delete no rows";
    "stall-copy" StallCopy { member: Number, span: Time } => "Member {member} cannot copy its tables";

    // The network
    "partition" Partition { side: Number, span: Time } => "{}", cut_off(side);
    "cut" Cut { from: Number, to: Number, span: Time } => "Member {from} cannot reach member {to}";
    "lossy-links" LossyLinks {
        links: Links, loss_ppm as "loss": PPM, duplicate_ppm as "duplicate": PPM, reorder_ppm as "reorder": PPM,
        reorder_delay_max as "reorder-delay": Time, span: Time
    } => "{} may be lost, repeated or late", messages(links);
    "throttle" Throttle { links: Links, bandwidth: Number, queue: Time, span: Time }
        => "{} are limited to {} kB/s", messages(links), bandwidth / 1_000;
    "black-hole" BlackHole { member: Number, span: Time } => "The links from member {member} drop large packets";
    "uplink" Uplink { member: Number, bandwidth: Number, span: Time } => "Member {member} can send {bandwidth} bytes/s";

    // Leadership and membership
    "disrupt-leaders" DisruptLeaders { after: Time, span: Time } => "Each new leader gets a fault";
    "isolate-leaders" IsolateLeaders { after: Time, span: Time } => "Each new leader is cut off";
    "disrupt-transitions" DisruptTransitions { span: Time } => "Members get faults as they join or load a snapshot";
    "transfer" Transfer { member: Number } => "The leadership is moved to or from member {member}";
    "prioritize" Prioritize { member: Number, priority: Number } => "Member {member} gets the priority {priority}";

    // The archive and the proxy
    "bucket" Bucket { condition: Word, span: Time } => "The archive's storage is {condition}";
    "lose-object" LoseObject { position: Number } => "The archive's storage loses an object";
    "restart-proxy" RestartProxy { down: Time } => "The proxy is down";
    "break-proxy" BreakProxy { member: Number } => "The proxy's connection to member {member} breaks";
}

/// Describes a partition.
fn cut_off(side: u64) -> String {
    let members = Vec::from_iter((0..u64::BITS).filter(|it| side >> it & 1 == 1).map(|it| it.to_string()));
    match &members[..] {
        [member] => format!("Member {member} is cut off"),
        _ => format!("Members {} are cut off from the rest", members.join(", ")),
    }
}

/// Names the messages on these links.
fn messages(LinkSelector { from, to }: LinkSelector) -> String {
    let end = |word, end: Option<usize>| end.map_or(String::new(), |member| format!(" {word} member {member}"));
    format!("Messages{}{}", end("from", from), end("to", to))
}
