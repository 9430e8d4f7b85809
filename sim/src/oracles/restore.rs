//! `restore`: checks the course of online restores. `reference/restores.rs` has the model of their commands and effects.
//! - A reply shows a status that the log had during the call.
//! - A restore fails for lack of room only if room is limited, and expires only after its client has had time.
//! - A command reports success if its restore was committed, and no change if it was not.
//! - A restore that its client has abandoned ends, and a healed cluster that awaits a restore accepts one.
//!
//! All other oracles learn of a restore when its commit is committed, and treat it as one operation.

use quorate_api::quorate::restore::v1::{Phase, RestoreResponse};
use quorate_core::Revision;
use quorate_core::restore::{Failure, Status};
use quorate_member::client::restore as client;

use super::members::MEMBERS;
use super::reference::restores::{Ending, Restores};
use super::{Oracle, Oracles, Verdict, Violation};
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::member::Process;
use crate::env::situations::Situation;

/// The manual's time after which a leader discards an abandoned restore, in election timeouts.
const IDLE_TIMEOUTS: u64 = 60;
/// The manual's times after which a leader ends an abandoned pause, at the earliest and at the latest.
const PAUSE_TIMEOUTS: (Nanos, Nanos) = (10 * SECOND, 15 * SECOND);

/// Returns the position of a phase, and of the next chunk, in the life of a restore.
fn rank(phase: Phase, next: u64) -> (usize, u64) {
    let phases = [Phase::Unknown, Phase::Checking, Phase::Staging, Phase::Paused];
    (phases.iter().position(|it| *it == phase).unwrap_or(phases.len()), next)
}

fn rank_of(status: &Status) -> (usize, u64) {
    match *status {
        Status::Unknown => rank(Phase::Unknown, 0),
        Status::Checking => rank(Phase::Checking, 0),
        Status::Staging { next } => rank(Phase::Staging, next),
        Status::Paused => rank(Phase::Paused, 0),
        Status::Done { .. } | Status::Failed(_) => rank(Phase::Done, 0),
    }
}

impl Oracles {
    /// Returns the model of the restores, which is a part of the reference.
    pub(crate) fn restores(&mut self) -> &mut Restores {
        &mut self.reference.as_mut().expect("a run with restores has a reference").restores
    }

    /// Whether the cluster replaces a lost one, and no restore has been committed.
    pub(crate) fn awaits_restore(&self) -> bool {
        self.reference.as_ref().is_some_and(|reference| reference.restores.is_needed())
    }

    /// Whether the cluster awaits a restore, is paused for one, or has a command that may still pause it.
    pub(crate) fn may_withhold_data(&self) -> bool {
        let restores = self.reference.as_ref().map(|reference| &reference.restores);
        restores.is_some_and(|it| it.is_needed() || it.is_commanded || it.paused_since().is_some())
    }

    /// Checks what the command of restore `id` reports to its user.
    pub(crate) fn check_restore_ending(&mut self, id: u64, ending: &client::Ending) -> Verdict {
        let is_done = self.restores().attempts(id).iter().any(|status| matches!(status, Status::Done { .. }));
        if matches!(ending, client::Ending::Unknown(_)) || is_done == matches!(ending, client::Ending::Done { .. }) {
            return Ok(());
        }
        Err(Oracle::Restore.violation(format!("restore {id:x} ends with {ending:?}, which contradicts the log")))
    }

    /// Whether `member` serves backups, and the reference can still tell what they must hold.
    pub(crate) fn may_save_backup(&self, env: &Env, member: usize) -> bool {
        let (Some(process), Some(reference)) = (&env.machines[member].process, &self.reference) else { return false };
        let serves = process.accepts_streams() && !process.is_learner() && !self.awaits_restore();
        let is_sound = !env.is_diverged(member) && !env.is_state_lost(member) && !process.replica().is_diverged();
        let view = &process.published().view;
        serves && is_sound && !view.is_unloaded() && view.revision() >= reference.model().compacted()
    }

    /// Returns a member that [may save a backup](Self::may_save_backup).
    pub(crate) fn backup_source(&self, env: &Env) -> Option<usize> {
        (0..env.machines.len()).find(|member| self.may_save_backup(env, *member))
    }

