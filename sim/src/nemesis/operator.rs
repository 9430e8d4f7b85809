//! The faults in which an operator edits a member's flags, or recovers the cluster from one member.

use quorate_core::NodeId;

use crate::devices::time::{MICRO, Nanos};
use crate::env::Env;
use crate::env::command_line::Force;
use crate::env::machine::CrashKind;
use crate::oracles::Oracles;
use crate::plan::schedule::FlagEdit;

/// Restarts `member` with edited flags. Returns false if the cluster has not recorded its members yet, because it takes them from
/// the flags.
pub(super) fn edit_flags(
    env: &mut Env,
    oracles: &Oracles,
    now: Nanos,
    member: usize,
    edit: FlagEdit,
    down: Nanos,
) -> bool {
    let machine = &mut env.machines[member];
    if machine.id.is_none() || !oracles.membership.is_bootstrapped() {
        return false;
    }
    match edit {
        FlagEdit::Copied | FlagEdit::Forced => machine.unit.mistake = Some(edit),
        _ => machine.unit.edit = Some(edit),
    }
    env.stop_gracefully(now, member, down);
    true
}

/// Destroys all machines but one, whose member restarts with `--force-new-cluster`. Returns false if no member can be that survivor.
///
/// The survivor has every committed entry and keeps its revision, so all oracles continue: no acknowledged write may be lost.
///
/// Exemption: a forced start loses the writes that its member lacks, and then raises the revision. Only trials do that.
pub(super) fn force_new_cluster(env: &mut Env, oracles: &mut Oracles, now: Nanos, down: Nanos) -> bool {
    let candidates = Vec::from_iter(env.members().into_iter().filter(|member| may_survive(env, oracles, *member)));
    if env.setup.churn.is_none() || oracles.membership.latest().len() < 2 || candidates.is_empty() {
        return false;
    }
    let survivor = candidates[(now / MICRO) as usize % candidates.len()];
    for member in env.members() {
        let id = env.machines[member].id.expect("it has a member");
        if member == survivor {
            env.kill(now, member, down, CrashKind::Process);
            env.machines[member].unit.force = Force::Needed;
            oracles.membership.observe_forced_start(id);
        } else {
            env.retire(now, member, id);
            env.machines[member].frames_valid_since = env.machines[member].epoch;
            oracles.membership.observe_lost_disk(id);
        }
    }
    true
}

/// Whether `member` is sound, stays a member, and has durably stored every committed entry.
fn may_survive(env: &Env, oracles: &Oracles, member: usize) -> bool {
    let (machine, Oracles { membership, consensus, .. }) = (&env.machines[member], oracles);
    let stays = |id: NodeId| {
        membership.latest().contains_key(&id)
            && !membership.is_removed(id)
            && !env.requested_removals.contains(&Some(id))
    };
    // A log that ends with an entry of the latest leader is a prefix of that leader's log.
    let log = machine.disk.durable_log();
    let follows_leader = log.last() > log.start() && log.holds(log.last(), Some(consensus.latest_term()));
    machine.process.is_some()
        && machine.is_sound()
        && machine.id.is_some_and(stays)
        && !machine.backends.is_force_spent()
        && follows_leader
        && log.last() >= consensus.last_committed()
}
