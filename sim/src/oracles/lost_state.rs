//! `recovery` and `exclusion` for a member that has lost its applied state but still has its log.
//!
//! Such a member starts with the log alone, serves no clients, and notifies its peers. After they have excluded its
//! incarnation, it restarts as a recovering member. A snapshot may restore its state before that.

use quorate_core::entry::RecoveryState;
use quorate_core::request::Alarm;
use quorate_core::{Incarnation, LogIndex, NodeId};
use quorate_member::boot::BootResult;

use super::catch_up::CatchUps;
use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::machine::Machine;
use crate::env::member::Process;

/// Checks that a leader without an applied state transfers its leadership.
#[derive(Debug, Default)]
pub(crate) struct StatelessLeader {
    /// Since when the leader has had no applied state, although another voter could lead.
    since: Option<Nanos>,
    /// The latest turn of a leader without an applied state.
    led_at: Nanos,
}

impl StatelessLeader {
    /// Returns the time of the latest turn of a leader without an applied state.
    pub(crate) fn led_at(&self) -> Nanos {
        self.led_at
    }

    /// Checks that a leader without a state hands over to a voter that has one, once no fault prevents the transfer.
    pub(crate) fn check_leader_has_state(
        &mut self,
        env: &Env,
        catch_ups: &CatchUps,
        now: Nanos,
        member: usize,
    ) -> Verdict {
        let is_state_lost = env.is_state_lost(member);
        if is_state_lost {
            self.led_at = now;
        }
        let voters = env.machines[member].process.iter().flat_map(|process| process.status().config.voters.keys());
        let is_whole = |machine: &Machine| {
            machine.is_normal
                && !machine.damage.is_unreliable()
                && machine.process.as_ref().is_some_and(|it| !it.is_state_lost() && !it.replica().is_aside())
        };
        let has_transfer_target =
            || voters.filter_map(|id| env.machine_of(*id)).any(|other| is_whole(&env.machines[other]));
        if !is_state_lost
            || !env.is_undisturbed(self.since.unwrap_or(now))
            || env.setup.network.bandwidth > 0
            || !has_transfer_target()
        {
            self.since = None;
            return Ok(());
        }
        let since = *self.since.get_or_insert(now);
        if now < since.max(catch_ups.latest_step()) + transfer_time_max(env) {
            return Ok(());
        }
        let text = format!(
            "no leader has had a state since time {} ms; {member} leads now",
            since / MILLI,
            member = Name(member)
        );
        Err(Oracle::Exclusion.suspicion(text))
    }
}

/// Returns the time allowed for the transfer after a catch-up. The leader may try several targets.
fn transfer_time_max(env: &Env) -> Nanos {
    15 * SECOND + 20 * env.setup.knobs.election
}

/// Checks that a member that has just started reports a lost state only if its state was destroyed.
pub(crate) fn check_started_state(env: &mut Env, now: Nanos, member: usize, process: &Process) -> Verdict {
    let (raft, damage) = (process.replica().raft(), &mut env.machines[member].damage);

    if !process.is_state_lost() {
        // If the log reaches back to the first entry, the member has replayed all of it, and its peers never learn of
        // the loss. Otherwise the member has a snapshot or a new incarnation.
        if damage.lost_log_start.take().is_some() && raft.log_start() == LogIndex(0) {
            (damage.may_be_excluded, damage.has_other_cause) = (false, false);
        }
        return Ok(());
    }
    if damage.lost_log_start.is_none() {
        let cause = process.load_error.as_deref().unwrap_or("the log does not continue it");
        return Err(Oracle::Recovery
            .violation(format!("{member} believes that its state is lost: {cause}", member = Name(member))));
    }
    if process.boot_result != BootResult::Opened
        || raft.status().recovery_state != RecoveryState::Normal
        || raft.log_start() == LogIndex(0)
    {
        let text = format!("{member} waits without a state, although its log does not count", member = Name(member));
        return Err(Oracle::Recovery.suspicion(text));
    }
    env.totals.stateless_starts += 1;
    let epoch = env.machines[member].epoch;
    env.events.push(now + MICRO, queue::NEMESIS, Event::AskIfExcluded { member, epoch });
    Ok(())
}

/// Whether the cluster has excluded this incarnation: a member has applied the alarm that excludes it, or no active
/// configuration names it. The member with the highest commit index decides which configurations are active.
pub(crate) fn is_excluded_by_cluster(env: &Env, id: NodeId, incarnation: Incarnation) -> bool {
    let sound = env.machines.iter().filter_map(|machine| machine.process.as_ref()).filter(|it| !it.is_state_lost());
    let excludes_it = |it: &Process| it.published().view.excludes((id, incarnation));
    if sound.clone().any(excludes_it) {
        return true;
    }
    let normal =
        sound.map(|it| it.replica().raft()).filter(|raft| raft.status().recovery_state == RecoveryState::Normal);
    let farthest = normal.max_by_key(|raft| raft.status().commit);
    farthest.is_some_and(|raft| {
        let committed = raft.config_at(raft.status().commit);
        let named = |config: &quorate_core::entry::Configuration| config.members().any(|it| it == (id, incarnation));
        committed.is_some_and(|config| !named(&config)) && !named(&raft.status().config)
    })
}

/// Checks that at most one member is excluded at a time, because two excluded members could not restore each other.
pub(crate) fn check_single_exclusion(member: usize, alarms: impl Iterator<Item = Alarm>) -> Verdict {
    let mut excluded: Vec<NodeId> = alarms.filter_map(Alarm::excluded).map(|(id, _)| id).collect();
    excluded.sort_unstable();
    excluded.dedup();
    match excluded.len() {
        0 | 1 => Ok(()),
        _ => Err(Oracle::Exclusion.violation(format!(
            "{member} has applied alarms that exclude {excluded:?} at once",
            member = Name(member)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excluding_two_members_at_once_is_a_violation() {
        let alarms =
            |ids: &[u64]| ids.iter().map(|id| Alarm::excluding(NodeId(*id), Incarnation(7))).collect::<Vec<_>>();
        assert_eq!(check_single_exclusion(0, alarms(&[]).into_iter()), Ok(()));
        assert_eq!(check_single_exclusion(0, alarms(&[1, 1]).into_iter()), Ok(()));
        assert_eq!(check_single_exclusion(0, alarms(&[1, 2]).into_iter()).unwrap_err().oracle, "exclusion");
    }
}
