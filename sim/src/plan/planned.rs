//! The table of faults, from which they are parsed, printed, described and documented.
//!
//! To add a fault:
//! 1. Add a variant to [`Fault`] and a row to the table below. Schedule files, the shrinker and the report then know it.
//! 2. Draw it in `swarm/faults.rs` or `swarm/whole_run.rs`, from a stream that has never been used.
//! 3. Give it its effect in `nemesis/faults.rs`, and record whom it disturbs.
//! 4. Update the manual with `UPDATE=1 cargo test -p quorate-sim --lib plan::reference`.

use std::fmt;

use super::schedule::fields::{Between, Fields, Format, Links, Member, Number, Side, Signed, Time, Word, bits};
use super::schedule::file::ParseError;
use super::schedule::{Fault, Mishap};
use crate::devices::disk::DiskOperation;
use crate::devices::name::{Name, names};
use crate::devices::network::LinkSelector;
use crate::devices::time::Nanos;

/// The factor of a fault that slows something down. The maximum is ten times what a seed draws.
const FACTOR: Between = Between(1, 10_000);
/// A rate of up to 100%, in parts per million.
const PPM: Between = Between(0, 1_000_000);
/// A share in percent.
const PERCENT: Between = Between(0, 100);
/// The revisions that a restore skips. A run can have many of the largest jumps without an overflow.
const JUMP: Between = Between(0, 1 << 50);
/// The memory of a member.
const MEBIBYTES: Between = Between(32, 1 << 20);

/// A kind of fault, as a schedule file names it.
pub(super) struct FaultRow {
    pub(super) name: &'static str,
    /// The lines of its description in the manual.
    #[cfg(test)]
    pub(super) about: &'static [&'static str],
    fields: &'static [(&'static str, Option<&'static str>)],
}

impl FaultRow {
    /// Returns the name of each field, and its default. The fields that name members have none.
    pub(super) fn fields(&self) -> Vec<(&'static str, Option<&'static str>)> {
        let expand = |&(name, default)| match name {
            "links" => vec![("from", None), ("to", None)],
            _ => vec![(name, default)],
        };
        self.fields.iter().flat_map(expand).collect()
    }
}

/// Returns the name of a field in a schedule file.
macro_rules! key {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $key:literal) => {
        $key
    };
}

/// Returns the default of a field, if it has one.
macro_rules! default {
    () => {
        None
    };
    ($default:literal) => {
        Some($default)
    };
}

