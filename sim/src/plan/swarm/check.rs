//! Checks that the faults and the script of a setup suit its cluster.

use quorate_member::rpc::Rpc;

use super::{MACHINES_MAX, Setup};
use crate::devices::clock::DRIFT_PPM_MAX;
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::plan::schedule::file::Span;
use crate::plan::schedule::{AimedFault, Fault, ScheduledFault};
use crate::plan::script::{ActionKind, ClientAction};

/// An upper bound on how long key clients continue after [`Setup::duration`].
const EXTRA_TIME_MAX: Nanos = 300 * SECOND;

impl Setup {
    /// Checks that the schedule and the script are valid for this cluster.
    ///
    /// # Errors
    /// The first fault or client action that names a member or client that does not exist, or that would have no
    /// effect.
    pub(crate) fn check(&self) -> Result<(), String> {
        for scheduled in &self.schedule {
            self.check_fault(*scheduled).map_err(|error| format!("{scheduled}: {error}"))?;
        }
        for action in self.script.iter().flat_map(|script| script.iter()) {
            self.check_action(action).map_err(|error| format!("{action}: {error}"))?;
        }
        Ok(())
    }

    /// Checks one fault line of a schedule file.
    pub(super) fn check_line(&self, line: &AimedFault) -> Result<(), String> {
        if line.fixed().is_none() && self.is_migration() {
            return Err("a migration has no roles: name a member, such as m1".into());
        }
        if line.targets.len() > self.machines() {
            return Err(format!(
                "the line names {} members, but the cluster has {}",
                line.targets.len(),
                self.machines()
            ));
        }
        line.example().into_iter().try_for_each(|scheduled| self.check_fault(scheduled))
    }

    fn check_fault(&self, ScheduledFault { at, fault }: ScheduledFault) -> Result<(), String> {
        let members = fault.named_members();
        members.iter().try_for_each(|member| self.check_member(*member))?;
        let is_straggler = |it: &ScheduledFault| matches!(it.fault, Fault::Straggler { .. });
        let fixed_stragglers = || self.schedule.iter().filter(|it| is_straggler(it));
        let aimed_stragglers = || self.aimed_faults.iter().flat_map(AimedFault::example).filter(is_straggler);
        let wrong = match fault {
            _ if at > self.duration => return Err(self.after_the_end()),
            Fault::ClockRate { ppm, .. } if ppm.abs() > DRIFT_PPM_MAX => {
                return Err(format!("the maximum clock drift is {DRIFT_PPM_MAX} ppm"));
            }
            _ if self.is_migration() && self.needs_rebuild_or_upgrade(fault) => {
                "a migration supports neither damaged members nor other feature levels"
            }
            _ if self.skips_fsync() && self.needs_rebuild_or_upgrade(fault) => {
                "a run without syncs supports neither damaged members nor other feature levels"
            }
            Fault::SlowDisk { factor: 0, .. } | Fault::SlowApply { factor: 0, .. } => "the factor must not be 0",
            Fault::SlowDisk { factor: 1_000_000.., .. } | Fault::SlowApply { factor: 1_000_000.., .. } => {
                "the factor must be less than a million"
            }
            Fault::Throttle { bandwidth: 0..1_000, .. } | Fault::Uplink { bandwidth: 0..1_000, .. } => {
                "the bandwidth must be at least 1000 bytes per second"
            }
            _ if matches!(members[..], [from, to] if from == to) => "a member has no link to itself",
            Fault::Partition { side: 0, .. } => "that side has no members",
            Fault::Partition { .. } if members.len() == self.machines() => "the other side has no members",
            Fault::DisruptLeaders { .. } | Fault::IsolateLeaders { .. } if self.machines() == 1 => {
                "a cluster of one member has no leader changes; use a fault with member=m1"
            }
            Fault::Straggler { .. } if self.churn.is_some() => {
                "stragglers are not supported while the membership changes"
            }
            Fault::Straggler { .. }
                if 2 * (fixed_stragglers().count() + aimed_stragglers().count()) >= self.members =>
            {
                "the other members would not form a majority"
            }
            Fault::Straggler { .. }
                if fixed_stragglers().filter(|it| it.fault.members() == fault.members()).count() > 1 =>
            {
                "it is a straggler already"
            }
            _ => return self.lack_for(fault).map_or(Ok(()), |lack| Err(lack.into())),
        };
        Err(wrong.into())
    }

