//! The revisions that restores have skipped.

use quorate_core::Revision;

/// The last revision before each restore, and the revision of that restore, in ascending order.
#[derive(Clone, Debug, Default)]
pub(super) struct Jumps(Vec<(Revision, Revision)>);

impl Jumps {
    pub(super) fn push(&mut self, from: Revision, to: Revision) {
        self.0.push((from, to));
    }

    /// Forgets the last jump if it leads to `revision`, and returns the revision before it.
    pub(super) fn pop_if_to(&mut self, revision: Revision) -> Option<Revision> {
        self.0.pop_if(|(_, to)| *to == revision).map(|(from, _)| from)
    }

    /// Returns the revision of the latest restore up to `at`.
    pub(super) fn latest(&self, at: Revision) -> Option<Revision> {
        self.0.iter().map(|(_, to)| *to).rfind(|to| *to <= at)
    }

    /// Returns `revision` if it was not skipped, and otherwise the last revision before the jump.
    pub(super) fn at_or_before(&self, revision: Revision) -> Revision {
        self.0.iter().find(|(from, to)| *from < revision && revision < *to).map_or(revision, |(from, _)| *from)
    }

    /// Returns the number that `revision` would have if no revisions were skipped.
    pub(super) fn position(&self, revision: Revision) -> i64 {
        let skipped = self.0.iter().map(|(from, to)| revision.0.min(to.0 - 1).saturating_sub(from.0).max(0));
        revision.0 - skipped.sum::<i64>()
    }

    /// Returns the revisions from `first` through `last` that were not skipped.
    pub(super) fn revisions(
        &self,
        first: Revision,
        last: Revision,
    ) -> impl DoubleEndedIterator<Item = Revision> + use<> {
        let starts = [first].into_iter().chain(self.0.iter().map(|(_, to)| first.max(*to)));
        let ends = self.0.iter().map(|(from, _)| last.min(*from)).chain([last]);
        let spans: Vec<_> = starts.zip(ends).map(|(start, end)| start.0..=end.0).collect();
        spans.into_iter().flatten().map(Revision)
    }
}
