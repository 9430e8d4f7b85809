//! The features whose pairs a range of seeds must reach.

use super::Situation;

/// The situations that show that a feature was active, and not merely enabled. Many bugs need two features at once.
const FEATURES: &[Situation] = {
    use Situation::*;
    &[
        Login,
        QuotaAlarm,
        AutomaticCompaction,
        LockHandover,
        ControllerList,
        ProxiedWatch,
        V2Write,
        LeaseExpiry,
        ArchiveUpload,
        Addition,
        SnapshotInstall,
        Readmission,
        Exclusion,
        Upgrade,
        BudgetWait,
        TightMemory,
        DiskShortage,
        Volunteering,
        ThinUplink,
        AbandonedAttempt,
    ]
};

impl Situation {
    /// Returns the pairs of features that can be active in one run.
    pub(crate) fn pairs() -> impl Iterator<Item = [Self; 2]> {
        let with_later =
            |(position, one): (usize, &'static Self)| FEATURES[position + 1..].iter().map(|other| [*one, *other]);
        FEATURES
            .iter()
            .enumerate()
            .flat_map(with_later)
            .filter(|[one, other]| !one.excludes(*other) && !other.excludes(*one))
    }

    /// Whether the draws keep this feature from `other`. `docs/internals/simulator.md` lists these combinations.
    fn excludes(self, other: Self) -> bool {
        use Situation::*;
        match self {
            QuotaAlarm => matches!(other, LockHandover | ControllerList | DiskShortage),
            DiskShortage => matches!(other, LockHandover | ControllerList),
            _ => false,
        }
    }
}
