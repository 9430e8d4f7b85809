//! `load`: a follower does not need one snapshot after another while clients write.
//!
//! The deadlines in `catch_up.rs` cannot see this, because the load ends before they do, and the next snapshot then succeeds.
//!
//! A snapshot is *wasted* if its follower needs the next one before it has stored a single later entry. That may happen after a
//! fault, or if the writes during the transfer exceed the log that the leader retains for it (`core/src/raft/snapshot.rs`).

use std::collections::BTreeMap;

use quorate_core::knob::Knob;
use quorate_core::{LogIndex, Term};

use super::consensus::Consensus;
use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::env::Env;

/// The most snapshots in a row that may be wasted without a cause. Entries from before a transfer count towards the leader's
/// limit too, so the first ones may come too late.
const WASTED_MAX: u32 = 3;

/// The latest snapshot that a member has begun to store.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    began: Nanos,
    term: Term,
    /// The leader's applied index when the transfer began.
    applied: LogIndex,
    /// Whether the writes during the transfer, or a lack of room, may have wasted it.
    has_cause: bool,
    /// The snapshot's last entry, once the member has loaded it.
    restored: Option<LogIndex>,
    /// The number of snapshots that were wasted without a cause directly before this one.
    wasted: u32,
}

/// The transfers to all machines.
#[derive(Debug, Default)]
pub(crate) struct RepeatedSnapshots(BTreeMap<usize, Transfer>);

impl RepeatedSnapshots {
    pub(crate) fn observe_restore(&mut self, member: usize, index: LogIndex) {
        self.0.entry(member).and_modify(|transfer| transfer.restored = Some(index));
    }

    /// Checks that `member`, which has stored chunk number `sequence` of a snapshot, has not wasted too many before it.
    pub(crate) fn check_chunk(&mut self, env: &Env, consensus: &Consensus, member: usize, sequence: u64) -> Verdict {
        let replica = |machine: usize| Some(env.machines[machine].process.as_ref()?.replica());
        let (Some(follower), Some(leader)) = (replica(member), env.leader().and_then(replica)) else {
            self.0.remove(&member);
            return Ok(());
        };
        let (term, applied) = (leader.status().term, leader.applied_index());
        if sequence > 0 {
            if let Some(transfer) = self.0.get_mut(&member) {
                transfer.has_cause |= follower.is_aside() || is_heavy(env, consensus, transfer.applied, applied);
            }
            return Ok(());
        }
        let earlier = self.0.get(&member).filter(|it| it.term == term && !it.has_cause && is_calm(env, it.began));
        let wasted = earlier.map_or(0, |earlier| match earlier.restored {
            // The leader has replaced a snapshot before it has sent all rows.
            None => earlier.wasted,
            Some(index) if follower.raft().status().last == index => earlier.wasted + 1,
            Some(_) => 0,
        });
        let began = env.events.now();
        self.0.insert(member, Transfer { began, term, applied, has_cause: false, restored: None, wasted });
        if wasted <= WASTED_MAX {
            return Ok(());
        }
        let text =
            format!("{} needs another snapshot after {wasted} in a row, although the load is light", Name(member));
        Err(Oracle::Load.suspicion(text))
    }
}

fn is_calm(env: &Env, since: Nanos) -> bool {
    let members = env.members();
    !env.disturbances.has_fault_since(since) && env.disturbances.end_among(&members) <= since
}

/// Returns whether the entries `after + 1 ..= through` take a large part of the log that a leader retains for a follower.
fn is_heavy(env: &Env, consensus: &Consensus, after: LogIndex, through: LogIndex) -> bool {
    let entries = through.0.saturating_sub(after.0);
    2 * entries > Knob::KeptEntries.or(u64::MAX)
        || consensus.bytes_between(after, through).is_none_or(|bytes| bytes > 2 * env.setup.knobs.catchup_bytes())
}
