//! Each revision that an archive advertises restores to the keys that the cluster had. Damage gives an error.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::request::KeyValue;
use quorate_core::rng::Rng;
use quorate_core::rows::Rows;
use quorate_core::store::{Event, RevisionEvents, View};
use quorate_core::{Blob, Revision};
use quorate_member::archive::{self, Id, Range, ReadError, Restored, Target, Timeline, WallTime};
use quorate_member::backend::Backend as _;

use super::bucket::Objects;
use crate::devices::backend::{SimBackend, SimBackends};
use crate::modes::disasters::{Outcome, backup, below};

/// The history of one cluster. A restore or a rollback of all disks begins another one.
#[derive(Clone, Default)]
pub(super) struct History {
    /// The changes that watchers were given.
    changes: BTreeMap<Revision, Vec<Event>>,
    /// The timelines to which the cluster has written.
    pub(super) timelines: BTreeSet<Id>,
}

impl History {
    pub(super) fn record(&mut self, changes: Vec<RevisionEvents>) {
        self.changes.extend(changes.into_iter().map(|it| (it.revision, it.events)));
    }

    pub(super) fn revision(&self) -> Revision {
        self.changes.keys().next_back().copied().unwrap_or(Revision(1))
    }

    /// Returns the history of another cluster, which starts from `revision`.
    pub(super) fn fork(&self, revision: Revision) -> Self {
        let changes = self.changes.range(..=revision).map(|(at, events)| (*at, events.clone())).collect();
        Self { changes, timelines: BTreeSet::new() }
    }

    fn has(&self, revision: Revision, pairs: &[KeyValue]) -> bool {
        let events = self.changes.range(..=revision).flat_map(|(_, events)| events);
        let last: BTreeMap<&Blob, &Event> = events.map(|event| (&event.kv.key, event)).collect();
        revision <= self.revision() && last.values().filter(|event| !event.deleted).map(|event| &event.kv).eq(pairs)
    }
}

/// An archive, with the histories of the clusters that have written to it.
pub(super) struct Audit<'a> {
    pub(super) objects: Objects,
    pub(super) histories: &'a [History],
}

fn backends() -> SimBackends {
    SimBackends::new(Rng::new(0), 1)
}

pub(super) fn covers(ranges: &[Range], revision: Revision) -> bool {
    ranges.iter().any(|range| (range.first.revision..=range.last.revision).contains(&revision))
}

