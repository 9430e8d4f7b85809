//! The ledger: a directory with one file for each piece that passed, so that a campaign can resume.
//!
//! A file is named after its piece, such as `50..100`. It holds one JSON object, with the numbers of a [`Tally`] and a
//! checksum. The checksum also covers the piece, so a file that was copied to another name is not accepted. The
//! directory `results` has the output of `--json` for each piece.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{io, process};

use anyhow::Context as _;
use quorate_sim::Scheduler;
use quorate_sim::swarm::Setup;
use quorate_sim::text_file;
use quorate_sim::trace::Digest;
use serde_json::{Map, Value};

use super::tally::Tally;
use crate::replay::Replay;
use crate::seeds::Seeds;
use crate::single;

/// The size limit of a ledger file. A real file has less than 10 KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;
const RESULTS: &str = "results";
const CHECKSUM: &str = "checksum";

/// The reason why a ledger file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("the file cannot be read: {0}")]
    Io(#[from] io::Error),
    #[error("the file is not valid JSON: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("the file has no number for {0:?}")]
    MissingField(String),
    #[error("the checksum does not match")]
    Checksum,
}

/// The results of one version of the code, with one choice of the flags that shape a run.
#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) directory: PathBuf,
}

impl Ledger {
    /// Opens the subdirectory of `root` for this code and these choices, and creates it if necessary.
    pub(super) fn create(root: &Path, code: &str, replay: &Replay<'_>) -> anyhow::Result<Self> {
        let parts = [
            Some(code.to_owned()),
            replay.duration.map(|seconds| format!("+{seconds}s")),
            replay.members.map(|members| format!("+{members}members")),
            // The list itself can be too long for a file name.
            replay.faults.map(|faults| format!("+faults{:016x}", Digest::default().text(&faults.to_string()).get())),
            replay.small_disks.then(|| "+small-disks".to_owned()),
            replay.unsafe_no_fsync.then(|| "+no-fsync".to_owned()),
            (replay.scheduler == Scheduler::Queue).then(|| "+queue".to_owned()),
        ];
        let directory = root.join(parts.into_iter().flatten().collect::<String>());
        fs::create_dir_all(directory.join(RESULTS))
            .with_context(|| format!("creating the ledger {}", directory.display()))?;
        Ok(Self { directory })
    }

    /// Returns the path of the file for `piece`.
    pub(super) fn path(&self, piece: Seeds) -> PathBuf {
        self.directory.join(piece.to_string())
    }

    /// Returns the path of the JSON file with the result of each seed of `piece`.
    pub(super) fn results_path(&self, piece: Seeds) -> PathBuf {
        self.directory.join(RESULTS).join(format!("{piece}.json"))
    }

    /// Returns the path of the HTML report for a seed that failed.
    pub(super) fn page_path(&self, seed: u64) -> PathBuf {
        self.directory.join(format!("seed-{seed}.html"))
    }

    /// Writes the HTML report of a failed run, and prints its path and the command that reproduces the run.
    pub(super) fn report_failure(
        &self,
        setup: &Setup,
        replay: &Replay<'_>,
        out: &mut impl io::Write,
    ) -> io::Result<()> {
        let page = self.page_path(setup.seed);
        match single::write_page(replay.scheduler, &setup.clone(), &page) {
            Ok(()) => writeln!(out, "report: {}", page.display())?,
            // The failed seed matters more than its report, so keep the exit code and the last line.
            Err(error) => eprintln!("quorate-sim: {error:#}"),
        }
        writeln!(out, "again: {}", replay.seed_command(setup.seed))
    }

    /// Returns the tally of `piece`, or `None` if the piece has no file.
    pub(super) fn read(&self, piece: Seeds) -> Result<Option<Tally>, ReadError> {
        match File::open(self.path(piece)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => decode(piece, &text_file::read(file?, FILE_BYTES_MAX)?).map(Some),
        }
    }

    /// Records that `piece` passed, and replaces any earlier file.
    ///
    /// The file is not synced. If a power cut damages it, [`Self::read`] rejects it and the piece runs again.
    pub(super) fn write(&self, piece: Seeds, tally: &Tally) -> anyhow::Result<()> {
        let (path, temporary) = (self.path(piece), self.directory.join(format!("{piece}.{}.part", process::id())));
        fs::write(&temporary, encode(piece, tally))
            .and_then(|()| fs::rename(&temporary, &path))
            .with_context(|| format!("writing {}", path.display()))
    }
}

fn encode(piece: Seeds, tally: &Tally) -> String {
    let mut object: Map<_, _> = tally.fields().into_iter().map(|(name, value)| (name, Value::from(value))).collect();
    object.insert(CHECKSUM.into(), checksum(piece, tally).into());
    format!("{:#}\n", Value::Object(object))
}

fn decode(piece: Seeds, text: &str) -> Result<Tally, ReadError> {
    let object: Value = serde_json::from_str(text)?;
    let mut tally = Tally::zero();
    for (name, value) in tally.fields_mut() {
        *value = object[&name].as_u64().ok_or(ReadError::MissingField(name))?;
    }
    if object[CHECKSUM] == checksum(piece, &tally) { Ok(tally) } else { Err(ReadError::Checksum) }
}

fn checksum(piece: Seeds, tally: &Tally) -> String {
    let mut digest = Digest::default();
    digest.number(piece.from).number(piece.to);
    for (name, value) in tally.fields() {
        digest.text(&name).number(value);
    }
    format!("{:016x}", digest.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: Seeds = Seeds { from: 50, to: 100 };

    /// Returns a tally in which all numbers differ.
    fn tally() -> Tally {
        let mut tally = Tally::zero();
        for ((_, value), number) in tally.fields_mut().into_iter().zip(1_000..) {
            *value = number;
        }
        tally
    }

    #[test]
    fn a_tally_is_read_back_unchanged() {
        assert_eq!(decode(PIECE, &encode(PIECE, &tally())).unwrap(), tally());
    }

    #[test]
    fn a_truncated_file_is_rejected() {
        let text = encode(PIECE, &tally());
        for end in (0..text.len() - 1).step_by(37) {
            assert!(matches!(decode(PIECE, &text[..end]), Err(ReadError::Syntax(_))), "{end}");
        }
    }

    #[test]
    fn a_change_to_any_number_is_rejected() {
        let text = encode(PIECE, &tally());
        for (name, value) in tally().fields() {
            let changed = text.replace(&format!(": {value}"), ": 7");
            assert!(matches!(decode(PIECE, &changed), Err(ReadError::Checksum)), "{name}");
        }
    }

    #[test]
    fn the_file_of_another_piece_is_rejected() {
        assert!(matches!(decode(Seeds { from: 0, to: 50 }, &encode(PIECE, &tally())), Err(ReadError::Checksum)));
    }

    #[test]
    fn json_that_is_not_a_tally_is_rejected() {
        for text in ["{}", "[]", "7", r#"{"seeds": -1}"#] {
            assert!(matches!(decode(PIECE, text), Err(ReadError::MissingField(_))), "{text}");
        }
    }
}
