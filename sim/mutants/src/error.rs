//! The errors of this package.

use std::io;
use std::path::{Path, PathBuf};

use crate::Edit;

/// A reason why the tables cannot be read or applied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or directory cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A table is not valid TOML, or has a missing or unknown key.
    #[error("{table}: {source}")]
    Syntax {
        /// The path of the table, relative to the workspace root.
        table: String,
        /// The parser's error.
        source: Box<toml::de::Error>,
    },
    /// A mutant's ID, name or description is invalid.
    #[error("{table}: mutant {id}: {reason}")]
    Entry {
        /// The path of the table, relative to the workspace root.
        table: String,
        /// The mutant's ID.
        id: String,
        /// The rule that the entry breaks.
        reason: &'static str,
    },
    /// An edit does not fit the source.
    #[error("{}: mutant {}: {}: {problem}\n{}", edit.table, edit.id, edit.file, edit.original.trim_end())]
    Edit {
        /// The edit that failed.
        edit: Box<Edit>,
        /// Why it failed.
        problem: Problem,
    },
}

/// A reason why an edit does not fit the source.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The file was probably moved.
    #[error("cannot read the file ({0}); if it has moved, update `file` for this snippet:")]
    Unreadable(io::Error),
    /// The snippet does not occur in the file.
    #[error("the snippet no longer occurs in the file; update `original` and `replacement` to match the code:")]
    Missing,
    /// The snippet occurs this many times in the file.
    #[error("the snippet occurs {0} times in the file; extend it until it is unique:")]
    Ambiguous(usize),
    /// The snippet is unique in the file, but occurs this many times after the preceding edits.
    #[error("the snippet occurs {0} times after the preceding edits of this file, but must occur once:")]
    Overlap(usize),
    /// The package does not compile the edited copy of the file, so the edit would have no effect.
    #[error(
        "the package's lib.rs must declare the file's top-level module with `#[cfg(not(feature = \"mutants\"))]`, \
         or this edit has no effect:"
    )]
    NotCopied,
}

impl Error {
    /// Returns a function that adds `path` to an I/O error.
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}
