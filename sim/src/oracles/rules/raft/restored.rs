//! The rules for elections in a restored cluster, whose configuration names each member that has not started by a
//! placeholder. (`docs/internals/recovery-protocol.md`)

use std::collections::BTreeMap;

use quorate_core::entry::{Configuration, RESTORED_LOG_START, RecoveryState};
use quorate_core::raft::Body;
use quorate_core::raft::restored::is_placeholder;
use quorate_core::{Incarnation, LogIndex, NodeId};

use super::step::Step;

/// A bootstrap reply carries the sender's name for its receiver in the term, without this many low bits.
pub(super) const NAME_SHIFT: u32 = 2;

/// Returns whether `named` is a placeholder for the backup from which `disk` was restored.
pub(super) fn fits(disk: Incarnation, named: Incarnation) -> bool {
    is_placeholder(named) && (disk.0 ^ named.0) << 32 == 0
}

/// Returns whether `config` names the member by a placeholder that its disk fits.
fn awaits(config: &Configuration, (id, disk): (NodeId, Incarnation)) -> bool {
    config.members().any(|(member, named)| member == id && fits(disk, named))
}

/// Returns whether the member has heard of entries after the backup, which a log that ends at `last` lacks.
pub(super) fn would_begin_second_history(step: &Step<'_>, last: LogIndex) -> bool {
    last <= RESTORED_LOG_START.0 && awaits(step.config, step.own())
}

/// Checks a step that begins a pre-vote.
pub(super) fn check_queries(step: &Step<'_>) {
    let mut absent = step.config.members().filter(|(id, named)| *id != step.own().0 && is_placeholder(*named));
    step.policies.expect(
        absent.all(|(id, _)| step.queries(id)),
        "a pre-vote asks each placeholder whether its member has started",
    );
}

/// The restored members that have started late, and have shown that they belong to this member's cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct LateMembers(BTreeMap<NodeId, Incarnation>);

impl LateMembers {
    /// Records a sender that has no entries or names this member. Any other may be from an earlier restore.
    pub(super) fn observe(&mut self, step: &Step<'_>) {
        if let Some((from, message)) = step.received()
            && let Body::BootstrapReply { to, recovery_state: RecoveryState::Normal, is_bootstrap_peer } = message.body
            && step.is_normal()
            && to == step.own().1
            && awaits(step.config, (from, message.incarnation))
            && (is_bootstrap_peer || message.term.0 == to.0 >> NAME_SHIFT)
        {
            self.0.insert(from, message.incarnation);
        }
    }

    /// Returns the configuration that decides an election. It names the late members, which may include this member.
    pub(super) fn electorate(&self, step: &Step<'_>) -> Configuration {
        let mut config = step.config.clone();
        for (id, named) in config.voters.iter_mut().chain(&mut config.outgoing) {
            let disk = if *id == step.own().0 { Some(step.own().1) } else { self.0.get(id).copied() };
            *named = disk.filter(|disk| fits(*disk, *named)).unwrap_or(*named);
        }
        config
    }
}
