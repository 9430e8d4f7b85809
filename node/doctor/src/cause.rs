//! The diagnosis of an endpoint or a member that cannot be used.

mod problem;

use std::fmt;

pub use self::problem::Problem;
use crate::kind;
pub use crate::kind::{DISK_SPACE, MEMORY};

/// The beginning of a member's description of its lack of disk space.
pub(crate) const SHORT_OF_DISK: &str = "short of disk space";
/// The beginning of a member's description of an index that is too large.
pub(crate) const SHORT_OF_MEMORY: &str = "short of memory";
/// The beginning of a member's description of a log or an applier that makes no progress.
const STALLED: &str = "stalled: ";
/// The beginning of the error of a member that has diverged.
const DIVERGED: &str = "serves no clients, because its state";
/// The advice for an index that is too large.
pub const SHRINK_INDEX: &str = "compact the history, delete keys or leases, or give the member more memory. After a \
                                delete, put one small key and compact at that put's revision, or the deleted keys stay in the index. \
                                The command reclaim does that";

/// The diagnosis of an endpoint that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The machine-readable category, such as `unreachable`, `starting`, `certificate`, `tls` or `access`.
    pub kind: &'static str,
    /// The problem, phrased to follow the endpoint's name, such as "refuses connections".
    pub problem: String,
    /// The suggested fix.
    pub advice: String,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.problem, self.advice)
    }
}

impl Cause {
    pub(crate) fn new(kind: &'static str, problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { kind, problem: problem.into(), advice: advice.into() }
    }

    /// Diagnoses a member that has no client URLs.
    pub fn of_missing_urls() -> Self {
        let advice = "start the member; if it is running, its log shows what it is waiting for";
        Self::new(kind::SILENT, "has not published any client URLs", advice)
    }

    /// Diagnoses an entry of `errors` in a member's status.
    pub fn of_own_error(error: &str) -> Self {
        match error.starts_with(SHORT_OF_DISK) {
            true => Problem::ShortOfDisk(error.to_owned()).into(),
            false if error.starts_with(SHORT_OF_MEMORY) => Self::new(MEMORY, format!("is {error}"), SHRINK_INDEX),
            false if error.starts_with(STALLED) => Self::new(
                kind::STALLED,
                format!("is {error}"),
                "wait if its log shows that it is loading a snapshot. Otherwise check its disks: it resumes by itself once \
                 they respond",
            ),
            false if error.starts_with(DIVERGED) => Self::new(
                kind::EXCLUDED,
                error,
                "keep the other members running and reachable; they rebuild this one. Then check its memory and disk",
            ),
            false => Self::new(kind::ERROR, format!("reports: {error}"), "look for the reason in the member's log"),
        }
    }

    /// Diagnoses an entry of `errors` in a member's status that describes the whole cluster.
    pub fn of_cluster_error(error: &str) -> Option<Self> {
        Problem::of_writes(error).map(Self::from)
    }

    /// Whether nothing listens at the address.
    pub(crate) fn is_refusal(&self) -> bool {
        [Problem::ConnectionRefused, Problem::MissingSocket].map(Self::from).contains(self)
    }

    /// Whether the address certainly does not lead to a client port.
    pub(crate) fn is_wrong_address(&self) -> bool {
        self.is_refusal() || [Problem::UnresolvedHost, Problem::NotClientPort].map(Self::from).contains(self)
    }

    /// Diagnoses a server's error message. Returns `None` if the message is not recognised.
    pub fn of_reply(message: &str) -> Option<Self> {
        Problem::of_reply(message).map(Self::from)
    }

    /// The generic diagnosis, which quotes `detail`.
    pub fn unknown(detail: &str) -> Self {
        Self::new(kind::UNREACHABLE, format!("does not respond: {detail}"), "check the address and the server's log")
    }
}
