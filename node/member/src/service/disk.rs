//! Raises the NOSPACE alarm for a disk that is nearly full.

use quorate_core::replica::io::Request;

use super::ServerState;
use crate::space::refuses;

/// Raises the NOSPACE alarm if writes that other members accept are filling this member's disk.
#[derive(Debug, Default)]
pub struct Monitor {
    /// The logical size at the previous poll.
    logical_bytes: Option<u64>,
    is_short: bool,
}

impl Monitor {
    /// Returns the request that raises the alarm, if the store has grown since the previous poll although the disk has
    /// no room. The caller waits for the answer before it polls again. A member that follows etcd answers the request
    /// itself, as it does for the quota.
    pub fn poll(&mut self, state: &ServerState<'_>) -> Option<Request> {
        let exempt = if state.protects_v3_space() { state.view.v2().bytes() } else { 0 };
        let bytes = state.view.logical_bytes().saturating_sub(exempt);
        let has_grown = self.logical_bytes.replace(bytes).is_some_and(|before| bytes > before);
        self.is_short = refuses(state.rows, 0);
        // The cluster does not depend on a learner, so a learner's disk must not stop it.
        if self.is_short && has_grown && !state.is_learner() { state.no_space_alarm() } else { None }
    }

    /// Whether the member refused all writes because of its disk at the latest poll.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.is_short
    }
}
