//! Replays the archive of a running cluster, for `history` and `undo`.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_api::etcdserverpb::{self as pb, MemberListRequest};
use quorate_api::mvccpb::KeyValue;
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rows::Rows;
use quorate_core::store::{Event, RevisionEvents, View};
use quorate_core::{Blob, NodeId, Revision};
use quorate_member::archive::{Observer, Source, Target, Timeline, WallTime, restore_observed};
use quorate_member::backend::Backend as _;
use quorate_member::wire::response::key_value;
use tokio::runtime::Handle;

use super::clock::Clock;
use super::period::Period;
use crate::commands::archive::{Archive, LazyArchive, Workspace, failure};
use crate::escape;
use crate::failure::{Failure, Result};
use crate::history::{Change, History, Span, is_denied};
use crate::print::stdout_failure;
use crate::progress::Progress;

/// A healthy archive is at most this far behind its cluster, with the default time between uploads.
const LAG_MAX: Duration = Duration::from_secs(10);
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// This many of the latest changed keys are compared too, because a deleted prefix looks the same in every cluster.
const RECENT_KEYS: usize = 32;

/// The receiver of the listed changes.
pub(super) struct Print<'a> {
    pub(super) change: &'a mut dyn FnMut(&Change, Option<WallTime>) -> io::Result<()>,
    /// Whether each change needs the key's previous state.
    pub(super) prev_kv: bool,
}

/// The wait for the cluster's latest changes to reach the archive.
pub(crate) struct Lag {
    deadline: Instant,
    pause: Duration,
}

impl Lag {
    pub(crate) fn new() -> Self {
        Self { deadline: Instant::now() + LAG_MAX, pause: FIRST_PAUSE }
    }

    /// Sleeps before the next listing. Returns false if the deadline had already passed.
    pub(crate) fn wait(&mut self) -> bool {
        let left = self.deadline.saturating_duration_since(Instant::now());
        let _progress = Progress::endless("waiting for the latest changes to reach the archive");
        std::thread::sleep(self.pause.min(left));
        self.pause = LAG_MAX.min(2 * self.pause);
        !left.is_zero()
    }
}

/// Prints the changes of `span` until the cluster has all further ones, and returns the revision that it has reached.
pub(super) fn list(
    archive: &mut LazyArchive<'_>,
    history: &History,
    period: &Period,
    span: Span,
    print: &mut Print<'_>,
) -> Result<i64> {
    // Only a replay shows whether the times have come from this cluster's archive.
    let (mut position, mut must_replay) = (span.base, period.has_times());
    while position < span.last {
        let oldest = Handle::current().block_on(history.retained(position))?.base.min(span.last);
        if !std::mem::take(&mut must_replay) && oldest == position {
            break;
        }
        let (archive, mut lag) = (archive.open()?, Lag::new());
        let mut timeline = archive.only_timeline()?;
        while timeline.ranges().iter().all(|range| range.last.revision.0 < oldest) && lag.wait() {
            timeline = archive.only_timeline()?;
        }
        let next = timeline.ranges().into_iter().find(|range| range.last.revision.0 > position);
        if let Some(range) = next.filter(|range| range.first.revision.0 <= position) {
            let part = Span { base: position, last: range.last.revision.0.min(span.last) };
            list_part(history, archive, &timeline, part, print)?;
            position = part.last;
        } else if position < oldest {
            let end = next.map_or(oldest, |range| range.first.revision.0.min(oldest));
            let id = timeline.id();
            let gap = format!(
                "revisions {} to {end} have been compacted, and are not in the archive's timeline {id}",
                position + 1
            );
            // Without a start, the listing begins at the oldest revision that is left.
            if period.has_start() || position > span.base {
                return Err(Failure::error(format!("{gap}. To list the later changes, use --revisions {}..", end + 1)));
            }
            eprintln!("Warning: {gap}.");
            position = end;
        }
    }
    Ok(position)
}

/// Prints the changes of `span`, which has no gap, as they are replayed.
fn list_part(
    history: &History,
    archive: &mut Archive,
    timeline: &Timeline,
    span: Span,
    print: &mut Print<'_>,
) -> Result<()> {
    let (mut printed, error) = (span.base, OnceCell::new());
    let clock = RefCell::new(Clock::default());
    let mut observe = |view: &View, rows: &dyn Rows, revisions: Vec<RevisionEvents>| {
        // After damage, the replay repeats revisions.
        let known = printed;
        // The states of the keys that have changed since `view`.
        let mut newer = BTreeMap::new();
        let events = revisions.into_iter().flat_map(|revision| revision.events);
        for mut change in events.filter(|event| history.keys.contains(&event.kv.key)).map(copy) {
            if print.prev_kv {
                let replaced = newer.insert(change.key.clone(), change.after.clone());
                change.before = replaced.unwrap_or_else(|| get(view, rows, &change.key));
            }
            if change.revision > known && error.get().is_none() {
                printed = change.revision;
                crate::progress::erase();
                if let Err(failed) = (print.change)(&change, clock.borrow().time_of(change.revision)) {
                    error.get_or_init(|| failed);
                }
            }
        }
    };
    let mut source = UntilError { archive, error: &error, clock: &clock };
    let result = replay_checked(history, &mut source, timeline, span, &mut observe);
    if matches!(result, Ok(false)) {
        let (id, last) = (timeline.id(), span.last);
        eprintln!("Warning: timeline {id} was not compared with this cluster, which has compacted revision {last}.");
    }
    // A closed pipe ends the process, so it is reported only after the temporary store has been removed.
    error.get().map_or(result.map(drop), |error| Err(stdout_failure(error)))
}

