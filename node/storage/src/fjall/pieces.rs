//! Rewrites a few tables at a time, when the disk has no room for a merge.
//!
//! fjall cannot merge tables of our choice, but it can drop all tables that lie within a range of keys. A *sweep* therefore
//! takes the tables in the order of their last keys. For each piece, it ingests the rows that are still needed, and then
//! drops the range. A new table ends with a tombstone beyond all other keys, which keeps it out of that range.
//!
//! Finding the needed rows can take many seconds, so flushes continue during that *survey*. They wait only for the copy.
//!
//! Neither step changes the value of any key, so a crash may happen between them. The new tables overlap each other,
//! which slows reads until a merge fits again.
//!
//! A sweep has these costs and limits:
//!
//! - A row may be looked up in every table whose key range contains it. With 160 such tables, a million rows take one
//!   or two CPU minutes.
//! - Level 0 holds 250 runs, so a defragmentation can move at most about 10 GB of live rows in this way.
//! - The records of a delete take about 30 bytes per key, and must be flushed before a compaction frees anything. On a
//!   full disk, compact after each million deleted keys, or fewer on a disk below 1 GiB. Other writes may wait while
//!   such a compaction makes room.

use std::iter::{self, Peekable};
use std::time::{Duration, Instant};

use fjall::{Keyspace, Slice};

use super::BackendError;
use super::engine::{self, Row, Survey, TableSpan};
use super::folder::TableFiles;
use super::pacing::Pacer;
use super::progress::RUNS_WITH_BACKLOG_MAX;
use super::shared::Shared;
use super::sizes::Estimate;
use super::steps::{self, key_beyond_all, release};

/// A piece reads about this many tables at most, each through its own file descriptor.
const TABLES_MAX: usize = 16;
/// The size of a new table is measured after this many bytes of rows.
const UNMEASURED_BYTES_MAX: u64 = 64 << 10;
/// The longest wait after a piece for the readers of its old tables. The member ends long reads if it needs the space.
const READERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The tables that a sweep rewrites, as far as they fit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    /// Those that shrink by at least half.
    MostlyDeleted,
    All,
}

/// A moment in the rewriting of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The new table has its rows, but is neither synced nor in the manifest.
    Written,
    /// The manifest lists both the old tables and their copy.
    Copied,
    /// The manifest no longer lists the old tables, but their files exist.
    Dropped,
    /// The files of the old tables are deleted, unless a reader needs them.
    Released,
}

/// Called at each [`Stage`], so that a test can cut the power there.
#[cfg(test)]
pub(super) static ON_STAGE: std::sync::OnceLock<Box<dyn Fn(Stage) + Send + Sync>> = std::sync::OnceLock::new();

#[cfg(test)]
fn reach(stage: Stage) {
    if let Some(hook) = ON_STAGE.get() {
        hook(stage);
    }
}

#[cfg(not(test))]
fn reach(_: Stage) {}

/// Returns the size of a piece. It fits in the half of the margin that puts never use. It is also below the 64 MiB at which
/// fjall divides an ingestion into several tables.
pub(super) fn piece_bytes(shared: &Shared) -> u64 {
    shared.usage().margin_bytes / 16 * 7
}

/// Rewrites each selected table once, unless `is_done` holds earlier or the generation stops.
pub(super) fn sweep(shared: &Shared, selection: Selection, is_done: impl Fn() -> bool) -> Result<(), BackendError> {
    let rows = shared.engine.rows();
    let mut sweep = Sweep { shared, rows, selection, first_new: engine::next_table(rows), after: None };
    while !is_done() && !shared.progress.state().is_stopped() {
        match steps::attempt(shared, rows, |_| sweep.step())? {
            Step::Finished => break,
            Step::Skipped => {}
            Step::Rewritten => {
                shared.progress.change(|state| state.has_replaced_tables = true);
                shared.measure()?;
                let deadline = Instant::now() + READERS_TIMEOUT;
                let is_waiting = || {
                    let state = shared.progress.state();
                    state.has_replaced_tables && !state.is_stopped() && Instant::now() < deadline
                };
                release(shared)?;
                while is_waiting() {
                    release(shared)?;
                }
                reach(Stage::Released);
            }
        }
    }
    Ok(())
}

enum Step {
    Rewritten,
    Skipped,
    Finished,
}

/// Tables with the same last key, which a range can only drop together.
struct Group {
    surveys: Vec<Survey>,
    /// The size of the needed rows of this group and the earlier ones in the piece.
    total_bytes: u64,
}

struct Sweep<'a> {
    shared: &'a Shared,
    rows: &'a Keyspace,
    selection: Selection,
    /// The tables from this ID on were written during the sweep.
    first_new: u64,
    /// The dropped ranges begin after this key, so that they contain no table that was skipped.
    after: Option<Slice>,
}

