//! Writes a state to a snapshot file and restores it, and compares each stage with the sequential model.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::knob::Knob;
use quorate_core::parallel::Parallel;
use quorate_core::request::{KeyRange, KeyValue, RangeRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, RowWrite, Rows};
use quorate_core::store::{self, Change, ChangeWindow, History, Import, Members, Store, ValueParts, View};
use quorate_core::{Blob, LogIndex, Revision, Term, quota, v2};
use quorate_etcd::snapshot::{EtcdFile, Export, RaftPosition};
use quorate_jepsen::model::{self, Model};

use crate::components::standalone::ID;
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;

/// The bytes that the quota counts for a lease, and for a change in addition to its key and value.
pub(super) const QUOTA_BYTES: usize = 64;
/// The memory that a change takes in a window, in addition to its key and value.
const WINDOW_BYTES: usize = 128;
/// A page ends once it has this many changes, or this many bytes.
const PAGE: (usize, usize) = (1_000, 1 << 20);

/// Runs jobs from the last to the first, because their order must not matter.
struct Backwards;

impl Parallel for Backwards {
    fn map<I: Send, O: Send>(&self, inputs: Vec<I>, job: &(dyn Fn(I) -> O + Sync)) -> Vec<O> {
        let mut results: Vec<O> = inputs.into_iter().rev().map(job).collect();
        results.reverse();
        results
    }
}

/// Backs up a state that must equal `model`, and returns the restored store.
pub(in crate::components) fn round_trip(
    view: &View,
    rows: &(dyn Rows + Sync),
    model: &Model,
    rng: &mut Rng,
) -> Outcome<(Store, MemRows)> {
    let changes = check_history(view, rows, model)?;
    check_sizes(view, &changes)?;
    check_windows(view, rows, &changes, rng)?;
    let file = save(view, rows, rng)?;
    let plan = succeeds("reading the backup", file.import(LogIndex(1), Term(1)))?;
    let v2 = succeeds("reading the v2 data", file.v2())?;
    let members = rng.chance(1, 2).then(|| &**view.members());
    let (store, restored_rows) = succeeds("the restore", import(&file, &plan, members, &v2)?)?;
    let restored = store.view();
    same!("the restored history", check_history(&restored, &restored_rows, model)?, changes);
    same!("the restored users", restored.auth().state(), view.auth().state());
    same!("the restored members", &**restored.members(), members.unwrap_or(&Members::default()));
    let alarms = view.alarms().filter(|alarm| alarm.excluded().is_none());
    same!("the restored alarms", Vec::from_iter(restored.alarms()), alarms.collect::<Vec<_>>());
    same!("the restored v2 data", Vec::from_iter(restored.v2().rows()), view.v2().rows().collect::<Vec<_>>());
    let has_quotas = members.is_none() && !view.quotas().all().is_empty();
    same!("the restored quotas", restored.quotas().all(), if has_quotas { view.quotas().all() } else { &[] });
    let levels = [v2.rows().next().map(|_| v2::LEVEL), has_quotas.then_some(quota::LEVEL)];
    same!("the restored level", restored.feature_level(), levels.into_iter().flatten().max().unwrap_or_default());
    // etcd's format has no checkpoint of 0 seconds.
    let mut leases = view.all_leases();
    leases.iter_mut().for_each(|lease| lease.remaining = lease.remaining.filter(|ttl| ttl.0 > 0));
    same!("the restored leases", restored.all_leases(), leases);
    if rng.chance(1, 4) {
        let bump = 1 + rng.below(1_000);
        let (bumped, rows) = succeeds("a bumped restore", import(&file, &Import { bump, ..plan }, None, &v2)?)?;
        let (bumped, revision) = (bumped.view(), Revision(model.revision().0 + bump.cast_signed()));
        same!("the bumped revisions", (bumped.revision(), bumped.compacted()), (revision, revision));
        let all = RangeRequest::new(KeyRange::From(Blob::EMPTY));
        same!("the bumped keys", bumped.range(&rows, &all).map(|it| it.kvs), model.range(&all).map(|it| it.kvs));
    }
    Ok((store, restored_rows))
}

