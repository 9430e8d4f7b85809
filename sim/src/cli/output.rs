//! The program's outputs: files that are checked in advance, and standard output that tolerates a closed pipe.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use anyhow::Context as _;

use crate::oracles::Violation;

/// The verdict of `--seed` and `explore` if all checks have passed.
pub(crate) const PASSED: &str = "PASSED: no violation was found";

/// Returns the text of `violation`, followed by a line with its class.
pub(crate) fn with_class(violation: &Violation) -> String {
    format!("{violation}\nclass: {}. {}", violation.class(), violation.class().meaning())
}

/// Checks that a file can be written at `path`, without changing an existing file or leaving a new one behind.
pub(crate) fn check_writable(path: &Path) -> anyhow::Result<()> {
    let result = match OpenOptions::new().append(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            OpenOptions::new().append(true).create_new(true).open(path).and_then(|_| fs::remove_file(path))
        }
        opened => opened.map(drop),
    };
    result.with_context(|| format!("writing {}", path.display()))
}

/// Discards the output once the reader has closed the pipe, so that the exit code still reports the result.
pub(crate) struct IgnoreBrokenPipe<W>(pub(crate) W);

impl<W: Write> Write for IgnoreBrokenPipe<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        ignore_broken_pipe(self.0.write(bytes), bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        ignore_broken_pipe(self.0.flush(), ())
    }
}

fn ignore_broken_pipe<T>(result: io::Result<T>, success: T) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(success),
        result => result,
    }
}
