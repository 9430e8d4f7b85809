//! Why a command failed, and its exit code.

use quorate_member::status::{self, Reason, is_etcd_error};
use tonic::{Code, Status};

/// A failed command: its exit code, and a line for stderr.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The process's exit code.
    pub code: u8,
    /// The text to print after `Error: `, or `None` if the command has already printed its error.
    pub message: Option<String>,
}

/// The metadata key that marks a status from a failed login. etcdctl treats a failed login as a failed connection.
pub(crate) const NOT_AUTHENTICATED: &str = "not-authenticated";

/// The result of a command.
pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    /// A general error, such as a rejected request (exit code 1).
    pub fn error(message: impl ToString) -> Failure {
        Failure { code: 1, message: Some(message.to_string()) }
    }

    /// A failed connection (exit code 2). For some commands, etcdctl uses this code for any failed call.
    pub fn bad_connection(message: impl Into<String>) -> Failure {
        Failure { code: 2, message: Some(message.into()) }
    }

    /// Invalid input on stdin (exit code 3).
    pub(crate) fn invalid_input(message: impl Into<String>) -> Failure {
        Failure { code: 3, message: Some(message.into()) }
    }

    /// An unsupported option or output format (exit code 4).
    pub(crate) fn bad_feature(message: impl Into<String>) -> Failure {
        Failure { code: 4, message: Some(message.into()) }
    }

    /// An interrupted operation (exit code 5).
    pub fn interrupted(message: impl Into<String>) -> Failure {
        Failure { code: 5, message: Some(message.into()) }
    }

    /// The condition of a write has failed, so nothing was changed (exit code 10).
    pub(crate) fn unmet(message: impl Into<String>) -> Failure {
        Failure { code: 10, message: Some(message.into()) }
    }

    /// Another client still holds a lock at the end of the wait (exit code 11).
    pub(crate) fn still_locked(message: impl Into<String>) -> Failure {
        Failure { code: 11, message: Some(message.into()) }
    }

    /// A conditional write may or may not be applied (exit code 12).
    pub(crate) fn unknown_outcome(message: impl Into<String>) -> Failure {
        Failure { code: 12, message: Some(message.into()) }
    }

    /// Invalid arguments (exit code 128).
    pub fn bad_args(message: impl ToString) -> Failure {
        Failure { code: 128, message: Some(message.to_string()) }
    }

    /// Exit code `code` without a message.
    pub fn silent(code: u8) -> Failure {
        Failure { code, message: None }
    }

    /// Adds `lines` below the message.
    #[must_use]
    pub fn and(self, lines: &str) -> Failure {
        Failure { message: self.message.map(|message| format!("{message}\n{lines}")), ..self }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let text = status_text(&status);
        if status.metadata().contains_key(NOT_AUTHENTICATED) {
            Failure::bad_connection(text)
        } else {
            Failure::error(text)
        }
    }
}

/// etcdctl's message for `status`. etcd's own errors are printed without the gRPC code.
pub fn status_text(status: &Status) -> String {
    let message = status.message();
    match status.code() {
        _ if is_etcd_error(message) => message.to_owned(),
        Code::DeadlineExceeded => "context deadline exceeded".to_owned(),
        Code::Cancelled if Reason::of(message) == Reason::Expired => "context deadline exceeded".to_owned(),
        _ => rpc_error(status),
    }
}

/// Formats `status` as grpc-go does.
pub(crate) fn rpc_error(status: &Status) -> String {
    status::Status::new(status.code().into(), status.message()).to_go_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_own_text_is_printed_without_the_grpc_code() {
        let text = |code, message: &str| status_text(&Status::new(code, message));
        assert_eq!(text(Code::InvalidArgument, "etcdserver: key is not provided"), "etcdserver: key is not provided");
        assert_eq!(text(Code::DeadlineExceeded, "Timeout expired"), "context deadline exceeded");
        assert_eq!(text(Code::Unavailable, "gone"), "rpc error: code = Unavailable desc = gone");
    }
}