/// Writes a snapshot file, and checks that HashKV of the state is the hash of the file's bytes.
pub(in crate::components) fn save(view: &View, rows: &(dyn Rows + Sync), rng: &mut Rng) -> Outcome<EtcdFile<Bytes>> {
    let position = RaftPosition { applied: LogIndex(1), term: Term(1), voters: vec![ID] };
    let (mut export, mut bytes) = (Export::new(view.clone(), rows, &position), Vec::new());
    while (bytes.len() as u64) < export.bytes() {
        let piece = if rng.chance(1, 2) { export.next_piece() } else { export.next_piece_in_parallel(&Backwards) };
        bytes.extend(piece.ok_or("the backup is shorter than announced")?);
    }
    let file = succeeds("opening the backup", EtcdFile::open(Bytes::from(bytes)))?;
    let revision = readable_revision(view, rng);
    let at = rng.chance(1, 2).then_some(revision);
    let (found, expected) = (succeeds("HashKV", view.hash_kv(rows, at))?, succeeds("hashing", file.hash_kv(at))?);
    same!("HashKV", (found.revision, found.hash), (expected.revision, expected.hash));
    Ok(file)
}

/// Draws a revision that is neither compacted nor in the future.
pub(super) fn readable_revision(view: &View, rng: &mut Rng) -> Revision {
    let oldest = view.compacted().0.max(1);
    Revision(oldest + rng.below(view.revision().0.abs_diff(oldest) + 1).cast_signed())
}

/// Imports `history`, and loads the resulting rows. The inner error is the import's refusal.
pub(super) fn import<H: History>(
    history: &H,
    plan: &Import,
    members: Option<&Members>,
    v2: &v2::State,
) -> Outcome<Result<(Store, MemRows), H::Error>> {
    let (mut rows, mut writes) = (MemRows::default(), Vec::new());
    let mut write = |key: &[u8], value: &[u8]| {
        writes.push(RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) });
        Ok(())
    };
    let summary = match store::import(history, plan, members, v2, &mut write) {
        Ok(summary) => summary,
        Err(refusal) => return Ok(Err(refusal)),
    };
    require!(writes.is_sorted_by(|a, b| a.key < b.key), "the import does not write its rows in ascending order");
    rows.write(&writes);
    let store = succeeds("loading the imported rows", Store::load_as(ID, FEATURE_LEVEL, &rows, &Backwards))?;
    store.check_deep(&rows);
    let (view, found) = (store.view(), (summary.revision, summary.floor, summary.keys, summary.hash));
    same!("the import's summary", found, (view.revision(), view.compacted(), view.keys(), store.hash()));
    same!("whether the state hash starts at 0", store.hash() == 0, members.is_some());
    Ok(Ok((store, rows)))
}

/// Checks that a state has the revisions, the leases, the history and the size of `model`, and returns its changes.
pub(super) fn check_history(view: &View, rows: &dyn Rows, model: &Model) -> Outcome<Vec<Change>> {
    let (kv, floor) = (model.kv(), model.compacted().max(Revision(1)));
    same!("the revisions", (view.revision(), view.compacted().max(Revision(1))), (kv.revision(), floor));
    let leases: BTreeMap<_, _> = view.all_leases().iter().map(|it| (it.lease.id, it.lease.ttl)).collect();
    same!("the leases", &leases, model.leases());
    let (mut changes, mut next) = (Vec::new(), Some((Revision(0), 0)));
    while let Some(from) = next {
        let page;
        (page, next) = view.changes(rows, from, true);
        let is_full = |page: &[Change]| page.len() >= PAGE.0 || bytes(page, 0) >= PAGE.1;
        check_portion("page", &page, next.is_some(), is_full)?;
        require!(next.is_none_or(|next| next > from), "the export does not advance");
        changes.extend(page);
    }
    let of_revision = |main| (0..).zip(kv.changes(Revision(main))).map(|(sub, change)| expected_change(sub, change));
    let (old, new) = changes.split_at(changes.partition_point(|change| change.kv.mod_revision <= floor));
    same!("the history", new, &Vec::from_iter((floor.0 + 1..=kv.revision().0).flat_map(of_revision)));
    // A compaction keeps the keys that exist at its revision, and the deletes of that revision.
    let (deletes, mut puts): (Vec<Change>, Vec<Change>) = old.iter().cloned().partition(|change| change.deleted);
    let is_gone = |change: &Change| change.deleted && kv.get(&change.kv.key, floor).is_none();
    same!("the deletes of the compacted revision", deletes, of_revision(floor.0).filter(is_gone).collect::<Vec<_>>());
    let mut live = Vec::new();
    kv.visit(&KeyRange::From(Blob::EMPTY), floor, |kv| live.push(kv));
    puts.sort_by(|a, b| a.kv.key.cmp(&b.kv.key));
    same!("the keys at the compacted revision", puts.iter().map(|put| &put.kv).collect::<Vec<_>>(), live);
    let size = bytes(&puts, QUOTA_BYTES) + bytes(new, QUOTA_BYTES) + leases.len() * QUOTA_BYTES;
    same!("the logical size", view.logical_bytes(), size as u64 + view.v2().bytes());
    Ok(changes)
}

