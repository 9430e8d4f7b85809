//! `space`: the promises of the conversion to compressed tables, in runs with small disks.
//!
//! - No member writes a compressed table before the cluster has committed the feature level.
//! - A member with a tight disk keeps no copy.
//! - Two members that follow the same leader never copy at the same time, unless their tables are small.
//! - In a calm cluster, a member that waits for its turn gets it unless another member is copying.
//! - A member whose copy makes no progress pauses it. Each such pause may double its wait.

use std::collections::BTreeMap;

use quorate_core::entry::COMPRESSED_TABLES;
use quorate_core::knob::Knob;
use quorate_core::rows::{ConversionStep, DiskUsage};
use quorate_core::{FeatureLevel, Instant, Term};

use super::disk_space::Room;
use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::plan::swarm::MACHINES_MAX;

/// The number of measurements in which a running member must react. It sees one, and its backend obeys at the next.
const REACTION_CHECKS: u32 = 4;

/// The recent measurements of a running member.
#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// The member's term, if it is copying.
    copies_in: Option<Term>,
    /// The numbers of consecutive measurements with a copy on a tight disk, and with another member copying too.
    tight_checks: u32,
    shared_checks: u32,
    /// The number of consecutive measurements with a stalled copy.
    stalled_checks: u32,
    /// Since when the member has had no reason to wait.
    idle_since: Option<Nanos>,
}

/// The history of the members' conversions.
#[derive(Debug, Default)]
pub(crate) struct Conversions {
    members: BTreeMap<usize, Member>,
    /// How often each machine has paused a stalled copy.
    stalls: [u32; MACHINES_MAX],
}

impl Conversions {
    /// Checks a measurement of the disk of `member`. `level` is the committed feature level.
    pub(crate) fn check(
        &mut self,
        env: &Env,
        now: Nanos,
        member: usize,
        usage: DiskUsage,
        level: FeatureLevel,
        calm_voters: &[usize],
    ) -> Verdict {
        let (machine, before) = (&env.machines[member], self.members.remove(&member).unwrap_or_default());
        let Some(process) = machine.process.as_ref().filter(|_| !machine.paused) else { return Ok(()) };
        let (copy, replica) = (usage.conversion.unwrap_or_default(), process.replica());
        let copies_in = (copy.step == ConversionStep::Copy && usage.table_bytes > Knob::SmallTableBytes.or(0))
            .then_some(replica.status().term);
        let others = Vec::from_iter(self.members.values().filter_map(|other| other.copies_in));
        let is_idle = usage.conversion.is_some()
            && matches!(copy.step, ConversionStep::Forbidden | ConversionStep::Pause)
            && process.published().view.feature_level() >= COMPRESSED_TABLES
            && calm_voters.contains(&member)
            && others.is_empty();
        let is_stalled = copy.step == ConversionStep::Copy && now < machine.copy_stalled_until;
        let count = |checks: u32, holds: bool| if holds { checks + 1 } else { 0 };
        let state = Member {
            copies_in,
            tight_checks: count(before.tight_checks, copy.copied_bytes > 0 && Room::of(usage, 0) == Room::Tight),
            shared_checks: count(before.shared_checks, copies_in.is_some_and(|term| others.contains(&term))),
            stalled_checks: count(before.stalled_checks, is_stalled),
            idle_since: is_idle.then(|| before.idle_since.unwrap_or(now)),
        };
        self.members.insert(member, state);
        self.stalls[member] += u32::from(copy.step == ConversionStep::Pause && before.stalled_checks > 0);
        let idle_max =
            (Instant((5 * SECOND) << self.stalls[member].min(8)) + 8 * replica.config().raft.election_timeout).0;
        let broken = if level < COMPRESSED_TABLES && (copy.copied_bytes > 0 || usage.saved_bytes > 0) {
            "compresses its tables while the cluster can be rolled back"
        } else if state.tight_checks > REACTION_CHECKS {
            "keeps a copy of its tables on a tight disk"
        } else if state.shared_checks > REACTION_CHECKS {
            "converts its tables at the same time as another member"
        } else if state.stalled_checks > Knob::ConversionStalledChecks.or(6_000) + REACTION_CHECKS {
            "keeps its turn although its copy has stalled"
        } else if state.idle_since.is_some_and(|since| now > since + idle_max) {
            "does not get its turn to convert its tables"
        } else {
            return Ok(());
        };
        Err(Oracle::Space.suspicion(format!("{member} {broken}: {usage:?}", member = Name(member))))
    }
}