/// Each row has a fault's text for the manual, its name in a schedule file, its variant, the [`Format`] and the default of
/// each field, and its description in a report. A field in brackets follows from the name.
macro_rules! faults {
    ($(
        $(#[doc = $about:literal])+
        $name:literal $variant:ident { $($field:ident $(as $key:literal)?: $format:ident $(= $default:literal)?),* }
            $([$($fixed:tt)+])? => $text:literal $(, $argument:expr)*;
    )*) => {
        /// All kinds of faults.
        pub(super) const FAULTS: &[FaultRow] = &[$(FaultRow {
            name: $name,
            #[cfg(test)]
            about: &[$($about),+],
            fields: &[$((key!($field $($key)?), default!($($default)?))),*],
        }),*];

        impl Fault {
            /// Reads a fault of this kind.
            pub(super) fn from_fields(row: &FaultRow, fields: &Fields<'_>) -> Result<Self, ParseError> {
                match row.name {
                    $($name => Ok(Self::$variant {
                        $($field: $format.read(fields, key!($field $($key)?))?,)*
                        $($($fixed)+)?
                    }),)*
                    name => unreachable!("{name} is in the table"),
                }
            }

            /// Returns this fault with `change` applied to each member that it names.
            pub(crate) fn map_members(mut self, mut change: impl FnMut(usize) -> usize) -> Self {
                match &mut self {
                    $(Self::$variant { $($field,)* $($($fixed)+)? } => { $($format.map_members($field, &mut change);)* })*
                }
                self
            }

            /// Returns this fault with `change` applied to its durations and delays.
            pub(crate) fn map_spans(mut self, change: impl Fn(Nanos) -> Nanos) -> Self {
                match &mut self {
                    $(Self::$variant { $($field,)* $($($fixed)+)? } => { $($format.map_span($field, &change);)* })*
                }
                self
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

    /// Kills the process, and restarts it after `down`. Its unsynced writes survive.
    "kill" Kill { member: Member, down: Time = "1s" } => "{} crashes and is down", Name(member);
    /// Cuts the machine's power. Any part of its unsynced writes may be lost.
    "power" Power { member: Member, down: Time = "1s" } => "{} loses power", Name(member);
    /// Cuts the power of all machines at once.
    "blackout" Blackout { down: Time = "1s" } => "All members lose power";
    /// Freezes the process, while its clock keeps running.
    "pause" Pause { member: Member, span: Time = "3s" } => "{} is paused", Name(member);
    /// Kills the process in the middle of a write, after this many further changes to its log's disk.
    "crash-point" CrashPoint { member: Member, changes: Number = "3", down: Time = "1s" } [power: false]
        => "{} will crash during a later write", Name(member);
    /// Cuts the power in the middle of a write, after this many further changes to the log's disk.
    "crash-point-power" CrashPoint { member: Member, changes: Number = "3", down: Time = "1s" } [power: true]
        => "{} will crash during a later write", Name(member);
    /// Restarts the member with a build of this feature level. Skipped if the cluster could exceed that level.
    "upgrade" Upgrade { member: Member, level: Number = "10", down: Time = "1s" }
        => "{} gets a build of feature level {level} and is down", Name(member);
    /// Restarts the member with other limits for its log and for replication, which `variant` selects.
    "reconfigure" Reconfigure { member: Member, variant: Number = "0" } => "{} restarts with other limits", Name(member);
    /// Restarts the member with edited flags: those of its `first` start, the `current` members in `--initial-cluster`, that
    /// list with the state `new`, only `one-peer` in it, or with that flag `dropped`. With `copied`, a second process first tries to
    /// join with the member's URLs. With `forced`, the member first tries `--force-new-cluster`. The operator corrects flags
    /// with which a member does not start.
    "flags" Flags { member: Member, edit: Word = "dropped", down: Time = "1s" }
        => "{} restarts with edited flags: {edit}", Name(member);
    /// Destroys all machines but one, and restarts that with `--force-new-cluster`. The flag is left over afterwards, while
    /// administrators add new members. Skipped unless a sound member has every committed entry.
    "force" Force { down: Time = "1s" } => "All members but one are lost, and the survivor forces a new cluster";
    /// Limits the member's memory.
    "memory" Memory { member: Member, mebibytes: MEBIBYTES = "32", span: Time = "3s" }
        => "{} has {mebibytes} MiB of memory", Name(member);
    /// Makes the monotonic clock run fast by this many parts per million, or slow if the number is negative.
    "clock-rate" ClockRate { member: Member, ppm: Signed = "10000" }
        => "The clock of {} drifts by {:.1}%", Name(member), ppm as f64 / 1e4;
    /// Moves the wall clock by this many seconds.
    "wall-clock" WallClock { member: Member, by: Signed = "3600" } => "The wall clock of {} jumps by {by} s", Name(member);
    /// Impairs the member when the other faults end, so the others must make progress without it.
    "straggler" Straggler { member: Member, impairment: Word = "down" }
        => "{} will stay {impairment} when the others are healed", Name(member);
    /// Gives one member of the healed cluster a lasting fault. `place` counts the members from the leader, which is 0.
    "outage" Outage { place: Number = "0", ailment: Word = "hung" } => "An outage is planned: {ailment}";

    // Disks and applied state

    /// Restarts the member with an empty disk. Skipped if the cluster could not survive that.
    "wipe" Wipe { member: Member, down: Time = "1s" } => "{} loses its disk and is down", Name(member);
    /// Restarts the member with damage in a synced part of its log. Skipped if the cluster could not survive that.
    "log-bit-rot" LogBitRot { member: Member, down: Time = "1s" } => "{} gets a damaged log and is down", Name(member);
    /// Restarts the member with its log, but without its applied state. Skipped if no other member could restore it.
    "lose-state" LoseState { member: Member, down: Time = "1s" } => "{} loses its database and is down", Name(member);
    /// Makes a scrub report damage in the applied state. Skipped if the others could not rebuild the member.
    "state-bit-rot" StateBitRot { member: Member } => "{} finds damage in its database", Name(member);
    /// Makes a follower apply its next put incorrectly. Skipped unless all other voters are healthy.
    "divergence" Divergence { member: Member } => "{} applies its next put incorrectly", Name(member);
    /// Makes each sync take `factor` times as long.
    "slow-disk" SlowDisk { member: Member, factor: FACTOR = "100", span: Time = "3s" }
        => "{} syncs {factor} times more slowly", Name(member);
    /// Blocks the syncs of the log.
    "disk-stall" DiskStall { member: Member, span: Time = "3s" } => "{} cannot sync", Name(member);
    /// Makes applying entries take `factor` times as long.
    "slow-apply" SlowApply { member: Member, factor: FACTOR = "100", span: Time = "3s" }
        => "{} applies entries {factor} times more slowly", Name(member);
    /// Fails the member's next sync.
    "fail-sync" DiskError { member: Member } [operation: DiskOperation::Sync]
        => "{} gets an error from its next sync", Name(member);
    /// Fails the member's next write.
    "fail-write" DiskError { member: Member } [operation: DiskOperation::Write]
        => "{} gets an error from its next write", Name(member);
    /// Fails the member's next read.
    "fail-read" DiskError { member: Member } [operation: DiskOperation::Read]
        => "{} gets an error from its next read", Name(member);
    /// Leaves only `room` free bytes on the disk.
    "disk-full" DiskFull { member: Member, room: Number = "0", span: Time = "3s" }
        => "{} has a nearly full disk", Name(member);
    /// Lets the member's own tables fill its small disk, except for `room` bytes, so it must be rebuilt to shrink them.
    "bloat" Bloat { member: Member, room: Number = "30000000" } => "The tables of {} nearly fill its disk", Name(member);
    /// Makes some entries take seconds to apply.
    "huge-entries" HugeEntries { span: Time = "3s" } => "Some entries take seconds to apply";
    /// Stops compactions from deleting rows.
    "slow-compaction" SlowCompaction { span: Time = "3s" } => "Compactions delete no rows";

    // The network

    /// Cuts the listed members off from the others. They can still reach each other.
    "partition" Partition { side as "member": Side, span: Time = "3s" } => "{}", cut_off(side);
    /// Drops all messages in one direction of a link.
    "cut" Cut { from: Member, to: Member, span: Time = "3s" } => "{} cannot reach {}", Name(from), Name(to);
    /// Loses, duplicates and reorders this many messages per million. Omit `from` or `to` to mean all members.
    "lossy-links" LossyLinks {
        links: Links, loss_ppm as "loss": PPM = "50000", duplicate_ppm as "duplicate": PPM = "50000",
        reorder_ppm as "reorder": PPM = "50000", reorder_delay_max as "reorder-delay": Time = "500ms", span: Time = "3s"
    } => "{} may be lost, repeated or late", messages(links);
    /// Limits each link to this many bytes per second, and drops messages that would wait longer than `queue`. Omit
    /// `from` or `to` to mean all members.
    "throttle" Throttle { links: Links, bandwidth: Number = "20000", queue: Time = "500ms", span: Time = "3s" }
        => "{} are limited to {} kB/s", messages(links), bandwidth / 1_000;
    /// Limits all links from the member together to this many bytes per second.
    "uplink" Uplink { member: Member, bandwidth: Number = "20000", span: Time = "3s" }
        => "{} can send {bandwidth} bytes/s", Name(member);
    /// Drops the member's large packets, as a wrong MTU does.
    "black-hole" BlackHole { member: Member, span: Time = "3s" } => "The links from {} drop large packets", Name(member);
    /// Hits this share of the requests and answers that members and tools exchange about a topic. A late message takes up to
    /// `delay`, or arrives just after the next change of leader or membership.
    "lossy-requests" LossyRequests {
        topic: Word = "all", fate: Word = "drop", percent: PERCENT = "50", delay_max as "delay": Time = "1s", span: Time = "3s"
    } => "{percent}% of the requests and answers with the topic {topic} meet the fate {fate}";

    // Leadership and membership

    /// [Adds](#membership) a member on this machine, as a voter or a learner, and starts it half a second later.
    "add-member" AddMember { member: Member, standing as "as": Word = "voter" }
        => "The operator begins to add {} as a {standing}", Name(member);
    /// Promotes the learner once it has caught up.
    "promote-member" PromoteMember { member: Member } => "The operator begins to promote {}", Name(member);
    /// Removes the member, and switches it off.
    "remove-member" RemoveMember { member: Member } => "The operator begins to remove {}", Name(member);
    /// Asks the leader to hand over to this member, or to step down if it is this member.
    "transfer" Transfer { member: Member } => "The leadership is moved to or from {}", Name(member);
    /// Sets the member's leader priority.
    "prioritize" Prioritize { member: Member, priority: Number = "1" } => "{} gets the priority {priority}", Name(member);
    /// Cuts off, pauses or kills each new leader within `after` of its election.
    "disrupt-leaders" DisruptLeaders { after: Time = "100ms", span: Time = "5s" } => "Each new leader gets a fault";
    /// Cuts off each new leader within `after` of its election, until the next leader is cut off.
    "isolate-leaders" IsolateLeaders { after: Time = "500ms", span: Time = "5s" } => "Each new leader is cut off";
    /// Kills or cuts off members just as they join, hand over, rebuild or receive a snapshot.
    "disrupt-transitions" DisruptTransitions { span: Time = "5s" } => "Members get faults as they join or load a snapshot";
    /// Makes the leader, and each new one, begin a handover that never finishes, so that it refuses proposals for a while.
    "stall-handovers" StallHandovers { span: Time = "3s" } => "Handovers stall";
    /// Cuts off or kills a member just before the membership changes. The leader often fails when that member returns.
    "lag-members" LagMembers { span: Time = "5s" } => "Members miss changes of the membership";
    /// Makes the administrators add a learner, and neither promote nor remove it.
    "keep-learner" KeepLearner { span: Time = "5s" } => "A learner is added and stays a learner";

    // Backups and restores
    /// Saves a backup from the member, for a later `restore`. Skipped unless the member serves clients.
    "backup" Backup { member: Member } => "A backup of {} is saved", Name(member);
    /// Restores the backup that has `age` newer ones, or a new one if there is none. The cluster continues at least `jump`
    /// revisions above it. Its pause outlasts the leases with a TTL of at most `pause`. The `mishap` strikes the command after this many `calls`, or at its commit.
    "restore" Restore {
        age: Number = "0", jump: JUMP = "0", users: Word = "keep", pause: Time = "0s", mishap: Word = "none", calls: Number = "3"
    } => "A backup is restored{}", if mishap == Mishap::None { String::new() } else { format!(", with the mishap {mishap}") };

    // The archive and the proxy

    /// Impairs the archive's storage.
    "bucket" Bucket { condition: Word = "down", span: Time = "3s" } => "The archive's storage is {condition}";
    /// Deletes the archive's object with this position in the sorted list of names.
    "lose-object" LoseObject { position: Number = "0" } => "The archive's storage loses an object";
    /// Restarts the gRPC proxy.
    "restart-proxy" RestartProxy { down: Time = "1s" } => "The proxy is down";
    /// Breaks the gRPC proxy's connection to the member.
    "break-proxy" BreakProxy { member: Member } => "The proxy's connection to {} breaks", Name(member);
}

/// Describes a partition.
fn cut_off(side: u64) -> String {
    let members = names(bits(side));
    if side.is_power_of_two() {
        format!("{members} is cut off")
    } else {
        format!("{members} are cut off from the rest")
    }
}

/// Names the messages on these links.
fn messages(LinkSelector { from, to }: LinkSelector) -> String {
    let end = |word, end: Option<usize>| end.map_or(String::new(), |member| format!(" {word} {}", Name(member)));
    format!("Messages{}{}", end("from", from), end("to", to))
}
