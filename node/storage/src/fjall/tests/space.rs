//! Tests that defragmentation starts by itself, respects the free disk space, and does not stall writes.

use std::collections::VecDeque;

use quorate_core::auth::Author;
use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Entry, FEATURE_LEVEL, Payload};
use quorate_core::format::codec;
use quorate_core::operation::Proposal;
use quorate_core::replica::{self, ChunkAck, PeerMessage, SnapshotId};
use quorate_core::request::{DeleteRangeRequest, KeyRange, PutRequest};
use quorate_core::{BootId, Term, watch};
use quorate_member::applier::io::Effects;
use quorate_member::applier::{Applier, Config, Input, Slices};

use super::*;

fn applier(folder: &Path, options: Options) -> Applier<FjallBackends> {
    let (never, bytes) = (Duration::from_secs(600), 1 << 20);
    let config = Config {
        member: NodeId(1),
        watch: watch::Config {
            progress_interval: never,
            stream_bytes_max: bytes,
            ring_bytes_max: bytes,
            history_bytes_max: bytes,
            seed: 1,
        },
        flush_entries: u64::MAX,
        session_ttl: never,
        sessions_since: LogIndex(0),
        slices: Slices::default(),
        feature_level_max: FEATURE_LEVEL,
    };
    Applier::open(config, FjallBackends::new(folder, options).unwrap(), Generation(1)).unwrap()
}

/// Applies `command` and finishes any compaction. Returns the defragmentation that the applier has started.
fn apply(applier: &mut Applier<FjallBackends>, command: Command) -> Option<Defragmentation> {
    let index = applier.applied().next();
    let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index.0 };
    let payload = Payload::Command(codec::encode(&Proposal::new(origin.into(), command, Author::Nobody)));
    let mut inputs = VecDeque::from([Input::Apply(vec![Entry { term: Term(1), index, payload }])]);
    let mut effects = Effects::default();
    while !inputs.is_empty() || applier.has_work() {
        applier.run_turn(quorate_core::Instant(index.0), &mut inputs, &mut effects).unwrap();
    }
    effects.defragment
}

#[test]
fn the_disk_space_of_a_queue_stays_bounded() {
    const LIVE: u64 = 200;
    let folder = tempfile::tempdir().unwrap();
    let mut applier = applier(folder.path(), Options { memtable_bytes: 32 << 10, ..SMALL });
    let (key, mut state) = (|number: u64| Blob::from(format!("{number:06}").into_bytes()), 1);
    for number in 0..LIVE * 8 {
        let put = PutRequest::new(key(number), noise(&mut state));
        assert!(apply(&mut applier, Command::Put(put)).is_none());
        if number >= LIVE && number % 50 == 0 {
            let range =
                KeyRange::Bounded { start: "0".into(), end: format!("{:06}", number - LIVE).into_bytes().into() };
            apply(&mut applier, Command::DeleteRange(DeleteRangeRequest { range, prev_kv: false }));
            let revision = applier.published().view.revision();
            if let Some(job) = apply(&mut applier, Command::Compact { revision }) {
                job().unwrap();
            }
            let (bytes, logical) = (applier.backend().disk_bytes(), applier.published().view.logical_bytes());
            // Flushes and merges continue after the decision, so the bound is loose.
            assert!(bytes < 5 * logical, "{bytes} bytes on disk for {logical} after {number} puts");
        }
    }
}

#[test]
fn a_defragmentation_needs_room_only_for_the_live_rows_and_is_refused_without_it() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model, mut state) = (backend(folder.path(), Options::default()), MemRows::default(), 1);
    let defragment = |backend: &mut FjallBackend, free_bytes| {
        backend.handle.shared().progress.change(|state| state.free_bytes = Some(free_bytes));
        backend.defragment().unwrap()()
    };
    let free = 1_100_000;
    commit(&mut backend, &mut model, &(0..400).map(|key| put(key, noise(&mut state))).collect::<Vec<_>>());
    flush(&mut backend, 1);
    let refusal = defragment(&mut backend, free).unwrap_err();
    assert!(matches!(&refusal, BackendError::OutOfSpace(why) if why.contains("not enough disk space")), "{refusal}");

    let removals: Vec<_> = (10..400).map(|key| RowWrite { value: None, ..put(key, Vec::new()) }).collect();
    let reader = backend.snapshot();
    commit(&mut backend, &mut model, &removals);
    defragment(&mut backend, free).expect_err("the merge would keep the reader's rows");
    drop(reader);
    // A background thread may use the reader's snapshot for a moment.
    eventually(|| defragment(&mut backend, free).ok().filter(|bytes| *bytes < 100_000));
    assert!(rows(&backend.snapshot()) == rows(&model));
}

