//! Tests compressed tables, and the conversion to them.

use std::process::Command;

use super::*;

const OPTIONS: Options = Options { memtable_bytes: 64 << 10, cache_bytes: 64 << 10 };
/// The rows fill three pieces of a conversion.
const KEYS: u64 = 200;
const FOLDER_VARIABLE: &str = "QUORATE_CONVERTED_FOLDER";

fn open_engine(folder: &Path) -> Engine {
    Engine::open_idle(&folder.join("1"), Format::Plain, OPTIONS, 100).unwrap()
}

/// Opens the generation on a disk whose free space is the result of `free_bytes`.
fn open_with(folder: &Path, free_bytes: fn(&Path) -> Option<u64>) -> FjallBackend {
    let mut backends = FjallBackends { free_bytes, ..FjallBackends::new(folder, OPTIONS).unwrap() };
    backends.open(Generation(1), &|_| LogIndex(0)).unwrap()
}

fn open_without_room(folder: &Path) -> FjallBackend {
    open_with(folder, |_| Some(0))
}

/// Returns a generation of format 1 whose tables include overwritten and deleted rows.
fn plain() -> (tempfile::TempDir, MemRows) {
    let (folder, mut model) = (tempfile::tempdir().unwrap(), MemRows::default());
    drop(open_engine(folder.path()));
    let mut backend = open_without_room(folder.path());
    commit(&mut backend, &mut model, &Vec::from_iter((0..KEYS).map(|key| put(key, vec![1; 1000]))));
    flush(&mut backend, 1);
    change(&mut backend, &mut model, 0);
    assert_eq!(backend.snapshot().data_format(), 1);
    (folder, model)
}

/// Overwrites and deletes rows all over the key space, and flushes them.
fn change(backend: &mut FjallBackend, model: &mut MemRows, seed: u64) {
    let mut rng = Rng::new(seed);
    let writes = Vec::from_iter((0..40).map(|_| {
        let write = put(rng.below(KEYS + 10), rng.next_u64().to_le_bytes().repeat(100));
        RowWrite { value: write.value.filter(|_| rng.chance(1, 2)), ..write }
    }));
    commit(backend, model, &writes);
    flush(backend, backend.applied.0);
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-R").arg(from.join("1")).arg(to).status().unwrap().success());
}

/// Checks that `backend` has the rows of `model` in `format`, and nothing in the other format.
#[track_caller]
fn assert_whole(backend: &FjallBackend, model: &MemRows, format: Format) {
    let shared = backend.handle.shared();
    assert_eq!(shared.engine.format(), format);
    assert!(rows(&backend.snapshot()) == rows(model));
    assert!(!format.other().keyspace(&shared.folder.path).exists());
    scrub::check_all(&shared.folder.path, Duration::ZERO).unwrap();
}

#[test]
fn a_new_generation_is_compressed() {
    let folder = tempfile::tempdir().unwrap();
    assert_whole(&open_without_room(folder.path()), &MemRows::default(), Format::Compressed);
}

#[test]
fn format_1_is_converted_when_it_is_opened() {
    let (folder, mut model) = plain();
    let mut live = backend(folder.path(), OPTIONS);
    assert_whole(&live, &model, Format::Compressed);
    assert_eq!((manifest(&live).tables().count(), manifest(&live).level_0_runs()), (3, 0));
    let DiskUsage { table_bytes, saved_bytes, .. } = live.snapshot().disk_usage();
    let logical_bytes = rows(&model).iter().map(|(_, value)| value.len() as u64).sum::<u64>();
    assert!(table_bytes < logical_bytes / 10 && (table_bytes + saved_bytes).abs_diff(logical_bytes) < 20_000);
    change(&mut live, &mut model, 1);
    live.defragment().unwrap()().unwrap();
    drop(live);
    assert!(rows(&read_only::ReadOnlyRows::open(&folder.path().join("1")).unwrap()) == rows(&model));
    assert_whole(&backend(folder.path(), OPTIONS), &model, Format::Compressed);
}

#[test]
fn a_copy_that_does_not_fit_is_deleted_and_repeated_at_the_next_start() {
    let (folder, mut model) = plain();
    let full_after_one_table = |path: &Path| {
        Some(if TableFiles::of(&Format::Compressed.keyspace(path)).total_bytes() > 0 { 0 } else { u64::MAX })
    };
    for seed in 1..=3 {
        let mut live = open_with(folder.path(), full_after_one_table);
        assert_whole(&live, &model, Format::Plain);
        change(&mut live, &mut model, seed);
    }
    assert_whole(&backend(folder.path(), OPTIONS), &model, Format::Compressed);
}

