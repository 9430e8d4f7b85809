//! Tests damaged and stray files, and failures of the system.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use super::*;

#[test]
fn a_failure_of_the_system_is_not_taken_for_damage() {
    use std::io::ErrorKind::{InvalidData, NotFound, StorageFull, UnexpectedEof};
    let io = |kind: io::ErrorKind| fjall::Error::Io(kind.into());
    let too_many_files = fjall::Error::Io(io::Error::from_raw_os_error(24));
    assert!(matches!(failed(io(StorageFull)), BackendError::OutOfSpace(_)));
    for error in [too_many_files, fjall::Error::Poisoned, fjall::Error::Locked] {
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
        backend.handle.shared().check()?;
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
    fs::remove_dir_all(folder.path().join("1/keyspaces/2/tables")).unwrap();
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
    let path = folder.path().join("1/keyspaces/2/tables/99");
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
    for keyspace in Format::Compressed.keyspaces(&path) {
        let tables = || files(&keyspace.join("tables"));
        let before = tables();
        let manifest = format!("v{}", Manifest::read(&keyspace).unwrap().number);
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
    let current = path.join("keyspaces/2/current");
    fs::write(&current, "rot").unwrap();
    let damage = backend.verify()().unwrap_err().to_string();
    assert!(damage.contains("current does not match its checksum"), "{damage}");
}

#[test]
fn a_damaged_table_that_fails_a_merge_is_not_used_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut backends = FjallBackends::new(folder.path(), Options::default()).unwrap();
    let number = Generation(7);
    let mut backend = backends.open(number, &|_| LogIndex(0)).unwrap();
    let mut state = 1;
    write_out(&mut backend, 1, &mut state).unwrap();
    let table = table_paths(&backend).remove(0);
    let size = fs::metadata(&table).unwrap().len();
    let file = File::options().read(true).write(true).open(&table).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, size / 2).unwrap();
    file.write_all_at(&[byte[0] ^ 1], size / 2).unwrap();

    let mut applied = 1;
    let damage = eventually(|| {
        applied += 1;
        write_out(&mut backend, applied, &mut state).err()
    });
    let damage = damage.to_string();
    assert!(damage.contains(&format!("{} does not match its checksum", table.display())), "{damage}");
    drop(backend);
    let refusal = backends.open(number, &|_| LogIndex(0)).unwrap_err().to_string();
    assert_eq!(refusal, damage);
    backends.open(number.next(), &|_| LogIndex(0)).expect("another generation is as good as any");

    // The medium gives back what was written after all.
    file.write_all_at(&byte, size / 2).unwrap();
    drop(backends.open(number, &|_| LogIndex(0)).expect("nothing is wrong with it"));
    assert_eq!(damage::noted(&backends.path(number), damage::SUSPECT), None);
}

/// Flips one bit of the byte at `at` in `path`, and returns the result of a scrub. Then repairs the file.
fn scrub_with_flipped_bit(generation: &Path, path: &Path, at: u64) -> Result<(), BackendError> {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << (at % 8)], at).unwrap();
    let result = scrub::check_all(generation, Duration::ZERO);
    file.write_all_at(&byte, at).unwrap();
    result
}

#[test]
fn a_scrub_finds_damage_in_every_byte_of_a_table() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    backend.commit(LogIndex(1), &[put(1, vec![1; 10]), put(2, vec![2; 10])]).unwrap();
    flush(&mut backend, 1);
    let (generation, table) = (folder.path().join("1"), table_paths(&backend).remove(0));
    drop(backend);
    for at in 0..fs::metadata(&table).unwrap().len() {
        let result = scrub_with_flipped_bit(&generation, &table, at);
        assert!(matches!(result, Err(BackendError::Damaged(_))), "byte {at}: {result:?}");
    }
}

#[test]
fn a_scrub_finds_damaged_short_and_missing_tables_in_every_level() {
    let folder = tempfile::tempdir().unwrap();
    let generation = folder.path().join("1");
    let [_, keyspace] = Format::Compressed.keyspaces(&generation);
    // A merge may empty a level just before the backend closes.
    let tables = eventually(|| {
        let mut backend = backend(folder.path(), SMALL);
        fill_levels(&mut backend, &mut MemRows::default());
        backend.verify()().unwrap();
        drop(backend);
        let levels = Manifest::read(&keyspace).unwrap().levels;
        let tables: Vec<u64> = levels.iter().filter_map(|runs| Some(runs.first()?[0])).collect();
        (tables.len() >= 3).then_some(tables)
    });
    for table in tables.into_iter().map(|id| TableFiles::of(&keyspace).path(id)) {
        let bytes = fs::read(&table).unwrap();
        let flipped = scrub_with_flipped_bit(&generation, &table, bytes.len() as u64 / 3);
        fs::write(&table, &bytes[..bytes.len() / 2]).unwrap();
        let short = scrub::check_all(&generation, Duration::ZERO);
        fs::remove_file(&table).unwrap();
        let missing = scrub::check_all(&generation, Duration::ZERO);
        let opened = FjallBackends::new(folder.path(), SMALL).unwrap().open(Generation(1), &|_| LogIndex(0));
        assert!(matches!(opened, Err(BackendError::Damaged(_))), "{opened:?}");
        for result in [flipped, short, missing] {
            assert!(matches!(&result, Err(BackendError::Damaged(why)) if why.contains(table.to_str().unwrap())));
        }
        fs::write(&table, bytes).unwrap();
    }
    scrub::check_all(&generation, Duration::ZERO).unwrap();
}

#[test]
fn stray_files_are_not_damage() {
    let folder = tempfile::tempdir().unwrap();
    let mut first = backend(folder.path(), SMALL);
    first.commit(LogIndex(1), &[put(1, vec![1])]).unwrap();
    flush(&mut first, 1);
    drop(first);
    for place in ["", "1", "1/keyspaces", "1/keyspaces/0/tables", "1/keyspaces/2", "1/keyspaces/2/tables"] {
        let place = folder.path().join(place);
        for name in [".nfs000000000012345600000001", "1.bak", "00", "copy.JNL"] {
            fs::write(place.join(name), "stray").unwrap();
        }
        fs::create_dir(place.join("lost+found")).unwrap();
        std::os::unix::fs::symlink("nowhere", place.join("link")).unwrap();
    }
    let mut backends = FjallBackends::new(folder.path(), SMALL).unwrap();
    let backend = backends.open(Generation(1), &|_| LogIndex(1)).unwrap();
    backends.retain(Generation(1)).unwrap();
    backend.verify()().unwrap();
    assert_eq!(rows(&backend.snapshot()).len(), 1);
    assert_eq!(fs::read(folder.path().join("1/stray/1.bak")).unwrap(), b"stray");
}