/// Makes the backend report this much free disk space.
fn set_free_bytes(backend: &FjallBackend, bytes: u64) {
    backend.handle.shared().progress.change(|state| state.free_bytes = Some(bytes));
    backend.handle.shared().measure().unwrap();
}

fn put_command(key: &str, value: Vec<u8>) -> Command {
    Command::Put(PutRequest::new(Blob::copy(key.as_bytes()), value))
}

#[test]
fn a_compaction_frees_even_little_space_if_the_disk_is_nearly_full() {
    let folder = tempfile::tempdir().unwrap();
    let (mut applier, mut state) = (applier(folder.path(), Options::default()), 1);
    for (free_bytes, is_due) in [(1 << 30, false), (100 << 20, true)] {
        set_free_bytes(applier.backend(), free_bytes);
        for _ in 0..10 {
            apply(&mut applier, put_command("k", noise(&mut state)));
        }
        let revision = applier.published().view.revision();
        assert_eq!(apply(&mut applier, Command::Compact { revision }).is_some(), is_due);
    }
}

#[test]
#[ignore = "slow: it merges tables many times"]
fn a_stalled_transfer_is_ended_once_its_tables_do_not_fit() {
    let folder = tempfile::tempdir().unwrap();
    let (mut applier, mut state) = (applier(folder.path(), Options::default()), 1);
    let turn = |applier: &mut Applier<_>, input: Option<Input>| {
        let mut effects = Effects::default();
        applier.run_turn(quorate_core::Instant(1000), &mut input.into_iter().collect(), &mut effects).unwrap();
        effects
    };
    let defragment = |applier: &mut Applier<_>| turn(applier, Some(Input::Defragment)).defragment.unwrap()().unwrap();
    set_free_bytes(applier.backend(), 1 << 30);
    apply(
        &mut applier,
        put_command("a", std::iter::repeat_with(|| noise(&mut state)).flatten().take(6 << 20).collect()),
    );
    defragment(&mut applier);
    let snapshot = SnapshotId { member: NodeId(1), boot_id: BootId(1), number: 1 };
    turn(&mut applier, Some(Input::ReadSnapshot { snapshot, to: NodeId(2) }));
    for _ in 0..3 {
        apply(&mut applier, put_command("b", vec![1]));
        defragment(&mut applier);
    }
    assert_eq!(turn(&mut applier, None).driver, []);
    set_free_bytes(applier.backend(), 40 << 20);
    let message = PeerMessage::SnapshotAck { snapshot, sequence: ChunkAck::StartOver.into(), installed: None };
    assert_eq!(turn(&mut applier, None).driver, [replica::io::Input::Receive { from: NodeId(2), message }]);
    eventually(|| (applier.published().rows.disk_usage().transient_bytes < 1 << 20).then_some(()));
}

#[test]
fn a_reader_keeps_later_rows_even_before_they_are_merged() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model, mut state) = (backend(folder.path(), Options::default()), MemRows::default(), 1);
    commit(&mut backend, &mut model, &[put(1, noise(&mut state))]);
    flush(&mut backend, 1);
    let (reader, before) = (backend.snapshot(), backend.disk_bytes());
    commit(&mut backend, &mut model, &[put(1, noise(&mut state))]);
    flush(&mut backend, 2);
    assert!(reader.kept_bytes() > before / 2);
}

#[test]
fn a_flush_waits_for_disk_space() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model) = (backend(folder.path(), Options::default()), MemRows::default());
    set_free_bytes(&backend, 0);
    commit(&mut backend, &mut model, &[put(1, vec![1])]);
    backend.flush().unwrap();
    eventually(|| backend.snapshot().disk_usage().is_blocked.then_some(()));
    assert_eq!(backend.durable().0, 0);
    set_free_bytes(&backend, 1 << 30);
    eventually(|| (backend.durable().0 == 1).then_some(()));
    assert!(!backend.snapshot().disk_usage().is_blocked);
}

#[test]
fn a_merge_waits_for_disk_space_while_flushes_continue() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model) = (backend(folder.path(), Options::default()), MemRows::default());
    let progress = Arc::clone(&backend.handle.shared().progress);
    progress.change(|state| state.disk_bytes = Some(12 << 20));
    let threshold = usize::from(engine::LEVEL_0_TABLES);
    for applied in (1..).take(threshold + 4) {
        commit(
            &mut backend,
            &mut model,
            &[put(0, vec![1]), put(applied, incompressible(applied, 500_000)), put(99, vec![1])],
        );
        flush(&mut backend, applied);
    }
    eventually(|| progress.state().is_merge_postponed.then_some(()));
    assert!(progress.state().level_0_runs >= threshold);
    set_free_bytes(&backend, 1 << 30);
    eventually(|| (progress.state().level_0_runs < threshold).then_some(()));
    assert!(rows(&backend.snapshot()) == rows(&model));
}

