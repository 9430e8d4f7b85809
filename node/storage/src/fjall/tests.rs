//! Compares the backend with a model, and tests concurrent use during flushes and merges.

use std::collections::BTreeMap;
use std::time::Instant;

use proptest::prelude::*;
use quorate_core::rng::Rng;
use quorate_core::rows::MemRows;

use super::folder::TableFiles;
use super::scrub::Manifest;
use super::*;

mod compression;
mod cost;
mod crash;
mod faults;
mod pieces;
mod space;
mod tombstones;

const WAIT: Duration = Duration::from_millis(1);

/// The bytes of a generator's next numbers: no two tables are alike, and none can be compressed.
fn noise(state: &mut u64) -> Vec<u8> {
    let mut next = || {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()[0]
    };
    (0..4096).map(|_| next()).collect()
}

/// Returns a value that cannot be compressed, and that has nothing in common with the value of another `seed`.
fn incompressible(seed: u64, bytes: usize) -> Vec<u8> {
    let (mut rng, mut value) = (Rng::new(seed), vec![0; bytes.next_multiple_of(8)]);
    value.chunks_mut(8).for_each(|word| word.copy_from_slice(&rng.next_u64().to_le_bytes()));
    value.truncate(bytes);
    value
}

/// Small enough that some hundred rows make several levels.
const SMALL: Options = Options { memtable_bytes: 4 << 10, cache_bytes: 64 << 10 };

fn backend(folder: &Path, options: Options) -> FjallBackend {
    FjallBackends::new(folder, options).unwrap().open(Generation(1), &|_| LogIndex(0)).unwrap()
}

fn put(key: u64, value: Vec<u8>) -> RowWrite {
    RowWrite { key: Blob::copy(&key.to_be_bytes()), value: Some(value.into()) }
}

/// Waits until `find` returns something.
fn eventually<T>(mut find: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(WAIT);
    }
}

fn wait_durable(backend: &FjallBackend, applied: u64) {
    eventually(|| {
        backend.handle.shared().check().unwrap();
        (backend.durable() >= LogIndex(applied)).then_some(())
    });
}

fn flush(backend: &mut FjallBackend, applied: u64) {
    backend.flush().unwrap();
    wait_durable(backend, applied);
}

fn manifest(backend: &FjallBackend) -> Manifest {
    Manifest::read(backend.handle.shared().engine.rows().path()).unwrap()
}

/// Returns the number of levels below level 0 that have tables.
fn levels(backend: &FjallBackend) -> usize {
    manifest(backend).levels[1..].iter().filter(|runs| !runs.is_empty()).count()
}

fn table_paths(backend: &FjallBackend) -> Vec<PathBuf> {
    let files = TableFiles::of(backend.handle.shared().engine.rows().path());
    manifest(backend).tables().map(|id| files.path(id)).collect()
}

fn hold_merges(backend: &FjallBackend, are_held: bool) {
    backend.handle.shared().progress.change(|state| state.are_merges_held = are_held);
}

/// Commits `writes` as the next batch, to both the backend and the model.
fn commit(backend: &mut FjallBackend, model: &mut MemRows, writes: &[RowWrite]) {
    backend.commit(backend.applied.next(), writes).unwrap();
    model.write(writes);
}

/// Writes rows with even keys until three levels below level 0 have tables.
fn fill_levels(backend: &mut FjallBackend, model: &mut MemRows) {
    let mut rng = Rng::new(1);
    while levels(backend) < 3 {
        let batch: Vec<_> = (0..8).map(|_| put(rng.below(1 << 20) * 2, incompressible(rng.next_u64(), 1000))).collect();
        commit(backend, model, &batch);
    }
}

/// All rows, which also tells whether single reads find the same.
fn rows(rows: &dyn Rows) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    rows.scan(&[], &[0xff; 9], &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    });
    found.iter().for_each(|(key, value)| assert_eq!(rows.get(key).as_deref(), Some(&value[..]), "{key:?}"));
    found
}

