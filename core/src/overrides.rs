//! The replicated settings that take the place of every member's flags: the quota and the retention.
//!
//! They belong to the cluster, not to its data. A snapshot file omits them, and an online restore keeps them.

use core::num::NonZeroU64;
use core::time::Duration;

use bincode::{Decode, Encode};

use crate::FeatureLevel;

/// The lowest feature level at which a [`Command`] may be proposed.
pub const LEVEL: FeatureLevel = FeatureLevel(11);

/// The limit for the store's logical size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Quota {
    /// The store may have any size.
    Unlimited,
    /// The store must stay below this size.
    Bytes(NonZeroU64),
}

/// The history that automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Retention {
    /// All history for which there is room.
    WhileRoom,
    /// The revisions of this many milliseconds.
    Milliseconds(NonZeroU64),
    /// This many revisions.
    Revisions(NonZeroU64),
}

impl Retention {
    /// Returns the retention of `period`, rounded up to whole milliseconds. As in the flag, zero means no retention.
    #[must_use]
    pub fn of_period(period: Duration) -> Self {
        let milliseconds = u64::try_from(period.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        NonZeroU64::new(milliseconds).map_or(Self::WhileRoom, Self::Milliseconds)
    }
}

/// The settings that override flags. With `None`, each member uses its own flag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Overrides {
    /// Overrides `--quota-backend-bytes`.
    pub quota: Option<Quota>,
    /// Overrides `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub retention: Option<Retention>,
}

impl Overrides {
    /// Returns the quota of a member with this `flag`. In both, `None` means no limit.
    #[must_use]
    pub fn quota_bytes(&self, flag: Option<u64>) -> Option<u64> {
        match self.quota {
            None => flag,
            Some(Quota::Unlimited) => None,
            Some(Quota::Bytes(bytes)) => Some(bytes.get()),
        }
    }

    /// Returns the overrides after `command`.
    #[must_use]
    pub fn after(self, command: Command) -> Self {
        Self { quota: command.quota.apply(self.quota), retention: command.retention.apply(self.retention) }
    }
}

/// A change to one setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Change<T> {
    /// Leaves the setting as it is.
    Keep,
    /// Overrides the flags with this value.
    Set(T),
    /// Returns to the flags.
    Unset,
}

impl<T> Change<T> {
    fn apply(self, current: Option<T>) -> Option<T> {
        match self {
            Self::Keep => current,
            Self::Set(value) => Some(value),
            Self::Unset => None,
        }
    }
}

/// Changes the [`Overrides`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Command {
    /// Setting a quota also clears all NOSPACE alarms. If the store exceeds it, the next put raises one again.
    pub quota: Change<Quota>,
    /// The change to the retention.
    pub retention: Change<Retention>,
}
