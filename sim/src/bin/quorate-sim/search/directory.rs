//! The directory in which a search leaves its files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context as _;

use crate::arguments::ResultFiles;

pub(super) const SUMMARY: &str = "summary.md";
pub(super) const REPORT: &str = "report.html";
pub(super) const SCHEDULE: &str = "schedule.txt";
pub(super) const COUNTERS: &str = "counters.txt";
const JUNIT: &str = "junit.xml";
const JSON: &str = "results.json";
const ALL: [&str; 6] = [SUMMARY, REPORT, SCHEDULE, JUNIT, JSON, COUNTERS];

#[derive(Debug)]
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    /// Creates the directory, or removes the files of an earlier search from it. Other files stay.
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(path).with_context(|| format!("creating {}", path.display()))?;
        for file in ALL.map(|name| path.join(name)) {
            match fs::remove_file(&file) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result.with_context(|| format!("removing {}", file.display()))?,
            }
        }
        Ok(Self(path.to_owned()))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn result_files(&self) -> ResultFiles {
        ResultFiles { json: Some(self.path(JSON)), junit: Some(self.path(JUNIT)) }
    }

    pub(super) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> anyhow::Result<()> {
        fs::write(self.path(name), contents).with_context(|| format!("writing {}", self.path(name).display()))
    }

    /// Returns the names of the files that the search has written.
    pub(super) fn names(&self) -> Vec<&'static str> {
        ALL.into_iter().filter(|name| self.path(name).exists()).collect()
    }
}