    /// Returns what this run lacks for a fault that [needs a whole run](Fault::needs_whole_run).
    pub(super) fn lack_for(&self, fault: Fault) -> Option<&'static str> {
        match fault {
            Fault::Bucket { .. } | Fault::LoseObject { .. } => {
                self.archive.is_none().then_some("the run has no archive")
            }
            Fault::RestartProxy { .. } | Fault::BreakProxy { .. } => {
                self.proxy.is_none().then_some("the run has no proxy")
            }
            _ if fault.needs_whole_run() && self.is_migration() => Some("a migration does not support this fault"),
            Fault::Memory { .. }
            | Fault::Prioritize { .. }
            | Fault::Backup { .. }
            | Fault::Restore { .. }
            | Fault::Flags { .. }
            | Fault::Force { .. }
                if self.skips_fsync() =>
            {
                Some("a run without syncs does not support this fault")
            }
            Fault::Force { .. } => self.archive.is_some().then_some("the fault cannot be combined with an archive"),
            _ if fault.changes_membership() && self.churn.is_none() => {
                Some("a change of the membership cannot be combined with late-start, straggler or outage")
            }
            Fault::Bloat { .. } => self.small_disks.is_none().then_some("the fault needs disks=small"),
            Fault::Outage { place, .. } if place >= self.members => {
                Some("the place must be less than the number of members")
            }
            Fault::Outage { .. } if self.churn.is_some() || self.policies.restricts_clients() => {
                Some("an outage cannot be combined with admins, auth or a quota")
            }
            _ => None,
        }
    }

    /// Returns the number under which a script lists the operator's requests, if the run has an operator.
    pub(crate) fn operator(&self) -> Option<usize> {
        self.policies.has_operator().then_some(self.clients + self.watchers + 1)
    }

    pub(super) fn check_action(&self, action: &ClientAction) -> Result<(), String> {
        let (clients, member) = match action.kind {
            ActionKind::Request { member, rpc, .. } if Some(action.client) == self.operator() => {
                if matches!(rpc, Rpc::LeaseKeepAlive | Rpc::LeaseTimeToLive) {
                    return Err(format!("the operator does not send {rpc:?}"));
                }
                (action.client + 1, member)
            }
            ActionKind::Request { member, .. } => (self.clients, member),
            ActionKind::Watch { member, .. } => (self.watchers, member),
            ActionKind::WatchMore { .. } | ActionKind::CancelWatch { .. } | ActionKind::Progress => (self.watchers, 0),
        };
        let extra_time = if matches!(action.kind, ActionKind::Request { .. }) { EXTRA_TIME_MAX } else { 0 };
        if action.at > self.duration + extra_time {
            return Err(self.after_the_end());
        }
        if action.client >= clients {
            return Err(format!("there are {clients} such clients"));
        }
        self.check_member(member)
    }

    pub(super) fn check_member(&self, member: usize) -> Result<(), String> {
        match self.machines() {
            machines if member < machines => Ok(()),
            _ if member >= MACHINES_MAX => {
                Err(format!("there is no {}: a run has no machine beyond {}", Name(member), Name(MACHINES_MAX - 1)))
            }
            machines => Err(format!(
                "there is no {}: the last member is {}; raise `set members`, or add it with `add-member`",
                Name(member),
                Name(machines - 1)
            )),
        }
    }

    fn after_the_end(&self) -> String {
        format!("the time is after the end of the run, at {}", Span(self.duration))
    }
}
