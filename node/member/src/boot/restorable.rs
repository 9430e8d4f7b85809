//! Decides which data a member may discard. It may discard only data that the other members can restore.

use std::collections::BTreeMap;

use quorate_core::entry::{Configuration, Payload, Recovered, RecoveryState};
use quorate_core::format::wal::{Damage, SalvagedLog};
use quorate_core::{Incarnation, LogIndex, NodeId};

use super::{BootOptions, last_index};

/// Whether `voters` can restore `member`. A voter that starts over is readmitted by a quorum that excludes it, so two
/// other voters are needed, which are a quorum of three. A learner needs only one voter.
pub(super) fn can_restore<'a>(voters: impl Iterator<Item = &'a NodeId>, member: NodeId) -> bool {
    let (own, others): (Vec<&NodeId>, Vec<&NodeId>) = voters.partition(|id| **id == member);
    others.len() >= if own.is_empty() { 1 } else { 2 }
}

/// Whether the members in `sound`, which have answered with an intact log, are a majority of each of `active_configs`.
#[must_use]
pub fn is_sound_quorum(active_configs: &[Vec<NodeId>], sound: &[NodeId]) -> bool {
    active_configs.iter().all(|voters| 2 * voters.iter().filter(|id| sound.contains(id)).count() > voters.len())
}

/// Whether each of a log's `configs`, which may all be active, can restore `member`. They are given last first. All must,
/// because the committed one has to commit the entry that readmits the member, however far its own log has got.
///
/// A log records its commit index late, so it may still show the voters from before the cluster grew. Those no longer
/// count if all voter sets that another member reports have a newer voter. That member cannot be behind them instead,
/// because a removed voter never returns.
fn can_configs_restore<'a>(
    boot: &BootOptions,
    configs: impl Iterator<Item = &'a Configuration>,
    member: NodeId,
) -> bool {
    let mut configs = configs.peekable();
    let Some(&last) = configs.peek() else { return false };
    let reported = boot.active_configs.as_ref().filter(|_| boot.is_restorable(member) == Some(true));
    let allows = |voters: &BTreeMap<NodeId, Incarnation>| {
        let is_newer = |id: &NodeId| last.voters.contains_key(id) && !voters.contains_key(id);
        can_restore(voters.keys(), member) || reported.is_some_and(|sets| sets.iter().all(|it| it.iter().any(is_newer)))
    };
    configs.all(|config| allows(&config.voters) && (config.outgoing.is_empty() || allows(&config.outgoing)))
}

/// Whether the log shows that the other members can restore this member.
fn is_restorable(boot: &BootOptions, recovered: &Recovered) -> bool {
    can_configs_restore(boot, active_configs(recovered), recovered.identity.member)
}

/// Whether a member may discard its log. Both the log and any member that was asked must confirm that it can be
/// restored. A member that joined a cluster must ask, because its log may end before it became a voter.
pub(super) fn can_discard(boot: &BootOptions, recovered: &Recovered) -> bool {
    is_restorable(boot, recovered) && boot.is_restorable(recovered.identity.member).unwrap_or(!boot.joins)
}

/// Whether a member may discard a damaged log. The unreadable part may contain any configuration, so another member
/// must be asked unless that is ruled out.
pub(super) fn can_discard_damaged(boot: &BootOptions, log: Option<&SalvagedLog>) -> bool {
    let member = log.map_or(boot.member, |log| log.identity.member);
    match log.and_then(SalvagedLog::active_configs) {
        Some(configs) => {
            can_configs_restore(boot, Vec::from_iter(configs).into_iter().rev(), member)
                && boot.is_restorable(member).unwrap_or(!boot.joins)
        }
        None => boot.is_restorable(member).unwrap_or(false),
    }
}

/// Whether other members may rely on this member's acknowledgements and votes. When they no longer do, they exclude its
/// incarnation.
fn is_relied_on(recovered: &Recovered) -> bool {
    recovered.identity.recovery_state == RecoveryState::Normal
}

/// How a member continues from the log and the applied state that it has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecoveryPlan {
    /// Keep both the log and the state.
    Continue,
    /// Keep only the log, because it is intact and other members may rely on it. The state ends before the log begins.
    KeepLog(Damage),
    /// Discard both and use a new incarnation, because entries are lost or no member relies on the log. See
    /// [`super::discard_log`].
    StartOver(Damage),
}

/// Decides how a member continues if its applied state ends at index `applied`.
///
/// # Errors
/// Entries are missing between the state and the log, and the other members cannot restore them.
pub(super) fn plan(boot: &BootOptions, recovered: &Recovered, applied: LogIndex) -> Result<RecoveryPlan, Damage> {
    let Err(missing) = check_applied(recovered, applied) else { return Ok(RecoveryPlan::Continue) };
    let is_log_sound = applied < recovered.start_index;
    if is_log_sound && is_relied_on(recovered) && is_restorable(boot, recovered) {
        return Ok(RecoveryPlan::KeepLog(missing));
    }
    // A log that has lost its end may lack later configurations, so the answer of the other members overrides it.
    let is_overridden = !is_log_sound && boot.is_restorable(recovered.identity.member) == Some(true);
    if is_overridden || can_discard(boot, recovered) { Ok(RecoveryPlan::StartOver(missing)) } else { Err(missing) }
}

/// Checks that the log continues the applied state, which has got to index `applied`: the log must not begin after it,
/// and it cannot end before it, since only durable entries are applied. The latter often reveals that the last durable
/// records are damaged: without a mark behind them ([`crate::wal::Wal::mark`]) they look like a torn tail.
fn check_applied(recovered: &Recovered, applied: LogIndex) -> Result<(), Damage> {
    let start = recovered.start_index;
    let last = last_index(recovered);
    if applied < start {
        return Err(Damage::Missing { first: applied.next(), last: start });
    }
    if applied > last {
        return Err(Damage::Missing { first: last.next(), last: applied });
    }
    Ok(())
}

/// Whether the log proves that its member was removed. `applied` is the applied index. While the removal may be
/// uncommitted, the member may still be needed to commit it.
pub(super) fn is_removed(recovered: &Recovered, applied: LogIndex) -> bool {
    let (index, config) = configurations(recovered).next().expect("there is always the configuration at the start");
    index > LogIndex(0)
        && index <= applied.max(recovered.hard_state.commit)
        && config.members().all(|(member, _)| member != recovered.identity.member)
}

/// The configuration at the last commit index that the log knows of, and those after it.
fn active_configs(recovered: &Recovered) -> impl Iterator<Item = &Configuration> {
    let commit = recovered.hard_state.commit;
    let mut is_before = false;
    configurations(recovered)
        .take_while(move |(index, _)| !std::mem::replace(&mut is_before, *index <= commit))
        .map(|(_, config)| config)
}

/// The configurations in the log with their indexes, last first.
fn configurations(recovered: &Recovered) -> impl Iterator<Item = (LogIndex, &Configuration)> {
    let configs = recovered.entries.iter().rev().filter_map(|entry| match &entry.payload {
        Payload::Config(config) => Some((entry.index, config)),
        Payload::Empty | Payload::Command(_) => None,
    });
    configs.chain([(recovered.start_index, &recovered.config)])
}
