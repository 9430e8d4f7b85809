//! The simulator's record of damage to a member's applied state. Oracles compare it with the member's own reports.

use quorate_core::LogIndex;

use super::Env;
use super::member::Process;
use crate::devices::time::Nanos;

/// The damage to a member's applied state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StateDamage {
    /// The state has diverged since the member applied this entry.
    pub(crate) diverged_since: Option<LogIndex>,
    /// The index and the hash of the first state that the process has reached from `diverged_since` on.
    pub(crate) first_suspect: Option<(LogIndex, u64)>,
    /// When the member received that entry.
    pub(crate) diverged_at: Nanos,
    /// The member applied a tampered entry itself. Otherwise it received a diverged snapshot.
    pub(crate) is_origin: bool,
    /// The member was seen to have a diverged state, and may have sent its hash to its peers.
    pub(crate) was_observed: bool,
    /// The cluster may exclude the current incarnation, because its peers have seen a diverged hash. That holds even if
    /// the member has since restarted from an older state.
    pub(crate) may_be_excluded: bool,
    /// `may_be_excluded` has a cause other than a divergence. A snapshot that repairs the state does not end it, because
    /// the member may have reported the damage already.
    pub(crate) has_other_cause: bool,
    /// A diverged member has sent a snapshot to this one, which has not installed another one since.
    pub(crate) was_sent_diverged_state: bool,
    /// When the member detected the divergence.
    pub(crate) detected_at: Option<Nanos>,
    /// The member stores a wrong value for an entry of etcd, which state hashes do not cover.
    pub(crate) differs_from_etcd: bool,
    /// The stored state has bit rot. Each scrub reports it again.
    pub(crate) has_bit_rot: bool,
    /// If the state was destroyed, the start of the log at that time.
    pub(crate) lost_log_start: Option<LogIndex>,
    /// The cluster has excluded the incarnation, so the next start creates a new one.
    pub(crate) is_excluded: bool,
}

impl StateDamage {
    /// Records a cause of exclusion other than a divergence.
    pub(crate) fn allow_exclusion(&mut self) {
        (self.may_be_excluded, self.has_other_cause) = (true, true);
    }

    /// The cluster may exclude the current incarnation, now or after it installs the snapshot that it was sent.
    pub(crate) fn is_unreliable(&self) -> bool {
        self.may_be_excluded || self.was_sent_diverged_state
    }
}

impl Env {
    /// Whether the state of this member has diverged.
    pub(crate) fn is_diverged(&self, member: usize) -> bool {
        let damage = &self.machines[member].damage;
        damage.diverged_since.is_some() || damage.differs_from_etcd
    }

    /// Whether the member is running with its log but without an applied state.
    pub(crate) fn is_state_lost(&self, member: usize) -> bool {
        self.machines[member].process.as_ref().is_some_and(Process::is_state_lost)
    }
}