pub(super) fn expected_change(sub: u32, change: &model::Change) -> Change {
    let kv = match change {
        model::Change::Put { kv, .. } => kv.clone(),
        model::Change::Delete { revision, prev } => {
            let (key, value) = (prev.key.clone(), Blob::EMPTY);
            KeyValue { key, create_revision: Revision(0), mod_revision: *revision, version: 0, value, lease: None }
        }
    };
    Change { sub, deleted: kv.version == 0, value_bytes: kv.value.len() as u32, kv }
}

fn bytes(changes: &[Change], overhead: usize) -> usize {
    changes.iter().map(|change| overhead + change.kv.key.len() + change.kv.value.len()).sum()
}

/// Checks that a page or a window ends with the change that fills it, unless it is the last.
fn check_portion(what: &str, changes: &[Change], has_next: bool, is_full: impl Fn(&[Change]) -> bool) -> Outcome {
    let is_right = !is_full(&changes[..changes.len().saturating_sub(1)]) && (!has_next || is_full(changes));
    require!(is_right, "a {what} ends after {} changes of {} bytes", changes.len(), bytes(changes, 0));
    Ok(())
}

/// Checks the sizes from which the length of the file is planned.
fn check_sizes(view: &View, changes: &[Change]) -> Outcome {
    let (mut found, mut memory) = (Vec::new(), 0);
    view.change_sizes(|size| {
        found.push((size.revision, size.key_bytes, size.value_bytes, size.deleted, size.has_lease, size.version));
        memory += ChangeWindow::bytes_of(size);
    });
    let newest: BTreeMap<_, _> = changes.iter().map(|it| (&it.kv.key, (it.kv.mod_revision, it.sub))).collect();
    let size = |Change { kv, sub, deleted, value_bytes }: &Change| {
        let version = (newest[&kv.key] == (kv.mod_revision, *sub)).then_some(kv.version);
        (kv.mod_revision, kv.key.len(), *value_bytes, *deleted, kv.lease.is_some(), version)
    };
    let mut expected: Vec<_> = changes.iter().map(size).collect();
    found.sort_unstable();
    expected.sort_unstable();
    same!("the sizes of the changes", (found, memory), (expected, bytes(changes, WINDOW_BYTES) as u64));
    Ok(())
}

/// Reads the history through windows, as a server does if its memory budget has room.
fn check_windows(view: &View, rows: &(dyn Rows + Sync), mut expected: &[Change], rng: &mut Rng) -> Outcome {
    let (parts, mut next) = (Arc::new(ValueParts::new(view)), Some((Revision(0), 0)));
    while let Some(from) = next {
        let memory = one_of(rng, &[1, 2_000, 50_000, 1 << 30]);
        let (mut window, mut changes) = (ChangeWindow::new(view, rows, &parts, from, memory), Vec::new());
        loop {
            let page;
            (page, next) = window.next_page(rows, &Backwards);
            require!(page.len() <= PAGE.0 && page.is_empty() == expected.is_empty(), "a page is empty or too long");
            same!("a window's page", Some(&page[..]), expected.split_off(..page.len()));
            // The position may be that of a compacted change, which the next page skips.
            let place = |change: &Change| (change.kv.mod_revision, change.sub);
            let is_after = next.is_none() || next > page.last().map(place).max(Some(from));
            let is_before = expected.first().is_none_or(|first| next.is_some_and(|next| next <= place(first)));
            require!(is_after && is_before, "continuing at {next:?} repeats or skips a change");
            changes.extend(page);
            if window.is_finished() || next.is_none() {
                break;
            }
        }
        check_portion("window", &changes, next.is_some(), |changes| {
            bytes(changes, WINDOW_BYTES) >= memory || changes.len() >= Knob::ExportChanges.or(usize::MAX)
        })?;
    }
    Ok(())
}
