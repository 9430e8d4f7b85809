//! Compares an applier that has tiny limits for one revision with a store that has none, and with an applier without watchers.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::request::{DeleteRangeRequest, KeyRange, Lease, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, Rows as _};
use quorate_core::store::{Event, RevisionEvents, Store};
use quorate_core::watch::{self, Create, Response, RevisionLimits};
use quorate_core::{Blob, Generation, Instant, LeaseId, Revision, StreamId, Ttl, replica};
use quorate_member::applier::io::Effects;
use quorate_member::applier::{Applier, HistoryRead, Input};

use super::{OWN, applier_config, proposal};
use crate::components::standalone::put;
use crate::components::{Outcome, below};
use crate::devices::backend::{SimBackends, SimSnapshot};
use crate::plan::draw::one_of;

pub(super) fn run(rng: &mut Rng) -> Outcome {
    let memory = 4_000 + rng.below(100_000);
    let budget = rng.below(memory / 3);
    let limits = RevisionLimits::for_memory(memory).with_budget(budget);
    let disk = SimBackends::new(rng.split(1), 1);
    let mut config = applier_config(rng);
    config.watch.ring_bytes_max = one_of(rng, &[0, 5_000, 1 << 20]);
    let mut unwatched = Applier::open(config.clone(), SimBackends::new(rng.split(1), 1), Generation(1))?;
    let mut applier = Applier::open(config, disk, Generation(1))?;
    unwatched.limit_revisions(limits);
    applier.limit_revisions(limits);
    let (mut rows, mut effects) = (MemRows::default(), Effects::collecting_changes());
    let (mut store, mut history, mut watchers) = (Store::load(OWN, &rows)?, Vec::new(), Vec::new());
    for stream in (0..20).map(StreamId) {
        let create = draw_watcher(store.view().revision(), rng);
        watchers.push((stream, create.clone()));
        let indexes = (store.applied().0.next().0..).take(1 + below(rng, 4));
        let entries = Vec::from_iter(indexes.map(|index| proposal(index, Author::Member, draw_command(rng))));
        let batch = store.execute(&entries, &rows);
        rows.write(&batch.writes);
        history.extend(batch.events);
        let mut inputs =
            VecDeque::from([watch::Input::Open(stream), watch::Input::Create(stream, create)].map(Input::Watch));
        inputs.push_back(Input::Apply(entries.clone()));
        if rng.chance(2, 3) {
            inputs.extend(effects.history.drain(..).map(HistoryRead::run));
        }
        let expected = disk_reads(&mut unwatched, [Input::Apply(entries)].into(), &mut Effects::collecting_changes())?;
        same!("the applier's own reads beside watchers", disk_reads(&mut applier, inputs, &mut effects)?, expected);
        let report = effects.driver.pop();
        let is_same = matches!(&report, Some(replica::io::Input::Applied { applied, .. }) if *applied == batch.applied);
        require!(is_same, "the results or hashes differ: {report:?} instead of {:?}", batch.applied);
    }
    for turns in 0.. {
        require!(turns < 10_000, "the watchers never catch up");
        let inputs = effects.history.drain(..).map(HistoryRead::run).collect();
        same!("the applier's own reads for watchers", disk_reads(&mut applier, inputs, &mut effects)?, 0);
        if applier.hub().inspect(|hub| hub.check_deep()).is_some_and(|hub| hub.counts().lagging == 0) {
            break;
        }
    }
    let mut written = Vec::new();
    applier.published().rows.scan(&[], &[0xff], &mut |key, value| {
        written.push((Blob::copy(key), value));
        ControlFlow::Continue(())
    });
    same!("the rows", written, Vec::from_iter(rows.iter().map(|(key, value)| (key, value.clone()))));
    same!("the changes", effects.changes.as_ref(), Some(&history));
    let deletes = history.iter().flat_map(|it| &it.events).filter(|event| event.deleted).count();
    same!("the count of deletes", effects.figures.deletes, deletes as u64);
    for (stream, create) in watchers {
        let responses = Vec::from_iter(effects.watch.iter().filter(|it| it.0 == stream).map(|it| &it.1));
        check_watcher(&create, &responses, &history, budget.max(memory / 8))?;
        for delivered in responses.iter().flat_map(|response| &response.events) {
            let previous = store.view().previous(&rows, &delivered.event).filter(|_| create.prev_kv);
            same!("a previous value", delivered.prev_kv.as_deref(), previous.as_ref());
        }
    }
    watch_compacted_revision(rng)?;
    watch_after_memory_has_grown(rng)
}