impl Audit<'_> {
    fn writers_of(&self, timeline: Id) -> impl Iterator<Item = &History> {
        self.histories.iter().filter(move |history| history.timelines.contains(&timeline))
    }

    /// Restores `target`, and checks the result. The inner error has the ranges that the refusal names.
    pub(super) fn restore(
        &mut self,
        timeline: &Timeline,
        target: Target,
    ) -> Outcome<Result<Restored<SimBackend>, Vec<Range>>> {
        let mut backends = backends();
        let restored = match archive::restore(timeline, target, &mut self.objects, &mut backends) {
            Err(ReadError::Unrestorable { ranges, .. }) => return Ok(Err(ranges)),
            Err(ReadError::Fork { revision, writers }) if self.writers_of(timeline.id()).count() > 1 => {
                let branches = writers.map(|writer| timeline.branch(writer));
                require!(
                    branches.iter().all(|it| covers(&it.ranges(), revision)),
                    "a branch lacks revision {revision}"
                );
                let first = self.restore(&branches[0], target)?;
                return Ok(first.or(self.restore(&branches[1], target)?));
            }
            result => result?,
        };
        require!(backends.inventory().generations.len() == 1, "a restore keeps its failed attempts on the disk");
        let (view, point) = (restored.store.view(), restored.point);
        let is_target = match target {
            Target::Revision(revision) => view.revision() == revision,
            Target::Time(time) => point.time <= time,
            _ => timeline.ranges().iter().all(|range| range.last.index <= point.index),
        };
        require!(is_target && point.revision == view.revision(), "{target} is restored as {point:?}");
        let pairs = backup::list(&view, &restored.backend.snapshot(), None)?.kvs;
        let is_right = self.writers_of(timeline.id()).any(|history| history.has(point.revision, &pairs));
        require!(is_right, "{target} is restored with the keys {pairs:?}");
        Ok(Ok(restored))
    }

    /// Checks each timeline, first as it is and then with one damaged object.
    pub(super) fn check(&mut self, rng: &mut Rng) -> Outcome {
        for timeline in archive::read_timelines(&mut self.objects)? {
            let (problems, verified) = archive::verify(&timeline, &mut self.objects, &mut backends())?;
            require!(problems.is_empty() && verified.ranges() == timeline.ranges(), "verify finds {problems:?}");
            self.check_ranges(&timeline, &timeline.ranges(), rng)?;
            let is_refused = self.restore(&timeline, Target::Latest)?.is_err();
            let is_lost = timeline.lost_end().is_some() || timeline.ranges().is_empty();
            require!(is_refused == is_lost, "the lost end is {:?}", timeline.lost_end());
            self.check_events(&timeline)?;
            self.check_damage(&timeline, rng)?;
        }
        Ok(())
    }

    /// Exactly the revisions in `ranges` must be restorable. Most seeds try only the edges and a sample of the others.
    fn check_ranges(&mut self, timeline: &Timeline, ranges: &[Range], rng: &mut Rng) -> Outcome {
        let (tries_all, is_forked) = (rng.chance(1, 16), self.writers_of(timeline.id()).count() > 1);
        for Range { first, last, .. } in ranges {
            let (low, high) = (first.revision.0, last.revision.0);
            for revision in
                (low - 1..=high + 1).filter(|at| tries_all || *at <= low || *at >= high || rng.chance(1, 16))
            {
                let (revision, target) = (Revision(revision), Target::Revision(Revision(revision)));
                let refusal = self.restore(timeline, target)?.err();
                let is_right = refusal
                    .as_ref()
                    .map_or(covers(ranges, revision), |named| !covers(ranges, revision) && !covers(named, revision));
                require!(is_right, "{target} of {ranges:?} gets the refusal {refusal:?}");
            }
            if first.time <= last.time && !is_forked && ranges == timeline.ranges() {
                let target = Target::Time(WallTime(first.time.0 + rng.below(last.time.0 - first.time.0 + 1)));
                require!(self.restore(timeline, target)?.is_ok(), "{target} is refused, although it is in {ranges:?}");
            }
        }
        Ok(())
    }

    /// A replay for `undo` reports the events of each revision that follows the first base.
    fn check_events(&mut self, timeline: &Timeline) -> Outcome {
        let ([history], [range]) = (self.histories, &timeline.ranges()[..]) else { return Ok(()) };
        let (since, target, mut seen) =
            (range.first.revision, Target::Revision(range.last.revision), History::default());
        let observer = &mut |_: &View, _: &dyn Rows, events| seen.record(events);
        match archive::restore_observed(timeline, since, target, &mut self.objects, &mut backends(), observer) {
            // A later base can start a chain that overlaps the first one.
            Err(ReadError::Unrestorable { .. }) if timeline.bases().count() > 1 => return Ok(()),
            result => result?,
        };
        let expected = history.changes.range(since.next()..range.last.revision.next());
        require!(expected.eq(&seen.changes), "a replay of {range} reports {:?}", seen.changes);
        Ok(())
    }

    /// Damage to an object that is still listed must have the same effect as its absence from the listing.
    fn check_damage(&mut self, timeline: &Timeline, rng: &mut Rng) -> Outcome {
        let names =
            Vec::from_iter(self.objects.0.keys().filter(|it| it.starts_with(&timeline.id().to_string())).cloned());
        if names.len() < 2 {
            return Ok(());
        }
        let position = below(rng, names.len());
        let (name, other) = (&names[position], &names[(position + 1) % names.len()]);
        let mut bytes = self.objects.0.remove(name).ok_or("it was listed")?.to_vec();
        let rest = archive::read_timelines(&mut self.objects)?.into_iter().find(|it| it.id() == timeline.id());
        let (ranges, at) = (rest.ok_or("the timeline has vanished")?.ranges(), below(rng, bytes.len()));
        bytes[at] ^= 1 << rng.below(8);
        let damaged = match rng.below(4) {
            0 => None,
            1 => self.objects.0.get(other).cloned(),
            2 => Some(Bytes::from(bytes).slice(..at)),
            _ => Some(bytes.into()),
        };
        // The loss of the oldest objects looks like their expiry.
        let may_pass = ranges == timeline.ranges()
            || (damaged.is_none() && ranges.first().map(|it| it.first) > timeline.ranges().first().map(|it| it.first));
        self.objects.0.extend(damaged.map(|object| (name.clone(), object)));
        let (problems, verified) = archive::verify(timeline, &mut self.objects, &mut backends())?;
        let is_found = problems.iter().all(|it| it.name == *name) && (may_pass || problems.len() == 1);
        require!(is_found && verified.ranges() == ranges, "after damage to {name}, verify finds {problems:?}");
        self.check_ranges(timeline, &ranges, rng)
    }
}
