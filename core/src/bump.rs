//! Raises a store's counters after a recovery that may have lost writes. `docs/internals/recovery-protocol.md` explains
//! when.
//!
//! A client remembers the revision or the v2 index that it has reached, and its token has an auth revision. If the recovered
//! cluster used those numbers again, a resumed watch would miss changes, and an old token would count as current.

use bincode::{Decode, Encode};

use crate::auth::AuthRevision;
use crate::{FeatureLevel, Revision};

/// The lowest feature level at which a [`Command`] may be proposed.
pub const LEVEL: FeatureLevel = FeatureLevel(11);

/// The amount that is added if no clock can be used. It covers 1,000 lost writes per second for 11 days.
pub const MARGIN: u64 = 1_000_000_000;
/// More changes to users and roles than a recovery loses.
const AUTH_MARGIN: u64 = 1_000_000;
/// No counter is raised beyond this number, so that later writes cannot overflow it.
pub(crate) const COUNTER_MAX: u64 = 1 << 62;

/// How far the revision and the v2 index rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Bump {
    /// Each rises by this amount.
    By(u64),
    /// Each rises to this reading of a clock that is faster than any store, or by [`MARGIN`] if it has reached the reading.
    ToClock(u64),
}

impl Bump {
    /// Returns the new value of `counter`.
    #[must_use]
    pub fn raise(self, counter: u64) -> u64 {
        let raised = match self {
            Self::By(amount) => counter.saturating_add(amount),
            Self::ToClock(clock) if clock > counter => clock,
            Self::ToClock(_) => counter.saturating_add(MARGIN),
        };
        raised.min(COUNTER_MAX).max(counter)
    }

    /// Returns the new value of a store's `revision`.
    #[must_use]
    pub fn raise_revision(self, revision: Revision) -> Revision {
        Revision(self.raise(revision.0.unsigned_abs()).cast_signed())
    }
}

/// Returns the auth revision at which a recovered store continues. Tokens of other issuers, such as etcd, do not name
/// their password, so only this number can end them.
#[must_use]
pub fn auth_revision(recovered: AuthRevision) -> AuthRevision {
    AuthRevision(Bump::By(AUTH_MARGIN).raise(recovered.0))
}

/// Raises the revision, the v2 index and the auth revision, and discards the history of both APIs. It changes no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Command {
    /// How far the revision and the v2 index rise.
    pub bump: Bump,
    /// If set, the command has an effect only on a store at this revision, so several members may propose it.
    pub only_at: Option<Revision>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_rises_even_if_the_clock_is_behind_it_and_never_overflows() {
        assert_eq!(Bump::ToClock(5_000).raise(7), 5_000);
        assert_eq!(Bump::ToClock(5_000).raise(5_000), 1_000_005_000);
        assert_eq!(Bump::By(u64::MAX).raise(7), 1 << 62);
        assert_eq!(Bump::By(1).raise(3 << 61), 3 << 61);
    }
}
