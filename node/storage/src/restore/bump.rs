//! Chooses the counters of a restored store. They must be above every number that a client has seen, so that a watch
//! which resumes finds its revision compacted, and the client lists its keys again.
//!
//! A fixed bump is not enough if a backup is restored twice, because both restores would start at the same revision. A
//! single member therefore uses the clock. Several members are restored separately and must agree, so they get a
//! provisional revision, and their cluster [raises it](quorate_core::replica::Replica::bumping) before it serves.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::bump::{self, Bump, MARGIN};
use quorate_core::store::Import;
use quorate_core::{Revision, v2};
use quorate_etcd::snapshot::{EtcdFile, SnapshotError};

use super::Restore;
use crate::snapshot_file::DiskFile;

/// The clock stays ahead of a store that averages fewer than 100,000 writes per second between two recoveries.
const TICK: Duration = Duration::from_micros(10);
const START_OF_2020: Duration = Duration::from_secs(1_577_836_800);
/// The clock passed this reading in 2023. A higher counter has been raised to the clock before.
const CLOCK_MIN: u64 = 10_000_000_000_000;
/// The provisional bump of a counter above [`CLOCK_MIN`], which is one second. With [`MARGIN`] the counter could stay ahead
/// of the clock for hours, so that two restores in that time would again start at the same revision.
const SHORT_MARGIN: u64 = 100_000;

impl Restore {
    /// Returns whether the restored cluster chooses its final revision when it starts.
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        self.bump.is_none() && self.initial_cluster.members.len() > 1
    }

    /// Raises the counters in `plan` and `v2`, which come from `file`.
    pub(super) fn raise_counters(
        &self,
        file: &EtcdFile<DiskFile>,
        plan: &mut Import,
        v2: &mut v2::State,
    ) -> Result<(), SnapshotError> {
        if self.bump == Some(0) {
            return Ok(());
        }
        plan.bump = match self.bump {
            Some(amount) => amount,
            None => {
                let revision = plan.revision_before_bump(file)?.0.unsigned_abs();
                self.raise(revision) - revision
            }
        };
        plan.auth.revision = bump::auth_revision(plan.auth.revision);
        v2.skip_to(self.raise(v2.index()), &mut Vec::new());
        Ok(())
    }

    fn raise(&self, counter: u64) -> u64 {
        let bump = match self.bump {
            Some(amount) => Bump::By(amount),
            None if self.is_provisional() => Bump::By(if counter < CLOCK_MIN { MARGIN } else { SHORT_MARGIN }),
            None => Bump::ToClock(revision_clock()),
        };
        bump.raise(counter)
    }
}

/// Returns a revision for the online restore of a backup at `revision`. No client has seen it, even if the cluster that
/// served the client is lost.
#[must_use]
pub fn unseen_revision(revision: Revision) -> Revision {
    Bump::ToClock(revision_clock()).raise_revision(revision)
}

/// Returns the reading for [`Bump::ToClock`], which is the number of ticks since 2020. It has at most 14 digits until 2051.
/// Lua's JSON encoders round longer numbers, so their clients would resume a watch at a wrong revision.
#[must_use]
pub fn revision_clock() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH + START_OF_2020).unwrap_or_default();
    u64::try_from(elapsed.as_micros() / TICK.as_micros()).unwrap_or(0)
}
