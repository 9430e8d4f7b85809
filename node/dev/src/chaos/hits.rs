//! What the clients could feel of a fault.

use std::fmt;
use std::sync::{Arc, Mutex};

/// The hits of one fault. The relay adds to them, and the timeline reports them.
pub(super) type Counter = Arc<Mutex<Hits>>;

/// The traffic that a fault has delayed, broken, or left with a member that could not serve it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Hits {
    pub(super) calls: usize,
    pub(super) streams: usize,
    /// The attempts to connect to a killed or paused member. A gRPC client sends no call until such an attempt succeeds.
    pub(super) dials: usize,
    /// Whether the fault has had its effect, if the numbers do not tell. For example, a lease can survive a held renewal.
    pub(super) has_had_effect: Option<bool>,
}

impl Hits {
    pub(super) fn is_felt(self) -> bool {
        self.has_had_effect.unwrap_or(self.has_any())
    }

    pub(super) fn has_any(self) -> bool {
        self.calls + self.streams + self.dials > 0
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            calls: self.calls + other.calls,
            streams: self.streams + other.streams,
            dials: self.dials + other.dials,
            has_had_effect: None,
        }
    }
}

impl fmt::Display for Hits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (calls, streams) = (counted(self.calls, "call"), counted(self.streams, "stream"));
        write!(f, "{calls}, {streams} and {}", counted(self.dials, "connection attempt"))
    }
}

/// Returns `count` with the singular or plural of `noun`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
