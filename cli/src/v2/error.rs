//! Why a v2 request failed. The messages are those of etcd's v2 client, because scripts match them.

use crate::failure::{Failure, Kind, timeout_text};

/// etcdctl's exit code for a failed request.
const SERVER_ERROR: u8 = 4;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the server does not serve API v2: start it with --enable-v2, or unset ETCDCTL_API to use API v3")]
    Disabled,
    #[error("client: no endpoints available")]
    NoEndpoints,
    #[error("{}", timeout_text(&format!("the request to {endpoints}")))]
    TimedOut { endpoints: String },
    /// The failure of each endpoint that was tried.
    #[error("client: etcd cluster is unavailable or misconfigured{}", list(.0, "; "))]
    Cluster(Vec<EndpointError>),
    #[error("client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint")]
    InvalidJson,
    #[error("unexpected status code {0}")]
    Status(u16),
    /// An error of the keys API.
    #[error("{code}: {message} ({cause}) [{index}]")]
    Keys { code: u64, message: String, cause: String, index: u64 },
    #[error("{0}")]
    Other(String),
}

/// Why a request failed on one endpoint.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct EndpointError {
    pub(super) stage: Stage,
    pub(super) text: String,
}

/// How far a failed request got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The name lookup or the connection failed.
    Unreachable,
    /// The request was not sent for another reason, such as a failed TLS handshake.
    Unsent,
    /// The endpoint responded that it does not serve API v2.
    Disabled,
    /// The endpoint may have received and executed the request.
    Sent,
}

impl Stage {
    pub(super) fn error(self, text: impl ToString) -> EndpointError {
        EndpointError { stage: self, text: text.to_string() }
    }
}

impl Error {
    /// Whether no endpoint has shown whether it serves API v2.
    pub(super) fn is_unanswered(&self) -> bool {
        matches!(self, Self::Cluster(_) | Self::TimedOut { .. })
    }

    /// Whether no endpoint could be reached.
    pub(super) fn is_connection_error(&self) -> bool {
        match self {
            Self::Cluster(errors) => errors.iter().all(|error| error.stage == Stage::Unreachable),
            other => matches!(other, Self::TimedOut { .. }),
        }
    }

    /// The failure of a command on keys, or of the member lookup that precedes every command.
    pub(super) fn failure(self) -> Failure {
        let text = match &self {
            Self::Cluster(errors) => format!("Error:  {self}\n{}", list(errors, "")),
            Self::NoEndpoints => format!(
                "etcd cluster has no published client endpoints.\n\
                 Try '--no-sync' if you want to access non-published client endpoints.\nError:  {self}"
            ),
            _ => format!("Error:  {self}"),
        };
        Failure::new(Kind::Exit(SERVER_ERROR), text)
    }
}

/// The failure of a command on members, users or roles.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::error(error.to_string())
    }
}

fn list(errors: &[EndpointError], prefix: &str) -> String {
    errors.iter().enumerate().map(|(number, error)| format!("{prefix}error #{number}: {error}\n")).collect()
}
