//! When an attempt at a call is abandoned, and whether it is repeated. A call has one attempt in flight at a time.

use std::time::Duration;

use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_core::reach;

use super::backoff;
use crate::status::{Code, Reason, is_etcd_error};

/// How long a repeatable call waits for a current endpoint. It may not need a quorum, and it can still move later.
const READ_SEARCH: Duration = Duration::from_millis(500);
/// How long a write without a timeout waits for a current endpoint. This covers an election with the default timeout.
const WRITE_SEARCH: Duration = Duration::from_secs(3);
const WRITE_SEARCH_MAX: Duration = Duration::from_secs(10);

/// How long the first attempt at a read or a renewal stays on an endpoint that is behind.
const READ_GRACE: Duration = Duration::from_millis(250);
/// How long a stream stays on an endpoint that is behind. Moving many streams is expensive.
const STREAM_GRACE: Duration = Duration::from_secs(2);
/// How long a write stays on an endpoint that is behind. A member that runs reports a timeout of its own sooner. This
/// must end before the overdue probe times out, because a new connection may then hide that the old one is dead.
const WRITE_GRACE: Duration = Duration::from_secs(8);

/// The timeout of the first attempt at a renewal. It also applies on a current member, because etcd keeps waiting for a
/// hung leader to which it has forwarded the renewal.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The kinds of calls that the policy treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A call that must take effect at most once.
    Write,
    /// A call that is safe to repeat, such as a range or a login.
    Read,
    /// One keep-alive of a lease.
    Renewal,
    /// A long-lived stream that is safe to reopen, such as a watch.
    Stream,
}

/// What a failed attempt means for its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The endpoint has not executed the request, and never will.
    NotExecuted,
    /// The request may have taken effect, or may still do so.
    Unknown,
    /// The error is the cluster's answer, so another endpoint would return it too.
    Rejected,
    /// The request was not executed, because a restore has paused the whole cluster.
    Paused,
}

impl Outcome {
    /// Classifies the status of a request that was sent.
    #[must_use]
    pub fn of_status(code: Code, message: &str) -> Self {
        match Reason::of(message) {
            // The code of a learner's refusal depends on etcd's version.
            Reason::Unreachable | Reason::Error(Error::NotSupportedForLearner) => Self::NotExecuted,
            Reason::Error(Error::PausedForRestore) => Self::Paused,
            _ if code == Code::Unavailable => Self::Unknown,
            _ => Self::Rejected,
        }
    }
}

/// Whether a call that failed with this status may succeed later on the same endpoint.
#[must_use]
pub fn may_pass(code: Code, message: &str) -> bool {
    let is_cut = matches!(code, Code::DeadlineExceeded | Code::Cancelled | Code::Unknown) && !is_etcd_error(message);
    is_cut || is_not_executed(code, message) || Outcome::of_status(code, message) == Outcome::Unknown
}

/// Whether a write that failed with this status has had no effect, and may succeed later on the same endpoint.
#[must_use]
pub fn is_not_executed(code: Code, message: &str) -> bool {
    match Outcome::of_status(code, message) {
        // A learner keeps refusing.
        Outcome::NotExecuted => code != Code::FailedPrecondition,
        Outcome::Paused => true,
        Outcome::Unknown | Outcome::Rejected => Reason::of(message) == Error::TooManyRequests,
    }
}

/// One call, across all of its attempts.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub(super) kind: Kind,
    timeout: Option<Duration>,
    failures: u32,
}

impl Call {
    /// Starts a call. The caller enforces the `timeout`, which covers all attempts.
    #[must_use]
    pub fn new(kind: Kind, timeout: Option<Duration>) -> Self {
        Self { kind, timeout, failures: 0 }
    }

    /// The number of attempts that have been repeated.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Records a failed attempt. Returns the pause before the next attempt, or `None` if the call has failed.
    pub fn failed(&mut self, outcome: Outcome) -> Option<Duration> {
        match (outcome, self.kind) {
            (Outcome::Rejected, _) | (Outcome::Unknown, Kind::Write) => None,
            // The caller has made this request for the data from before the restore.
            (Outcome::Paused, Kind::Write | Kind::Read) => None,
            (Outcome::NotExecuted | Outcome::Unknown | Outcome::Paused, _) => {
                reach!(WriteRepeated if self.kind == Kind::Write);
                let pause = backoff(self.failures);
                self.failures = self.failures.saturating_add(1);
                Some(pause)
            }
        }
    }

    /// When an attempt is abandoned, with [`Outcome::Unknown`]. `active` is when it began or last received bulk data, which
    /// delays the probes on its connection. `behind_since` is [`Balancer::behind_since`](super::Balancer::behind_since)
    /// for its endpoint.
    ///
    /// Later attempts get more time, so that a call also completes if all members are slow.
    #[must_use]
    pub fn abandon_at(&self, active: Instant, behind_since: Option<Instant>) -> Instant {
        let attempt = self.failures.min(3) + 1;
        let grace = match self.kind {
            Kind::Read | Kind::Renewal => READ_GRACE * attempt,
            Kind::Stream => STREAM_GRACE,
            Kind::Write => WRITE_GRACE,
        };
        let limit = if self.kind == Kind::Renewal { active + RENEWAL_TIMEOUT * attempt } else { Instant::FAR };
        behind_since.map_or(limit, |since| limit.min(since.max(active) + grace))
    }

    /// How long no endpoint must have been current before the call goes to an endpoint that has not answered its probe.
    pub(super) fn search_time(&self) -> Duration {
        if self.kind == Kind::Write { self.search_time_max() } else { self.search_time_max().min(READ_SEARCH) }
    }

    /// How long no endpoint must have been current before the call goes to any connected endpoint.
    pub(super) fn search_time_max(&self) -> Duration {
        self.timeout.map_or(WRITE_SEARCH, |timeout| (timeout / 4 * 3).min(WRITE_SEARCH_MAX))
    }
}