/// The number of keys in a revision of [`put_all`].
const KEYS: u64 = 20;

fn put_all(bytes: usize) -> Command {
    let success = (0..KEYS).map(|number| RequestOp::Put(put(key(number), vec![7; bytes]))).collect();
    Command::Txn(TxnRequest { success, ..TxnRequest::default() })
}

/// A former lack of memory must not cancel a watcher, even if no entry has been applied since.
fn watch_after_memory_has_grown(rng: &mut Rng) -> Outcome {
    let mut applier = Applier::open(applier_config(rng), SimBackends::new(rng.split(1), 1), Generation(1))?;
    applier.limit_revisions(RevisionLimits::for_memory(80_000));
    applier.limit_index(0);
    let mut effects = Effects::collecting_changes();
    for (index, command) in (1..).zip([put_all(100), put_all(100)]) {
        let entries = vec![proposal(index, Author::Member, command)];
        disk_reads(&mut applier, [Input::Apply(entries)].into(), &mut effects)?;
    }
    applier.limit_index(u64::MAX);
    same!("the events after the memory has grown", replayed_events(&mut applier, Revision(3), rng)?, KEYS);
    Ok(())
}

/// The compacted revision has no previous values, so their size must not cancel a watcher that asks for them.
fn watch_compacted_revision(rng: &mut Rng) -> Outcome {
    let mut applier = Applier::open(applier_config(rng), SimBackends::new(rng.split(1), 1), Generation(1))?;
    applier.limit_revisions(RevisionLimits::for_memory(40_000));
    let mut effects = Effects::collecting_changes();
    let revision = Revision(3);
    for (index, command) in (1..).zip([put_all(1_000), put_all(1), Command::Compact { revision }]) {
        let entries = vec![proposal(index, Author::Member, command)];
        disk_reads(&mut applier, [Input::Apply(entries)].into(), &mut effects)?;
    }
    same!("the events of the compacted revision", replayed_events(&mut applier, revision, rng)?, KEYS);
    Ok(())
}

/// Watches all keys from `revision` on, with their previous values, and returns the number of events.
fn replayed_events(applier: &mut Applier<SimBackends>, revision: Revision, rng: &mut Rng) -> Outcome<u64> {
    let (stream, mut effects) = (StreamId(0), Effects::collecting_changes());
    let (range, start) = (Some(KeyRange::From(key(0))), Some(revision));
    let create = Create { range, start, prev_kv: true, no_delete: false, ..draw_watcher(revision, rng) };
    let inputs = [watch::Input::Open(stream), watch::Input::Create(stream, create)].map(Input::Watch);
    disk_reads(applier, inputs.into(), &mut effects)?;
    for _ in 0..10 {
        let inputs = effects.history.drain(..).map(HistoryRead::run).collect();
        disk_reads(applier, inputs, &mut effects)?;
    }
    Ok(effects.watch.iter().map(|(_, response)| response.events.len() as u64).sum())
}

/// Runs a turn, and returns how often it has needed the disk.
fn disk_reads(
    applier: &mut Applier<SimBackends>,
    mut inputs: VecDeque<Input>,
    effects: &mut Effects<SimSnapshot>,
) -> Outcome<u64> {
    let before = applier.published().rows.disk_reads();
    applier.run_inputs(Instant(0), &mut inputs, effects)?;
    Ok(applier.published().rows.disk_reads() - before)
}

