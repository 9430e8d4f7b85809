//! Detects damage to a generation's files. This module classifies errors, verifies checksums, and writes marker files
//! for the next process.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::time::Duration;

use lsm_tree::Table;

use super::BackendError;
use crate::file_disk::sync_dir;

/// Directories of fjall's own keyspace and of ours.
pub(super) const KEYSPACES: [&str; 2] = ["0", "1"];

/// Tables are read in pieces of this many bytes.
const PIECE_BYTES: usize = 256 << 10;
/// The pause after each piece limits reading to 32 MiB a second, while the member serves.
pub(super) const PAUSE: Duration = Duration::from_nanos(1_000_000_000 * PIECE_BYTES as u64 / (32 << 20));

/// `error` of a call, as [`BackendError::Damaged`] if it means that the files are damaged.
pub(super) fn failed(error: impl Error + 'static) -> BackendError {
    blame(&error, format!("backend: {error}"))
}

/// Classifies `error` as damage or as a system failure, with `text` as the message. A system failure does not imply
/// that the files are damaged.
fn blame(error: &(dyn Error + 'static), text: String) -> BackendError {
    if is_damage(error) { BackendError::Damaged(text) } else { BackendError::Failed(text) }
}

/// Whether the medium could not be read (EIO). It may be readable again, if the connection to it has failed.
fn is_unreadable(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref::<io::Error>() {
        Some(error) => error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()),
        None => error.source().is_some_and(is_unreadable),
    }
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

/// Compares the manifests of a database, open or not, with their stored checksums.
pub(super) fn check_manifests(path: &Path) -> Result<(), BackendError> {
    for keyspace in KEYSPACES {
        let keyspace = path.join("keyspaces").join(keyspace);
        let read = |name: &str| {
            let path = keyspace.join(name);
            fs::read(&path).map_err(|error| blame(&error, format!("backend: {}: {error}", path.display())))
        };
        let mut current = read("current")?;
        loop {
            let noted = noted_manifest(&current);
            let (name, sum) = noted.map_or((String::new(), 0), |(number, sum)| (format!("v{number}"), sum));
            let manifest = if noted.is_some() { read(&name) } else { Ok(Vec::new()) };
            if noted.is_some() && manifest.as_ref().is_ok_and(|manifest| xxhash_rust::xxh3::xxh3_128(manifest) == sum) {
                break;
            }
            // Another manifest may have replaced this one meanwhile.
            let latest = read("current")?;
            if latest == current {
                manifest?;
                let name = keyspace.join(if noted.is_some() { &name } else { "current" });
                return Err(BackendError::Damaged(format!("backend: {} does not match its checksum", name.display())));
            }
            current = latest;
        }
    }
    Ok(())
}

/// Parses a keyspace's `current` file, which holds the number and the checksum of its manifest. (lsm-tree 3.1)
pub(super) fn noted_manifest(current: &[u8]) -> Option<(u64, u128)> {
    let number = u64::from_le_bytes(current.get(..8)?.try_into().ok()?);
    let sum = u128::from_le_bytes(current.get(8..24)?.try_into().ok()?);
    Some((number, sum))
}

/// Compares a table's file with its checksum in the manifest; sleeps for `pause` after each piece.
pub(super) fn check_table(table: &Table, pause: Duration) -> Result<(), BackendError> {
    let named = |error: io::Error| blame(&error, format!("backend: {}: {error}", table.path.display()));
    let mut file = File::open(table.path.as_path()).map_err(named)?;
    let (mut piece, mut digest) = (vec![0; PIECE_BYTES], xxhash_rust::xxh3::Xxh3::new());
    loop {
        let read = file.read(&mut piece).map_err(named)?;
        if read == 0 {
            break;
        }
        digest.update(&piece[..read]);
        std::thread::sleep(pause);
    }
    if digest.digest128() != table.checksum().into_u128() {
        return Err(BackendError::Damaged(format!("backend: {} does not match its checksum", table.path.display())));
    }
    Ok(())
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
pub(super) fn note_fatal(path: &Path, error: &lsm_tree::Error) {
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
