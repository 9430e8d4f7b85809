//! Decides how much damage the cluster must survive.
//!
//! A member is removed, and a disk or a log is destroyed, only if the remaining voters keep a quorum with intact logs,
//! whichever of the requested changes take effect. Any failure is therefore the cluster's fault. Administrators do not
//! know about an incarnation that an alarm has excluded. If they remove another member at that time, the cluster must
//! delay the removal until it is safe.
//!
//! Exemption: if a majority loses the synced end of its logs, acknowledged writes are lost unnoticed. No run does that.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::raft::UNKNOWN_INCARNATION;
use quorate_core::{Incarnation, NodeId};

use super::membership::Membership;
use crate::env::Env;

/// Whether an administrator may remove member `id`.
pub(crate) fn may_remove(env: &Env, membership: &Membership, id: NodeId) -> bool {
    keeps_quorum(env, membership, None, Some(id))
}

/// Whether the other members can do without this member's log. At most a minority may lack their logs.
pub(crate) fn may_lose_disk(env: &Env, membership: &Membership, member: usize) -> bool {
    if env.setup.churn.is_some() {
        return quorum_survives_disk_loss(env, membership, member);
    }
    // No data can be lost before any member is `Normal`. An early loss still counts, because the other members may
    // treat it like a later one.
    let is_bootstrapped = env.machines.iter().any(|machine| machine.is_normal);
    let others = env.machines.iter().enumerate().filter(|(other, _)| *other != member);
    let without_log = others
        .filter(|(_, machine)| {
            if is_bootstrapped { !machine.is_normal || machine.damage.is_unreliable() } else { machine.has_new_disk }
        })
        .count()
        + 1;
    without_log <= (env.machines.len() - 1) / 2
}

/// Whether every active configuration keeps a quorum if the member on `machine` loses its log.
pub(crate) fn quorum_survives_disk_loss(env: &Env, membership: &Membership, machine: usize) -> bool {
    let Some(id) = env.machines[machine].id else { return false };
    membership.is_bootstrapped() && keeps_quorum(env, membership, Some(id), None)
}

/// Whether a member with a damaged log can start over. Its log or its start options must name enough other members.
pub(crate) fn may_start_over(env: &Env, membership: &Membership, machine: usize) -> bool {
    let Some(id) = env.machines[machine].id else { return false };
    match env.machines[machine].joins {
        false => env.setup.members >= 3 || env.setup.churn.is_some(),
        true => membership.latest().len() >= 3 && membership.latest().contains_key(&id),
    }
}

/// Whether the voters of every active configuration keep a quorum with intact logs, if `lost` loses its log now and
/// `gone` is removed along with all members whose removal was requested. After the removal of `gone`, the others
/// may have to wait for an excluded member to return.
fn keeps_quorum(env: &Env, membership: &Membership, lost: Option<NodeId>, gone: Option<NodeId>) -> bool {
    let leaving = env.pending_removals(gone);
    // A leader may promote a learner that it heard from recently, even if the learner has lost its disk since.
    let was_admitted = |id: NodeId| {
        let is_known = |incarnation: &Incarnation| *incarnation != UNKNOWN_INCARNATION;
        membership.active_configs().any(|config| config.learners.get(&id).is_some_and(is_known))
    };
    let unreliable = env.machines.iter().filter_map(|machine| {
        machine.id.filter(|id| machine.damage.is_unreliable() || (machine.has_new_disk && was_admitted(*id)))
    });
    let future_voters: BTreeSet<NodeId> = unreliable.chain(lost).filter(|id| Some(*id) != gone).collect();
    let lacks_log = |id: NodeId| Some(id) == lost || may_have_lost_log(env, id);
    let suffices = |voters: &BTreeMap<NodeId, Incarnation>| {
        let mut ids: Vec<NodeId> = voters.keys().copied().filter(|id| Some(*id) != gone).collect();
        // These members may be about to become voters.
        ids.extend(future_voters.iter().filter(|id| !voters.contains_key(id)));
        let without_log = || ids.iter().filter(|id| lacks_log(**id));
        // A quorum may still count on any member that is not excluded.
        let is_excluded = |id: &NodeId| voters.get(id).is_some_and(|incarnation| is_excluded(env, *id, *incarnation));
        let waits = gone.is_some() && without_log().all(is_excluded);
        ids.len() > leaving && (waits || without_log().count() <= (ids.len() - leaving - 1) / 2)
    };
    // A removed member votes until the leader drops it, which can be much later. At worst, only those with logs leave.
    let will_suffice = |voters: &BTreeMap<NodeId, Incarnation>| {
        let mut staying = voters.clone();
        staying.retain(|id, _| !membership.is_removed(*id) || lacks_log(*id));
        // Without a lost log, the last voters may leave too, because the leader waits for their successors.
        let has_all_logs = future_voters.is_empty() && !staying.keys().any(|id| lacks_log(*id));
        has_all_logs || suffices(&staying)
    };
    let sets = membership.active_configs().flat_map(|config| [&config.voters, &config.outgoing]);
    sets.filter(|voters| !voters.is_empty()).all(suffices)
        && membership.active_configs().map(|config| &config.voters).filter(|it| !it.is_empty()).all(will_suffice)
}

fn may_have_lost_log(env: &Env, id: NodeId) -> bool {
    env.machine_of(id).map(|machine| &env.machines[machine]).is_none_or(|it| !it.is_normal || it.damage.is_unreliable())
}

/// Whether an active alarm excludes this incarnation. A change that is requested from now on comes later in the
/// log, so it must not lead to a configuration that needs this incarnation.
fn is_excluded(env: &Env, id: NodeId, incarnation: Incarnation) -> bool {
    let mut processes = env.machines.iter().filter_map(|machine| machine.process.as_ref());
    processes.any(|process| process.published().view.excludes((id, incarnation)))
}
