//! The errors of operations on keys.

use alloc::format;
use alloc::string::{String, ToString as _};

use bincode::{Decode, Encode};

use super::{Path, PathError};

/// The reason why an operation on keys failed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KeyError {
    /// This part of the path does not exist.
    NotFound(Path),
    /// A condition does not hold. The text has the given and the actual values.
    CompareFailed(String),
    /// The operation needs a key, but this path is a directory.
    NotAKey(Path),
    /// This part of the path is a key.
    NotADirectory(Path),
    /// The path to create exists.
    Exists(Path),
    /// The operation would change the root.
    RootIsReadOnly,
    /// The directory to delete has children.
    DirectoryNotEmpty(Path),
    /// The path exceeds the limit that the text names.
    InvalidPath(String),
    /// The history no longer has the events that a watch needs.
    HistoryCleared {
        /// The oldest index from which a new watch can start.
        oldest: u64,
        /// The index that the watch needs.
        wanted: u64,
    },
}

impl KeyError {
    /// Returns etcd's error code.
    #[must_use]
    pub fn code(&self) -> u16 {
        match self {
            Self::NotFound(_) => 100,
            Self::CompareFailed(_) => 101,
            Self::NotAKey(_) => 102,
            Self::NotADirectory(_) => 104,
            Self::Exists(_) => 105,
            Self::RootIsReadOnly => 107,
            Self::DirectoryNotEmpty(_) => 108,
            Self::InvalidPath(_) => 209,
            Self::HistoryCleared { .. } => 401,
        }
    }

    /// Returns the text of the error's `cause` field.
    #[must_use]
    pub fn cause(&self) -> String {
        match self {
            Self::NotFound(path)
            | Self::NotAKey(path)
            | Self::NotADirectory(path)
            | Self::Exists(path)
            | Self::DirectoryNotEmpty(path) => path.to_string(),
            Self::CompareFailed(text) | Self::InvalidPath(text) => text.clone(),
            Self::RootIsReadOnly => "/".into(),
            Self::HistoryCleared { oldest, wanted } => {
                format!("the requested history has been cleared [{oldest}/{wanted}]")
            }
        }
    }
}

impl From<PathError> for KeyError {
    fn from(error: PathError) -> Self {
        Self::InvalidPath(error.to_string())
    }
}
