//! The error for an invalid command line or configuration, with etcd's exit code.

use std::io::ErrorKind;
use std::path::PathBuf;

/// Why a configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    /// The message for the user.
    pub message: String,
    /// 2 if the command line cannot be parsed (usage is printed), 1 if the configuration is invalid.
    pub exit_code: u8,
    /// The input that is wrong, if a hint can follow from it. Unlike the message, it may contain a secret.
    pub mistake: Option<Mistake>,
}

/// The input that a [`ConfigError`] is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// No flag has this name.
    UnknownFlag(String),
    /// This argument is neither a flag nor a flag's value.
    StrayWord(String),
    /// The flag with this name does not accept this value.
    Value(&'static str, String),
    /// This file cannot be opened.
    File(PathBuf, ErrorKind),
}

impl ConfigError {
    /// An error for a configuration that is invalid. The exit code is 1.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self { message: message.into(), exit_code: 1, mistake: None }
    }

    /// An error for a command line that cannot be parsed. The exit code is 2.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { message: message.into(), exit_code: 2, mistake: None }
    }

    /// Names the input that is wrong.
    #[must_use]
    pub fn about(self, mistake: Mistake) -> Self {
        Self { mistake: Some(mistake), ..self }
    }
}