/// A lease that is granted and revoked in one batch, or the other way round.
#[test]
fn the_last_write_of_a_row_in_a_batch_counts() {
    let folder = tempfile::tempdir().unwrap();
    let mut backends = FjallBackends::new(folder.path(), Options::default()).unwrap();
    let write = |key: u8, value: Option<u8>| RowWrite {
        key: Blob::copy(&[key]),
        value: value.map(|value| Blob::copy(&[value])),
    };
    let batch = [write(1, Some(1)), write(2, None), write(1, None), write(2, Some(2)), write(2, Some(3))];
    let rows = |backend: &FjallBackend| {
        let mut rows = Vec::new();
        backend.snapshot().scan(&[0], &[9], &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        });
        rows
    };
    let mut backend = backends.open(Generation(1), &|_| LogIndex(0)).unwrap();
    backend.commit(LogIndex(1), &batch).unwrap();
    assert_eq!(rows(&backend), [(vec![2], vec![3])]);
    backend.flush().unwrap();
    while backend.durable() < LogIndex(1) {
        std::thread::sleep(WAIT);
    }
    drop(backend);
    let backend = backends.open(Generation(1), &|_| LogIndex(1)).unwrap();
    assert_eq!(rows(&backend), [(vec![2], vec![3])]);
}

#[test]
fn flushes_wait_for_a_merge_that_lags_far_behind() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    hold_merges(&backend, true);
    while backend.handle.shared().progress.state().has_room() {
        let applied = backend.applied.next();
        backend.commit(applied, &[put(1, vec![1])]).unwrap();
        flush(&mut backend, applied.0);
        // The limit is lower during a merge, so the merge must have begun before the limit is reached.
        eventually(|| {
            let state = backend.handle.shared().progress.state();
            (state.is_merging || state.level_0_runs < 32).then_some(())
        });
    }
    let last = backend.applied.next();
    backend.commit(last, &[put(1, vec![2])]).unwrap();
    backend.flush().unwrap();
    eventually(|| (backend.handle.shared().latest().frozen.len() == 1).then_some(()));
    assert_eq!(backend.snapshot().get_resident(&1_u64.to_be_bytes()).as_deref(), Some(&[2][..]));
    assert!(backend.durable() < last);
    hold_merges(&backend, false);
    wait_durable(&backend, last.0);
}

#[test]
fn closing_interrupts_a_defragmentation() {
    let folder = tempfile::tempdir().unwrap();
    let (mut first, mut model) = (backend(folder.path(), Options::default()), MemRows::default());
    commit(&mut first, &mut model, &(0..50).map(|key| put(key, incompressible(key, 100_000))).collect::<Vec<_>>());
    hold_merges(&first, true);
    let job = std::thread::spawn(first.defragment().unwrap());
    eventually(|| first.handle.shared().progress.state().is_merging.then_some(()));
    let tables = table_paths(&first);
    drop(first);
    job.join().unwrap().unwrap();
    let second = backend(folder.path(), Options::default());
    assert!(tables.iter().all(|table| table_paths(&second).contains(table)));
    assert!(rows(&second.snapshot()) == rows(&model));
}

#[test]
fn a_resident_row_is_the_one_that_its_snapshot_has() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), Options::default());
    let (key, mut snapshots) = (1_u64.to_be_bytes(), Vec::new());
    let mut applied = 0;
    let mut write = |backend: &mut FjallBackend, write: RowWrite| {
        applied += 1;
        backend.commit(LogIndex(applied), std::slice::from_ref(&write)).unwrap();
        assert_eq!(backend.snapshot().get_resident(&write.key), write.value, "it is in the write buffer");
        flush(backend, applied);
    };
    for value in [Some("a"), Some("b"), None, Some("c")] {
        let value = value.map(Blob::from);
        write(&mut backend, RowWrite { key: Blob::copy(&key), value: value.clone() });
        for _ in 0..view::FLUSHED_MAX {
            assert_eq!(backend.snapshot().get_resident(&key), value, "it is in a flushed buffer");
            write(&mut backend, put(2, vec![1]));
        }
        let snapshot = backend.snapshot();
        assert_eq!(snapshot.get_resident(&key), None, "it is only in fjall");
        assert_eq!(snapshot.get(&key), value);
        assert_eq!(snapshot.get_resident(&key), value, "it is in the cache");
        snapshots.push((snapshot, value));
        for (snapshot, value) in snapshots.iter().rev().chain(&snapshots) {
            assert_eq!(snapshot.get(&key), *value);
        }
    }
    write(&mut backend, put(2, vec![1]));
    assert!(backend.snapshot().get_resident(&key).is_some(), "a flush of other rows keeps it");
}

