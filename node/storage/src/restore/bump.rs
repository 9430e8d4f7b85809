//! Chooses the revision of a restored store. It must be above every revision that a client has seen, so that a watch
//! which resumes finds its revision compacted, and the client lists its keys again.
//!
//! A fixed bump is not enough if a backup is restored twice, because both restores would start at the same revision. A
//! single member therefore uses the clock. Several members are restored separately and must agree, so they use a fixed
//! bump, and refuse it if the data that they replace has already passed it.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::Revision;
use quorate_core::store::History as _;
use quorate_etcd::snapshot::EtcdFile;

use super::{Restore, RestoreError};
use crate::offline::{Reading, Stopped};
use crate::snapshot_file::DiskFile;

/// More revisions than a cluster creates between a backup and its restore: 1,000 writes per second for 11 days.
const MARGIN: u64 = 1_000_000_000;
/// The clock stays ahead of a store that averages fewer than 100,000 writes per second between two restores.
const TICK: Duration = Duration::from_micros(10);
const START_OF_2020: Duration = Duration::from_secs(1_577_836_800);

/// Returns the amount to add to the revision of `file`, which is compacted at `floor`.
pub(super) fn choose(file: &EtcdFile<DiskFile>, floor: Revision, options: &Restore) -> Result<u64, RestoreError> {
    let mut revision = floor.0.max(1);
    file.changes(&mut |change| {
        revision = revision.max(change.kv.mod_revision.0);
        Ok(())
    })?;
    if options.initial_cluster.members.len() == 1 {
        return Ok(up_to_clock(revision, SystemTime::now()));
    }
    match replaced(&options.data_dir) {
        Some((data_dir, reached)) if reached > revision.saturating_add_unsigned(MARGIN) => {
            // A round number is the same on members that have stopped a few revisions apart.
            let needed = reached.abs_diff(revision).next_multiple_of(MARGIN) + MARGIN;
            Err(RestoreError::RevisionReused { data_dir, reached, needed })
        }
        _ => Ok(MARGIN),
    }
}

/// Returns a revision for the online restore of a backup at `revision`. No client has seen it, even if the cluster that
/// served the client is lost.
#[must_use]
pub fn unseen_revision(revision: Revision) -> Revision {
    Revision(revision.0.saturating_add_unsigned(up_to_clock(revision.0, SystemTime::now())))
}

/// Returns the bump that raises `revision` to the number of ticks since 2020. That number has at most 14 digits until 2051.
/// Lua's JSON encoders round longer numbers, so their clients would resume a watch at a wrong revision.
fn up_to_clock(revision: i64, now: SystemTime) -> u64 {
    let now = now.duration_since(UNIX_EPOCH + START_OF_2020).ok();
    let now = now.and_then(|time| i64::try_from(time.as_micros() / TICK.as_micros()).ok());
    now.filter(|now| *now > revision).map_or(MARGIN, |now| now.abs_diff(revision))
}

/// Returns the data directory that `target` will replace, and its revision, if it has readable data. The runbooks restore
/// into a directory inside it, or beside it if it is called `member`.
fn replaced(target: &Path) -> Option<(PathBuf, i64)> {
    let parent = std::path::absolute(target).ok()?.parent()?.to_owned();
    [parent.join("member"), parent].into_iter().find_map(|data_dir| {
        let data = Stopped::open(&data_dir, Reading { wal_dir: None, salvages: true }).ok()?;
        Some((data_dir, data.survivor().revision.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_revision_rises_even_if_the_clock_is_behind_it() {
        let now = UNIX_EPOCH + START_OF_2020 + Duration::from_secs(50_000);
        assert_eq!(up_to_clock(7, now), 5_000_000_000 - 7);
        assert_eq!(up_to_clock(5_000_000_000, now), MARGIN);
        assert_eq!(up_to_clock(7, UNIX_EPOCH), MARGIN);
    }
}
