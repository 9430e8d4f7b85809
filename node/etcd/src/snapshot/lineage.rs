//! Decides whether one snapshot is a later state of the same history as another.
//!
//! A rebuilt or restored cluster has the ID of its predecessor, and soon its revision too. Two snapshots are related
//! only if they agree on everything that both record, and share either a voter's incarnation or a key.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use quorate_core::store::{Change, History as _};
use quorate_core::{Incarnation, Revision};

use super::{EtcdFile, SnapshotError, names};
use crate::bolt::Source;

#[cfg(test)]
mod tests;

/// Why a snapshot is not known to continue an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Discontinuity {
    /// No voter's incarnation is in both snapshots.
    #[error("all members have new data directories")]
    Incarnations,
    /// A counter that only grows has decreased, or the revision has grown more than the log explains.
    #[error("the revision or the log position has gone back, or the revision has jumped")]
    Position,
    /// An online restore lies between the snapshots.
    #[error("the new snapshot records a restore")]
    Restored,
    /// The snapshots contradict each other.
    #[error("the same revisions have different data")]
    Data,
    /// Nothing links the snapshots.
    #[error("none of the earlier keys is left")]
    Unrelated,
}

/// One version of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    created: Revision,
    number: i64,
    is_leased: bool,
    digest: u64,
}

/// The result of replaying a snapshot's changes.
#[derive(Default)]
struct Replay {
    /// The keys that exist, by their hash.
    keys: BTreeMap<u64, Version>,
    /// A hash of the changes that compaction has removed from neither snapshot.
    uncompacted: DefaultHasher,
}

impl Replay {
    fn apply(&mut self, Change { kv, sub, deleted, .. }: &Change, floor: Revision) {
        // etcdutl marks a bumped revision with an empty key.
        if kv.key.0.is_empty() {
            return;
        }
        let (created, lease) = (kv.create_revision, kv.lease.map(|lease| lease.0));
        let digest = hash((&kv.key.0, &kv.value.0, created.0, kv.mod_revision.0, sub, kv.version, lease));
        if kv.mod_revision > floor {
            self.uncompacted.write_u64(digest);
        }
        let version = Version { created, number: kv.version, is_leased: lease.is_some(), digest };
        match deleted {
            true => self.keys.remove(&hash(&kv.key.0)),
            false => self.keys.insert(hash(&kv.key.0), version),
        };
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl<S: Source> EtcdFile<S> {
    /// Returns `None` if this snapshot continues the history of `old`. Reads both files once.
    ///
    /// # Errors
    /// Part of a file is malformed.
    pub fn discontinuity_since(&self, old: &Self) -> Result<Option<Discontinuity>, SnapshotError> {
        let (old_voters, voters) = (old.incarnations()?, self.incarnations()?);
        let shares_voter = !voters.is_disjoint(&old_voters);
        if !shares_voter && !voters.is_empty() && !old_voters.is_empty() {
            return Ok(Some(Discontinuity::Incarnations));
        }
        let (old_floor, floor) = (old.floor()?, self.floor()?);
        let [mut old_revision, mut revision] = [old_floor, floor].map(|floor| floor.max(Revision(1)));
        let mut actual = Replay::default();
        old.changes(&mut |change| {
            old_revision = old_revision.max(change.kv.mod_revision);
            actual.apply(&change, floor);
            Ok(())
        })?;

        if self.restored_at()? > Some(old_revision) {
            return Ok(Some(Discontinuity::Restored));
        }

        // Reconstruct the state at `old_revision` from this snapshot, as far as compaction allows.
        let (mut claimed, mut shares_key, mut agrees) = (Replay::default(), false, true);
        self.changes(&mut |change| {
            let kv = &change.kv;
            revision = revision.max(kv.mod_revision);
            if kv.mod_revision <= old_revision {
                claimed.apply(&change, floor);
            } else if (Revision(1)..=old_revision).contains(&kv.create_revision) {
                let earlier = actual.keys.get(&hash(&kv.key.0));
                agrees &= earlier.is_some_and(|it| it.created == kv.create_revision && it.number < kv.version);
                shares_key = true;
            }
            Ok(())
        })?;
        shares_key |= !claimed.keys.is_empty();
        agrees &= claimed.uncompacted.finish() == actual.uncompacted.finish()
            && claimed.keys.iter().all(|(key, version)| actual.keys.get(key) == Some(version))
            && (floor > old_revision || claimed.keys.len() == actual.keys.len());

        Ok(if floor < old_floor || !self.has_advanced_from(old, revision.0 - old_revision.0)? {
            Some(Discontinuity::Position)
        } else if !agrees {
            Some(Discontinuity::Data)
        } else if !shares_voter && !shares_key && actual.keys.values().any(|version| !version.is_leased) {
            Some(Discontinuity::Unrelated)
        } else {
            None
        })
    }

    /// Whether the log has grown enough since `old` to explain this many new `revisions`. A restore fails this test
    /// because it keeps the revision and restarts the log.
    fn has_advanced_from(&self, old: &Self, revisions: i64) -> Result<bool, SnapshotError> {
        let entries = self.info()?.applied.0.checked_sub(old.info()?.applied.0);
        // An entry creates at most one revision, except that one entry can expire many leases. Each lease that is not in
        // `old` has needed an entry for its grant.
        let leases = old.leases()?.len() as u64;
        let both = u64::try_from(revisions).ok().zip(entries);
        Ok(both.is_some_and(|(revisions, entries)| revisions.saturating_sub(leases) <= entries)
            && self.auth()?.revision >= old.auth()?.revision)
    }

    /// Returns the revision of the latest online restore, if the file records one.
    fn restored_at(&self) -> Result<Option<Revision>, SnapshotError> {
        let mut found = None;
        self.each(names::META, |key, value| {
            if key == names::RESTORED {
                found = <[u8; 8]>::try_from(value).ok().map(|bytes| Revision(i64::from_be_bytes(bytes)));
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Returns the incarnations of the voters. Files of etcd and of earlier releases have none.
    ///
    /// # Errors
    /// Part of the file is malformed.
    pub fn incarnations(&self) -> Result<BTreeSet<Incarnation>, SnapshotError> {
        let mut found = BTreeSet::new();
        self.each(names::META, |key, value| {
            if key == names::INCARNATIONS && !self.has_run_in_etcd()? {
                found.extend(value.as_chunks().0.iter().map(|bytes| Incarnation(u64::from_be_bytes(*bytes))));
            }
            Ok(())
        })?;
        Ok(found)
    }
}