#[test]
fn a_merge_that_finds_the_disk_full_leaves_no_files_and_is_repeated() {
    let folder = tempfile::tempdir().unwrap();
    let (mut backend, mut model, mut seed) = (backend(folder.path(), Options::default()), MemRows::default(), 1);
    let shared = Arc::clone(backend.handle.shared());
    let unlisted_bytes = || shared.measure().map(|_| shared.usage().transient_bytes).unwrap();
    shared.progress.change(|state| state.rows_until_full = Some(40));
    for applied in 1..=u64::from(engine::LEVEL_0_TABLES) + 2 {
        commit(&mut backend, &mut model, &(0..50).map(|key| put(key, noise(&mut seed))).collect::<Vec<_>>());
        flush(&mut backend, applied);
    }
    eventually(|| (manifest(&backend).level_0_runs() <= 2 && unlisted_bytes() == 0).then_some(()));
    assert_eq!(shared.progress.state().rows_until_full, None, "no merge failed");

    shared.progress.change(|state| state.rows_until_full = Some(40));
    assert!(backend.defragment().unwrap()().unwrap_err().is_out_of_space());
    assert_eq!(unlisted_bytes(), 0);
    backend.defragment().unwrap()().unwrap();
    assert_eq!(rows(&backend.snapshot()), rows(&model));
}

#[test]
fn writes_continue_during_a_defragmentation_and_during_the_merge_after_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut backend = backend(folder.path(), SMALL);
    let progress = Arc::clone(&backend.handle.shared().progress);
    let flush_buffers = |backend: &mut FjallBackend, count| {
        for applied in (backend.applied.0 + 1..).take(count) {
            backend.commit(LogIndex(applied), &[put(applied % 7, vec![2; 100]), put(7, Vec::new())]).unwrap();
            assert!(progress.state().has_room(), "flush {applied} would wait");
            flush(backend, applied);
            assert!(backend.snapshot().get(&(applied % 7).to_be_bytes()).is_some());
        }
    };
    flush_buffers(&mut backend, 1);
    hold_merges(&backend, true);
    let job = std::thread::spawn(backend.defragment().unwrap());
    eventually(|| progress.state().is_merging.then_some(()));
    flush_buffers(&mut backend, 130); // More flushes than may wait for an ordinary merge.
    assert!(!job.is_finished());

    progress.change(|state| state.is_defragmentation_released = true);
    job.join().unwrap().unwrap();
    eventually(|| progress.state().is_merging.then_some(()));
    flush_buffers(&mut backend, 10);

    hold_merges(&backend, false);
    eventually(|| (progress.state().backlog_runs == 0).then_some(()));
    assert_eq!(rows(&backend.snapshot()).len(), 8);
}

#[test]
#[cfg(target_os = "linux")]
fn a_flush_that_finds_the_disk_full_is_repeated_unless_the_manifest_has_changed() {
    for is_replaced in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut backend = backend(folder.path(), Options::default());
        let (shared, number) = (Arc::clone(backend.handle.shared()), manifest(&backend).number);
        let keyspace = shared.engine.rows().path();
        let version = |later: u64| keyspace.join(format!("v{}", number + later));
        std::os::unix::fs::symlink("/dev/full", version(1)).unwrap();
        if is_replaced {
            // As after a failed sync of the directory, the disk has a newer manifest than fjall's memory.
            fs::copy(version(0), version(2)).unwrap();
            let mut current = fs::read(keyspace.join("current")).unwrap();
            current[..8].copy_from_slice(&(number + 2).to_le_bytes());
            fs::write(keyspace.join("next"), current).unwrap();
            fs::rename(keyspace.join("next"), keyspace.join("current")).unwrap();
        }
        backend.commit(LogIndex(1), &[put(1, vec![1])]).unwrap();
        shared.request_flush();
        if is_replaced {
            assert!(eventually(|| shared.progress.state().failure.clone()).contains("could not be synced"));
        } else {
            eventually(|| shared.progress.state().is_flush_blocked.then_some(()));
            fs::remove_file(version(1)).unwrap();
            wait_durable(&backend, 1);
        }
    }
}
