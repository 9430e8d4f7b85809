//! Chooses the tables to merge next.
//!
//! Each memtable adds a run to level 0. These runs are merged with each other until their total size reaches that of
//! the tables below them, and are then merged with those tables. Each lower level has a target size, and any excess
//! moves down one table at a time. A merge therefore rewrites a bounded share of the rows.

use std::sync::Arc;

use lsm_tree::{Slice, Table};

use super::tables::{LAST, Run, Tables, bytes, max, min, overlapping};

/// Level 0 is merged once it has this many runs.
const RUNS: usize = 8;
/// The minimum size ratio between a level and the level above it.
const GROWTH: u64 = 10;

/// The size limits of merges.
#[derive(Clone, Copy)]
pub(super) struct Policy {
    /// The minimum target size of every level except the last.
    pub(super) level_bytes_min: u64,
}

/// Tables to be replaced by their merged rows.
pub(super) struct Merge {
    /// Newest first.
    pub(super) runs: Vec<Run>,
    /// Where the new tables belong.
    pub(super) level: usize,
    /// No table below has a row that one of these replaces or removes.
    pub(super) is_last: bool,
}

impl Merge {
    /// `runs` with those tables of `level` that they overlap.
    fn into_level(tables: &Tables, mut runs: Vec<Run>, level: usize) -> Self {
        let (least, greatest) = range(&runs);
        let below = overlapping(tables.level(level), &least, &greatest);
        if !below.is_empty() {
            runs.push(below.into());
        }
        Self::new(tables, runs, level)
    }

    fn new(tables: &Tables, runs: Vec<Run>, level: usize) -> Self {
        let (least, greatest) = range(&runs);
        let is_last =
            level > 0 && (level + 1..=LAST).all(|below| overlapping(tables.level(below), &least, &greatest).is_empty());
        Self { runs, level, is_last }
    }

    /// All tables that are replaced.
    pub(super) fn tables(&self) -> Vec<Arc<Table>> {
        self.runs.iter().flat_map(|run| run.iter().cloned()).collect()
    }

    /// Whether the table can stay as it is, and only its level changes.
    pub(super) fn is_move(&self) -> bool {
        matches!(&self.runs[..], [run] if matches!(&run[..], [table] if !self.is_last || is_settled(table)))
    }
}

/// The least and the greatest key. There is a table.
fn range(runs: &[Run]) -> (Slice, Slice) {
    let least = runs.iter().map(|run| min(&run[0])).min().expect("a merge has tables");
    let greatest = runs.iter().map(|run| max(&run[run.len() - 1])).max().expect("a merge has tables");
    (least.clone(), greatest.clone())
}

/// Whether a table has one value per key and nothing else: rows that have nothing older below them are written without
/// their sequence number.
fn is_settled(table: &Table) -> bool {
    table.get_highest_seqno() == 0
}

impl Policy {
    /// The first level below level 0 that should contain rows, given the size of the last level.
    fn first_level(self, tables: &Tables) -> usize {
        let (mut level, mut size) = (LAST, bytes(tables.level(LAST)));
        while size / GROWTH >= self.level_bytes_min && level > 1 {
            (level, size) = (level - 1, size / GROWTH);
        }
        level
    }

    /// The level that level 0 is merged into. The levels in between are empty.
    fn below_level_0(self, tables: &Tables) -> usize {
        let first = self.first_level(tables);
        (1..first).find(|level| !tables.level(*level).is_empty()).unwrap_or(first)
    }

    /// Returns the next merge that limits the number of runs in level 0.
    pub(super) fn level_0(self, tables: &Tables) -> Option<Merge> {
        let runs = tables.runs(0);
        if runs.len() < RUNS {
            return None;
        }
        let all = Merge::into_level(tables, runs.to_vec(), self.below_level_0(tables));
        let size = |runs: &[Run]| runs.iter().map(|run| bytes(run)).sum::<u64>();
        if size(&all.runs[runs.len()..]) <= size(runs) {
            return Some(all);
        }
        // Take the newest runs, while the next run is no larger than the previous ones combined.
        let count =
            (2..runs.len()).find(|count| size(&runs[*count..=*count]) > size(&runs[..*count])).unwrap_or(runs.len());
        Some(Merge::new(tables, runs[..count].to_vec(), 0))
    }

    /// Returns the next merge that keeps the lower levels at their target sizes.
    pub(super) fn levels(self, tables: &Tables) -> Option<Merge> {
        let first = self.first_level(tables);
        let mut size_max = bytes(tables.level(LAST));
        let mut overfull = None;
        for level in (1..LAST).rev() {
            size_max = if level < first { 0 } else { size_max / GROWTH };
            // Allow a level to exceed its target temporarily.
            if bytes(tables.level(level)) > size_max + size_max / 4 {
                overfull = Some(level);
            }
        }
        let level = overfull?;
        // The table that costs least to move.
        let cost = |table: &&Arc<Table>| {
            let below = bytes(overlapping(tables.level(level + 1), min(table), max(table)));
            below * 100 / table.metadata.file_size.max(1)
        };
        let table = tables.level(level).iter().min_by_key(cost)?;
        Some(Merge::into_level(tables, vec![[Arc::clone(table)].into()], level + 1))
    }
}

/// Produces the sequence of merges that leaves each row stored once, in the last level.
#[derive(Default)]
pub(super) struct Defragmentation {
    level: usize,
    /// The greatest key that has been merged in `level`.
    done: Option<Slice>,
}

impl Defragmentation {
    /// Returns the next small merge. Rows written in the meantime need not be merged.
    pub(super) fn next(&mut self, policy: Policy, tables: &Tables) -> Option<Merge> {
        if self.level == 0 {
            self.level = 1;
            if !tables.runs(0).is_empty() {
                return Some(Merge::into_level(tables, tables.runs(0).to_vec(), policy.below_level_0(tables)));
            }
        }
        while self.level <= LAST {
            let level = self.level;
            let is_left = |table: &&Arc<Table>| {
                self.done.as_ref().is_none_or(|done| min(table) > done) && (level < LAST || !is_settled(table))
            };
            if let Some(table) = tables.level(level).iter().find(is_left) {
                self.done = Some(max(table).clone());
                let run = [Arc::clone(table)].into();
                return Some(if level < LAST {
                    Merge::into_level(tables, vec![run], level + 1)
                } else {
                    Merge::new(tables, vec![run], LAST)
                });
            }
            (self.level, self.done) = (level + 1, None);
        }
        None
    }
}
