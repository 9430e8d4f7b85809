//! The set of tables in one generation, and row lookups in them.

use std::sync::Arc;

use lsm_tree::{InternalValue, SeqNo, Slice, Table};
use quorate_core::Blob;

use super::merge::Source;

/// How many levels there are. (fjall)
pub(super) const LEVELS: usize = 7;
/// Rows in it have nothing older below them.
pub(super) const LAST: usize = LEVELS - 1;

/// Tables in ascending order of their keys, which do not overlap.
pub(super) type Run = Arc<[Arc<Table>]>;

/// The tables at one moment. A row in one level is newer than those with its key in the levels below.
#[derive(Clone)]
pub(super) struct Tables {
    /// Level 0 has a run for each memtable that was written out, newest first, until they are merged. The others have
    /// one run each, or none.
    levels: Vec<Vec<Run>>,
    bytes: u64,
}

impl Tables {
    /// Builds the set from the tables that fjall found. fjall may leave several runs in any level, and such levels
    /// become part of level 0.
    pub(super) fn found(mut levels: Vec<Vec<Run>>) -> Self {
        levels.resize(LEVELS, Vec::new());
        if let Some(last) = (1..LEVELS).rev().find(|level| levels[*level].len() > 1) {
            let runs: Vec<Run> = levels[..=last].iter_mut().flat_map(std::mem::take).collect();
            levels[0] = runs;
        }
        Self::new(levels)
    }

    fn new(levels: Vec<Vec<Run>>) -> Self {
        let bytes = levels.iter().flatten().map(|run| bytes(run)).sum();
        Self { levels, bytes }
    }

    /// Returns these tables with `removed` replaced by `added` in `level`. `added` must be in ascending order.
    pub(super) fn replace(&self, removed: &[Arc<Table>], added: Vec<Arc<Table>>, level: usize) -> Self {
        let is_removed = |table: &Arc<Table>| removed.iter().any(|other| Arc::ptr_eq(table, other));
        let mut levels: Vec<Vec<Run>> = Vec::with_capacity(LEVELS);
        // In level 0, the place of the newest run that is removed; at the top if none is.
        let mut place = 0;
        for (number, runs) in self.levels.iter().enumerate() {
            if number == 0 {
                place = runs.iter().position(|run| run.iter().any(is_removed)).unwrap_or(0);
            }
            let kept = runs.iter().map(|run| {
                if run.iter().any(is_removed) {
                    run.iter().filter(|it| !is_removed(it)).cloned().collect()
                } else {
                    Arc::clone(run)
                }
            });
            levels.push(kept.filter(|run: &Run| !run.is_empty()).collect());
        }
        if !added.is_empty() {
            if level == 0 {
                levels[0].insert(place, added.into());
            } else {
                let mut run: Vec<_> = levels[level].iter().flat_map(|run| run.iter().cloned()).chain(added).collect();
                run.sort_by(|a, b| min(a).cmp(min(b)));
                assert!(run.is_sorted_by(|a, b| max(a) < min(b)), "tables of level {level} overlap");
                levels[level] = vec![run.into()];
            }
        }
        Self::new(levels)
    }

    /// The runs of a level, newest first.
    pub(super) fn runs(&self, level: usize) -> &[Run] {
        &self.levels[level]
    }

    /// The tables of a level below level 0.
    pub(super) fn level(&self, level: usize) -> &[Arc<Table>] {
        self.levels[level].first().map_or(&[], |run| run)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.levels.iter().flatten().flat_map(|run| run.iter())
    }

    /// The approximate size of the tables on disk.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The newest row with `key`, which has this hash. It may have been removed.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> lsm_tree::Result<Option<InternalValue>> {
        for run in self.levels.iter().flatten() {
            let at = run.partition_point(|table| **max(table) < *key);
            if let Some(table) = run.get(at).filter(|table| **min(table) <= *key)
                && let Some(row) = table.get(key, SeqNo::MAX, hash)?
            {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// The least keys of tables between `from` and `to`, in ascending order.
    pub(super) fn bounds(&self, from: &[u8], to: &[u8]) -> Vec<Blob> {
        let least = self.iter().map(|table| min(table)).filter(|least| *from < ***least && ***least < *to);
        let mut bounds: Vec<Blob> = least.map(|least| Blob::copy(least)).collect();
        bounds.sort_unstable();
        bounds.dedup();
        bounds
    }

    /// The rows in `from..to`, those of the newest run first.
    pub(super) fn sources<'a>(&'a self, from: &'a [u8], to: &'a [u8]) -> impl Iterator<Item = Source<'a>> {
        let (first, end) = (Slice::from(from), Slice::from(to));
        self.levels.iter().flatten().filter_map(move |run| {
            let start = run.partition_point(|table| **max(table) < *from);
            let tables = &run[start..];
            let tables = &tables[..tables.partition_point(|table| **min(table) < *to)];
            let range = first.clone()..end.clone();
            (!tables.is_empty())
                .then(|| Box::new(tables.iter().flat_map(move |table| table.range(range.clone()))) as Source<'a>)
        })
    }
}

/// The least key of a table.
pub(super) fn min(table: &Table) -> &Slice {
    table.metadata.key_range.min()
}

/// The greatest key of a table.
pub(super) fn max(table: &Table) -> &Slice {
    table.metadata.key_range.max()
}

/// The approximate size of `tables` on disk.
pub(super) fn bytes(tables: &[Arc<Table>]) -> u64 {
    tables.iter().map(|table| table.metadata.file_size).sum()
}

/// Those of `tables`, which are in order, that may have keys in `min..=max`.
pub(super) fn overlapping<'a>(tables: &'a [Arc<Table>], least: &[u8], greatest: &[u8]) -> &'a [Arc<Table>] {
    let tables = &tables[tables.partition_point(|table| **max(table) < *least)..];
    &tables[..tables.partition_point(|table| **min(table) <= *greatest)]
}