#[test]
fn a_flushed_buffer_that_is_too_large_to_keep_takes_the_older_ones_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    let large = vec![2; 3 * usize::try_from(SMALL.cache_bytes).unwrap()];
    for (applied, value) in (1..).zip([vec![1], large.clone()]) {
        backend.commit(LogIndex(applied), &[put(1, value)]).unwrap();
        flush(&mut backend, applied);
    }
    let (snapshot, key) = (backend.snapshot(), 1_u64.to_be_bytes());
    assert_eq!(snapshot.get_resident(&key), None);
    assert_eq!(snapshot.get(&key), Some(large.into()));
}

#[test]
fn the_row_cache_is_bounded_and_keeps_hot_rows() {
    let cache = cache::RowCache::new(1 << 20);
    let get = |key: u64| cache.get(&key.to_be_bytes(), buffer::hash(&key.to_be_bytes()), 0);
    for key in 0..10_000_u64 {
        cache.insert(&key.to_be_bytes(), buffer::hash(&key.to_be_bytes()), 0, vec![0; 1024].into());
        assert!(get(0).is_some());
    }
    assert!((0..10_000).filter_map(get).count() <= 1024);
}

#[test]
fn a_scan_accepts_bounds_that_are_longer_than_any_key() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model) = (backend(folder.path(), SMALL), MemRows::default());
    let key = |extra: usize| Blob::from(vec![1; ROW_KEY_BYTES_MAX - 1 + extra]);
    commit(&mut backend, &mut model, &[0, 1].map(|extra| RowWrite { key: key(extra), value: Some("v".into()) }));
    flush(&mut backend, 1);
    for (from, to) in (0..4).flat_map(|to| (0..=to).map(move |from| (from, to))) {
        let lengths = |rows: &dyn Rows| {
            let mut lengths = vec![rows.get(&key(to)).map_or(0, |value| value.len())];
            rows.scan(&key(from), &key(to), &mut |key, _| {
                lengths.push(key.len());
                ControlFlow::Continue(())
            });
            lengths
        };
        assert_eq!(lengths(&backend.snapshot()), lengths(&model), "{from}..{to}");
    }
}

#[test]
fn evenly_spread_keys_are_divided_evenly() {
    const ROWS: u64 = 400_000;
    let folder = tempfile::tempdir().unwrap();
    let mut backends = FjallBackends::new(folder.path(), Options::default()).unwrap();
    let key = |number: u64| [&[0x10][..], &(7_000_000 + number).to_be_bytes(), &[0; 4]].concat();
    let mut filling = backends.fill(Generation(1)).unwrap();
    (0..ROWS).for_each(|number| filling.row(&key(number), b"").unwrap());
    filling.finish().unwrap();
    let snapshot = backends.open(Generation(1), &|_| LogIndex(0)).unwrap().snapshot();
    let bounds = snapshot.divide(&[0x10], &[0x11]);
    assert_eq!(bounds.len(), 2);
    for (bound, expected) in bounds.iter().zip([ROWS / 3, ROWS * 2 / 3]) {
        assert!(key(expected - 2)[..] < bound[..] && bound[..] < key(expected + 2)[..], "{bound:?}");
    }
    assert!(snapshot.divide(&[0x11], &[0x12]).is_empty());
}

