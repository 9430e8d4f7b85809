//! Faults that damage a member's applied state: divergence, bit rot and loss.
//!
//! # Which states may be lost
//!
//! A member without a state still counts for quorums, because it has its log. However, it cannot send entries that its
//! log no longer has, and an incarnation is excluded only if a quorum remains without it. So with a fixed membership,
//! any set of states may be lost if another member's state reaches the start of each of their logs. All later commits
//! are in those logs, the other member can be elected with their votes, and it rebuilds them one by one. This also
//! holds with lost disks, which never affect more than a minority. From then on the member counts as having no log,
//! because its incarnation may be excluded at any time. No further disk is lost, and no further state diverges, beyond
//! that minority.
//!
//! While the membership changes, a configuration may be small and may leave out the member that has the missing data.
//! A state is then lost only where the whole disk could be lost. A member gets a new disk if the members named in its
//! log cannot restore it.

use bytes::Bytes;
use quorate_core::entry::RecoveryState;
use quorate_core::format::codec;
use quorate_core::raft::Role;
use quorate_core::replica::PeerMessage;
use quorate_core::{LogIndex, NodeId};

use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::machine::{CrashKind, Machine};
use crate::env::member::Process;
use crate::oracles::Oracles;
use crate::oracles::quorum_budget::{may_lose_disk, quorum_survives_disk_loss};

/// Makes `member` apply a different value than the next committed put has, if a majority of the voters is sure to
/// stay correct.
pub(crate) fn diverge(env: &mut Env, oracles: &Oracles, member: usize) -> bool {
    let Some(process) = &env.machines[member].process else { return false };
    let (status, id) = (process.status(), env.machines[member].id);
    let voters = &status.config.voters;
    let is_following_voter = id.is_some_and(|id| voters.contains_key(&id)) && status.role == Role::Follower;
    let runs = |id| env.machine_of(id).is_some_and(|machine| env.machines[machine].process.is_some());
    let all_run = voters.keys().all(|id| runs(*id));
    let others_are_reliable = env.machines.iter().all(|machine| !machine.damage.is_unreliable());
    let is_normal = status.recovery_state == RecoveryState::Normal && status.config.outgoing.is_empty();
    if is_following_voter
        && all_run
        && others_are_reliable
        && is_normal
        && voters.len() >= 3
        && !is_shrinking(oracles)
        && may_lose_disk(env, &oracles.membership, member)
    {
        let process = env.machines[member].process.as_mut().expect("checked above");
        process.tamper();
        env.machines[member].damage.may_be_excluded = true;
        return true;
    }
    false
}

/// Whether a removed member still votes. Its removal waits for a member without a log, but not for one with a damaged state,
/// so it could leave too few voters for a rebuild.
fn is_shrinking(Oracles { membership, .. }: &Oracles) -> bool {
    membership.active_configs().any(|it| it.voters.keys().any(|id| membership.is_removed(*id)))
}

/// Makes a scrub of `member` report bit rot in its stored state. The state in memory stays correct.
///
/// The cluster must rebuild the member, or remove it. With a fixed membership, two members may have bit rot at once if all
/// members are `Normal`. While the membership changes, a state rots only where the whole disk could be lost. The
/// `refusal` trial covers a cluster that is or becomes too small for a rebuild.
pub(crate) fn rot_state(env: &mut Env, oracles: &Oracles, now: Nanos, member: usize) -> bool {
    let others_suffice = if env.setup.churn.is_some() {
        !is_shrinking(oracles) && quorum_survives_disk_loss(env, &oracles.membership, member)
    } else {
        let remembers = |it: &Machine| it.is_normal && (!it.damage.may_be_excluded || it.damage.has_bit_rot);
        let found = env.machines.iter().filter(|machine| machine.damage.has_bit_rot).count();
        env.machines.len() >= 3 && env.machines.iter().all(remembers) && found < 2
    };
    if !others_suffice {
        return false;
    }
    let machine = &mut env.machines[member];
    let Some(process) = &machine.process else { return false };
    if machine.damage.has_bit_rot || process.status().recovery_state != RecoveryState::Normal {
        return false;
    }
    machine.damage.has_bit_rot = true;
    machine.damage.allow_exclusion();
    env.totals.states_with_bit_rot += 1;
    env.begin_scrubs(now, member);
    true
}

