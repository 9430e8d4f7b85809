//! Reads compacted history from the archive.
//!
//! The archive is replayed from before the mistake up to a revision that the cluster still has, and the watch continues from
//! there. No change is missed in between. The archive and the cluster must have the same keys at that revision.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::slice;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_api::etcdserverpb::{self as pb, MemberListRequest};
use quorate_api::mvccpb::KeyValue;
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rows::Rows;
use quorate_core::store::{Event, RevisionEvents, View};
use quorate_core::{Blob, NodeId, Revision};
use quorate_member::archive::{Target, Timeline, restore_observed};
use quorate_member::backend::Backend as _;
use quorate_member::wire::response::key_value;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::plan::{Plan, Scope, Step};
use crate::commands::archive::{Archive, Workspace, failure, overview};
use crate::commands::kv;
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::history::{Change, Difference, History, Scan, Span, is_denied, is_same};
use crate::progress::Progress;

/// A healthy archive is at most this far behind its cluster.
const LAG_MAX: Duration = Duration::from_secs(10);
const REPLAYS_MAX: usize = 3;
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// This many of the latest changed keys are compared too, because a deleted prefix looks the same in every cluster.
const RECENT_KEYS: usize = 32;

/// Makes the plan for `scope`, or brings the `saved` one up to a revision that the cluster still has.
pub(super) async fn read(args: &Args, history: &History, scope: &Scope, mut saved: Option<Plan>) -> Result<Plan> {
    for _ in 0..REPLAYS_MAX {
        match replay(args, history, scope, saved).await? {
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
async fn replay(args: &Args, history: &History, scope: &Scope, saved: Option<Plan>) -> Result<ControlFlow<Plan, Plan>> {
    let span = saved.as_ref().map_or(scope.span, |plan| Span { base: plan.checked, last: plan.checked });
    let retained = history.retained(span.last).await?;
    block_in_place(|| {
        let mut archive = Archive::open(args.string("archive"), args)?;
        let (timeline, end) = find_overlap(&mut archive, span.base, retained)?;
        let workspace = Workspace::new(None)?;
        let mut collector = Collector::new(&scope.prefix, span, saved.as_ref());
        let (since, target) = (Revision(span.base), Target::Revision(Revision(end)));
        let mut observe = |view: &View, rows: &dyn Rows, events| collector.observe(view, rows, events);
        let restored =
            restore_observed(&timeline, since, target, &mut archive, &mut workspace.backends()?, &mut observe);
        let restored = restored.map_err(failure)?;
        drop(archive);

        let _progress = Progress::endless("comparing the archive with the cluster");
        let (view, rows) = (restored.store.view(), restored.backend.snapshot());
        let is_retained = Handle::current().block_on(history.retained(end))?.base <= end;
        if is_retained
            && let Some(mismatch) = Handle::current().block_on(find_mismatch(history, &collector, &view, &rows))?
        {
            let id = timeline.id();
            return Err(Failure::error(format!("timeline {id} is not the history of this cluster: {mismatch}")));
        }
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
    let (deadline, mut pause) = (Instant::now() + LAG_MAX, FIRST_PAUSE);
    loop {
        let timeline = archive.only_timeline()?;
        let ranges = timeline.ranges();
        let range = ranges.iter().rfind(|range| range.first.revision.0 <= base);
        if let Some(end) = range.map(|range| range.last.revision.0).filter(|end| *end >= retained.base) {
            return Ok((timeline, end.min(retained.last)));
        }
        let left = deadline.saturating_duration_since(Instant::now());
        if range != ranges.last() || timeline.lost_end().is_some() || left.is_zero() {
            return Err(Failure::error(format!(
                "undo needs all revisions from {base} to {}, so that it overwrites no later change, but the archive \
                 has only:{}",
                retained.base,
                overview(slice::from_ref(&timeline))
            )));
        }
        let _progress = Progress::endless("waiting for the latest changes to reach the archive");
        std::thread::sleep(pause.min(left));
        pause *= 2;
    }
}

/// Collects the changes that a plan needs from the events of a replay.
struct Collector<'a> {
    prefix: &'a [u8],
    span: Span,
    saved: Option<&'a Plan>,
    /// The last revision that was observed.
    position: Revision,
    /// The keys that the span has changed, including those that it has changed back.
    differences: BTreeMap<Bytes, Difference>,
    /// The last change after the span, for each key in `differences` or in the saved plan.
    later: BTreeMap<Bytes, Change>,
    /// The keys that were changed last, with any prefix.
    recent: VecDeque<Blob>,
}

impl<'a> Collector<'a> {
    fn new(prefix: &'a [u8], span: Span, saved: Option<&'a Plan>) -> Self {
        let (differences, later, recent) = Default::default();
        Self { prefix, span, saved, position: Revision(0), differences, later, recent }
    }

    /// `view` is the state before `revisions`.
    fn observe(&mut self, view: &View, rows: &dyn Rows, revisions: Vec<RevisionEvents>) {
        if view.revision() < self.position {
            // The replay has met damage, and has started again.
            *self = Self::new(self.prefix, self.span, self.saved);
        }
        // The changes between `view` and the start of the span.
        let mut earlier = BTreeMap::new();
        for event in revisions.into_iter().flat_map(|revision| revision.events) {
            self.position = event.kv.mod_revision;
            if event.sub == 0 {
                self.recent.push_front(event.kv.key.clone());
                self.recent.truncate(RECENT_KEYS);
            }
            if !event.kv.key.starts_with(self.prefix) {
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

fn copy(event: Event) -> Change {
    let kv = detached(key_value(event.kv));
    Change { key: kv.key.clone(), revision: kv.mod_revision, after: (!event.deleted).then_some(kv) }
}

/// Copies the key and the value, which would otherwise keep their whole segment in memory.
fn detached(kv: KeyValue) -> KeyValue {
    KeyValue { key: Bytes::copy_from_slice(&kv.key), value: Bytes::copy_from_slice(&kv.value), ..kv }
}

fn get(view: &View, rows: &dyn Rows, key: &Bytes) -> Option<KeyValue> {
    let result = view.range(rows, &RangeRequest::new(KeyRange::Key(Blob(key.clone()))));
    result.expect("the current revision is readable").kvs.pop().map(key_value)
}

/// Compares the archived state `view` with the cluster's state at the same revision, as far as the user may read it.
/// The IDs alone are not enough, because clusters that were created with the same flags have the same IDs.
async fn find_mismatch(
    history: &History,
    seen: &Collector<'_>,
    view: &View,
    rows: &dyn Rows,
) -> Result<Option<String>> {
    let revision = view.revision().0;
    let differs = |key: &Bytes| Some(format!("the key {} differs at revision {revision}", escape::name(key)));
    let is_member = |id| view.members().get(NodeId(id)).is_some();
    if !is_member(history.head().await?.member_id) {
        let members = history.client.member_list(MemberListRequest::default()).await?.members;
        if !members.iter().any(|member| is_member(member.id)) {
            return Ok(Some("they have no member in common".to_owned()));
        }
    }
    for Blob(key) in &seen.recent {
        match history.client.range(pb::RangeRequest { key: key.clone(), revision, ..Default::default() }).await {
            Ok(found) if found.kvs.first() != get(view, rows, key).as_ref() => return Ok(differs(key)),
            Err(status) if !is_denied(&status) => return Err(status.into()),
            _ => {}
        }
    }
    let (mut scan, mut count) = (Scan::new(history, revision), 0);
    while let Some(kv) = scan.next().await? {
        if get(view, rows, &kv.key).as_ref() != Some(&kv) {
            return Ok(differs(&kv.key));
        }
        count += 1;
    }
    let (key, range_end) = kv::prefix_range(seen.prefix);
    let range = quorate_member::wire::request::key_range(key, range_end).expect("the key is not empty");
    let archived = view.range(rows, &RangeRequest { count_only: true, ..RangeRequest::new(range) });
    let archived = archived.expect("the current revision is readable").count;
    Ok((archived != count)
        .then(|| format!("its prefix has {archived} keys at revision {revision}, instead of {count}")))
}