/// Stops a replay once its output has failed, which the observer itself cannot do.
struct UntilError<'a> {
    archive: &'a mut Archive,
    error: &'a OnceCell<io::Error>,
    /// Receives each segment just before the replay applies it.
    clock: &'a RefCell<Clock>,
}

impl Source for UntilError<'_> {
    fn list(&mut self, directory: &str) -> std::result::Result<Vec<String>, String> {
        self.error.get().map_or_else(|| self.archive.list(directory), |error| Err(error.to_string()))
    }

    fn get(&mut self, name: &str) -> std::result::Result<Option<Bytes>, String> {
        let object = self.error.get().map_or_else(|| self.archive.get(name), |error| Err(error.to_string()))?;
        Ok(object.inspect(|object| self.clock.borrow_mut().learn(name, object)))
    }

    fn expect(&mut self, names: Vec<String>) {
        self.archive.expect(names);
    }
}

/// Replays `span` as [`restore_observed`] does. Returns whether the cluster still has the last revision. If it does, the
/// archive and the cluster must have the same keys there.
pub(crate) fn replay_checked(
    history: &History,
    source: &mut dyn Source,
    timeline: &Timeline,
    span: Span,
    observer: &mut Observer<'_>,
) -> Result<bool> {
    let (workspace, mut recent) = (Workspace::new(None)?, VecDeque::new());
    let mut observe = |view: &View, rows: &dyn Rows, revisions: Vec<RevisionEvents>| {
        for event in revisions.iter().filter_map(|revision| revision.events.first()) {
            recent.push_front(event.kv.key.clone());
            recent.truncate(RECENT_KEYS);
        }
        observer(view, rows, revisions);
    };
    let (since, target) = (Revision(span.base), Target::Revision(Revision(span.last)));
    let restored = restore_observed(timeline, since, target, source, &mut workspace.backends()?, &mut observe);
    source.expect(Vec::new());
    let restored = restored.map_err(failure)?;

    let _progress = Progress::endless("comparing the archive with the cluster");
    let (view, rows) = (restored.store.view(), restored.backend.snapshot());
    let is_retained = Handle::current().block_on(history.retained(span.last))?.base <= span.last;
    if is_retained && let Some(mismatch) = Handle::current().block_on(find_mismatch(history, &recent, &view, &rows))? {
        let id = timeline.id();
        return Err(Failure::error(format!("timeline {id} is not the history of this cluster: {mismatch}")));
    }
    Ok(is_retained)
}

pub(crate) fn copy(event: Event) -> Change {
    let kv = detached(key_value(event.kv));
    Change { key: kv.key.clone(), revision: kv.mod_revision, before: None, after: (!event.deleted).then_some(kv) }
}

/// Copies the key and the value, which would otherwise keep their whole segment in memory.
pub(crate) fn detached(kv: KeyValue) -> KeyValue {
    KeyValue { key: Bytes::copy_from_slice(&kv.key), value: Bytes::copy_from_slice(&kv.value), ..kv }
}

pub(crate) fn get(view: &View, rows: &dyn Rows, key: &Bytes) -> Option<KeyValue> {
    let result = view.range(rows, &RangeRequest::new(KeyRange::Key(Blob(key.clone()))));
    result.expect("the current revision is readable").kvs.pop().map(key_value)
}

/// Compares the archived state `view` with the cluster's state at the same revision, as far as the user may read it.
/// The IDs alone are not enough, because clusters that were created with the same flags have the same IDs.
async fn find_mismatch(
    history: &History,
    recent: &VecDeque<Blob>,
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
    for Blob(key) in recent {
        match history.client.range(pb::RangeRequest { key: key.clone(), revision, ..Default::default() }).await {
            Ok(found) if found.kvs.first() != get(view, rows, key).as_ref() => return Ok(differs(key)),
            Err(status) if !is_denied(&status) => return Err(status.into()),
            _ => {}
        }
    }
    let (mut pages, mut count) = (history.pages(revision), 0);
    while let Some(page) = pages.next().await? {
        if let Some(kv) = page.iter().find(|kv| get(view, rows, &kv.key).as_ref() != Some(kv)) {
            return Ok(differs(&kv.key));
        }
        count += page.len() as u64;
    }
    let (key, range_end) = history.keys.range();
    let range = quorate_member::wire::request::key_range(key, range_end).expect("the key is not empty");
    let archived = view.range(rows, &RangeRequest { count_only: true, ..RangeRequest::new(range) });
    let archived = archived.expect("the current revision is readable").count.unsigned_abs();
    Ok((archived != count)
        .then(|| format!("its prefix has {archived} keys at revision {revision}, instead of {count}")))
}