/// Kills the member's process and destroys its applied state, if the other members can restore it.
pub(crate) fn lose_state(env: &mut Env, oracles: &Oracles, now: Nanos, member: usize, down: Nanos) -> bool {
    let Some(start) = may_lose_state(env, oracles, member) else { return false };
    let machine = &mut env.machines[member];
    machine.backends.corrupt();
    machine.damage.lost_log_start = Some(start);
    machine.damage.allow_exclusion();
    env.totals.states_lost += 1;
    env.kill(now, member, down, CrashKind::Process);
    true
}

/// Returns the start of the member's log if its state may be lost.
pub(crate) fn may_lose_state(env: &Env, oracles: &Oracles, member: usize) -> Option<LogIndex> {
    let machine = &env.machines[member];
    let raft = machine.process.as_ref()?.replica().raft();
    if !machine.is_sound() || is_shrinking(oracles) {
        return None;
    }
    if env.setup.churn.is_some() {
        return quorum_survives_disk_loss(env, &oracles.membership, member).then_some(raft.log_start());
    }
    let others = || env.machines.iter().enumerate().filter(|(other, _)| *other != member).map(|(_, it)| it);
    let others_keep_logs = others().all(|it| !it.damage.is_unreliable() || it.damage.lost_log_start.is_some());
    let farthest = others().filter_map(|it| it.damage.lost_log_start).chain([raft.log_start()]).max()?;
    let reaches = |it: &Machine| {
        let raft = it.process.as_ref().map(|process| process.replica().raft());
        it.is_sound() && raft.is_some_and(|raft| raft.status().commit.min(raft.durable()) >= farthest)
    };
    (env.machines.len() >= 3 && others_keep_logs && others().any(reaches)).then_some(raft.log_start())
}

/// Whether a member may send this frame to `to`. Returns `false` for a chunk of a diverged snapshot that would make
/// the diverged members outnumber the correct ones.
///
/// Exemption: a diverged leader can make its state the majority's. The simulator stops it first.
pub(crate) fn may_send_snapshot(env: &mut Env, from: usize, to: NodeId, bytes: &Bytes) -> bool {
    let Some(since) = env.machines[from].damage.diverged_since else { return true };
    let Ok(PeerMessage::Snapshot(chunk)) = codec::decode(bytes.clone()) else { return true };
    if chunk.index < since {
        return true;
    }
    let may = !would_outnumber_correct_members(env, from, to);
    if let Some(other) = env.machine_of(to).filter(|_| may) {
        env.machines[other].damage.was_sent_diverged_state = true;
    }
    may
}

/// Whether the correct members would lose their majority once `to` has the diverged state of `from`. No member
/// could then tell which state is correct, and the cluster would exclude the correct members.
fn would_outnumber_correct_members(env: &Env, from: usize, to: NodeId) -> bool {
    let Some(process) = &env.machines[from].process else { return false };
    let (raft, voters) = (process.replica().raft(), &process.status().config.voters);
    let is_misled = |it: &Machine| it.damage.diverged_since.is_some() || it.damage.was_sent_diverged_state;
    // A member that is so far behind that it needs a snapshot will receive the diverged state, too.
    let stays_right = |machine: &Machine| {
        let reaches = |other: &Process| other.status().last >= raft.log_start();
        !is_misled(machine) && machine.process.as_ref().is_some_and(reaches)
    };
    let others = voters.keys().filter(|id| **id != to).filter_map(|id| env.machine_of(*id));
    let right =
        others.filter(|other| stays_right(&env.machines[*other])).count().saturating_sub(env.pending_removals(None));
    // Other learners that have received the diverged state may be promoted, too.
    let has_received = |id| env.machine_of(id).is_some_and(|it| is_misled(&env.machines[it]));
    let misled = raft.status().config.learners.keys().filter(|id| **id != to && has_received(**id)).count();
    let all = voters.len() + misled + usize::from(!voters.contains_key(&to));
    right <= all / 2
}

/// Kills a leader that is about to spread its diverged state to a majority. Another leader then serves the members
/// that are behind.
pub(crate) fn stop_diverged_sender(env: &mut Env, now: Nanos, member: usize) {
    env.trace.event(now, Kind::Fault, member, 0, &[], || {
        "is stopped: diverged members would outnumber the correct ones".into()
    });
    let down = SECOND + 5 * env.setup.knobs.election;
    env.kill(now, member, down, CrashKind::Process);
}
