//! Reads the files of `--schedule`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::plan::{schedule, text_file};

#[derive(Debug)]
pub(super) struct ScheduleFile {
    pub(super) path: PathBuf,
    pub(super) text: String,
}

impl ScheduleFile {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let text = File::open(path).and_then(|file| text_file::read(file, schedule::FILE_BYTES_MAX));
        let text = text.with_context(|| format!("reading {}", path.display()))?;
        // Such a run has no faults, so a truncated file would pass.
        let is_blank = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
        let is_empty = text.trim_start_matches('\u{feff}').split(['\r', '\n']).all(is_blank);
        anyhow::ensure!(!is_empty, "{} is empty or has only comments, so it may be truncated", path.display());
        Ok(Self { path: path.to_owned(), text })
    }

    /// Reads the file at `path`, or the files in that directory. It skips hidden files and Markdown pages there.
    pub(super) fn read_all(path: &Path) -> anyhow::Result<Vec<Self>> {
        if !path.is_dir() {
            return Ok(vec![Self::read(path)?]);
        }
        let entries = fs::read_dir(path).and_then(|entries| entries.collect::<io::Result<Vec<_>>>());
        let entries = entries.with_context(|| format!("reading {}", path.display()))?;
        let visible = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
        let mut paths = Vec::from_iter(visible.map(fs::DirEntry::path));
        paths.retain(|path| path.extension().is_none_or(|extension| extension != "md"));
        paths.sort();
        anyhow::ensure!(!paths.is_empty(), "{} has no schedule file", path.display());
        paths.iter().map(|path| Self::read(path)).collect()
    }
}
