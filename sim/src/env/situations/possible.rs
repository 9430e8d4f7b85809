//! The situations that the settings and the faults of a schedule file leave possible.

use std::collections::BTreeSet;

use super::Situation;
use crate::plan::swarm::Setup;

impl Situation {
    /// Returns the situations that `setup` has a cause for. A summary reports no other situation as missing.
    pub(crate) fn possible_in(setup: &Setup) -> Vec<Self> {
        let lines = BTreeSet::from_iter(setup.all_faults().map(|fault| fault.to_string()));
        let has_fault = |names: &[&str]| lines.iter().any(|line| names.iter().any(|name| line.starts_with(name)));
        Self::ALL.iter().copied().filter(|situation| situation.has_cause(setup, &has_fault)).collect()
    }

    fn has_cause(self, setup: &Setup, has_fault: &dyn Fn(&[&str]) -> bool) -> bool {
        let policies = &setup.policies;
        match self {
            Self::Addition => setup.admins() > 0 || has_fault(&["add-member"]),
            Self::Promotion => setup.admins() > 0 || has_fault(&["promote-member"]),
            Self::Removal => setup.admins() > 0 || has_fault(&["remove-member"]),
            Self::Readmission => has_fault(&["wipe", "log-bit-rot"]),
            Self::Exclusion => has_fault(&["divergence", "state-bit-rot", "lose-state"]),
            Self::OutdatedFlags | Self::CopiedFlags | Self::RefusedForce => has_fault(&["flags"]),
            Self::ForcedStart | Self::LeftoverForce | Self::Regrowth => has_fault(&["force"]),
            Self::RejoinAfterChange => setup.churn.is_some() && has_fault(&["wipe"]),
            Self::FrequentRestarts => has_fault(&["kill", "flags"]),
            Self::Stall => has_fault(&["disk-stall", "outage"]),
            Self::Handover | Self::RecoveryAfterHandover => has_fault(&["slow-disk", "slow-apply", "outage"]),
            Self::TightMemory | Self::MemoryShortage => has_fault(&["memory"]),
            Self::Volunteering => has_fault(&["prioritize"]),
            Self::ThinUplink => has_fault(&["uplink"]),
            Self::Restore => setup.awaits_restore || has_fault(&["restore"]),
            Self::LockHandover | Self::RefusedFencedWrite => setup.contenders() > 0,
            Self::ControllerList => setup.controllers() > 0,
            Self::CacheHit | Self::ProxiedWatch => setup.proxy.is_some(),
            Self::DiskRefusal | Self::SteppedAside | Self::DiskShortage | Self::CanceledBackup => {
                setup.small_disks.is_some() && has_fault(&["disk-full", "bloat"])
            }
            Self::FinishedBackup => setup.small_disks.is_some(),
            Self::ArchiveUpload | Self::ArchiveTakeover | Self::ArchiveRestore => setup.archive.is_some(),
            Self::FailoverDuringOutage => setup.has_failover_clients && has_fault(&["outage"]),
            Self::AbandonedAttempt | Self::UnrepeatedWrite => setup.has_failover_clients,
            Self::Login | Self::AuthorizedStream => policies.auth,
            Self::LaggardAnswers | Self::LaggardCampaigns | Self::LaggardVotes | Self::LaggardSnapshot => {
                has_fault(&["lag-members"])
            }
            Self::LearnerAfterElection | Self::LearnerAfterRestart | Self::LearnerSnapshot => {
                has_fault(&["keep-learner"])
            }
            Self::LearnerAfterRaise => has_fault(&["keep-learner"]) && has_fault(&["upgrade"]),
            Self::QuotaAlarm => policies.quota_bytes.is_some(),
            Self::AutomaticCompaction => policies.auto_compaction.is_some(),
            Self::PrefixRefusal => policies.prefix_quotas,
            Self::V2Write => setup.v2_pause.is_some(),
            Self::WallClock => setup.v2_pause.is_some() && has_fault(&["wall-clock"]),
            Self::BudgetWait => setup.budget.is_some(),
            Self::QuietClients => setup.has_quiet_clients,
            _ => match self.label().split_once(": ") {
                // The label of a fault's effect begins with the name of that fault.
                Some((fault, _)) => has_fault(&[fault]),
                // The others need the small limits or the heavy loads that seeds draw.
                None => !setup.is_realistic(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm::Choices;

    #[test]
    fn only_the_faults_and_parts_of_a_scenario_are_causes() {
        let text = "set auth=on\n1s partition member=leader\n2s add-member member=m4";
        let (setup, _) = Setup::from_text(None, 0, Choices::default(), text).unwrap();
        assert_eq!(
            Situation::possible_in(&setup),
            [Situation::Addition, Situation::Login, Situation::AuthorizedStream, Situation::Partition]
        );
    }
}