    /// Checks a reply about the restore `id`, whose status in the log was `before` when the call was sent.
    pub(crate) fn check_restore_reply(&mut self, id: u64, before: &Status, reply: &RestoreResponse) -> Verdict {
        let (shown, after) = (rank(reply.phase(), reply.next_sequence), self.restores().status(id));
        let attempts = self.restores().attempts(id);
        let done = Status::Done { revision: Revision(reply.revision), replaced_users: reply.replaced_users };
        let is_right = match reply.phase() {
            Phase::Done => attempts.contains(&done),
            Phase::Failed => attempts.iter().any(|status| matches!(status, Status::Failed(_))),
            Phase::Unknown => *before == Status::Unknown || after == Status::Unknown || attempts.len() > 1,
            _ => {
                (rank_of(before) <= shown || attempts.len() > 1)
                    && attempts.iter().any(|status| shown <= rank_of(status))
            }
        };
        if is_right {
            return Ok(());
        }
        Err(Oracle::Restore
            .violation(format!("restore {id:x} went from {before:?} to {after:?}, but a client got {reply:?}")))
    }

    /// Checks the restores that the latest entries have ended, and passes those that have replaced the data to the other oracles.
    pub(super) fn check_ended_restores(&mut self, env: &mut Env, now: Nanos) -> Verdict {
        for ending in self.restores().take_endings() {
            match ending {
                Ending::Restored(restored) => {
                    env.situations.note(Situation::Restore);
                    self.leases.check_restore(now, &restored)?;
                    self.history.record_restore(now, MEMBERS, restored);
                }
                Ending::Failed { began, paused, failure } => {
                    let is_justified = match failure {
                        Failure::Disk { .. } => env.setup.small_disks.is_some(),
                        Failure::Memory { .. } => env.measures_indexes,
                        // The margin covers a leader's clock that runs fast.
                        Failure::Expired if let Some(since) = paused => now >= since + PAUSE_TIMEOUTS.0 * 3 / 4,
                        Failure::Expired => now >= began + IDLE_TIMEOUTS * env.setup.knobs.election * 3 / 4,
                        Failure::Aborted | Failure::Superseded | Failure::Invalid(_) => true,
                        Failure::NotPaused => false,
                    };
                    if !is_justified {
                        let text = format!("the restore that began at {began} fails without a cause: {failure}");
                        self.suspicions.raise(Oracle::Restore.suspicion(text))?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether all members serve data, and no restore will stop that. They have had no faults `since` that time.
    pub(crate) fn check_restored_in_time(&self, env: &Env, since: Nanos, now: Nanos) -> Result<bool, Violation> {
        let mut processes =
            self.members_to_ask(env).into_iter().filter_map(|member| env.machines[member].process.as_ref());
        let is_waiting = self.may_withhold_data() || processes.any(Process::withholds_data);
        let restores = self.reference.as_ref().map(|reference| &reference.restores);
        if let Some(touched) = restores.filter(|it| it.paused_since().is_some()).and_then(|it| it.touched()) {
            // A new leader waits anew.
            if now > self.deadline(env, since.max(touched)) + PAUSE_TIMEOUTS.1 {
                return Err(Oracle::Restore.suspicion(format!("a pause that was abandoned at {touched} does not end")));
            }
        }
        // The operator may have to repeat a command that had begun before.
        if is_waiting && now > self.deadline(env, since) + 2 * env.stall_timeout + 3 * PAUSE_TIMEOUTS.1 {
            return Err(Oracle::Restore.suspicion("a healed cluster does not serve data, because no restore ends"));
        }
        Ok(!is_waiting)
    }

    /// Returns whether no restore is in progress. The cluster has had no faults `since` that time, and no command runs.
    pub(crate) fn check_stage_ended(&self, env: &Env, since: Nanos, now: Nanos) -> Result<bool, Violation> {
        let Some(touched) = self.reference.as_ref().and_then(|it| it.restores.touched()) else { return Ok(true) };
        // A new leader waits anew.
        if now > self.deadline(env, since.max(touched)) + 3 * IDLE_TIMEOUTS * env.setup.knobs.election {
            return Err(Oracle::Restore.suspicion(format!("a restore that was abandoned at {touched} does not end")));
        }
        Ok(false)
    }
}
