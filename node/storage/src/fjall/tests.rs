//! Tests file damage, the limits of a batch, and concurrent use during flushes and merges.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use proptest::prelude::*;
use quorate_core::rows::MemRows;

use super::damage::{KEYSPACES, noted_manifest};
use super::*;

const WAIT: Duration = Duration::from_millis(1);

/// The bytes of a generator's next numbers: no two tables are alike, and none can be compressed.
fn noise(state: &mut u64) -> Vec<u8> {
    let mut next = || {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()[0]
    };
    (0..4096).map(|_| next()).collect()
}

#[test]
fn a_failure_of_the_system_is_not_taken_for_damage() {
    use std::io::ErrorKind::{InvalidData, NotFound, StorageFull, UnexpectedEof};
    let io = |kind: io::ErrorKind| fjall::Error::Io(kind.into());
    let too_many_files = fjall::Error::Io(io::Error::from_raw_os_error(24));
    for error in [io(StorageFull), too_many_files, fjall::Error::Poisoned, fjall::Error::Locked] {
        assert!(matches!(failed(error), BackendError::Failed(_)));
    }
    let unreadable = fjall::Error::Io(io::Error::from_raw_os_error(5));
    for error in [io(NotFound), io(UnexpectedEof), io(InvalidData), unreadable, fjall::Error::Unrecoverable] {
        assert!(matches!(failed(error), BackendError::Damaged(_)));
    }
}

/// Commits the next batch, which changes the same rows each time, and waits for it to be written out.
fn write_out(backend: &mut FjallBackend, applied: u64, state: &mut u64) -> Result<(), BackendError> {
    let row = |n: u8| RowWrite { key: Blob::copy(&[n]), value: Some(Blob::from(noise(state))) };
    backend.commit(LogIndex(applied), &(0..8).map(row).collect::<Vec<_>>())?;
    backend.flush()?;
    while backend.durable() < LogIndex(applied) {
        backend.tree.check()?;
        std::thread::sleep(WAIT);
    }
    Ok(())
}

/// Regression: it showed only when the next memtable was full.
#[test]
fn a_flush_that_has_failed_fails_the_next_commit() {
    let folder = tempfile::tempdir().unwrap();
    let mut backends = FjallBackends::new(folder.path(), Options::default()).unwrap();
    let mut backend = backends.open(Generation(1), &|_| LogIndex(0)).unwrap();
    fs::remove_dir_all(folder.path().join("1/keyspaces/1/tables")).unwrap();
    write_out(&mut backend, 1, &mut 1).unwrap_err();
    backend.commit(LogIndex(2), &[RowWrite { key: Blob::from("a"), value: None }]).unwrap_err();
}

#[test]
fn a_start_frees_what_an_interrupted_merge_left_and_nothing_else() {
    const BYTES: u64 = 9 << 20;
    let folder = tempfile::tempdir().unwrap();
    let mut backends = FjallBackends::new(folder.path(), Options::default()).unwrap();
    let mut filling = backends.fill(Generation(1)).unwrap();
    filling.row(b"a", &vec![7; BYTES as usize]).unwrap();
    filling.finish().unwrap();
    let path = folder.path().join("1/keyspaces/1/tables/99");
    let left = File::create(&path).unwrap();
    left.set_len(BYTES).unwrap();

    let backend = backends.open(Generation(1), &|_| LogIndex(0)).unwrap();
    assert!(!path.exists());
    if quorate_system::fd_limits::budget().removed_tables > 0 {
        let mut waits = (0..60_000).map(|_| std::thread::sleep(WAIT));
        assert!(waits.any(|()| left.metadata().unwrap().len() < BYTES), "it is cut in pieces");
    }
    backend.verify()().unwrap();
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

/// Regression: it was opened all the same, as an empty one whose tables were deleted, or with rows that had been
/// replaced.
#[test]
fn a_damaged_manifest_is_noticed_before_anything_is_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let mut backends = FjallBackends::new(folder.path(), Options::default()).unwrap();
    let (number, mut state) = (Generation(7), 1);
    let mut backend = backends.open(number, &|_| LogIndex(0)).unwrap();
    (1..4).for_each(|applied| write_out(&mut backend, applied, &mut state).unwrap());
    backend.verify()().unwrap();
    drop(backend);
    let path = folder.path().join(number.to_string());
    let files = |folder: &Path| fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()).collect::<Vec<_>>();
    let mut rotten = 0;
    for keyspace in KEYSPACES.map(|id| path.join("keyspaces").join(id)) {
        let tables = || files(&keyspace.join("tables"));
        let (before, current) = (tables(), fs::read(keyspace.join("current")).unwrap());
        let manifest = format!("v{}", noted_manifest(&current).unwrap().0);
        for name in ["current", &manifest] {
            let bytes = fs::read(keyspace.join(name)).unwrap();
            // The last byte of `current` says which checksum it is: there is one.
            let end = if name == "current" { 24 } else { bytes.len() };
            for at in (0..end).step_by(if name == "current" { 1 } else { 7 }) {
                let mut bad = bytes.clone();
                bad[at] ^= 1 << (at % 8);
                fs::write(keyspace.join(name), bad).unwrap();
                let refusal = backends.open(number, &|_| LogIndex(0)).unwrap_err();
                assert!(matches!(refusal, BackendError::Damaged(_)), "{name} at {at}: {refusal}");
                rotten += 1;
            }
            fs::remove_file(keyspace.join(name)).unwrap();
            let refusal = backends.open(number, &|_| LogIndex(0)).unwrap_err();
            assert!(matches!(refusal, BackendError::Damaged(_)), "without {name}: {refusal}");
            fs::write(keyspace.join(name), bytes).unwrap();
        }
        assert_eq!(tables(), before);
    }
    assert!(rotten > 100);
    let backend = backends.open(number, &|_| LogIndex(3)).unwrap();
    assert!(backend.snapshot().get(&[7]).is_some());
    let current = path.join("keyspaces/1/current");
    fs::write(&current, fs::read(&current).unwrap().split_last().unwrap().1).unwrap();
    backend.verify()().expect("the last byte says nothing new");
    fs::write(&current, "rot").unwrap();
    let damage = backend.verify()().unwrap_err().to_string();
    assert!(damage.contains("current does not match its checksum"), "{damage}");
}

