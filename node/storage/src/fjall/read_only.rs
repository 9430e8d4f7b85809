//! Reads a generation without changing its files.
//!
//! fjall has no read-only mode: it locks a file, truncates its journal and deletes unlisted tables. It therefore runs
//! in a temporary directory that has copies of the manifests and links to the tables. fjall never modifies a table.

use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use quorate_core::Blob;
use quorate_core::rows::Rows;
use quorate_member::backend::BackendError;
use quorate_system::fd_limits;

use super::Options;
use super::damage::{failed, failed_at};
use super::engine::Engine;
use super::folder::{JOURNAL, TableFiles};
use super::scrub::{self, Manifest};
use crate::scratch::Scratch;

/// The rows of a generation that no process is writing.
pub(crate) struct ReadOnlyRows {
    engine: Engine,
    _mirror: Scratch,
}

impl ReadOnlyRows {
    /// Opens the generation at `path`. Its checksums are verified first, because [`Rows`] cannot return an error.
    pub(crate) fn open(path: &Path) -> Result<Self, BackendError> {
        let io = |error| failed_at(path, &error);
        let original = path.canonicalize().map_err(io)?;
        scrub::check_all(&original, Duration::ZERO)?;
        let mirror = Scratch::new(None).map_err(io)?;
        let format = scrub::format_of(&original)?;
        for (from, to) in format.keyspaces(&original).iter().zip(&format.keyspaces(mirror.path())) {
            mirror_keyspace(from, to, &Manifest::read(from)?).map_err(io)?;
        }
        copy(&original, mirror.path(), "version").map_err(io)?;
        for name in [JOURNAL, "lock"] {
            File::create(mirror.path().join(name)).map_err(io)?;
        }
        let engine =
            Engine::open_idle(mirror.path(), format, Options::default(), fd_limits::budget().tables).map_err(failed)?;
        Ok(Self { engine, _mirror: mirror })
    }
}

fn mirror_keyspace(from: &Path, to: &Path, manifest: &Manifest) -> io::Result<()> {
    fs::create_dir_all(to.join("tables"))?;
    copy(from, to, "current")?;
    copy(from, to, &format!("v{}", manifest.number))?;
    manifest.tables().try_for_each(|id| symlink(TableFiles::of(from).path(id), TableFiles::of(to).path(id)))
}

/// Copies a file without its permissions, which may forbid writing.
fn copy(from: &Path, to: &Path, name: &str) -> io::Result<()> {
    io::copy(&mut File::open(from.join(name))?, &mut File::create(to.join(name))?).map(drop)
}

impl Rows for ReadOnlyRows {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.engine.rows().get(key).expect("the tables were verified").map(|value| Blob(value.into()))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        let _ = self.engine.rows().range(from..to).try_for_each(|row| {
            let (key, value) = row.into_inner().expect("the tables were verified");
            visit(&key, Blob(value.into()))
        });
    }
}