#[test]
fn a_snapshot_keeps_no_memory_of_what_is_written_later() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    backend.commit(LogIndex(1), &[put(0, vec![1; 100])]).unwrap();
    let snapshot = backend.snapshot();
    let own = backend.handle.shared().latest().buffer.bytes();
    let mut runs = BTreeMap::new();
    for applied in 2..200 {
        backend.commit(LogIndex(applied), &[put(applied, incompressible(applied, 1000))]).unwrap();
        let view = backend.handle.shared().latest();
        runs.extend(view.buffer.runs().iter().map(|run| (Arc::as_ptr(run), Arc::downgrade(run))));
    }
    backend.flush().unwrap();
    wait_durable(&backend, 199);
    let kept = || runs.values().filter_map(Weak::upgrade).map(|run| run.bytes()).sum::<u64>();
    let latest = || backend.handle.shared().latest().flushed.iter().map(|kept| kept.buffer.bytes()).sum::<u64>();
    eventually(|| (kept() <= own + latest()).then_some(()));
    assert_eq!(rows(&snapshot), [(vec![0; 8], vec![1; 100])]);
    assert_eq!(rows(&backend.snapshot()).len(), 199);
}

#[test]
fn write_buffers_grow_with_the_tables_unless_nothing_is_deleted() {
    for (has_deletes, first_sizes) in [(true, 512..=1024), (false, 3584..=4096)] {
        let folder = tempfile::tempdir().unwrap();
        let mut backend = backend(folder.path(), SMALL);
        let mut sizes = Vec::new();
        for applied in 1..1000 {
            let before = backend.handle.shared().latest().buffer.bytes();
            let delete = (has_deletes && applied % 10 == 1).then(|| RowWrite { key: "gone".into(), value: None });
            let writes: Vec<_> = delete.into_iter().chain([put(applied, vec![1; 100])]).collect();
            backend.commit(LogIndex(applied), &writes).unwrap();
            if backend.handle.shared().latest().buffer.is_empty() {
                sizes.push(before);
                wait_durable(&backend, applied);
            }
        }
        assert!(first_sizes.contains(&sizes[0]), "{sizes:?}");
        assert!((3584..=4096).contains(&sizes[sizes.len() - 1]), "{sizes:?}");
    }
}

#[test]
fn merges_rest_less_as_level_0_fills() {
    let rest = |level_0_runs, is_defragmenting| {
        progress::State { level_0_runs, is_defragmenting, ..Default::default() }.merge_rest()
    };
    assert_eq!([0, 14, 20, 26, 200].map(|runs| rest(runs, false)), [3, 3, 2, 1, 1]);
    assert_eq!(rest(0, true), 1);
}

fn bytes_on_disk(folder: &Path) -> u64 {
    let files = fs::read_dir(folder.join("1/keyspaces/2/tables")).unwrap();
    files.filter_map(|file| file.unwrap().metadata().ok()).map(|file| file.len()).sum()
}

#[test]
fn a_defragmentation_gives_space_back() {
    let folder = tempfile::tempdir().unwrap();
    // Tables of several rows.
    let mut backend = backend(folder.path(), Options { memtable_bytes: 16 << 10, ..SMALL });
    let mut state = 1;
    hold_merges(&backend, true);
    for applied in 1..200 {
        let batch: Vec<_> = (0..4).map(|key| put(key * 100 + applied % 10, noise(&mut state))).collect();
        backend.commit(LogIndex(applied), &batch).unwrap();
        if applied == 40 {
            hold_merges(&backend, false);
        }
    }
    backend.flush().unwrap();
    wait_durable(&backend, 199);
    // A defragmentation may keep recently replaced rows if merges lag behind.
    eventually(|| {
        (backend.handle.shared().progress.state().level_0_runs < usize::from(engine::LEVEL_0_TABLES)).then_some(())
    });
    // As a member has one: the state that it shows.
    let published = backend.snapshot();
    let reported = backend.defragment().unwrap()().unwrap();
    let live = rows(&published).iter().map(|(_, value)| value.len() as u64).sum::<u64>();
    // A background thread may use the replaced tables for a moment.
    let after = eventually(|| Some(bytes_on_disk(folder.path())).filter(|bytes| (live..live * 5 / 4).contains(bytes)));
    assert!(reported.abs_diff(after) < after / 4, "{reported} bytes are said to be used, {after} are");
}

