//! Named contexts: connection settings that are saved in the user's configuration directory.
//!
//! Each context is a file of its own, so a mistake in one does not affect the others, and a user can copy it to another
//! machine. `file` defines its format, `store` finds and writes it, and `selection` applies it to a command.

pub(crate) mod file;
pub(crate) mod parent;
pub(crate) mod selection;
pub(crate) mod store;

use std::io;
use std::path::PathBuf;

use crate::failure::Failure;
use crate::go::system_error;

/// The variables that contexts depend on, apart from `ETCDCTL_*`.
pub const VARIABLES: [&str; 8] = [
    selection::VARIABLE,
    parent::VARIABLE,
    "QUORATE_CONTEXT",
    "QUORATECTL_ENDPOINT",
    "QUORATECTL_ENDPOINTS",
    store::VARIABLE,
    "XDG_CONFIG_HOME",
    "HOME",
];

/// Why a context cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ContextError {
    #[error("cannot find the configuration directory: set HOME or {}", store::VARIABLE)]
    NoDirectory,
    #[error(
        "invalid context name {0:?}: use up to 64 letters, digits and \"-_.@\", and start with a letter or a digit"
    )]
    Name(String),
    #[error("there is no context named {name:?}{}", others(.known))]
    Unknown { name: String, known: Vec<String> },
    #[error("could not {action} {path} ({})", system_error(.error))]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    #[error("{path}: {error}")]
    File { path: PathBuf, error: file::FileError },
    #[error("another process is changing the contexts in {0}")]
    Locked(PathBuf),
    #[error("the context was not saved: {0}")]
    Unsaved(file::Problem),
    #[error("the path {0} is not UTF-8")]
    NotUtf8(PathBuf),
}

fn others(known: &[String]) -> String {
    if known.is_empty() {
        return ": create it with \"context set\"".to_owned();
    }
    format!("; the contexts are {}", known.join(", "))
}

impl From<ContextError> for Failure {
    fn from(error: ContextError) -> Self {
        match error {
            ContextError::Io { .. } | ContextError::Locked(_) => Self::error(error.to_string()),
            _ => Self::bad_args(error.to_string()),
        }
    }
}
