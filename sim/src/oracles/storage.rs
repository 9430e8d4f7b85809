//! Checks of a member's storage: how it starts on its disks, and what survives a power cut.

use quorate_core::entry::RecoveryState;
use quorate_core::{Generation, LogIndex, Revision};
use quorate_member::boot::BootResult;

use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::env::Env;
use crate::env::machine::Machine;
use crate::env::member::Process;

/// The average number of entries that a member applies between two checks of all its rows.
const ROWS_CHECKED_EVERY: u64 = 199;

/// Decides when the expensive checks of a member's whole log and of all its rows are due.
#[derive(Debug)]
pub(crate) struct DeepChecks {
    /// For each machine, whether its process has loaded a snapshot since the last turn of its driver.
    has_restored: Vec<bool>,
    /// For each machine, whether it has loaded a snapshot or ended a restore since its rows were last checked.
    has_new_rows: Vec<bool>,
    /// For each machine, whether its state had a restore in progress when its applier was last idle.
    was_staging: Vec<bool>,
    /// For each machine, the applied index at which its rows were last checked.
    rows_checked: Vec<LogIndex>,
    /// The highest revision up to which a member has finished a physical compaction, and the number of such revisions.
    compactions: (Revision, u64),
}

impl DeepChecks {
    pub(crate) fn new(machines: usize) -> Self {
        Self {
            has_restored: vec![false; machines],
            has_new_rows: vec![false; machines],
            was_staging: vec![false; machines],
            rows_checked: vec![LogIndex(0); machines],
            compactions: (Revision(0), 0),
        }
    }

    pub(crate) fn observe_start(&mut self, member: usize) {
        self.has_restored[member] = false;
    }

    pub(crate) fn observe_restore(&mut self, member: usize) {
        (self.has_restored[member], self.has_new_rows[member]) = (true, true);
    }

    /// Records that the member's disks were replaced by an older image.
    pub(crate) fn observe_rollback(&mut self, member: usize) {
        self.rows_checked[member] = LogIndex(0);
    }

    /// Returns whether the member has loaded a snapshot since the last call.
    pub(crate) fn take_restored(&mut self, member: usize) -> bool {
        std::mem::take(&mut self.has_restored[member])
    }

    /// Makes the member's rows due when a restore has ended, before a restart or the next restore removes what it left.
    pub(crate) fn observe_stage(&mut self, member: usize, is_staging: bool) {
        self.has_new_rows[member] |= std::mem::replace(&mut self.was_staging[member], is_staging) && !is_staging;
    }

    /// Returns whether the member's rows are to be checked now. That happens at most once per index, because an applier
    /// has many turns without a new entry. The first compactions of a run are checked too, and a sample of the later ones.
    pub(crate) fn are_rows_due(&mut self, member: usize, applied: LogIndex, compacted: Revision) -> bool {
        if std::mem::take(&mut self.has_new_rows[member]) {
            return true;
        }
        if compacted > self.compactions.0 {
            self.compactions = (compacted, self.compactions.1 + 1);
            if self.compactions.1 < 16 || self.compactions.1.is_multiple_of(16) {
                return true;
            }
        }
        applied.0.is_multiple_of(ROWS_CHECKED_EVERY)
            && std::mem::replace(&mut self.rows_checked[member], applied) != applied
    }
}

/// Checks that a starting member discards its log if, and only if, the log is damaged or no longer counts.
pub(crate) fn check_boot_result(member: usize, machine: &Machine, process: &Process) -> Verdict {
    // Other members may need an intact log, so a member with a lost state may discard its log only if the log no longer
    // counts.
    let may_give_up = machine.damage.lost_log_start.is_some() && !machine.is_normal;
    let Machine { is_log_damaged, had_partial_start, .. } = *machine;
    match &process.boot_result {
        // An earlier start detected the damage. It died before it had begun the log of a new incarnation, or while
        // it moved the old log aside.
        BootResult::DiscardFinished { .. } if had_partial_start => {}
        BootResult::DiscardFinished { .. } => {
            return Err(Oracle::Recovery.violation(format!(
                "{member} finishes discarding a log that it never began to discard",
                member = Name(member)
            )));
        }
        // An earlier start detected the damage, and died after it had begun the log of a new incarnation.
        BootResult::Opened if had_partial_start && process.status().recovery_state != RecoveryState::Normal => {}
        BootResult::Discarded { damage, .. } if !is_log_damaged && !machine.damage.is_excluded && !may_give_up => {
            let text = format!("{member} discards its log: {damage}", member = Name(member));
            return Err(Oracle::Recovery.violation(text));
        }
        BootResult::Created | BootResult::Opened if is_log_damaged => {
            let text = format!("{member} does not detect that its log is damaged", member = Name(member));
            return Err(Oracle::Recovery.violation(text));
        }
        _ => {}
    }
    Ok(())
}

/// Checks that a member that is not excluded discards its log only while a majority of the members runs without it.
pub(crate) fn check_log_was_replaceable(env: &Env, member: usize, process: &Process) -> Verdict {
    let has_discarded = matches!(process.boot_result, BootResult::Discarded { .. });
    let running = env.machines.iter().filter(|machine| machine.process.is_some()).count();
    // While the membership changes, a single voter may be enough to rebuild a learner.
    let needed = if env.setup.churn.is_some() { 1 } else { env.setup.members / 2 + 1 };
    if has_discarded && !env.machines[member].damage.is_excluded && running < needed {
        let text = format!("{member} discards its log while only {running} other members run", member = Name(member));
        return Err(Oracle::Recovery.violation(text));
    }
    Ok(())
}

/// Checks that the durable log names an applied state that would survive a power cut now.
pub(crate) fn check_state_survives(env: &Env, member: usize) -> Verdict {
    let machine = &env.machines[member];
    let Some(process) = &machine.process else { return Ok(()) };
    let first = Generation::first(process.replica().raft().identity().incarnation);
    let generation = machine.disk.durable_log().generation().unwrap_or(first);
    if machine.damage.is_unreliable() || machine.backends.is_complete(generation) {
        return Ok(());
    }
    let text = format!(
        "the durable log of {member} depends on state generation {generation}, which no longer exists",
        member = Name(member)
    );
    Err(Oracle::Backend.violation(text))
}
