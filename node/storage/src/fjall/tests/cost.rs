//! Tests that the memory and the cost of a list follow the present rows and load.

use super::super::shrink::Shrinker;
use super::*;
use crate::parallel::{LongRead, Readers};

#[test]
fn buffers_and_cached_rows_are_released_after_a_burst() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model) = (backend(folder.path(), Options::default()), MemRows::default());
    let (shared, mut now) = (Arc::clone(backend.handle.shared()), Instant::now());
    let mut shrinker = Shrinker::new(now);
    let mut pass = |seconds| {
        now = now.max(Instant::now()) + Duration::from_secs(seconds);
        shrinker.run_if_due(&shared, now);
    };
    commit(&mut backend, &mut model, &(0..200).map(|key| put(key, incompressible(key, 20_000))).collect::<Vec<_>>());
    let is_resident = |key: u64| backend.snapshot().get_resident(&key.to_be_bytes()).is_some();
    pass(1);
    assert!(is_resident(0));
    pass(20);
    wait_durable(&backend, 1);
    pass(20);
    assert!(!(0..200).any(is_resident));

    assert!(rows(&backend.snapshot()) == rows(&model));
    for _ in 0..2 {
        assert!(is_resident(7));
        pass(20);
    }
    assert_eq!(Vec::from_iter((0..200).filter(|key| is_resident(*key))), [7], "only this row is still being read");
    (0..3).for_each(|_| pass(20));
    assert!(is_resident(7), "a small cache keeps its rows");
}

#[test]
fn a_large_row_cache_fills_only_with_rows_that_are_read_again() {
    let (cache, value) = (cache::RowCache::new(256 << 20), Blob::from(vec![0; 10_000]));
    let keys = || (0..6000_u64).map(u64::to_be_bytes);
    let is_cached = |key: &[u8; 8]| cache.get(key, buffer::hash(key), 0).is_some();
    for expected in [3000..=3600, 5950..=6000] {
        for key in keys().filter(|key| !is_cached(key)) {
            cache.insert(&key, buffer::hash(&key), 0, value.clone());
        }
        assert!(expected.contains(&keys().filter(is_cached).count()));
    }
}

#[test]
fn deleted_rows_are_counted_until_a_merge_drops_them() {
    let folder = tempfile::tempdir().unwrap();
    let mut first = backend(folder.path(), Options::default());
    let deleted = |backend: &FjallBackend, from: u64| {
        let rows = LongRead { rows: &backend.snapshot(), readers: Readers::new(|| ()), caller: &Weak::new() };
        rows.deleted_between(&from.to_be_bytes(), &(from + 1000).to_be_bytes())
    };
    let is_right = |backend: &FjallBackend| deleted(backend, 0) == 0 && deleted(backend, 1500).abs_diff(500) < 100;
    let puts: Vec<_> = (0..3000).map(|key| put(key, vec![1])).collect();
    let deletes: Vec<_> = (1000..2000).map(|key| RowWrite { value: None, ..put(key, Vec::new()) }).collect();
    first.commit(LogIndex(1), &puts).unwrap();
    flush(&mut first, 1);
    first.commit(LogIndex(2), &deletes).unwrap();
    assert!(is_right(&first), "in the write buffer");
    flush(&mut first, 2);
    eventually(|| is_right(&first).then_some(()));
    drop(first);
    let mut second = backend(folder.path(), Options::default());
    eventually(|| is_right(&second).then_some(()));
    second.defragment().unwrap()().unwrap();
    eventually(|| (deleted(&second, 1500) == 0).then_some(()));
}
