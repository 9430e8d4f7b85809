//! Runs fjall's merges, and cleans up after one that found the disk full.
//!
//! fjall's own worker makes the database unusable after any failed write. No check of the free space can prevent that,
//! because another program can fill the disk at any moment.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::Duration;

use fjall::Keyspace;

use super::damage::failed;
use super::folder::TableFiles;
use super::format::Format;
use super::scrub::Manifest;
use super::shared::Shared;
use super::{BackendError, engine, pacing};

/// The pause after a merge that ran out of space. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Runs one step of fjall's merge strategy at the start, and one per request, until the generation stops.
pub(super) fn run(shared: &Shared) -> Result<(), BackendError> {
    let mut backoff = BACKOFF_MIN;
    loop {
        shared.progress.change(|state| state.is_merge_wanted = false);
        let is_running = match merge_each(shared) {
            Err(error) if error.is_out_of_space() => {
                if shared.progress.state().unwanted.is_none() {
                    tracing::warn!(retry_in = ?backoff, "canceled a merge of tables because the disk has no space left");
                }
                let pause = backoff;
                backoff = (2 * backoff).min(BACKOFF_MAX);
                shared.progress.wait_for(pause, |_| false)
            }
            result => {
                result?;
                backoff = BACKOFF_MIN;
                quorate_system::heap::collect();
                shared.progress.wait_for(Duration::MAX, |state| state.is_merge_wanted)
            }
        };
        if !is_running {
            return Ok(());
        }
    }
}

/// Runs one step in the keyspace that has the rows, and one in the copy of a running conversion.
fn merge_each(shared: &Shared) -> Result<(), BackendError> {
    for format in Format::ALL {
        let Some(rows) = shared.engine.keyspace(format) else { continue };
        attempt(shared, rows, |rows| {
            let is_copy = format == Format::Compressed && shared.progress.state().unwanted != Some(format);
            if is_copy || format == shared.engine.format() { shared.engine.merge_once(rows) } else { Ok(()) }
        })?;
    }
    Ok(())
}

/// Runs `merge` as the only merge. After an [out-of-space error](BackendError::is_out_of_space), the tables are unchanged
/// and the merge's files are deleted. Any other error is fatal.
pub(super) fn attempt(
    shared: &Shared,
    rows: &Keyspace,
    merge: impl FnOnce(&Keyspace) -> fjall::Result<()>,
) -> Result<(), BackendError> {
    let _only = shared.merge.lock().expect("no holder panics");
    let first_table = engine::next_table(rows);
    let result = merge(rows).map_err(failed);
    if result.as_ref().is_err_and(BackendError::is_out_of_space) {
        pacing::resume_logging();
        delete_unlisted(shared, rows, first_table)?;
    }
    result
}

/// Deletes the tables from the ID `first` on that are not in the manifest. Older ones may belong to a snapshot.
fn delete_unlisted(shared: &Shared, rows: &Keyspace, first: u64) -> Result<(), BackendError> {
    // The tables of a running flush are not in the manifest yet.
    let _no_flush = shared.ingestion.lock().expect("no holder panics");
    let manifest = Manifest::read(rows.path())?;
    if manifest.number != engine::manifest_number(rows) {
        return Err(BackendError::Failed("backend: the manifest of a merge could not be synced".to_owned()));
    }
    let (files, listed) = (TableFiles::of(rows.path()), manifest.tables().collect::<BTreeSet<u64>>());
    // An empty file may belong to `Engine::note_closed_snapshots`.
    for &id in files.list().range(first..).filter(|id| !listed.contains(id) && files.bytes(**id) > 0) {
        // fjall may still have the file open, so truncate it. The next start removes any leftovers.
        let _ = File::create(files.path(id)).and_then(|_| fs::remove_file(files.path(id)));
    }
    Ok(())
}
