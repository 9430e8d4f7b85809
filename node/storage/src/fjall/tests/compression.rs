//! Tests compressed tables, and the conversion to them.

use std::process::Command;

use fjall::config::CompressionPolicy;

use super::*;

const OPTIONS: Options = Options { memtable_bytes: 64 << 10, cache_bytes: 64 << 10 };
const KEYS: u64 = 1000;

fn usage(backend: &FjallBackend) -> DiskUsage {
    backend.snapshot().disk_usage()
}

fn filled(folder: &Path) -> (FjallBackend, MemRows) {
    let (mut backend, mut model) = (backend(folder, OPTIONS), MemRows::default());
    commit(&mut backend, &mut model, &Vec::from_iter((0..KEYS).map(|key| put(key, vec![1; 1000]))));
    flush(&mut backend, 1);
    (backend, model)
}

/// Overwrites and deletes rows all over the key space, and flushes them.
fn change(backend: &mut FjallBackend, model: &mut MemRows, rng: &mut Rng) {
    let writes = Vec::from_iter((0..20).map(|_| {
        let write = put(rng.below(KEYS + 50), rng.next_u64().to_le_bytes().repeat(100));
        RowWrite { value: write.value.filter(|_| rng.chance(3, 4)), ..write }
    }));
    commit(backend, model, &writes);
    flush(backend, backend.applied.0);
}

fn copy_pieces(backend: &FjallBackend, count: usize) {
    (0..count).for_each(|_| compress::advance(backend.handle.shared()).unwrap());
}

fn convert(backend: &FjallBackend) {
    backend.snapshot().convert(ConversionStep::Copy);
    eventually(|| usage(backend).conversion.is_none().then_some(()));
}

fn wait_until_empty(folder: &Path, format: Format) {
    eventually(|| (TableFiles::of(&format.keyspace(&folder.join("1"))).total_bytes() < 10_000).then_some(()));
}

#[test]
fn format_1_is_not_compressed_at_any_level() {
    let folder = tempfile::tempdir().unwrap();
    let backend = backend(folder.path(), OPTIONS);
    let config = &backend.handle.shared().engine.rows().config;
    assert_eq!(config.data_block_compression_policy, CompressionPolicy::disabled());
    assert_eq!(config.index_block_compression_policy, CompressionPolicy::disabled());
}

#[test]
fn a_conversion_keeps_concurrent_writes_and_old_snapshots() {
    let (folder, mut rng) = (tempfile::tempdir().unwrap(), Rng::new(1));
    let (mut live, mut model) = filled(folder.path());
    let (old, old_rows) = (live.snapshot(), rows(&model));
    copy_pieces(&live, 5);
    change(&mut live, &mut model, &mut rng);
    live.snapshot().convert(ConversionStep::Copy);
    eventually(|| {
        change(&mut live, &mut model, &mut rng);
        usage(&live).conversion.is_none().then_some(())
    });
    change(&mut live, &mut model, &mut rng);
    assert!(rows(&old) == old_rows && rows(&live.snapshot()) == rows(&model));
    drop(old);
    wait_until_empty(folder.path(), Format::Plain);
    live.defragment().unwrap()().unwrap();
    let DiskUsage { table_bytes, saved_bytes, .. } = usage(&live);
    let logical_bytes = rows(&model).iter().map(|(_, value)| value.len() as u64).sum::<u64>();
    assert!(table_bytes < logical_bytes / 10 && (table_bytes + saved_bytes).abs_diff(logical_bytes) < 100_000);
    live.verify()().unwrap();
    drop(live);
    assert!(rows(&read_only::ReadOnlyRows::open(&folder.path().join("1")).unwrap()) == rows(&model));
    assert!(rows(&backend(folder.path(), OPTIONS).snapshot()) == rows(&model));
}

#[test]
fn an_interrupted_or_discarded_copy_leaves_no_stale_rows() {
    let (folder, mut rng) = (tempfile::tempdir().unwrap(), Rng::new(2));
    let (mut live, mut model) = filled(folder.path());
    for is_restarted in [true, true, true, false] {
        copy_pieces(&live, 8);
        if is_restarted {
            drop(live);
            live = backend(folder.path(), OPTIONS);
        } else {
            live.snapshot().convert(ConversionStep::Discard);
        }
        eventually(|| (usage(&live).conversion.unwrap().copied_bytes == 0).then_some(()));
        wait_until_empty(folder.path(), Format::Compressed);
        commit(&mut live, &mut model, &[RowWrite { value: None, ..put(rng.below(50), Vec::new()) }]);
        change(&mut live, &mut model, &mut rng);
    }
    convert(&live);
    drop(live);
    let reopened = backend(folder.path(), OPTIONS);
    assert!(usage(&reopened).conversion.is_none() && rows(&reopened.snapshot()) == rows(&model));
}

#[test]
fn a_lost_marker_loses_no_rows_and_an_older_copy_overrides_the_marker() {
    for pieces in [0, 3] {
        let (folder, saved) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let copy = |from: &Path, to: &Path| {
            assert!(Command::new("cp").arg("-R").arg(from.join("1")).arg(to).status().unwrap().success());
        };
        let (live, mut model) = filled(folder.path());
        copy_pieces(&live, pieces);
        drop(live);
        copy(folder.path(), saved.path());
        let (mut live, old_rows) = (backend(folder.path(), OPTIONS), rows(&model));
        convert(&live);
        change(&mut live, &mut model, &mut Rng::new(3));
        wait_until_empty(folder.path(), Format::Plain);
        drop(live);
        for _ in 0..2 {
            fs::remove_file(folder.path().join("1/keyspace-in-use")).unwrap();
            assert!(rows(&backend(folder.path(), OPTIONS).snapshot()) == rows(&model));
        }
        copy(saved.path(), folder.path());
        assert!(rows(&backend(folder.path(), OPTIONS).snapshot()) == old_rows);
    }
}

#[test]
fn a_defragmentation_needs_room_only_for_the_compressed_rows() {
    let folder = tempfile::tempdir().unwrap();
    let (mut live, mut model) = filled(folder.path());
    convert(&live);
    let mut state = 1;
    for is_deleted in [false, true] {
        let write = |key| RowWrite { value: (!is_deleted).then(|| noise(&mut state).into()), ..put(key, Vec::new()) };
        commit(&mut live, &mut model, &Vec::from_iter((KEYS..KEYS + 200).map(write)));
    }
    live.handle.shared().progress.change(|state| state.free_bytes = Some(40 << 20));
    live.defragment().unwrap()().unwrap();
}
