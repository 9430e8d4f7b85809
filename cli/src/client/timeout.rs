//! The error for a call that has reached the command timeout.

use std::error::Error;
use std::sync::Arc;

use tonic::Status;

use super::{Client, Config};
use crate::failure::{GO_TIMEOUT, rpc_error, status_text};
use crate::{go, terminal};

/// The source of the status of a call that has timed out.
#[derive(Debug)]
pub(crate) struct TimedOut {
    /// The settings of the call without its credentials, for a diagnosis of its endpoints.
    pub(crate) config: Config,
    /// The error of the latest attempt.
    latest: Option<Arc<dyn Error + Send + Sync>>,
}

impl std::fmt::Display for TimedOut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let limit = go::format_duration(self.config.command_timeout.unwrap_or_default());
        write!(f, "the request to {} timed out after {limit}", self.config.endpoints.join(","))
    }
}

impl Error for TimedOut {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.latest.as_deref()?)
    }
}

/// What a call was doing when it timed out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaiting {
    /// No attempt was in flight.
    Endpoint,
    /// The call has no effect, or is safe to repeat.
    Read,
    Write,
}

impl Client {
    /// Returns the error for a step of several calls that has reached the command timeout.
    pub(crate) fn timed_out(&self) -> Status {
        self.timeout_status(Awaiting::Endpoint, None)
    }

    /// Returns the error for a call whose latest finished attempt has failed with `last_error`.
    pub(super) fn timeout_status(&self, awaiting: Awaiting, last_error: Option<Status>) -> Status {
        let config = Config { user: None, token: None, ..self.config.clone() };
        let mut source = TimedOut { config, latest: None };
        let mut own = source.to_string();
        if awaiting == Awaiting::Write {
            own += ", and may still take effect";
        }
        let mut etcds = GO_TIMEOUT.to_owned();
        if let Some(error) = self.dialler.last_error().clone().filter(|_| awaiting == Awaiting::Endpoint) {
            own = format!("{own} ({})", error.detail());
            etcds = format!("latest balancer error: {error}");
            source.latest = Some(error);
        } else if let Some(status) = last_error {
            own = format!("{own} ({})", status_text(&status));
            etcds = format!("latest balancer error: {}", rpc_error(&status));
            source.latest = Some(Arc::new(status));
        }
        let mut status = Status::deadline_exceeded(if terminal::is_enabled() { own } else { etcds });
        status.set_source(Arc::new(source));
        status
    }
}
