//! The time that the `liveness` oracle allows for snapshots.
//!
//! With small chunks and a slow applier, one snapshot takes longer than all other recovery together, and members that
//! are rebuilt need theirs one after the other. So each stored chunk moves the deadline by the time that a chunk may
//! take. A cluster that sends snapshots without end still misses the deadline, because only the first few of each
//! member count.

use std::collections::BTreeMap;

use super::probe::Probe;
use crate::devices::time::{MILLI, Nanos};
use crate::env::Env;

/// How many snapshots a member may begin to receive after healing. Faults may have outdated the first, the member may
/// be excluded and rebuilt with the second, and a new leader or a power cut may interrupt the third.
const SNAPSHOTS_MAX: u64 = 4;

/// How many snapshots each member has begun to receive since healing.
#[derive(Debug, Default)]
pub(crate) struct SnapshotAllowance(BTreeMap<usize, u64>);

impl SnapshotAllowance {
    /// `member` has stored chunk number `sequence`. Returns whether that moves the deadline.
    fn admits(&mut self, member: usize, sequence: u64) -> bool {
        let begun = self.0.entry(member).or_default();
        *begun += u64::from(sequence == 0);
        *begun <= SNAPSHOTS_MAX
    }

    /// Extends the deadline after `member` has stored chunk number `sequence` of a snapshot.
    pub(crate) fn observe_chunk(&mut self, env: &Env, probe: &mut Probe, member: usize, sequence: u64) {
        if env.is_healed && self.admits(member, sequence) {
            let loading = if sequence == 0 { env.setup.latencies.restore } else { 0 };
            probe.extend_deadline(chunk_time(env) + loading);
        }
    }
}

/// The mean time of one chunk: two turns of the sender's applier, a read, a turn of the receiver's applier, the
/// drivers' turns between them, and a round trip.
fn chunk_time(env: &Env) -> Nanos {
    4 * (env.setup.latencies.apply + env.setup.latencies.turn) + MILLI
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_snapshots_of_each_member_move_the_deadline() {
        let mut allowance = SnapshotAllowance::default();
        assert!(allowance.admits(0, 7), "a snapshot that began before healing");
        for _ in 0..SNAPSHOTS_MAX {
            assert!((0..1_000).all(|sequence| allowance.admits(0, sequence)));
        }
        assert!(!allowance.admits(0, 0) && !allowance.admits(0, 1));
        assert!(allowance.admits(1, 0));
    }
}
