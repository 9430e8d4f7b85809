//! The commands that members propose by themselves in an [online restore](crate::restore).
//!
//! Each follows from the applied state, and is repeated until that state shows its effect. A restart or an election
//! therefore needs no recovery. None of them changes the data, so a late one can at most end a restore.

use super::Replica;
use crate::Instant;
use crate::entry::BASELINE;
use crate::knob::Knob;
use crate::restore::{Command, Failure, LEVEL, PAUSE_LEVEL, PAUSE_TIMEOUT, Stage, State, Summary};

/// The leader waits this many election timeouts for a member that answers heartbeats, but does not accept the backup.
const CHECK_TIMEOUTS: u32 = 5;
/// The leader discards a stage whose client has sent nothing for this many election timeouts.
const IDLE_TIMEOUTS: u32 = 60;

/// This member's part in restores.
#[derive(Clone, Debug, Default)]
pub(super) struct Restores {
    summary: Summary,
    /// When this member first saw the stage.
    began: Instant,
    /// When this member applied the client's latest command.
    touched: Instant,
    /// The latest proposal, and the time at which it may be repeated.
    proposed: Option<(Command, Instant)>,
}

impl Restores {
    /// Records a new applied state.
    pub(super) fn applied(&mut self, now: Instant, summary: Summary) {
        let (before, after) = (self.summary.state.stage.as_ref(), summary.state.stage.as_ref());
        if before.map(|stage| stage.id) != after.map(|stage| stage.id) {
            self.began = now;
        }
        if before.map(|stage| stage.touched) != after.map(|stage| stage.touched) {
            self.touched = now;
        }
        self.summary = summary;
    }
}

impl Replica {
    /// Returns the applied state of the restores.
    #[must_use]
    pub fn restores(&self) -> &State {
        self.restores.summary.state()
    }

    /// Returns whether the cluster should wait for a restore, but the applied state does not say so yet. The member must not
    /// serve clients in that time.
    #[must_use]
    pub fn is_about_to_await_restore(&self) -> bool {
        // Only a cluster of an earlier release stays at such a level, and it cannot wait.
        let is_too_old = (BASELINE..LEVEL).contains(&self.level.active());
        self.config.awaits_restore && self.restores.summary.is_unused && !self.restores().is_awaited() && !is_too_old
    }

    pub(super) fn restore_deadline(&self) -> Instant {
        self.next_restore_command().map_or(Instant::FAR, |(_, due)| due)
    }

    /// Proposes the command that is due, if there is one.
    pub(super) fn run_restore(&mut self) {
        if let Some((command, due)) = self.next_restore_command()
            && self.now >= due
        {
            self.restores.proposed = Some((command.clone(), self.now + self.config.raft.election_timeout));
            self.proposals.propose_via_leader(command);
        }
    }

    /// Returns the command that this member proposes next, and the time for it.
    fn next_restore_command(&self) -> Option<(Command, Instant)> {
        let (command, due) = match &self.restores.summary.state.stage {
            _ if self.is_about_to_await_restore() => (Command::Await, self.now),
            stage => self.next_for_stage(stage.as_ref()?)?,
        };
        if self.status.leader.is_none() || self.level.active() < LEVEL || self.is_diverged() {
            return None;
        }
        // The sizes in a refusal may change from one measurement to the next.
        let is_repetition = |earlier: &Command| match (earlier, &command) {
            (Command::End { id: earlier, .. }, Command::End { id, .. }) => earlier == id,
            _ => *earlier == command,
        };
        let retry = self.restores.proposed.as_ref().filter(|(earlier, _)| is_repetition(earlier));
        let due = retry.map_or(due, |(_, retry)| due.max(*retry));
        Some((command, due))
    }

    fn next_for_stage(&self, stage: &Stage) -> Option<(Command, Instant)> {
        let (id, member) = (stage.id, self.member);
        let has_accepted = stage.accepted.contains(&member);
        if let Some(reason) = self.lacking_for_restore(stage, has_accepted) {
            return Some((Command::End { id, reason }, self.now));
        }
        // This precedes the acceptance, so that the client knows of the watchers once the stage is approved.
        if self.restores.summary.has_watchers && !self.restores().pause.is_watched && self.level.active() >= PAUSE_LEVEL
        {
            return Some((Command::Watched { id }, self.now));
        }
        if !has_accepted {
            return Some((Command::Accept { id, member }, self.now));
        }
        if !self.has_applied_own_term() {
            return None;
        }
        // A new leader has not heard from all members yet, and the client may have been unable to send.
        let after = |since: Instant, span| since.max(self.leader_since) + span;
        let timeouts = |count| self.config.raft.election_timeout.saturating_mul(count);
        Some(if stage.is_approved {
            let idle = if self.restores().is_paused() { PAUSE_TIMEOUT } else { timeouts(IDLE_TIMEOUTS) };
            (Command::End { id, reason: Failure::Expired }, after(self.restores.touched, idle))
        } else if self.raft.recently_active_members().is_subset(&stage.accepted) {
            (Command::Approve { id }, self.now)
        } else {
            (Command::Approve { id }, after(self.restores.began, timeouts(CHECK_TIMEOUTS)))
        })
    }

    /// Returns the reason why this member has no room for the backup, if it has none. After it has accepted the backup, only
    /// an actual shortage counts, because the estimate ignores compression and temporary files.
    fn lacking_for_restore(&self, stage: &Stage, has_accepted: bool) -> Option<Failure> {
        let (member, (disk, index)) = (self.member, self.space.measurements());
        if let Some(index) = index.filter(|index| stage.size.index_bytes > index.limit_bytes) {
            let (needed_bytes, limit_bytes) = (stage.size.index_bytes, index.limit_bytes);
            return Some(Failure::Memory { member, needed_bytes, limit_bytes });
        }
        // After the commit, the member also keeps room to delete and compact all the new keys.
        let reserve_bytes = stage.size.index_bytes.saturating_mul(2).min(stage.size.bytes);
        let missing_bytes = stage.size.bytes.saturating_sub(stage.bytes).saturating_add(reserve_bytes);
        let needed_bytes =
            disk.needed_bytes.saturating_add(missing_bytes.saturating_mul(Knob::SentByteWeight.or(1_u64)));
        let is_measured = disk.needed_bytes > 0;
        let is_short = disk.free_bytes < if has_accepted { disk.needed_bytes } else { needed_bytes };
        (is_measured && is_short).then_some(Failure::Disk { member, needed_bytes, free_bytes: disk.free_bytes })
    }
}