impl Sweep<'_> {
    /// Rewrites the next piece, or skips the next table. The caller excludes merges.
    fn step(&mut self) -> fjall::Result<Step> {
        let no_flush = || self.shared.ingestion.lock().expect("no holder panics");
        // From now on, flushes keep their tables out of the piece's range.
        let mut tables = {
            let _no_flush = no_flush();
            self.shared.progress.change(|state| state.is_surveying = true);
            self.candidates()
        };
        let last_old = tables.iter().rfind(|table| table.id < self.first_new).map(|table| table.last.clone());
        tables.retain(|table| Some(&table.last) <= last_old.as_ref());
        let piece = self.survey_piece(&tables);
        #[cfg(test)]
        self.shared.progress.wait_for(Duration::MAX, |state| !state.are_merges_held);
        // The copies would hide the newer rows of a flush.
        let _no_flush = no_flush();
        self.shared.progress.change(|state| state.is_surveying = false);
        let (groups, Some(first)) = (piece?, tables.first()) else { return Ok(Step::Finished) };
        // Flushes may have taken a part of the room.
        let room = self.room();
        let piece = Vec::from_iter(
            groups.into_iter().take_while(|group| group.total_bytes <= room).flat_map(|group| group.surveys),
        );
        let len = piece.len();
        if let Some(TableSpan { last: end, .. }) = tables[..len].last() {
            if !self.copy(piece)? {
                return Ok(Step::Finished);
            }
            reach(Stage::Copied);
            // The range contains a new table if a huge row has made fjall divide it.
            if self.candidates().iter().filter(|table| table.last <= *end).count() == len {
                engine::drop_within(self.rows, self.after.as_deref(), end)?;
                reach(Stage::Dropped);
                return Ok(Step::Rewritten);
            }
        }
        self.after = Some(first.first.clone());
        Ok(Step::Skipped)
    }

    /// Returns the tables that a range can still contain, in the order of their last keys.
    fn candidates(&self) -> Vec<TableSpan> {
        let mut tables = engine::spans(self.rows);
        tables.retain(|table| self.after.as_ref().is_none_or(|after| table.first > *after));
        tables.sort_by(|a, b| a.last.cmp(&b.last));
        tables
    }

    /// Returns the disk space that a piece may take.
    fn room(&self) -> u64 {
        self.shared.free_bytes().unwrap_or(u64::MAX) / 8 * 7
    }

    /// Surveys those of the first `tables` that form the next piece.
    fn survey_piece(&self, tables: &[TableSpan]) -> fjall::Result<Vec<Group>> {
        let (mut piece, mut len, mut bytes, room) = (Vec::new(), 0, 0, self.room());
        for group in tables.chunk_by(|a, b| a.last == b.last) {
            let (mut surveys, mut kept) = (Vec::new(), 0);
            for table in group {
                let mut estimate = Estimate::new(self.shared.engine.format());
                surveys.push(engine::survey(self.rows, table.id, |key, value| estimate.add(key, value))?);
                kept += estimate.bytes().min(table.bytes);
            }
            let is_selected = self.selection == Selection::All || 2 * kept <= group.iter().map(|it| it.bytes).sum();
            // Pieces of new tables alone would never end the sweep while clients write.
            let advances = tables[..len].iter().any(|table| table.id < self.first_new);
            let is_full = len >= TABLES_MAX || (advances && bytes + kept > piece_bytes(self.shared));
            if !is_selected || is_full || bytes + kept > room || self.shared.progress.state().is_stopped() {
                break;
            }
            (len, bytes) = (len + group.len(), bytes + kept);
            piece.push(Group { surveys, total_bytes: bytes });
        }
        Ok(piece)
    }

    /// Ingests the needed rows of `piece`. Returns `false` if level 0 is full, or the generation is being closed.
    fn copy(&self, piece: Vec<Survey>) -> fjall::Result<bool> {
        let sources = piece.into_iter().map(|survey| Ok(engine::needed_rows(self.rows, survey)?.peekable()));
        let mut rows = in_key_order(sources.collect::<fjall::Result<_>>()?).peekable();
        let files = TableFiles::of(self.rows.path());
        let mut pacer = Pacer::new(&self.shared.progress, files.clone());
        // The excess allows for an inexact estimate.
        let bytes_max = piece_bytes(self.shared) / 16 * 17;
        while rows.peek().is_some() {
            if engine::level_0_runs(self.rows) >= RUNS_WITH_BACKLOG_MAX {
                return Ok(false);
            }
            let (first_id, mut unmeasured) = (engine::next_table(self.rows), 0);
            let mut ingestion = self.rows.start_ingestion()?;
            for row in &mut rows {
                let (key, value) = row?;
                let bytes = key.len() + value.as_ref().map_or(0, |value| value.len());
                match value {
                    Some(value) => ingestion.write(key, value)?,
                    None => ingestion.write_tombstone(key)?,
                }
                if pacer.row(bytes, |_| 1).is_err() {
                    return Ok(false);
                }
                unmeasured += bytes as u64;
                if unmeasured >= UNMEASURED_BYTES_MAX {
                    let written: u64 = (first_id..engine::next_table(self.rows)).map(|id| files.bytes(id)).sum();
                    if written + std::mem::take(&mut unmeasured) > bytes_max {
                        break;
                    }
                }
            }
            ingestion.write_tombstone(key_beyond_all(self.rows, first_id))?;
            reach(Stage::Written);
            ingestion.finish()?;
        }
        Ok(true)
    }
}

/// Merges sorted `sources`, which have no key in common. An error comes as early as possible.
fn in_key_order(
    mut sources: Vec<Peekable<impl Iterator<Item = fjall::Result<Row>>>>,
) -> impl Iterator<Item = fjall::Result<Row>> {
    iter::from_fn(move || {
        let heads = sources.iter_mut().enumerate();
        let (_, at) = heads.filter_map(|(at, rows)| Some((rows.peek()?.as_ref().ok().map(|row| &row.0), at))).min()?;
        sources[at].next()
    })
}
