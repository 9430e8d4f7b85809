//! Tells damage from other failures, and writes marker files for the next process.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::BackendError;
use crate::file_disk::sync_dir;

/// `error` of a call, as [`BackendError::Damaged`] if it means that the files are damaged.
pub(super) fn failed(error: impl Error + 'static) -> BackendError {
    // The engine displays the system's errors in their debug format.
    let text = system_error(&error).map_or_else(|| error.to_string(), io::Error::to_string);
    blame(&error, format!("backend: {text}"))
}

/// Like [`failed`], for an error that concerns the file at `path`.
pub(super) fn failed_at(path: &Path, error: &io::Error) -> BackendError {
    blame(error, format!("backend: {}: {error}", path.display()))
}

/// Classifies `error` as damage or as a system failure, with `text` as the message. A system failure does not imply
/// that the files are damaged.
fn blame(error: &(dyn Error + 'static), text: String) -> BackendError {
    if system_error(error).is_some_and(crate::file_disk::is_out_of_space) {
        return BackendError::OutOfSpace(text);
    }
    if is_damage(error) { BackendError::Damaged(text) } else { BackendError::Failed(text) }
}

/// Whether the medium could not be read (EIO). It may be readable again, if the connection to it has failed.
fn is_unreadable(error: &(dyn Error + 'static)) -> bool {
    system_error(error).and_then(io::Error::raw_os_error) == Some(rustix::io::Errno::IO.raw_os_error())
}

/// Returns the I/O error that has caused `error`.
fn system_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a io::Error> {
    error.downcast_ref().or_else(|| system_error(error.source()?))
}

fn is_damage(error: &(dyn Error + 'static)) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    if let Some(error) = error.downcast_ref::<io::Error>() {
        // Files are missing, too short, invalid or unreadable.
        return is_unreadable(error) || matches!(error.kind(), NotFound | UnexpectedEof | InvalidData);
    }
    let is_about_files = !matches!(
        error.downcast_ref(),
        Some(fjall::Error::Poisoned | fjall::Error::Locked | fjall::Error::KeyspaceDeleted)
    );
    is_about_files && error.source().is_none_or(is_damage)
}

/// A marker file in a generation that must never be used again. It contains the reason.
pub(super) const DAMAGED: &str = "damaged";
/// A marker file in a generation that must be fully verified before it is used. It contains the reason.
pub(super) const SUSPECT: &str = "suspect";

/// Marks the generation at `path` as suspect for the next process.
pub(super) fn suspect(path: &Path, why: &str) {
    let _ = note(path, SUSPECT, why);
}

/// Leaves a marker for the next process if the fatal `error` means that the generation at `path` is damaged.
pub(super) fn note_fatal(path: &Path, error: &fjall::Error) {
    if is_damage(error) {
        let name = if is_unreadable(error) { SUSPECT } else { DAMAGED };
        let _ = note(path, name, &error.to_string());
    }
}

fn note(path: &Path, name: &str, why: &str) -> io::Result<()> {
    let mut file = File::create(path.join(name))?;
    file.write_all(why.as_bytes())?;
    file.sync_all()?;
    sync_dir(path)
}

/// Returns the reason in the marker file `name` of the generation at `path`, if that file exists.
pub(super) fn noted(path: &Path, name: &str) -> Option<String> {
    fs::read_to_string(path.join(name)).ok()
}

/// Removes the suspect marker from the generation at `path`.
pub(super) fn clear(path: &Path) -> io::Result<()> {
    fs::remove_file(path.join(SUSPECT)).and_then(|()| sync_dir(path))
}