#[test]
fn a_damaged_table_that_fails_a_compaction_is_not_used_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut backends = FjallBackends::new(folder.path(), Options::default()).unwrap();
    let number = Generation(7);
    let mut backend = backends.open(number, &|_| LogIndex(0)).unwrap();
    let mut state = 1;
    write_out(&mut backend, 1, &mut state).unwrap();
    let table = backend.tree.latest().tables.iter().next().unwrap().path.to_path_buf();
    let size = fs::metadata(&table).unwrap().len();
    let file = File::options().read(true).write(true).open(&table).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, size / 2).unwrap();
    file.write_all_at(&[byte[0] ^ 1], size / 2).unwrap();

    let damage = (2..1000).find_map(|applied| write_out(&mut backend, applied, &mut state).err());
    let damage = damage.expect("tables are merged now and then").to_string();
    assert!(damage.contains(&format!("{} does not match its checksum", table.display())), "{damage}");
    drop(backend);
    let refusal = backends.open(number, &|_| LogIndex(0)).unwrap_err().to_string();
    assert_eq!(refusal, damage);
    backends.open(number.next(), &|_| LogIndex(0)).expect("another generation is as good as any");

    // The medium gives back what was written after all.
    file.write_all_at(&byte, size / 2).unwrap();
    drop(backends.open(number, &|_| LogIndex(0)).expect("nothing is wrong with it"));
    file.write_all_at(&[byte[0] ^ 1], size / 2).unwrap();
    backends.open(number, &|_| LogIndex(0)).expect("it is not suspect any more");
}

/// Small enough that some hundred rows make several levels.
const SMALL: Options = Options { memtable_bytes: 4 << 10, cache_bytes: 64 << 10 };

fn backend(folder: &Path, options: Options) -> FjallBackend {
    FjallBackends::new(folder, options).unwrap().open(Generation(1), &|_| LogIndex(0)).unwrap()
}

fn put(key: u64, value: Vec<u8>) -> RowWrite {
    RowWrite { key: Blob::copy(&key.to_be_bytes()), value: Some(value.into()) }
}