/// Regression: a compaction removes rows without a new index, and a defragmentation waited only for the index to be durable.
#[test]
fn a_defragmentation_takes_in_batches_at_an_index_that_is_durable_already() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), Options::default());
    let mut state = 1;
    for applied in (1..=5).map(LogIndex) {
        let batch: Vec<_> = (0..100).map(|key| put(key, noise(&mut state))).collect();
        backend.commit(applied, &batch).unwrap();
        let before = backend.defragment().unwrap()().unwrap();
        let removals: Vec<_> = batch.into_iter().skip(1).map(|row| RowWrite { value: None, ..row }).collect();
        backend.commit(applied, &removals).unwrap();
        let after = backend.defragment().unwrap()().unwrap();
        assert!(after < before / 10, "{before} bytes for 100 rows, {after} for one");
    }
}

#[test]
fn replaced_tables_are_deleted_once_their_last_reader_has_finished() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model) = (backend(folder.path(), SMALL), MemRows::default());
    commit(&mut backend, &mut model, &[put(1, vec![1])]);
    flush(&mut backend, 1);
    let (reader, table) = (backend.snapshot(), table_paths(&backend).remove(0));
    while table_paths(&backend).contains(&table) {
        commit(&mut backend, &mut model, &[put(1, vec![2; 2000])]);
    }
    assert_eq!(rows(&reader), [(1_u64.to_be_bytes().to_vec(), vec![1])]);
    drop(reader);
    let _published = backend.snapshot();
    eventually(|| (!table.exists()).then_some(()));
}

#[test]
fn a_stalled_reader_reports_the_replaced_tables_that_it_keeps() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model) = (backend(folder.path(), SMALL), MemRows::default());
    commit(&mut backend, &mut model, &[put(1, vec![1]), put(2, vec![1]), put(3, vec![1])]);
    flush(&mut backend, 1);
    commit(&mut backend, &mut model, &[RowWrite { value: None, ..put(3, Vec::new()) }, put(4, vec![1])]);
    let (reader, expected, table) = (backend.snapshot(), rows(&model), table_paths(&backend).remove(0));
    eventually(|| {
        commit(&mut backend, &mut model, &[put(1, vec![2; 2000]), put(5, vec![2; 2000])]);
        (!table_paths(&backend).contains(&table) && reader.kept_bytes() > 10_000).then_some(())
    });
    assert_eq!(rows(&reader), expected);
    assert_eq!(backend.snapshot().kept_bytes(), 0);
    eventually(|| (reader.disk_usage().transient_bytes >= table.metadata().unwrap().len()).then_some(()));
    drop(reader);
    eventually(|| (!table.exists()).then_some(()));
}

/// Regression: a stalled backup kept the old database after its member had installed a snapshot, and was never canceled.
#[test]
fn a_reader_of_a_replaced_generation_reports_its_tables_and_the_latest_usage() {
    let folder = tempfile::tempdir().unwrap();
    let mut backends = FjallBackends::new(folder.path(), SMALL).unwrap();
    let mut old = backends.open(Generation(1), &|_| LogIndex(0)).unwrap();
    old.commit(LogIndex(1), &[put(1, noise(&mut 1))]).unwrap();
    flush(&mut old, 1);
    eventually(|| (old.disk_bytes() > 4_000).then_some(()));
    let reader = old.snapshot();
    assert_eq!(reader.kept_bytes(), 0);
    let new = backends.open(Generation(2), &|_| LogIndex(0)).unwrap();
    drop(old);
    backends.retain(Generation(2)).unwrap();
    assert!(reader.kept_bytes() > 4_000);
    new.handle.shared().progress.change(|state| state.free_bytes = Some(7));
    eventually(|| {
        new.handle.shared().measure().unwrap();
        (reader.disk_usage().free_bytes == Some(7)).then_some(())
    });
}

