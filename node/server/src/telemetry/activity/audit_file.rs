//! The file of the audit log. It is opened again after an error, and after another program has moved or deleted it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use quorate_system::{access, private};

use crate::telemetry::logging::rotation::{self, RotatingFile, Rotation};

/// Where the audit log is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) path: PathBuf,
    pub(crate) rotation: Rotation,
}

/// The audit log cannot be opened at startup.
#[derive(Debug, thiserror::Error)]
#[error("--audit-log {0}: {1}")]
pub(crate) struct OpenError(pub(crate) PathBuf, pub(crate) io::Error);

impl Options {
    /// Creates the file, and checks that it can be opened. Skips a pipe, because opening it would wait for its reader.
    pub(crate) fn check(&self) -> Result<(), OpenError> {
        if fs::metadata(&self.path).is_ok_and(|found| found.file_type().is_fifo()) {
            return Ok(());
        }
        Output::open(self).map(drop).map_err(|error| OpenError(self.path.clone(), error))
    }

    /// Checks that the file could be opened, without creating it.
    pub(crate) fn probe(&self) -> Result<(), OpenError> {
        access::check_file(&self.path, true).map_err(|error| OpenError(self.path.clone(), error))
    }
}

/// Appends to the file at a path.
pub(super) struct AuditFile {
    options: Options,
    output: Option<Output>,
}

impl AuditFile {
    pub(super) fn new(options: Options) -> Self {
        Self { options, output: None }
    }

    /// Appends whole lines. This can block for any time.
    pub(super) fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        let current = self.output.take().filter(|output| output.is_at(&self.options.path));
        let mut output = current.map_or_else(|| Output::open(&self.options), Ok)?;
        output.write(lines)?;
        self.output = Some(output);
        Ok(())
    }
}

enum Output {
    /// `is_cut` means that the file ends within a line, after a crash or a full disk.
    Rotating { file: RotatingFile, is_cut: bool },
    /// A pipe, a device or a symbolic link, such as `/dev/stdout`. It must not be renamed.
    Fixed(File),
}

impl Output {
    fn open(Options { path, rotation }: &Options) -> io::Result<Self> {
        if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
            return rotation::open(path).inspect(|file| private::restrict_if_possible(file)).map(Self::Fixed);
        }
        // The directory may be the data directory, which is private only if it is created that way.
        if let Some(directory) = path.parent() {
            private::create_directory(directory)?;
        }
        // The names of keys may be confidential. Later files get the permissions of this one.
        private::restrict_if_possible(rotation::open(path)?);
        let file = RotatingFile::open(path, *rotation)?;
        Ok(Self::Rotating { file, is_cut: last_byte(path).is_some_and(|byte| byte != b'\n') })
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        match self {
            Self::Rotating { file, is_cut } => {
                if std::mem::take(is_cut) {
                    file.file().write_all(b"\n")?;
                }
                file.write(lines)
            }
            Self::Fixed(file) => file.write_all(lines),
        }
    }

    /// Returns whether `path` still names the open file.
    fn is_at(&self, path: &Path) -> bool {
        let file = match self {
            Self::Rotating { file, .. } => file.file(),
            Self::Fixed(file) => file,
        };
        let [open, named] = [file.metadata(), fs::metadata(path)].map(|it| it.ok().map(|it| (it.dev(), it.ino())));
        open == named
    }
}

fn last_byte(path: &Path) -> Option<u8> {
    let (file, mut byte) = (File::open(path).ok()?, [0]);
    file.read_exact_at(&mut byte, file.metadata().ok()?.len().checked_sub(1)?).ok()?;
    Some(byte[0])
}
