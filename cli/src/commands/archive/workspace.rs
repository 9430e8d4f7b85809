//! The temporary directory in which a state is rebuilt. It is removed after a signal or a hangup too.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quorate_storage::fjall::{FjallBackends, Options};
use quorate_storage::scratch::Scratch;
use quorate_system::memory::Memory;
use tokio::task::AbortHandle;

use super::failure;
use crate::failure::{Failure, Result};
use crate::go;
use crate::signals::{end_by, ended};

/// A replay reads few rows, and an export reads each row once, so a larger cache would not help.
const CACHE_BYTES: u64 = 8 << 20;
/// After a signal the command is still running, so a new file can make a removal fail.
const REMOVALS_MAX: usize = 10;

/// A temporary directory. Drop its backends first.
pub(crate) struct Workspace {
    path: PathBuf,
    scratch: Arc<Mutex<Option<Scratch>>>,
    exit_on_signal: AbortHandle,
}

impl Workspace {
    /// Creates the directory in `parent`, or else among the temporary files.
    pub(crate) fn new(parent: Option<&Path>) -> Result<Self> {
        let signal = ended()?;
        let scratch = match parent {
            Some(parent) => Scratch::inside(parent)
                .map_err(|error| format!("cannot write to {}: {}", parent.display(), go::system_error(&error))),
            None => Scratch::new(None).map_err(|error| error.to_string()),
        };
        let scratch = scratch.map_err(Failure::error)?;
        let (path, scratch) = (scratch.path().to_owned(), Arc::new(Mutex::new(Some(scratch))));
        let shared = (path.clone(), Arc::clone(&scratch));
        // The command cannot poll for signals while it waits for the storage. This task outlives the directory, because a
        // signal handler cannot be uninstalled.
        let task = tokio::spawn(async move {
            let ((path, scratch), signal) = (shared, signal.await);
            // The lock keeps the command from reporting the errors that the removal causes.
            let _scratch = scratch.lock();
            for _ in (0..REMOVALS_MAX).take_while(|_| path.exists()) {
                let _ = std::fs::remove_dir_all(&path);
            }
            std::process::exit(end_by(signal).code().into());
        });
        Ok(Self { path, scratch, exit_on_signal: task.abort_handle() })
    }

    /// Returns the task that exits the process after a signal. Abort it only when the directory is gone, and another
    /// handler is installed.
    pub(crate) fn exit_on_signal(&self) -> AbortHandle {
        self.exit_on_signal.clone()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the storage engine for a replay.
    pub(crate) fn backends(&self) -> Result<FjallBackends> {
        let memtable_bytes = Memory::of_process().scale(Options::default().memtable_bytes);
        FjallBackends::new(&self.path.join("kv"), Options { memtable_bytes, cache_bytes: CACHE_BYTES })
            .map_err(|error| failure(error.into()))
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        *self.scratch.lock().expect("no holder panics") = None;
    }
}
