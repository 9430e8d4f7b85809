//! The error for an invalid command line or configuration, with etcd's exit code.

/// Why a configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    /// The message for the user.
    pub message: String,
    /// 2 if the command line cannot be parsed (usage is printed), 1 if the configuration is invalid.
    pub exit_code: u8,
}

impl ConfigError {
    /// An error for a configuration that is invalid. The exit code is 1.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self { message: message.into(), exit_code: 1 }
    }

    /// An error for a command line that cannot be parsed. The exit code is 2.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { message: message.into(), exit_code: 2 }
    }
}
