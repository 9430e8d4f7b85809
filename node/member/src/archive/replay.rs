//! Rebuilds a past state: loads a base, applies segments, and compares the state hash with the recorded one.

use std::collections::BTreeSet;

use quorate_core::command::Command;
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::parallel::Sequential;
use quorate_core::rows::Rows;
use quorate_core::store::{self, LoadError, RevisionEvents, Store, TooNew, View, applied_index};
use quorate_core::{Blob, Generation, Revision};

use super::catalog::Target;
use super::object::{Batch, Damage, Point};
use crate::applier::DELETE_BYTES_MAX;
use crate::backend::{Backend, BackendError, Backends};

/// The most entries that are applied at once, and the most keys that are compacted at once.
const SLICE: usize = 2048;

/// Receives a state of a replay with its rows, and the events of the next revisions.
pub type Observer<'a> = dyn FnMut(&View, &dyn Rows, Vec<RevisionEvents>) + 'a;

/// Why a replay cannot continue.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplayError {
    #[error(transparent)]
    Damage(#[from] Damage),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    TooNew(#[from] TooNew),
    /// A restore or a bump has moved the store from below the target to this revision.
    #[error("a restore has skipped to revision {0}")]
    Skipped(Revision),
}

impl From<LoadError> for ReplayError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::TooNew(reason) => Self::TooNew(reason),
            LoadError::Damaged(_) => Damage::Mismatch.into(),
        }
    }
}

/// A state that was rebuilt from an archive.
pub struct Restored<B> {
    /// The store.
    pub store: Store,
    /// The store's rows.
    pub backend: B,
    /// The state's position and time.
    pub point: Point,
    /// The problems with objects that the restore could do without. Such an object could hide a fork.
    pub bypassed: Vec<String>,
}

impl<B: Backend> Restored<B> {
    /// Opens a generation that holds the base of `point`.
    pub(super) fn open(
        backends: &mut impl Backends<Backend = B>,
        generation: Generation,
        point: Point,
    ) -> Result<Self, ReplayError> {
        let backend = backends.open(generation, &applied_index)?;
        let store = Store::load_offline(&backend.snapshot())?;
        let mut restored = Self { store, backend, point, bypassed: Vec::new() };
        restored.arrive(point).map(|()| restored)
    }

    /// Applies the batches of a segment that starts at `start`, as far as `target` allows.
    pub(super) fn apply_segment(
        &mut self,
        start: Point,
        batches: &[Batch],
        target: Target,
        mut observer: Option<&mut Observer<'_>>,
    ) -> Result<(), ReplayError> {
        let (wanted, later) =
            batches.split_at(batches.iter().take_while(|(end, _)| target.compare(*end).is_le()).count());
        let entries = wanted.iter().map(|(_, entries)| self.unapplied(entries)).collect::<Result<Vec<_>, _>>()?;
        Vec::from_iter(entries.into_iter().flatten())
            .chunks(SLICE)
            .flat_map(store::batches)
            .try_for_each(|entries| self.apply(entries, observer.as_deref_mut()))?;
        self.arrive(wanted.last().map_or(start, |(end, _)| *end))?;

        let (Target::Revision(revision), Some((end, entries))) = (target, later.first()) else { return Ok(()) };
        for entry in self.unapplied(entries)? {
            if self.point.revision < revision {
                self.apply(&[self.shortened(entry, revision)?], observer.as_deref_mut())?;
                self.point = self.describe(*end);
            }
        }
        match self.point.revision {
            reached if reached == revision => Ok(()),
            reached if reached > revision && reached == self.store.view().compacted() => {
                Err(ReplayError::Skipped(reached))
            }
            _ => Err(Damage::Mismatch.into()),
        }
    }

    /// Decodes a batch. The first batch of a new leader may begin with entries that its predecessor has archived.
    fn unapplied(&self, entries: &Blob) -> Result<Vec<Entry>, Damage> {
        let entries: Vec<Entry> = codec::decode(entries.0.clone())?;
        Ok(entries.into_iter().filter(|entry| entry.index > self.point.index).collect())
    }

    /// Returns `entry` without its effects after `revision`. Only the expiry of several leases creates several revisions.
    fn shortened(&self, entry: Entry, revision: Revision) -> Result<Entry, Damage> {
        let Payload::Command(bytes) = &entry.payload else { return Ok(entry) };
        let mut proposal: Proposal = codec::decode(bytes.0.clone())?;
        let Operation::V3(Command::LeaseExpire(leases)) = &mut proposal.operation else { return Ok(entry) };
        let (view, mut with_keys) = (self.store.view(), BTreeSet::new());
        leases.retain(|id| {
            with_keys.extend(view.lease(*id).filter(|(_, keys)| !keys.is_empty()).map(|_| *id));
            with_keys.len() as u64 <= revision.0.abs_diff(view.revision().0)
        });
        Ok(Entry { payload: Payload::Command(codec::encode(&proposal)), ..entry })
    }

    fn apply(&mut self, entries: &[Entry], observer: Option<&mut Observer<'_>>) -> Result<(), ReplayError> {
        // While a view exists, the store must copy each node of the index that it changes.
        let observed = observer.map(|observer| (observer, self.store.view()));
        // Only an observer needs the events of a large delete.
        self.store.limit_deletes(if observed.is_some() { u64::MAX } else { DELETE_BYTES_MAX });
        let mut batch = self.store.execute(entries, &self.backend.snapshot());
        if let Some(reason) = batch.too_new {
            return Err(reason.into());
        }
        if let Some((observer, before)) = observed {
            observer(&before, &self.backend.snapshot(), std::mem::take(&mut batch.events));
        }
        self.backend.commit_batch(&batch)?;
        if batch.applied.is_restored {
            self.store.reload(&self.backend.snapshot(), &Sequential)?;
        }
        Ok(())
    }

    /// Checks that the store is in the state `point`. Also drops the compacted history, so that a long replay needs no
    /// more memory than the cluster did.
    fn arrive(&mut self, point: Point) -> Result<(), ReplayError> {
        self.point = Some(point).filter(|point| *point == self.describe(*point)).ok_or(Damage::Mismatch)?;
        loop {
            let slice = self.store.compact_slice(&self.backend.snapshot(), SLICE, None);
            self.backend.commit(point.index, &slice.writes)?;
            if slice.finished {
                return Ok(());
            }
        }
    }

    /// Describes the store's state, with the time of `dated`.
    fn describe(&self, dated: Point) -> Point {
        Point {
            index: self.store.applied().0,
            revision: self.store.view().revision(),
            hash: self.store.hash(),
            ..dated
        }
    }
}
