//! The file in which a member keeps its [`RevisionAges`] across restarts. It has a checksum, because a wrong age could make
//! automatic compaction discard history too early.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use quorate_core::replica::RevisionAges;
use quorate_core::{Incarnation, Revision};
use xxhash_rust::xxh3::xxh3_64;

use super::DataDir;
use crate::file_disk::write_atomically;

const NAME: &str = "revision-ages";

/// The file with the ages in one data directory.
#[derive(Clone, Debug)]
pub struct AgesFile {
    directory: PathBuf,
}

impl AgesFile {
    /// Returns the ages, unless the file is missing or damaged.
    pub(super) fn read(&self) -> Option<RevisionAges> {
        parse(&fs::read_to_string(self.directory.join(NAME)).ok()?)
    }

    /// Replaces the ages. A power cut may bring the previous ones back.
    ///
    /// # Errors
    /// The file system failed.
    pub fn write(&self, ages: &RevisionAges) -> io::Result<()> {
        write_atomically(&self.directory, NAME, &format(ages))
    }
}

impl DataDir {
    /// Returns the file of this directory, whether or not it exists.
    #[must_use]
    pub fn ages_file(&self) -> AgesFile {
        AgesFile { directory: self.member.clone() }
    }
}

/// Returns the incarnation, one line with the revision and the milliseconds of each sample, and the checksum.
fn format(RevisionAges { incarnation, samples }: &RevisionAges) -> String {
    let lines = samples.iter().map(|(revision, age)| format!("{} {}\n", revision.0, age.as_millis()));
    let body = format!("incarnation {}\n{}", incarnation.0, String::from_iter(lines));
    format!("{body}checksum {}\n", xxh3_64(body.as_bytes()))
}

/// Returns `None` unless [`format()`] wrote `text`.
fn parse(text: &str) -> Option<RevisionAges> {
    let mut lines = text.lines();
    let incarnation = Incarnation(lines.next()?.strip_prefix("incarnation ")?.parse().ok()?);
    let samples = lines.map_while(|line| {
        let (revision, millis) = line.split_once(' ')?;
        Some((Revision(revision.parse().ok()?), Duration::from_millis(millis.parse().ok()?)))
    });
    let ages = RevisionAges { incarnation, samples: samples.collect() };
    (format(&ages) == text).then_some(ages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_or_shortened_file_has_no_ages() {
        let samples = vec![(Revision(5), Duration::from_millis(3_600_001)), (Revision(90), Duration::ZERO)];
        let ages = RevisionAges { incarnation: Incarnation(7), samples };
        let text = format(&ages);
        assert_eq!(parse(&text), Some(ages));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            assert_eq!([parse(str::from_utf8(&bytes).unwrap()), parse(&text[..at])], [None, None], "byte {at}");
        }
    }
}