fn wait_durable(backend: &FjallBackend, applied: u64) {
    while backend.durable() < LogIndex(applied) {
        backend.tree.check().unwrap();
        std::thread::sleep(WAIT);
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

#[test]
fn everything_goes_on_while_a_defragmentation_stands_still() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    backend.commit(LogIndex(1), &[put(1, vec![1; 100]), put(2, vec![1; 100])]).unwrap();
    backend.tree.hold_merges(true);
    let job = backend.defragment().unwrap();
    std::thread::scope(|scope| {
        let job = scope.spawn(job);
        while backend.tree.is_defragmented() {
            std::thread::sleep(WAIT);
        }
        // Far more than may wait in memory.
        for applied in 2..200 {
            backend.commit(LogIndex(applied), &[put(applied % 7, vec![2; 1000])]).unwrap();
            assert!(backend.snapshot().get(&(applied % 7).to_be_bytes()).is_some());
            if applied % 50 == 0 {
                backend.flush().unwrap();
                wait_durable(&backend, applied);
            }
        }
        assert!(!job.is_finished() && !backend.tree.is_defragmented());
        backend.tree.hold_merges(false);
        job.join().unwrap().unwrap();
    });
    assert_eq!(rows(&backend.snapshot()).len(), 7);
}

/// What syncs holds this lock.
#[test]
fn reads_and_commits_do_not_wait_for_a_sync() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    backend.commit(LogIndex(1), &[put(1, vec![1])]).unwrap();
    backend.flush().unwrap();
    wait_durable(&backend, 1);
    let tree = Arc::clone(&backend.tree);
    let syncing = tree.manifest.lock().unwrap();
    backend.commit(LogIndex(2), &[put(2, vec![2])]).unwrap();
    backend.flush().unwrap();
    backend.commit(LogIndex(3), &[put(3, vec![3])]).unwrap();
    assert_eq!(rows(&backend.snapshot()).len(), 3);
    assert_eq!(backend.durable(), LogIndex(1));
    drop(syncing);
    wait_durable(&backend, 2);
}

#[test]
fn a_snapshot_keeps_no_memory_of_what_is_written_later() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    backend.commit(LogIndex(1), &[put(0, vec![1; 1000])]).unwrap();
    let snapshot = backend.snapshot();
    let own = backend.tree.latest().memtable.bytes();
    let mut runs = BTreeMap::new();
    for applied in 2..1000 {
        backend.commit(LogIndex(applied), &[put(applied, vec![2; 1000])]).unwrap();
        let view = backend.tree.latest();
        runs.extend(view.memtable.runs().iter().map(|run| (Arc::as_ptr(run), Arc::downgrade(run))));
    }
    backend.flush().unwrap();
    wait_durable(&backend, 999);
    let kept: u64 = runs.values().filter_map(Weak::upgrade).map(|run| run.bytes()).sum();
    assert_eq!(kept, own, "the rest is in tables");
    assert_eq!(rows(&snapshot), [(vec![0; 8], vec![1; 1000])]);
    assert_eq!(rows(&backend.snapshot()).len(), 999);
}

#[test]
fn memtables_grow_with_the_tables() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    let mut sizes = Vec::new();
    for applied in 1..1000 {
        let before = backend.memtable.bytes();
        backend.commit(LogIndex(applied), &[put(applied, vec![1; 100])]).unwrap();
        if backend.memtable.is_empty() {
            sizes.push(before);
            wait_durable(&backend, applied);
        }
    }
    let (first, last) = (sizes[0], sizes[sizes.len() - 1]);
    assert!((512..=1024).contains(&first), "{sizes:?}");
    assert!((3584..=4096).contains(&last), "{sizes:?}");
}

fn bytes_on_disk(folder: &Path) -> u64 {
    let files = fs::read_dir(folder.join("1/keyspaces/1/tables")).unwrap();
    files.filter_map(|file| file.unwrap().metadata().ok()).map(|file| file.len()).sum()
}

#[test]
fn a_defragmentation_gives_space_back_at_once() {
    let folder = tempfile::tempdir().unwrap();
    // Tables of several rows.
    let mut backend = backend(folder.path(), Options { memtable_bytes: 16 << 10, ..SMALL });
    let mut state = 1;
    backend.tree.hold_merges(true);
    for applied in 1..200 {
        let batch: Vec<_> = (0..4).map(|key| put(key * 100 + applied % 10, noise(&mut state))).collect();
        backend.commit(LogIndex(applied), &batch).unwrap();
        if applied == 40 {
            backend.tree.hold_merges(false);
        }
    }
    backend.flush().unwrap();
    wait_durable(&backend, 199);
    let before = bytes_on_disk(folder.path());
    // As a member has one: the state that it shows.
    let published = backend.snapshot();
    let reported = backend.defragment().unwrap()().unwrap();
    let (after, live) =
        (bytes_on_disk(folder.path()), rows(&published).iter().map(|(_, value)| value.len() as u64).sum::<u64>());
    assert!(after <= before, "{before} bytes, then {after}");
    assert!((live..live * 5 / 4).contains(&after), "{after} bytes for {live} bytes of values");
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
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn all_snapshots_have_the_rows_of_their_moment(steps in proptest::collection::vec(step(), 1..300)) {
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
        }
    }
}
