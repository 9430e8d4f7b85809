//! Each revision that an archive advertises restores to the state that the cluster had. Damage gives an error.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::Rows;
use quorate_core::store::{RevisionEvents, View};
use quorate_core::{Blob, LogIndex, Revision};
use quorate_member::archive::{self, Id, Range, ReadError, Restored, Target, Timeline, WallTime};
use quorate_member::backend::Backend as _;

use super::history::{History, KeyChange};
use super::{Checked, contents, list};
use crate::devices::backend::{SimBackend, SimBackends};
use crate::devices::bucket::Objects;
use crate::env::situations::{Situation, Situations};
use crate::oracles::reference::Reference;
use crate::plan::draw::one_of;

/// A copy of the bucket, with the histories of the clusters that have written to it.
pub(crate) struct Audit<'a> {
    pub(super) objects: Objects,
    pub(super) histories: &'a [History],
    /// The timelines that hold a diverged state, and are therefore not checked.
    pub(super) diverged: &'a BTreeSet<Id>,
    /// A member has run a future build, so a reader may refuse the feature level of a timeline.
    pub(super) has_newer_build: bool,
    /// The model of the first cluster.
    pub(super) reference: &'a mut Reference,
    pub(super) rng: &'a mut Rng,
    pub(super) situations: &'a mut Situations,
}

fn backends() -> SimBackends {
    SimBackends::new(Rng::new(0), 1)
}

/// Whether one of the ranges contains `revision`.
fn covers(ranges: &[Range], revision: Revision) -> bool {
    ranges.iter().any(|range| (range.first.revision..=range.last.revision).contains(&revision))
}

/// Whether the latest base up to `revision` is intact, but in no range. Readers do not list a deposed leader's base if the
/// successor's segments pass over it, because that would look like a gap.
fn follows_unlisted_base(verified: &Timeline, revision: Revision) -> bool {
    let latest = verified.bases().map(|base| base.revision).filter(|base| *base <= revision).max();
    latest.is_some_and(|base| !covers(&verified.ranges(), base))
}

/// Draws one of the range's revisions.
pub(crate) fn revision_in(range: &Range, rng: &mut Rng) -> Revision {
    let (low, high) = (range.first.revision.0, range.last.revision.0);
    Revision(low + rng.below(high.abs_diff(low) + 1).cast_signed())
}

/// Whether both names are segments of one writer, and `merged` includes the entries of `name`.
fn is_merged_into(name: &str, merged: &str) -> bool {
    // A segment's name has its start, its end and its writer. The indexes have a fixed width.
    let [own, other] = [name, merged].map(|it| Vec::from_iter(it.split('-').filter_map(|part| part.split('.').next())));
    let ([start, end, writer], [first, last, merger]) = (&own[..], &other[..]) else { return false };
    name.contains("/log/")
        && merged.contains("/log/")
        && own != other
        && writer == merger
        && first <= start
        && end <= last
}

