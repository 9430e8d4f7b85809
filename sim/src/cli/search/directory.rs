//! The directory in which a search leaves its files.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::cli::arguments::{ResultFiles, RunArguments};
use crate::cli::results::Results;

pub(super) const SUMMARY: &str = "summary.md";
pub(super) const REPORT: &str = "report.html";
pub(super) const SCHEDULE: &str = "schedule.txt";
pub(super) const COUNTERS: &str = "counters.txt";
const JUNIT: &str = "junit.xml";
pub(super) const JSON: &str = "results.json";
const ALL: [&str; 6] = [SUMMARY, REPORT, SCHEDULE, JUNIT, JSON, COUNTERS];

/// The beginning of each summary, by which a search recognizes the files of an earlier one.
pub(super) const HEADING: &str = "## Simulation";

#[derive(Debug)]
pub(super) struct Directory {
    pub(super) root: PathBuf,
    /// Whether the search runs the directory's own schedule, which it must then neither remove nor replace.
    pub(super) keeps_schedule: bool,
    /// Further places for the results.
    copies: ResultFiles,
}

impl Directory {
    /// Creates the directory, or removes the files of an earlier search from it. Other files stay.
    ///
    /// # Errors
    /// A file that no search has written would be replaced.
    pub(super) fn create(arguments: &RunArguments) -> anyhow::Result<Self> {
        let path = &arguments.search.out;
        fs::create_dir_all(path).with_context(|| format!("creating {}", path.display()))?;
        let keeps_schedule = arguments.schedule.as_ref().is_some_and(|file| is_same(file, &path.join(SCHEDULE)));
        let directory = Self { root: path.clone(), keeps_schedule, copies: arguments.files.clone() };
        let is_ours = fs::read(directory.path(SUMMARY)).is_ok_and(|text| text.starts_with(HEADING.as_bytes()));
        let stale = directory.names().into_iter().filter(|name| !keeps_schedule || *name != SCHEDULE);
        for file in stale.map(|name| directory.path(name)) {
            anyhow::ensure!(is_ours, "{} is not from an earlier search; remove it, or change --out", file.display());
            fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
        }
        directory.write(SUMMARY, format!("{HEADING} did not start\n"))?;
        Ok(directory)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Writes the files for other programs, and the counters.
    pub(super) fn write_results(&self, results: &Results) -> anyhow::Result<()> {
        self.write(JSON, results.json()?)?;
        self.write(JUNIT, results.junit()?)?;
        self.write(COUNTERS, results.coverage.to_string())?;
        results.write(&self.copies)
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

/// Whether both paths lead to the same file or directory.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}