/// A watcher gets all its events up to the first revision that is too large for it, and is canceled exactly there.
fn check_watcher(create: &Create, responses: &[&Response], history: &[RevisionEvents], bytes_max: u64) -> Outcome {
    let is_wanted = |event: &&Event| {
        create.range.as_ref().is_some_and(|range| range.contains(&event.kv.key)) && !(create.no_delete && event.deleted)
    };
    let size = |event: &&Event| {
        let has_previous = create.prev_kv && event.previous.is_some();
        let previous = if has_previous { 64 + event.kv.key.len() + event.previous_bytes as usize } else { 0 };
        (128 + event.kv.key.len() + event.kv.value.len() + previous) as u64
    };
    let (mut expected, mut resume) = (Vec::new(), None);
    for RevisionEvents { revision, events } in history.iter().filter(|it| Some(it.revision) >= create.start) {
        let events = Vec::from_iter(events.iter().filter(is_wanted));
        if events.len() > 1 && events.iter().map(size).sum::<u64>() > bytes_max {
            resume = Some(revision.next());
            break;
        }
        expected.extend(events);
    }
    let events = responses.iter().flat_map(|response| &response.events).map(|delivered| &*delivered.event);
    same!("the events of {create:?}", Vec::from_iter(events), expected);
    let end = responses.last().map(|last| (last.canceled, last.cancels_for_size(), last.compact_revision));
    same!("the end of {create:?}", end, Some((resume.is_some(), resume.is_some(), resume)));
    Ok(())
}

fn key(number: u64) -> Blob {
    format!("/keys/{number:03}").into_bytes().into()
}

fn draw_range(rng: &mut Rng) -> KeyRange {
    let first = rng.below(100);
    match rng.below(6) {
        0 => KeyRange::Key(key(first)),
        1 => KeyRange::From(key(first)),
        _ => KeyRange::Bounded { start: key(first), end: key(first + 1 + rng.below(60)) },
    }
}

fn draw_watcher(revision: Revision, rng: &mut Rng) -> Create {
    let start = Some(Revision((revision.0 + 2 - rng.below(8).cast_signed()).max(1)));
    let (range, prev_kv, no_delete) = (Some(draw_range(rng)), rng.chance(1, 2), rng.chance(1, 5));
    Create { range, start, id: None, progress_notify: false, no_put: false, no_delete, prev_kv, fragment: false }
}

fn draw_command(rng: &mut Rng) -> Command {
    let id = LeaseId(1 + rng.below(2).cast_signed());
    let delete = |rng: &mut Rng| DeleteRangeRequest { range: draw_range(rng), prev_kv: rng.chance(1, 3) };
    let txn = |success| Command::Txn(TxnRequest { compare: Vec::new(), success, failure: Vec::new() });
    match rng.below(12) {
        0..2 => Command::LeaseGrant(Lease { id, ttl: Ttl(60) }),
        2 => Command::LeaseRevoke(id),
        3 => Command::LeaseExpire(vec![LeaseId(1), LeaseId(2)]),
        4 => Command::DeleteRange(delete(rng)),
        5 => txn(vec![
            RequestOp::DeleteRange(delete(rng)),
            RequestOp::Put(put("/a", "between")),
            RequestOp::DeleteRange(delete(rng)),
            RequestOp::Put(put("/b", "after")),
            RequestOp::Range(RangeRequest::new(KeyRange::From("/".into()))),
        ]),
        _ => {
            let (lease, value) = (rng.chance(1, 2).then_some(id), vec![7; below(rng, 100)]);
            let numbers = (rng.below(100)..).step_by(1 + below(rng, 3)).take(1 << rng.below(7));
            txn(numbers.map(|number| RequestOp::Put(PutRequest { lease, ..put(key(number), &value) })).collect())
        }
    }
}
