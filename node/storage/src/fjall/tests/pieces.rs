//! Tests the rewriting of tables in pieces.

use super::super::pieces::{Selection, sweep};
use super::*;

pub(super) const MIB: u64 = 1 << 20;
pub(super) const OPTIONS: Options = Options { memtable_bytes: MIB / 2, cache_bytes: MIB };

pub(super) fn set_disk_bytes(backend: &FjallBackend, bytes: u64) {
    backend.handle.shared().progress.change(|state| state.disk_bytes = Some(bytes));
    backend.handle.shared().measure().unwrap();
}

pub(super) fn delete(key: u64) -> RowWrite {
    RowWrite { value: None, ..put(key, Vec::new()) }
}

fn commit_and_flush(backend: &mut FjallBackend, model: &mut MemRows, writes: &[RowWrite]) {
    commit(backend, model, writes);
    flush(backend, backend.applied.0);
}

#[test]
fn a_sweep_changes_no_row_wherever_it_stops() {
    for seed in 0..4 {
        let folder = tempfile::tempdir().unwrap();
        let (mut live, mut model, mut rng) = (backend(folder.path(), SMALL), MemRows::default(), Rng::new(seed));
        for round in 0..12_u64 {
            for _ in 0..4 {
                // Some keys are beyond the usual end of a piece.
                let (first, width) = (rng.below(60) + seed % 2 * (u64::MAX - 200), 1 + rng.below(60));
                let write = |at: u64| {
                    let key = first + rng.below(width);
                    if rng.chance(1, 2) { delete(key) } else { put(key, incompressible(round * 12 + at, 400)) }
                };
                commit_and_flush(&mut live, &mut model, &Vec::from_iter((0..12).map(write)));
            }
            let shared = live.handle.shared();
            // The little room makes pieces small, and the sweep skips larger tables.
            shared.progress.change(|state| state.free_bytes = Some(1000 + rng.below(8000)));
            let steps = std::cell::Cell::new(1 + rng.below(12));
            let is_done = || {
                assert!(rows(&live.snapshot()) == rows(&model), "seed {seed}, round {round}");
                steps.replace(steps.get().saturating_sub(1)) == 0
            };
            sweep(shared, if rng.chance(1, 3) { Selection::MostlyDeleted } else { Selection::All }, is_done).unwrap();
            drop(live);
            live = backend(folder.path(), SMALL);
            assert!(rows(&live.snapshot()) == rows(&model), "seed {seed}, round {round}");
        }
    }
}

#[test]
fn flushes_continue_during_a_survey_and_keep_their_rows() {
    let folder = tempfile::tempdir().unwrap();
    let (mut live, mut model) = (backend(folder.path(), OPTIONS), MemRows::default());
    set_disk_bytes(&live, 1024 * MIB);
    for round in 0..2 {
        commit_and_flush(&mut live, &mut model, &Vec::from_iter((round..10).map(|key| put(key, vec![1]))));
    }
    let (shared, old_tables) = (Arc::clone(live.handle.shared()), Vec::from_iter(manifest(&live).tables()));
    hold_merges(&live, true);
    std::thread::scope(|scope| {
        scope.spawn(|| sweep(&shared, Selection::All, || false).unwrap());
        eventually(|| shared.progress.state().is_surveying.then_some(()));
        commit_and_flush(&mut live, &mut model, &[delete(0), put(1, vec![2]), delete(2)]);
        hold_merges(&live, false);
    });
    assert!(manifest(&live).tables().all(|id| !old_tables.contains(&id)), "the piece was not rewritten");
    drop((live, shared));
    assert!(rows(&backend(folder.path(), OPTIONS).snapshot()) == rows(&model));
}

#[test]
fn a_full_disk_gets_the_space_of_deleted_rows_back() {
    // In the second case, a merge of all tables never fits.
    for deleted_of_five in [3, 1] {
        let folder = tempfile::tempdir().unwrap();
        let (mut backend, mut model, mut state) = (backend(folder.path(), OPTIONS), MemRows::default(), 1);
        set_disk_bytes(&backend, 14 * MIB);
        for batch in 0..29 {
            let writes = Vec::from_iter((0..100).map(|at| put(at * 29 + batch, noise(&mut state))));
            commit_and_flush(&mut backend, &mut model, &writes);
        }
        let before = backend.disk_bytes();
        commit(
            &mut backend,
            &mut model,
            &Vec::from_iter((0..2900).filter(|key| key % 5 < deleted_of_five).map(delete)),
        );
        let after = eventually(|| backend.defragment().unwrap()().ok());
        assert!(after < before / 5 * (5 - deleted_of_five) + MIB / 2, "{after} of {before} bytes are left");
        assert!(rows(&backend.snapshot()) == rows(&model));
    }
}

#[test]
fn small_tables_are_combined_while_no_merge_fits() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model) = (backend(folder.path(), OPTIONS), MemRows::default());
    set_disk_bytes(&backend, 7 * MIB);
    for batch in 1..100 {
        let value = incompressible(batch, if batch < 14 { 350_000 } else { 10 });
        commit_and_flush(&mut backend, &mut model, &[put(0, vec![1]), put(batch, value)]);
    }
    eventually(|| (manifest(&backend).level_0_runs() < 90).then_some(()));
    assert_eq!(levels(&backend), 0, "a merge has fitted");
    assert!(rows(&backend.snapshot()) == rows(&model));
}

#[test]
fn tombstones_that_exceed_the_free_space_make_their_own_room() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model, mut state) = (backend(folder.path(), OPTIONS), MemRows::default(), 1);
    set_disk_bytes(&backend, 32 * MIB);
    let keys = Vec::from_iter((0..4000).map(|_| Blob::copy(&noise(&mut state)[..1000])));
    for (value_bytes, batch) in [(Some(6000), 70), (None, 300)] {
        for keys in keys.chunks(batch) {
            let value = |key: &Blob| value_bytes.map(|bytes| incompressible(buffer::hash(key), bytes).into());
            let writes = Vec::from_iter(keys.iter().map(|key| RowWrite { key: key.clone(), value: value(key) }));
            // An applier keeps its published state during a commit.
            let _published = backend.snapshot();
            commit(&mut backend, &mut model, &writes);
        }
        let applied = backend.applied.0;
        flush(&mut backend, applied);
    }
    assert!(rows(&backend.snapshot()).is_empty());
}
