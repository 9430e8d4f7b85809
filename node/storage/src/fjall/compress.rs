//! Converts a generation of data format 1 to compressed tables, before it is opened.
//!
//! The rows are copied to a second keyspace in key order. A marker file then makes the copy the generation's state in one
//! step. [`clean`](super::folder::clean) removes the keyspace that the marker does not name, so a crash at any point leaves
//! all rows in one of the two formats.

use std::iter::Peekable;
use std::path::Path;
use std::time::{Duration, Instant};

use fjall::Keyspace;
use quorate_member::space::margin_bytes;
use quorate_system::fd_limits;
use quorate_system::service_manager::{self, State};
use tracing::{info, warn};

use super::damage::failed;
use super::engine::Engine;
use super::folder::{TableFiles, sync_generation};
use super::format::Format;
use super::{BackendError, Options, scrub};
use crate::file_disk::sync_dir;
use crate::file_system::disk_bytes;
use crate::format_file;

/// The interval at which a conversion reports its progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Converts the prepared generation at `path`. It stays in format 1 if the copy would use the disk's margin. In both cases,
/// the caller must prepare the generation again.
pub(super) fn run(path: &Path, options: Options, free_bytes: fn(&Path) -> Option<u64>) -> Result<(), BackendError> {
    match convert(path, options, free_bytes) {
        Err(BackendError::OutOfSpace(reason)) => {
            warn!(reason, "no disk space for the conversion to data format 2; using format 1 until the next start");
            Ok(())
        }
        // An error in writing the copy must not make the member discard the original.
        Err(BackendError::Damaged(why)) => {
            scrub::check_all(path, Duration::ZERO)?;
            Err(BackendError::Failed(why))
        }
        result => result,
    }
}

fn convert(path: &Path, options: Options, free_bytes: fn(&Path) -> Option<u64>) -> Result<(), BackendError> {
    let table_bytes = TableFiles::of(&Format::Plain.keyspace(path)).total_bytes();
    // The size of the copy depends on how well the rows compress, so the free space is checked before each piece.
    let needed_bytes = margin_bytes(disk_bytes(path)) + options.memtable_bytes.min(table_bytes);
    let require_room = || match free_bytes(path) {
        Some(free) if free < needed_bytes => Err(BackendError::OutOfSpace(format!(
            "{} has {free} bytes free, and the next table needs {needed_bytes}",
            path.display()
        ))),
        _ => Ok(()),
    };
    require_room()?;
    info!(bytes = table_bytes, "started the conversion to data format 2");
    let mut reported = report(0);
    format_file::allow_compression(path.parent().expect("generations are in a directory")).map_err(failed)?;
    Format::Plain.mark(path).and_then(|()| sync_dir(path)).map_err(failed)?;

    let engine = Engine::open_idle(path, Format::Plain, options, fd_limits::budget().tables).map_err(failed)?;
    let mut rows = engine.rows().iter().peekable();
    let engine = engine.into_compressed().map_err(failed)?;
    let mut copied_bytes = 0;
    while rows.peek().is_some() {
        require_room()?;
        copied_bytes += copy_piece(&mut rows, engine.rows(), options.memtable_bytes).map_err(failed)?;
        // This only moves the new table to the last level, because it overlaps no other table.
        engine.merge_once(engine.rows()).map_err(failed)?;
        if reported.elapsed() >= REPORT_INTERVAL {
            let percent = (100 * copied_bytes / table_bytes.max(1)).min(99);
            info!(percent, "converting to data format 2");
            reported = report(percent);
        }
    }
    let bytes = engine.rows().disk_space();
    drop((rows, engine));

    sync_generation(path).map_err(failed)?;
    Format::Compressed.mark(path).map_err(failed)?;
    info!(bytes, "finished the conversion to data format 2");
    Ok(())
}

/// Writes about `bytes_max` of `rows` to a synced table of `copy`. Returns the size of the rows that it has written.
fn copy_piece(rows: &mut Peekable<fjall::Iter>, copy: &Keyspace, bytes_max: u64) -> fjall::Result<u64> {
    let (mut ingestion, mut bytes) = (copy.start_ingestion()?, 0);
    while let Some(row) = rows.next_if(|_| bytes < bytes_max) {
        let (key, value) = row.into_inner()?;
        bytes += (key.len() + value.len()) as u64;
        ingestion.write(key, value)?;
    }
    ingestion.finish()?;
    Ok(bytes)
}

/// Shows the progress in the service manager, and extends its timeout for the start. Returns the current time.
fn report(percent: u64) -> Instant {
    service_manager::set_status(&format!("converting to data format 2: {percent}% done"));
    let _ = service_manager::notify(State::Starting); // The next report tries again.
    Instant::now()
}