/// 0.4.0 converts while it serves, so a kill can leave either keyspace behind the other.
#[test]
fn only_the_marked_keyspace_of_an_interrupted_online_conversion_is_used() {
    for marked in Format::ALL {
        let (folder, model) = plain();
        let engine = open_engine(folder.path()).into_compressed().unwrap();
        let newer = vec![(0_u64.to_be_bytes().to_vec(), b"only in the copy".to_vec())];
        let mut ingestion = engine.rows().start_ingestion().unwrap();
        ingestion.write(newer[0].0.clone(), newer[0].1.clone()).unwrap();
        ingestion.finish().unwrap();
        drop(engine);
        marked.mark(&folder.path().join("1")).unwrap();
        let expected = if marked == Format::Plain { rows(&model) } else { newer };
        assert!(rows(&backend(folder.path(), OPTIONS).snapshot()) == expected, "{marked:?}");
    }
}

#[test]
fn a_lost_marker_loses_no_rows_and_an_older_copy_overrides_the_marker() {
    for has_begun in [false, true] {
        let ((folder, mut model), saved) = (plain(), tempfile::tempdir().unwrap());
        if has_begun {
            Format::Plain.mark(&folder.path().join("1")).unwrap();
            drop(open_engine(folder.path()).into_compressed().unwrap());
        }
        copy(folder.path(), saved.path());
        let old_rows = rows(&model);
        change(&mut backend(folder.path(), OPTIONS), &mut model, 3);
        for _ in 0..2 {
            fs::remove_file(folder.path().join("1/keyspace-in-use")).unwrap();
            assert_whole(&backend(folder.path(), OPTIONS), &model, Format::Compressed);
        }
        copy(saved.path(), folder.path());
        assert!(rows(&backend(folder.path(), OPTIONS).snapshot()) == old_rows);
    }
}

#[test]
fn a_damaged_table_is_not_converted() {
    let (folder, _) = plain();
    let files = TableFiles::of(&Format::Plain.keyspace(&folder.path().join("1")));
    let table = files.path(files.list().into_iter().max_by_key(|id| files.bytes(*id)).unwrap());
    let mut bytes = fs::read(&table).unwrap();
    bytes[100_000] ^= 1;
    fs::write(&table, &bytes).unwrap();
    let opened = FjallBackends::new(folder.path(), OPTIONS).unwrap().open(Generation(1), &|_| LogIndex(0));
    assert!(matches!(opened, Err(BackendError::Damaged(_))), "{opened:?}");
    assert!(fs::read(&table).unwrap() == bytes);
}

/// Not a test. The child process opens the generation, and reports its format.
#[test]
fn child() {
    let Some(folder) = std::env::var_os(FOLDER_VARIABLE) else { return };
    println!("opened in format {}", backend(Path::new(&folder), OPTIONS).snapshot().data_format());
}

/// Runs a conversion for each of its `calls`, and makes strace inject `fault` into that one. The next start must find all rows.
/// Returns the outputs of the processes.
fn inject_into_each(calls: &str, fault: &str) -> Vec<String> {
    let ((original, model), mut outputs) = (plain(), Vec::new());
    for number in 1.. {
        let (folder, trace) = (tempfile::tempdir().unwrap(), original.path().join("trace"));
        copy(original.path(), folder.path());
        let output = Command::new("strace")
            .args(["-f", &format!("--trace={calls}"), &format!("--inject={calls}:{fault}:when={number}"), "-o"])
            .args([&trace, &std::env::current_exe().unwrap()])
            .args(["fjall::tests::compression::child", "--exact", "--nocapture"])
            .env(FOLDER_VARIABLE, folder.path())
            .output()
            .unwrap();
        let trace = fs::read_to_string(trace).unwrap();
        if !trace.contains("(INJECTED)") && !trace.contains("killed by SIGKILL") {
            break;
        }
        println!("{fault} in call {number} of {calls}");
        assert_whole(&backend(folder.path(), OPTIONS), &model, Format::Compressed);
        outputs.push(String::from_utf8(output.stdout).unwrap());
    }
    assert!(outputs.len() > 1, "strace has injected nothing into {calls}");
    outputs
}

#[test]
#[ignore = "needs strace"]
fn a_kill_at_any_step_of_a_conversion_loses_nothing() {
    for calls in ["/^mkdir", "write", "fsync", "/^rename", "/^unlink"] {
        inject_into_each(calls, "signal=KILL");
    }
}

#[test]
#[ignore = "needs strace"]
fn a_full_disk_at_any_step_of_a_conversion_loses_nothing() {
    for calls in ["/^mkdir", "write", "fsync", "/^rename"] {
        let outputs = inject_into_each(calls, "error=ENOSPC");
        assert!(outputs.iter().any(|output| output.contains("opened in format 1")), "{calls}: {outputs:?}");
    }
}

#[test]
fn a_defragmentation_needs_room_only_for_the_compressed_rows() {
    let (folder, mut model) = plain();
    let (mut live, mut state) = (backend(folder.path(), OPTIONS), 1);
    for is_deleted in [false, true] {
        let write = |key| RowWrite { value: (!is_deleted).then(|| noise(&mut state).into()), ..put(key, Vec::new()) };
        commit(&mut live, &mut model, &Vec::from_iter((2 * KEYS..3 * KEYS).map(write)));
    }
    live.handle.shared().progress.change(|state| state.free_bytes = Some(40 << 20));
    live.defragment().unwrap()().unwrap();
}
