//! The directory in which a search leaves its files.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::arguments::ResultFiles;

pub(super) const SUMMARY: &str = "summary.md";
pub(super) const REPORT: &str = "report.html";
pub(super) const SCHEDULE: &str = "schedule.txt";
pub(super) const COUNTERS: &str = "counters.txt";
const JUNIT: &str = "junit.xml";
const JSON: &str = "results.json";
const ALL: [&str; 6] = [SUMMARY, REPORT, SCHEDULE, JUNIT, JSON, COUNTERS];

/// The beginning of each summary, by which a search recognizes the files of an earlier one.
pub(super) const HEADING: &str = "## Simulation";

#[derive(Debug)]
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    /// Creates the directory, or removes the files of an earlier search from it. Other files stay.
    ///
    /// # Errors
    /// A file that no search has written would be replaced.
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(path).with_context(|| format!("creating {}", path.display()))?;
        let directory = Self(path.to_owned());
        let is_ours = fs::read(directory.path(SUMMARY)).is_ok_and(|text| text.starts_with(HEADING.as_bytes()));
        for file in directory.names().into_iter().map(|name| directory.path(name)) {
            anyhow::ensure!(is_ours, "{} is not from an earlier search; remove it, or change --out", file.display());
            fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
        }
        directory.write(SUMMARY, format!("{HEADING} did not start\n"))?;
        Ok(directory)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn result_files(&self) -> ResultFiles {
        ResultFiles { json: Some(self.path(JSON)), junit: Some(self.path(JUNIT)) }
    }

    pub(super) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> anyhow::Result<()> {
        // A process that is killed meanwhile must not leave half a file.
        let (path, partial) = (self.path(name), self.path(".partial"));
        let written = fs::write(&partial, contents).and_then(|()| fs::rename(&partial, &path));
        written.with_context(|| format!("writing {}", path.display()))
    }

    /// Returns the names of the files that the search has written.
    pub(super) fn names(&self) -> Vec<&'static str> {
        ALL.into_iter().filter(|name| self.path(name).exists()).collect()
    }
}
