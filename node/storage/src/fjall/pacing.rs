//! Slows flushes and merges down while clients are writing, and stops them when the generation is closed. A merge
//! also stops before it fills the disk.
//!
//! fjall has no options for this. It does call a *compaction filter* for each row that it merges, so we install a
//! filter that keeps every row and only pauses.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};
use quorate_system::priority;
use tracing::subscriber::{DefaultGuard, NoSubscriber};

use super::folder::TableFiles;
use super::progress::{Progress, State};

/// Tables are synced in pieces of this many bytes, so that a sync of the log waits for one piece and not a whole table.
const PIECE_BYTES: usize = 2 << 20;
/// A merge checks the free space after this many bytes.
const UNCHECKED_BYTES_MAX: usize = 256 << 10;
/// The longest pause between two pieces.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Returns the part of `free_bytes` that a merge leaves free, so that flushes and the log can continue.
pub(super) fn spared_bytes(free_bytes: u64) -> u64 {
    (free_bytes / 4).min(64 << 20)
}

/// The generation is being closed.
pub(super) struct Closing;

/// Paces one flush or merge.
pub(super) struct Pacer {
    progress: Arc<Progress>,
    files: TableFiles,
    /// The size of the current piece, the time at which it began, and the number of commits before it.
    bytes: usize,
    begun: Instant,
    commits: u64,
}

impl Pacer {
    pub(super) fn new(progress: &Arc<Progress>, files: TableFiles) -> Self {
        Self { progress: Arc::clone(progress), files, bytes: 0, begun: Instant::now(), commits: progress.commits() }
    }

    /// Counts a row of this many `bytes`. At the end of a piece, if there were commits meanwhile, it syncs the piece
    /// and pauses for `rest` times as long as the piece took. It does neither if commits would soon have to wait.
    pub(super) fn row(&mut self, bytes: usize, rest: fn(&State) -> u32) -> Result<(), Closing> {
        self.bytes += bytes;
        if self.bytes < PIECE_BYTES {
            return Ok(());
        }
        if self.progress.commits() != self.commits && !self.progress.state().is_behind() {
            // At most one flush and one merge are running, and they write the newest files. fjall's own sync reports
            // any error again, because it uses another descriptor.
            for id in self.files.list().into_iter().rev().take(2) {
                let _ = File::open(self.files.path(id)).and_then(|file| file.sync_data());
            }
            let pause = self.begun.elapsed() * rest(&self.progress.state());
            self.progress.wait_for(pause.min(PAUSE_MAX), |state| state.is_behind());
        }
        (self.bytes, self.begun, self.commits) = (0, Instant::now(), self.progress.commits());
        if self.progress.state().is_closing { Err(Closing) } else { Ok(()) }
    }
}

/// Creates the compaction filter of each merge.
pub(super) struct Merges {
    pub(super) progress: Arc<Progress>,
    pub(super) files: TableFiles,
}

impl Factory for Merges {
    fn name(&self) -> &'static str {
        "pacing"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        if !HAS_LOW_PRIORITY.replace(true) {
            priority::give_way_to_clients();
        }
        self.progress.change(|state| state.is_merging = true);
        let pacer = Pacer::new(&self.progress, self.files.clone());
        let spared_bytes = self.progress.free_bytes(&self.files).map_or(0, spared_bytes);
        Box::new(Merge { pacer, spared_bytes })
    }
}

thread_local! {
    static HAS_LOW_PRIORITY: Cell<bool> = const { Cell::new(false) };
    static SILENCE: RefCell<Option<DefaultGuard>> = const { RefCell::new(None) };
}

/// Returns `error`, which is the only way to stop a merge. It is no failure, so this thread logs nothing until [`resume_logging`].
fn cancel(error: io::Error) -> io::Error {
    SILENCE.set(Some(tracing::subscriber::set_default(NoSubscriber::new())));
    error
}

pub(super) fn resume_logging() {
    SILENCE.take();
}

struct Merge {
    pacer: Pacer,
    spared_bytes: u64,
}

impl Merge {
    /// Whether this merge has used up its disk space.
    fn must_stop(&self) -> bool {
        let Pacer { progress, files, .. } = &self.pacer;
        progress.free_bytes(files).is_some_and(|free| free < self.spared_bytes)
    }
}

impl CompactionFilter for Merge {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        #[cfg(test)]
        self.pacer.progress.wait_for(Duration::MAX, |state| {
            let is_defragmentation = std::thread::current().name() == Some("quorate-defrag");
            !state.are_merges_held || (is_defragmentation && state.is_defragmentation_released)
        });
        #[cfg(test)]
        {
            let left = &mut self.pacer.progress.state().rows_until_full;
            if let Some(rows) = left.take() {
                *left = Some(rows.checked_sub(1).ok_or(io::Error::from(io::ErrorKind::StorageFull))?);
            }
        }
        let bytes = item.key().len() + item.value()?.len();
        let paced = self.pacer.row(bytes, State::merge_rest);
        if self.pacer.bytes % UNCHECKED_BYTES_MAX < bytes && self.must_stop() {
            return Err(cancel(io::ErrorKind::StorageFull.into()).into());
        }
        if paced.is_err() {
            return Err(cancel(io::Error::other("the backend is closing")).into());
        }
        Ok(Verdict::Keep)
    }
}

impl Drop for Merge {
    fn drop(&mut self) {
        self.pacer.progress.change(|state| (state.is_merging, state.has_replaced_tables) = (false, true));
    }
}