/// A tombstone must survive every merge above the level that has the row.
#[test]
#[ignore = "slow: it merges tables many times"]
fn removed_rows_stay_removed_while_their_tombstones_move_down_the_levels() {
    let folder = tempfile::tempdir().unwrap();
    let (mut first, mut model) = (backend(folder.path(), SMALL), MemRows::default());
    fill_levels(&mut first, &mut model);
    let (before, rows_before) = (first.snapshot(), rows(&model));
    let removals: Vec<_> = model.iter().step_by(2).map(|(key, _)| RowWrite { key, value: None }).collect();
    let mut rng = Rng::new(2);
    for (number, removals) in removals.chunks(removals.len() / 100).enumerate() {
        commit(&mut first, &mut model, removals);
        // New rows push the tombstones down.
        let batch: Vec<_> =
            (0..8).map(|_| put(rng.below(1 << 20) * 2 + 1, incompressible(rng.next_u64(), 1000))).collect();
        commit(&mut first, &mut model, &batch);
        if number % 20 == 0 {
            assert!(rows(&first.snapshot()) == rows(&model), "after {number} batches");
        }
    }
    assert!(rows(&before) == rows_before);
    let applied = first.applied.0;
    flush(&mut first, applied);
    drop((first, before));
    let mut second = backend(folder.path(), SMALL);
    assert!(rows(&second.snapshot()) == rows(&model));
    assert!(removals.iter().all(|removal| second.snapshot().get(&removal.key).is_none()));
    second.defragment().unwrap()().unwrap();
    assert!(rows(&second.snapshot()) == rows(&model));
}

#[derive(Clone, Debug)]
enum Step {
    /// Rows and the length of their values; 0 removes them.
    Commit(Vec<(u8, u16)>),
    Flush,
    Defragment,
    Hold,
    Release,
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let writes = proptest::collection::vec((any::<u8>(), prop_oneof![Just(0), 1_u16..2000]), 1..20);
    prop_oneof![
        30 => writes.prop_map(Step::Commit),
        3 => Just(Step::Flush),
        1 => Just(Step::Defragment),
        2 => Just(Step::Hold),
        1 => Just(Step::Release),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, ..ProptestConfig::default() })]

    #[test]
    fn all_snapshots_have_the_rows_of_their_moment(steps in proptest::collection::vec(step(), 1..200)) {
        let folder = tempfile::tempdir().unwrap();
        let (mut open, mut model) = (Some(backend(folder.path(), SMALL)), MemRows::default());
        let (mut applied, mut held) = (LogIndex(0), Vec::new());
        for step in steps {
            let backend = open.as_mut().unwrap();
            match step {
                Step::Commit(writes) => {
                    applied = applied.next();
                    let write = |(key, len): &(u8, u16)| RowWrite {
                        key: Blob::copy(&[*key; 20]),
                        value: (*len > 0).then(|| vec![applied.0.to_le_bytes()[0]; usize::from(*len)].into()),
                    };
                    let writes: Vec<_> = writes.iter().map(write).collect();
                    backend.commit(applied, &writes).unwrap();
                    model.write(&writes);
                }
                Step::Flush => backend.flush().unwrap(),
                Step::Defragment => drop(backend.defragment().unwrap()().unwrap()),
                Step::Hold => held.push((backend.snapshot(), model.clone())),
                Step::Release => held.clear(),
                Step::Reopen => {
                    backend.flush().unwrap();
                    wait_durable(backend, applied.0);
                    held.clear();
                    drop(open.take());
                    let mut backends = FjallBackends::new(folder.path(), SMALL).unwrap();
                    open = Some(backends.open(Generation(1), &|_| applied).unwrap());
                }
            }
            if let Some((snapshot, model)) = held.first() {
                prop_assert!(rows(snapshot) == rows(model));
            }
        }
        held.push((open.as_ref().unwrap().snapshot(), model));
        for (snapshot, model) in held {
            prop_assert!(rows(&snapshot) == rows(&model));
            prop_assert!((0..=u8::MAX).all(|key| snapshot.get(&[key; 20]) == model.get(&[key; 20])));
        }
    }
}
