//! `retries`: a healed cluster finishes each step that it has begun by itself, without help from clients.
//!
//! A write, an election or a restart would repair most missing retries. In half of the runs, clients therefore pause after the
//! faults until nothing is owed. Leases still expire in that time, so each step must be done once, but not all at the same time.
//!
//! An election during the faults would still repair the first steps of a leader, so those are checked after each of its turns.
//!
//! To check a further step, add it to [`Step`] and to [`Oracles::owed_steps`]. The oracles `archive`, `v2` and `restore` check
//! their own steps.

use std::collections::BTreeMap;

use quorate_core::entry::BASELINE;
use quorate_core::replica::Replica;
use quorate_core::{LeaseId, LogIndex, Term};

use super::evidence::Clue;
use super::liveness::unfinished_level_raise;
use super::{Oracle, Oracles, Verdict, Violation};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos};
use crate::env::Env;
use crate::env::member::Process;

/// Something that the cluster owes. A number is that of a member's machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    CatchUp(usize),
    Publication(usize),
    /// The entry with which a new cluster awaits its restore, or raises its counters.
    FirstEntry(usize),
    QuotaAlarm(usize),
    Membership,
    Rebuild,
    Level,
    Expiry(LeaseId),
}

impl Step {
    fn clue(self) -> Option<Clue> {
        match self {
            Self::CatchUp(member) | Self::Publication(member) | Self::FirstEntry(member) | Self::QuotaAlarm(member) => {
                Some(Clue::Member(member))
            }
            Self::Expiry(lease) => Some(Clue::Lease(lease)),
            Self::Membership | Self::Rebuild | Self::Level => None,
        }
    }
}

/// Steps, each with a description.
type Steps = BTreeMap<Step, String>;

#[derive(Debug, Default)]
pub(crate) struct Retries {
    /// The leader's commit index at the first check after the faults, and the steps that have been owed ever since.
    owed: Option<(LogIndex, Steps)>,
    /// The term of a leader that could propose one of its first steps but does not, and since when.
    idle_leader: Option<(Term, Nanos)>,
}

impl Retries {
    /// Checks, after a turn of the leader on machine `member`, that it does not leave one of its first steps undone.
    pub(super) fn check_leader(&mut self, env: &Env, now: Nanos, member: usize, replica: &Replica) -> Verdict {
        let (raft, status) = (replica.raft(), replica.raft().status());
        let may_propose = raft.transfer_target().is_none() && !replica.follows_etcd();
        let Some(step) = missing_first_step(replica).filter(|_| may_propose) else {
            self.idle_leader.take_if(|(term, _)| *term == status.term);
            return Ok(());
        };
        // The step may be among the entries that are not applied.
        if replica.applied_index() < status.last {
            return Ok(());
        }
        self.idle_leader.take_if(|(term, _)| *term != status.term);
        let (_, since) = *self.idle_leader.get_or_insert((status.term, now));
        if now <= since + env.setup.knobs.election {
            return Ok(());
        }
        let text = format!("{} leads and has applied its whole log, but does not propose {step}", Name(member));
        Err(Oracle::Retries.suspicion(text).involving([Clue::Member(member), Clue::WaitedSince(since)]))
    }
}

/// Describes a step that a leader takes as soon as it can, if the applied state lacks it.
fn missing_first_step(leader: &Replica) -> Option<&'static str> {
    let (raft, applied) = (leader.raft(), leader.copies());
    let has_initial_voter =
        || leader.config().initial_members.iter().any(|it| raft.status().config.voters.contains_key(&it.id));
    if applied.members.iter().next().is_none() && has_initial_voter() {
        return Some("the records of the initial members");
    }
    let is_raise_due = applied.level < BASELINE && raft.feature_level_supported_by_all() >= Some(BASELINE);
    is_raise_due.then_some("the feature level that all members support")
}

impl Oracles {
    /// Returns whether the cluster has finished its steps, for which it has waited since the time `began`.
    pub(crate) fn check_retries(&mut self, env: &Env, began: Nanos, now: Nanos) -> Result<bool, Violation> {
        let is_late = now > self.deadline(env, began);
        let Some((leader, raft)) = env.leader().and_then(|leader| Some((leader, env.raft_of(leader)?))) else {
            return if is_late { Err(self.no_progress(env, None, "healing")) } else { Ok(false) };
        };
        let commit = self.retries.owed.as_ref().map_or(raft.status().commit, |(commit, _)| *commit);
        let mut owed = self.owed_steps(env, now, leader, commit);
        if let Some((_, before)) = &self.retries.owed {
            owed.retain(|step, _| before.contains_key(step));
        }
        if is_late && !owed.is_empty() {
            let clues = Vec::from_iter(owed.keys().filter_map(|step| step.clue()).chain([Clue::WaitedSince(began)]));
            let (waited, steps) = ((now - began) / MILLI, Vec::from_iter(owed.into_values()).join("\n  "));
            return Err(Oracle::Retries
                .suspicion(format!("the cluster has been quiet for {waited} ms, but:\n  {steps}"))
                .involving(clues));
        }
        let is_done = owed.is_empty();
        self.retries.owed = Some((commit, owed));
        Ok(is_done)
    }

    /// Returns the steps that are not done. All members must apply the entries up to `commit`.
    fn owed_steps(&self, env: &Env, now: Nanos, leader: usize, commit: LogIndex) -> Steps {
        let mut owed = Steps::new();
        for member in self.recorded_members(env) {
            // A member that is still starting owes all of its steps.
            let process = env.machines[member].process.as_ref();
            let current = process.filter(|it| it.published().applied >= commit);
            let mut require = |step, is_done: fn(&Process) -> bool, text: &str| {
                if !current.is_some_and(is_done) {
                    owed.insert(step, format!("{} {text}", Name(member)));
                }
            };
            require(Step::CatchUp(member), |_| true, "has not caught up");
            require(Step::Publication(member), |it| it.replica().is_published(), "has not published its name and URLs");
            require(Step::FirstEntry(member), has_first_entry, "waits for the first command of its cluster");
            require(Step::QuotaAlarm(member), |it| !has_needless_alarm(it), "has not cleared its NOSPACE alarm");
        }
        owed.extend(self.unfinished_membership_change(env).map(|text| (Step::Membership, text)));
        owed.extend(self.unfinished_rebuild(env).map(|text| (Step::Rebuild, text)));
        owed.extend(unfinished_level_raise(env).map(|text| (Step::Level, text)));
        let machine = &env.machines[leader];
        // The timers stand still during the pause of a restore.
        if let Some(replica) = machine.process.as_ref().map(Process::replica).filter(|it| !it.restores().is_paused()) {
            let is_due = |id: &LeaseId| replica.lease_timer(*id).is_none_or(|at| at <= machine.clock.read(now));
            let due = replica.lease_records().map(|record| record.lease.id).filter(is_due);
            owed.extend(due.map(|id| (Step::Expiry(id), format!("lease {id} neither expires nor has a timer"))));
        }
        owed
    }
}

fn has_first_entry(process: &Process) -> bool {
    !process.replica().is_about_to_await_restore() && !process.replica().is_about_to_bump()
}

/// Whether the member's quota has raised an alarm, although a quarter of that quota is free again.
fn has_needless_alarm(process: &Process) -> bool {
    let bytes = process.published().view.alarmed_bytes(process.own_record().id);
    bytes.is_some_and(|bytes| process.replica().quota_bytes().is_none_or(|quota| bytes <= quota / 4 * 3))
}
