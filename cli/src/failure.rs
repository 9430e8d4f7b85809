//! Why a command failed, and its exit code.

use std::error::Error;
use std::sync::Arc;

use quorate_member::status::{self, Reason, is_etcd_error};
use tonic::{Code, Status};

use crate::terminal;

/// The message of etcd's tools for every timeout.
pub(crate) const GO_TIMEOUT: &str = "context deadline exceeded";

/// The result of a command.
pub type Result<T> = std::result::Result<T, Failure>;

/// A failed command. Decide on its `kind` and its `source`, never on its `message`.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The kind, which determines the exit code.
    pub kind: Kind,
    /// The text to print after `Error: `, or `None` if the command has already printed its error.
    pub message: Option<String>,
    /// The failed call that has caused the failure.
    pub source: Option<Status>,
    /// Advice that follows the message on a terminal.
    pub hints: Vec<String>,
}

/// The kinds of failures that scripts can distinguish by the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A general error, such as a rejected request.
    Error,
    /// A failed connection or login. For some commands, etcdctl uses this kind for any failed call.
    BadConnection,
    /// Invalid input on stdin.
    InvalidInput,
    /// An unsupported option or output format.
    BadFeature,
    /// An interrupted operation.
    Interrupted,
    /// The condition of a write has failed, so nothing was changed.
    Unmet,
    /// Another client still holds a lock at the end of the wait.
    StillLocked,
    /// A conditional write may or may not be applied.
    UnknownOutcome,
    /// A dry run with `--exit-code` has found differences, or `import --prune` has found changes of another client.
    Differs,
    /// Invalid arguments.
    BadArgs,
    /// An exit code with another meaning, such as that of the user's program.
    Exit(u8),
}

impl Failure {
    /// A failure without a source or hints.
    pub fn new(kind: Kind, message: impl ToString) -> Failure {
        Failure { kind, message: Some(message.to_string()), source: None, hints: Vec::new() }
    }

    /// A failure of the kind [`Kind::Error`].
    pub fn error(message: impl ToString) -> Failure {
        Failure::new(Kind::Error, message)
    }

    /// A failure of the kind [`Kind::BadConnection`].
    pub fn bad_connection(message: impl ToString) -> Failure {
        Failure::new(Kind::BadConnection, message)
    }

    /// A failure of the kind [`Kind::InvalidInput`].
    pub(crate) fn invalid_input(message: impl ToString) -> Failure {
        Failure::new(Kind::InvalidInput, message)
    }

    /// A failure of the kind [`Kind::BadFeature`].
    pub(crate) fn bad_feature(message: impl ToString) -> Failure {
        Failure::new(Kind::BadFeature, message)
    }

    /// A failure of the kind [`Kind::Interrupted`].
    pub fn interrupted(message: impl ToString) -> Failure {
        Failure::new(Kind::Interrupted, message)
    }

    /// A failure of the kind [`Kind::BadArgs`].
    pub fn bad_args(message: impl ToString) -> Failure {
        Failure::new(Kind::BadArgs, message)
    }

    /// Exit code `code` without a message.
    pub fn silent(code: u8) -> Failure {
        Failure { kind: Kind::Exit(code), message: None, source: None, hints: Vec::new() }
    }

    /// A general error for a server's `reason` that has arrived without a status, such as that of a canceled watch.
    pub(crate) fn refused(reason: impl ToString) -> Failure {
        Failure::error(reason.to_string()).because(Status::unknown(reason.to_string()))
    }

    /// A failed call with this `kind`, whatever its `status`.
    pub(crate) fn of_call(kind: Kind, status: Status) -> Failure {
        Failure::new(kind, status_text(&status)).because(status)
    }

    /// The process's exit code.
    #[must_use]
    pub fn code(&self) -> u8 {
        match self.kind {
            Kind::Error => 1,
            Kind::BadConnection => 2,
            Kind::InvalidInput => 3,
            Kind::BadFeature => 4,
            Kind::Interrupted => 5,
            Kind::Unmet => 10,
            Kind::StillLocked => 11,
            Kind::UnknownOutcome => 12,
            Kind::Differs => 13,
            Kind::BadArgs => 128,
            Kind::Exit(code) => code,
        }
    }

    /// Sets the source.
    #[must_use]
    pub(crate) fn because(self, source: Status) -> Failure {
        Failure { source: Some(source), ..self }
    }

    /// Adds a hint, which may be an `Option`.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<Option<String>>) -> Failure {
        self.hints.extend(hint.into());
        self
    }

    /// Adds advice that scripts get, too. It is a hint on a terminal, and elsewhere a further sentence of the message, so
    /// that the error stays one line. The names of etcd's tools keep their messages.
    #[must_use]
    pub(crate) fn remedy(self, remedy: String) -> Failure {
        match terminal::is_enabled() && !terminal::is_read_on(&std::io::stderr()) {
            true => self.map_message(|message| format!("{}. {remedy}", message.trim_end_matches('.'))),
            false => self.hint(remedy),
        }
    }

    /// Rewrites the message, if there is one.
    #[must_use]
    pub(crate) fn map_message(self, rewrite: impl FnOnce(String) -> String) -> Failure {
        Failure { message: self.message.map(rewrite), ..self }
    }

    /// Adds `lines` below the message.
    #[must_use]
    pub fn and(self, lines: &str) -> Failure {
        self.map_message(|message| format!("{message}\n{lines}"))
    }
}

/// Failures are equal if a script cannot distinguish them.
impl PartialEq for Failure {
    fn eq(&self, other: &Self) -> bool {
        self.code() == other.code() && self.message == other.message
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        // etcdctl treats a failed login as a failed connection.
        let is_login = find_source::<LoginFailed>(&status).is_some();
        Failure::of_call(if is_login { Kind::BadConnection } else { Kind::Error }, status)
    }
}

/// The source of the status of a call that has failed before the end of its login.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct LoginFailed(Status);

/// Marks `status` as a failure to log in.
pub(crate) fn login_failed(mut status: Status) -> Status {
    status.set_source(Arc::new(LoginFailed(status.clone())));
    status
}

/// Returns the first error of type `T` among the sources of `status`, and their sources.
pub(crate) fn find_source<T: Error + 'static>(status: &Status) -> Option<&T> {
    std::iter::successors(status.source(), |&error| error.source()).find_map(|error| error.downcast_ref())
}

/// The message for `status`. etcd's own errors are printed without the gRPC code.
pub fn status_text(status: &Status) -> String {
    let message = status.message();
    match status.code() {
        _ if is_etcd_error(message) => message.to_owned(),
        // Only the client's own timeouts have a source. Their message names the endpoints.
        Code::DeadlineExceeded if terminal::is_enabled() && status.source().is_some() => message.to_owned(),
        Code::DeadlineExceeded => timeout_text("the request"),
        Code::Cancelled if Reason::of(message) == Reason::Expired => timeout_text("the request"),
        _ => rpc_error(status),
    }
}

/// The message for a timeout of `subject`.
pub(crate) fn timeout_text(subject: &str) -> String {
    if terminal::is_enabled() { format!("{subject} timed out") } else { GO_TIMEOUT.to_owned() }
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
