//! Decides whether a forced start [bumps](quorate_core::bump) the store's counters.
//!
//! A survivor cannot know which revisions clients have seen on the other members, or on another survivor that was forced
//! before it. It therefore uses the clock. A member keeps its counters if it has every committed entry.

use std::collections::BTreeMap;

use quorate_core::bump::Bump;
use quorate_core::entry::Recovered;
use quorate_core::store::Members;
use quorate_core::{Incarnation, LogIndex, NodeId, Revision};

use super::alone::latest_config;
use super::conflict::members_after;

/// The facts from which a starting member decides on a bump.
#[derive(Clone, Copy, Debug, Default)]
pub struct BumpOptions {
    /// The reading for [`Bump::ToClock`].
    pub clock: u64,
    /// The amount that a forced start adds instead. With 0, it keeps the counters. (`--force-new-cluster-bump-revision`)
    pub forced_amount: Option<u64>,
    /// Whether the member's files were copied since its last start. The original may have served later writes.
    pub is_copy: bool,
    /// The revision at which an offline restore of several members has left the store.
    pub provisional: Option<Revision>,
}

impl BumpOptions {
    /// Returns the bump of a forced start on `log`. `members` are the records at index `applied`. `is_spent` means that the
    /// previous start was forced too.
    pub(super) fn of_forced_start(
        self,
        log: &Recovered,
        members: &Members,
        applied: LogIndex,
        is_spent: bool,
    ) -> Option<Bump> {
        let may_lack_entries = self.is_copy || may_lack_entries(log, members, applied);
        match self.forced_amount {
            Some(0) => None,
            // The operator may know of a rollback that the files do not show.
            Some(amount) => (may_lack_entries || !is_spent).then_some(Bump::By(amount)),
            None => may_lack_entries.then_some(Bump::ToClock(self.clock)),
        }
    }
}

/// Returns whether the other members could have committed an entry without the owner of `log`.
fn may_lack_entries(log: &Recovered, members: &Members, applied: LogIndex) -> bool {
    let (own, config) = (log.identity.member, latest_config(&log.entries).unwrap_or(&log.config));
    let is_in_every_quorum = |voters: &BTreeMap<NodeId, Incarnation>| voters.len() <= 2 && voters.contains_key(&own);
    // A joint configuration may not be committed, so the outgoing voters may have continued by themselves.
    let is_needed =
        is_in_every_quorum(&config.voters) && (config.outgoing.is_empty() || is_in_every_quorum(&config.outgoing));
    // A crash may have ended a forced start between its configuration and its bump. The removals follow the bump.
    let has_other_voters = members_after(log, members, applied).iter().any(|it| it.id != own && !it.is_learner);
    let is_half_forced = config.members().count() == 1 && has_other_voters;
    !is_needed || is_half_forced
}
