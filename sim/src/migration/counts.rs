//! How often the runs have reached the situations that matter for a migration.

macro_rules! counts {
    ($($variant:ident $label:literal,)+) => {
        /// A situation that is counted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Count {
            $(#[doc = concat!("The number of ", $label, ".")] $variant,)+
        }

        impl Count {
            /// All situations, in the order of the summary.
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the name in the summary.
            #[must_use]
            pub(crate) fn label(self) -> &'static str {
                match self {
                    $(Self::$variant => $label,)+
                }
            }
        }
    };
}

counts! {
    Takeovers "takeovers",
    Joins "empty members that joined etcd",
    Snapshots "snapshots from etcd",
    Comparisons "equal comparisons",
    Relays "appends passed on",
    Redirects "redirected handovers",
    PlannedSwitches "planned switches",
    UnplannedSwitches "unplanned switches",
    SwitchesWithoutEtcd "switches with no etcd voter left",
    AbortedSwitches "Quorate leaders replaced by etcd",
    Reoffered "proposals offered again",
    ChangesInFlight "changes in flight at the switch",
    RefusedChanges "refused changes",
    LeftBehind "etcds left behind",
    WaysBack "ways back",
    SingleFailures "timed single failures",
    TimedSwitches "timed planned switches",
    Differences "detected differences",
    Halts "halted members",
    Stalemates "stalemates",
    Maintenances "failures after a maintenance",
    Floods "floods of a stalled etcd",
    SlowHashes "hashes of a large store",
    ForcedCanaries "forced canaries",
    HashFloods "floods held during a hash",
}

/// The number of times that each [`Count`] was reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts([u64; Count::ALL.len()]);

impl Counts {
    /// Returns one number.
    #[must_use]
    pub(crate) fn get(&self, count: Count) -> u64 {
        self.0[count as usize]
    }

    pub(crate) fn add(&mut self, count: Count, times: u64) {
        self.0[count as usize] += times;
    }
}