impl Audit<'_> {
    /// Whether this build can restore the timeline, and the timeline holds only states of the reference model.
    ///
    /// Exemption: a leader archives its diverged state until it detects the divergence. Exports from that timeline are
    /// not checked.
    ///
    /// Exemption: an older build may refuse to export from a timeline that has reached a higher feature level.
    pub(crate) fn is_checked(&mut self, timeline: Id) -> bool {
        let objects = &mut self.objects;
        let is_too_new = self.has_newer_build
            && list(objects, timeline)
                .is_ok_and(|it| matches!(archive::verify(&it, objects, &mut backends()), Err(ReadError::TooNew(_))));
        !is_too_new && !self.diverged.contains(&timeline)
    }

    fn timelines(&mut self) -> Checked<Vec<Timeline>> {
        Ok(archive::read_timelines(&mut self.objects)?.into_iter().filter(|it| self.is_checked(it.id())).collect())
    }

    fn writers_of(&self, timeline: Id) -> impl Iterator<Item = &History> {
        self.histories.iter().filter(move |history| history.timelines.contains(&timeline))
    }

    /// Restores `target`, or the online restore that has skipped it, and checks the result. The inner error has the ranges that
    /// the refusal names.
    pub(crate) fn restore(
        &mut self,
        timeline: &Timeline,
        target: Target,
    ) -> Checked<Result<Restored<SimBackend>, Vec<Range>>> {
        let mut backends = backends();
        let restored = match archive::restore(timeline, target, &mut self.objects, &mut backends) {
            Err(ReadError::Unrestorable { ranges, .. }) => return Ok(Err(ranges)),
            Err(ReadError::Skipped(after)) => {
                let before = self.writers_of(timeline.id()).find_map(|it| it.before_skip(after));
                let is_skipped =
                    matches!(target, Target::Revision(it) if before.is_some_and(|before| before < it && it < after));
                require!(is_skipped, "{target} is refused as skipped by a restore at {after}");
                return self.restore(timeline, Target::Revision(after));
            }
            Err(ReadError::Fork { revision, writers }) if self.writers_of(timeline.id()).count() > 1 => {
                let branches = writers.map(|writer| timeline.branch(writer));
                require!(
                    branches.iter().all(|it| covers(&it.ranges(), revision)),
                    "a branch lacks revision {revision}"
                );
                let first = self.restore(&branches[0], target)?;
                return Ok(first.or(self.restore(&branches[1], target)?));
            }
            Err(ReadError::Forked(fork)) if self.writers_of(timeline.id()).count() > 1 => {
                let branch = timeline.branch(fork.tips[0].0);
                let left = archive::forks(&branch, &mut self.objects)?;
                require!(left.is_empty(), "one side of {fork:?} has the forks {left:?}");
                return self.restore(&branch, target);
            }
            result => result?,
        };
        suspect_unless!(backends.inventory().generations.len() == 1, "a restore keeps its failed attempts on the disk");
        let (view, point) = (restored.store.view(), restored.point);
        let is_target = match target {
            Target::Revision(revision) => view.revision() == revision,
            Target::Time(time) => point.time <= time,
            _ => timeline.ranges().iter().all(|range| range.last.index <= point.index),
        };
        require!(is_target && point.revision == view.revision(), "{target} is restored as {point:?}");
        let all = view.range(&restored.backend.snapshot(), &RangeRequest::new(KeyRange::From(Blob::copy(&[0]))));
        let keys = all.map_err(|error| format!("the keys of {target} cannot be read: {error}"))?.kvs;
        let has_keys =
            |it: &History| point.revision <= it.revision() && it.keys_at(point.revision).into_iter().eq(&keys);
        require!(self.writers_of(timeline.id()).any(has_keys), "{target} is restored with the keys {keys:?}");
        if self.histories[1..].iter().all(|history| !history.timelines.contains(&timeline.id())) {
            self.check_other_data(point.index, &view)?;
        }
        self.situations.note(Situation::ArchiveRestore);
        Ok(Ok(restored))
    }

    /// Compares the leases, users, alarms, v2 data and size of a restored state with the reference model, if that still
    /// has the state. The model has no state between the revisions of one entry.
    fn check_other_data(&mut self, index: LogIndex, view: &View) -> Checked {
        if self.reference.states(index, index).next().is_none() || self.reference.revisions(index).0 != view.revision()
        {
            return Ok(());
        }
        let leases = BTreeSet::from_iter(view.lease_ids());
        require!(leases == *self.reference.leases(index), "entry {index} is restored with the leases {leases:?}");
        let compared = self.reference.check_published(0, index, view);
        compared.map_err(|it| format!("a member that is restored would be wrong: {}", it.description()).into())
    }

    /// Restores one advertised revision, if there is any.
    pub(super) fn check_sample(&mut self) -> Checked {
        let timelines = self.timelines()?;
        let ranges =
            Vec::from_iter(timelines.iter().flat_map(|it| it.ranges().into_iter().map(move |range| (it, range))));
        if !ranges.is_empty() {
            let (timeline, range) = one_of(self.rng, &ranges);
            let target = Target::Revision(revision_in(&range, self.rng));
            require!(self.restore(timeline, target)?.is_ok(), "{target} is refused, although it is in {range}");
        }
        Ok(())
    }

    /// Checks each timeline as it is, and half of them again with one damaged object.
    pub(crate) fn check(&mut self) -> Checked {
        for timeline in self.timelines()? {
            let (problems, verified) = archive::verify(&timeline, &mut self.objects, &mut backends())?;
            require!(problems.is_empty() && verified.ranges() == timeline.ranges(), "verify finds {problems:?}");
            self.check_ranges(&timeline, &verified)?;
            let is_refused = self.restore(&timeline, Target::Latest)?.is_err();
            let is_lost = timeline.lost_end().is_some() || timeline.ranges().is_empty();
            let is_forked = self.check_forks(&timeline)?;
            require!(is_refused == is_lost || is_forked, "the lost end is {:?}", timeline.lost_end());
            self.check_events(&timeline)?;
            if self.rng.chance(1, 2) {
                self.check_damage(&timeline)?;
            }
        }
        Ok(())
    }

    /// Returns whether the timeline has forked. If some revision is ambiguous, the newest state must be refused too.
    fn check_forks(&mut self, timeline: &Timeline) -> Checked<bool> {
        let forks = archive::forks(timeline, &mut self.objects)?;
        if self.writers_of(timeline.id()).count() < 2 {
            require!(forks.is_empty(), "one cluster has the forks {forks:?}");
            return Ok(false);
        }
        let mut error = |target| archive::restore(timeline, target, &mut self.objects, &mut backends()).err();
        let mut latest =
            timeline.ranges().into_iter().flat_map(|it| it.first.revision.0..=it.last.revision.0).rev().take(40);
        let is_ambiguous =
            latest.any(|it| matches!(error(Target::Revision(Revision(it))), Some(ReadError::Fork { .. })));
        let is_refused = matches!(error(Target::Latest), Some(ReadError::Forked(_)));
        require!(is_refused != forks.is_empty() && (is_refused || !is_ambiguous), "the forks are {forks:?}");
        Ok(is_refused)
    }

    /// Exactly the revisions that `verified` lists must be restorable, apart from those of an [unlisted base](follows_unlisted_base).
    /// This tries the edges of each range, and a sample between them.
    fn check_ranges(&mut self, timeline: &Timeline, verified: &Timeline) -> Checked {
        let ranges = &verified.ranges()[..];
        let samples = if self.rng.chance(1, 16) { 30 } else { 2 };
        let is_forked = self.writers_of(timeline.id()).count() > 1;
        for range @ Range { first, last, .. } in ranges {
            let edges = [Revision(first.revision.0 - 1), first.revision, last.revision, last.revision.next()];
            for revision in BTreeSet::from_iter((0..samples).map(|_| revision_in(range, self.rng)).chain(edges)) {
                let target = Target::Revision(revision);
                let refusal = self.restore(timeline, target)?.err();
                let is_right = match &refusal {
                    Some(named) => !covers(ranges, revision) && !covers(named, revision),
                    None => covers(ranges, revision) || follows_unlisted_base(verified, revision),
                };
                require!(is_right, "{target} of {ranges:?} gets the refusal {refusal:?}");
            }
            if first.time <= last.time && !is_forked && ranges == timeline.ranges() {
                // The trial `year` and the drill with a steady load check which times may be ambiguous.
                let time = WallTime(first.time.0 + self.rng.below(last.time.0 - first.time.0 + 1));
                let named = match archive::state_at(timeline, time, &mut self.objects) {
                    Err(ReadError::Ambiguous { .. }) => continue,
                    result => result?.revision,
                };
                let restored = self.restore(timeline, Target::Time(time))?.map(|it| it.point.revision);
                require!(restored == Ok(named), "{time} in {ranges:?} names revision {named}, but gives {restored:?}");
            }
        }
        Ok(())
    }

    /// A replay for `undo` reports the events of each revision that follows the first base.
    fn check_events(&mut self, timeline: &Timeline) -> Checked {
        let ([history], [range]) = (self.histories, &timeline.ranges()[..]) else { return Ok(()) };
        let (since, target) = (range.first.revision, Target::Revision(range.last.revision));
        let mut seen = BTreeMap::<Revision, Vec<KeyChange>>::new();
        let observer = &mut |_: &View, _: &dyn Rows, revisions: Vec<RevisionEvents>| {
            for RevisionEvents { revision, events } in revisions {
                let changes = events.into_iter().map(|it| (it.kv.key.clone(), (!it.deleted).then_some(it.kv)));
                seen.insert(revision, changes.collect());
            }
        };
        match archive::restore_observed(timeline, since, target, &mut self.objects, &mut backends(), observer) {
            // A later base can start a chain that overlaps the first one.
            Err(ReadError::Unrestorable { .. }) if timeline.bases().count() > 1 => return Ok(()),
            Err(ReadError::CrossesRestore(at)) if at > since && history.restores.contains_key(&at) => return Ok(()),
            result => result?,
        };
        let expected = history.changes.range(since.next()..range.last.revision.next());
        require!(expected.eq(&seen), "a replay of {range} reports other events than the reference model");
        Ok(())
    }

    /// Damage to an object that is still listed must have the same effect as its absence from the listing. But a segment
    /// that disappears after the listing must be read from its merged copy.
    fn check_damage(&mut self, timeline: &Timeline) -> Checked {
        let prefix = timeline.id().to_string();
        let names = Vec::from_iter(self.objects.0.keys().filter(|it| it.starts_with(&prefix)).cloned());
        if names.len() < 2 {
            return Ok(());
        }
        let (name, other) = one_of(self.rng, &Vec::from_iter(names.iter().zip(names.iter().cycle().skip(1))));
        let mut bytes = self.objects.0.remove(name).ok_or("it was listed")?.to_vec();
        let (_, mut ranges) = contents(&mut self.objects, timeline.id())?;
        let at = usize::try_from(self.rng.below(bytes.len() as u64)).expect("it is less than a length");
        bytes[at] ^= 1 << self.rng.below(8);
        let damaged = match self.rng.below(5) {
            0 => None,
            4 => self.objects.1.insert(name.clone()).then(Bytes::new),
            1 => self.objects.0.get(other).cloned(),
            2 => Some(Bytes::from(bytes).slice(..at)),
            _ => Some(bytes.into()),
        };
        if damaged.is_none() && names.iter().any(|merged| is_merged_into(name, merged)) {
            ranges = timeline.ranges();
        }
        // The loss of the oldest objects looks like their expiry.
        let may_pass = ranges == timeline.ranges()
            || (damaged.is_none() && ranges.first().map(|it| it.first) > timeline.ranges().first().map(|it| it.first));
        self.objects.0.extend(damaged.map(|object| (name.clone(), object)));
        let (problems, verified) = archive::verify(timeline, &mut self.objects, &mut backends())?;
        let is_found = problems.iter().all(|it| it.name == *name) && (may_pass || problems.len() == 1);
        require!(is_found && verified.ranges() == ranges, "after damage to {name}, verify finds {problems:?}");
        self.check_ranges(timeline, &verified)
    }
}
