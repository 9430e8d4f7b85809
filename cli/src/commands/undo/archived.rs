//! Reads compacted history from the archive.
//!
//! The archive is replayed from before the mistake up to a revision that the cluster still has, and the watch continues from
//! there. No change is missed in between. The archive and the cluster must have the same keys at that revision.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::slice;

use bytes::Bytes;
use quorate_core::Revision;
use quorate_core::rows::Rows;
use quorate_core::store::{RevisionEvents, View};
use quorate_member::archive::Timeline;
use tokio::task::block_in_place;

use super::plan::{Plan, Scope, Step};
use crate::commands::archive::{Archive, LazyArchive, overview};
use crate::commands::changes::archived::{Lag, copy, detached, get, replay_checked};
use crate::failure::{Failure, Result};
use crate::history::{Change, Difference, History, Keys, Span, is_same};

const REPLAYS_MAX: usize = 3;

/// Makes the plan for `scope`, or brings the `saved` one up to a revision that the cluster still has.
pub(super) async fn read(
    archive: &mut LazyArchive<'_>,
    history: &History,
    scope: &Scope,
    mut saved: Option<Plan>,
) -> Result<Plan> {
    for _ in 0..REPLAYS_MAX {
        match replay(archive, history, scope, saved).await? {
            ControlFlow::Break(plan) => return Ok(plan),
            ControlFlow::Continue(plan) => saved = Some(plan),
        }
    }
    Err(Failure::error(
        "the cluster compacts its history faster than the archive can be read: pause the compaction, and retry",
    ))
}

/// Asks to continue if the cluster has compacted the plan's last revision meanwhile. The next replay is shorter, because it
/// starts at a recent base.
async fn replay(
    archive: &mut LazyArchive<'_>,
    history: &History,
    scope: &Scope,
    saved: Option<Plan>,
) -> Result<ControlFlow<Plan, Plan>> {
    let span = saved.as_ref().map_or(scope.span, |plan| Span { base: plan.checked, last: plan.checked });
    let retained = history.retained(span.last).await?;
    block_in_place(|| {
        let archive = archive.open()?;
        let (timeline, end) = find_overlap(archive, span.base, retained)?;
        let mut collector = Collector::new(&scope.keys, span, saved.as_ref());
        let mut observe = |view: &View, rows: &dyn Rows, events| collector.observe(view, rows, events);
        let is_retained = replay_checked(history, archive, &timeline, Span { last: end, ..span }, &mut observe)?;
        let Collector { differences, later, .. } = collector;
        let differences = differences.into_values().filter(|it| !is_same(it.before.as_ref(), it.after.as_ref()));
        let steps = saved.map_or_else(|| differences.map(Step::undoing).collect(), |plan| plan.steps);
        let mut plan = Plan { steps, checked: end };
        for change in later.values() {
            plan.observe(change);
        }
        Ok(if is_retained { ControlFlow::Break(plan) } else { ControlFlow::Continue(plan) })
    })
}

/// Returns the timeline, and the newest `retained` revision that it reaches from `base` without a gap. That revision is
/// the least likely to be compacted during the replay.
fn find_overlap(archive: &mut Archive, base: i64, retained: Span) -> Result<(Timeline, i64)> {
    let mut lag = Lag::new();
    loop {
        let timeline = archive.only_timeline()?;
        let ranges = timeline.ranges();
        let range = ranges.iter().rfind(|range| range.first.revision.0 <= base);
        if let Some(end) = range.map(|range| range.last.revision.0).filter(|end| *end >= retained.base) {
            return Ok((timeline, end.min(retained.last)));
        }
        if range != ranges.last() || timeline.lost_end().is_some() || !lag.wait() {
            return Err(Failure::error(format!(
                "undo needs all revisions from {base} to {}, so that it overwrites no later change, but the timeline \
                 has only:{}\nIf only the latest revisions are missing, retry after the next upload.",
                retained.base,
                overview(slice::from_ref(&timeline))
            )));
        }
    }
}

/// Collects the changes that a plan needs from the events of a replay.
struct Collector<'a> {
    keys: &'a Keys,
    span: Span,
    saved: Option<&'a Plan>,
    /// The last revision that was observed.
    position: Revision,
    /// The keys that the span has changed, including those that it has changed back.
    differences: BTreeMap<Bytes, Difference>,
    /// The last change after the span, for each key in `differences` or in the saved plan.
    later: BTreeMap<Bytes, Change>,
}

impl<'a> Collector<'a> {
    fn new(keys: &'a Keys, span: Span, saved: Option<&'a Plan>) -> Self {
        let (differences, later) = Default::default();
        Self { keys, span, saved, position: Revision(0), differences, later }
    }

    /// `view` is the state before `revisions`.
    fn observe(&mut self, view: &View, rows: &dyn Rows, revisions: Vec<RevisionEvents>) {
        if view.revision() < self.position {
            // The replay has met damage, and has started again.
            *self = Self::new(self.keys, self.span, self.saved);
        }
        // The changes between `view` and the start of the span.
        let mut earlier = BTreeMap::new();
        for event in revisions.into_iter().flat_map(|revision| revision.events) {
            self.position = event.kv.mod_revision;
            if !self.keys.contains(&event.kv.key) {
                continue;
            }
            let change = copy(event);
            let key = change.key.clone();
            if change.revision <= self.span.base {
                earlier.insert(key, change.after);
            } else if change.revision <= self.span.last {
                let difference = self.differences.entry(key).or_insert_with_key(|key| {
                    let before = earlier.remove(key).unwrap_or_else(|| get(view, rows, key).map(detached));
                    Difference { key: key.clone(), before, after: None }
                });
                difference.after = change.after;
            } else if self.differences.contains_key(&key) || self.saved.is_some_and(|it| it.position(&key).is_some()) {
                self.later.insert(key, change);
            }
        }
    }
}
