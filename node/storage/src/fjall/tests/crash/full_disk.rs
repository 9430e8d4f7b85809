//! Cuts the power while a defragmentation rewrites the tables in pieces, because the disk has no room for a merge.

use std::sync::atomic::{AtomicU64, Ordering};

use super::super::pieces::{MIB, OPTIONS, delete, set_disk_bytes};
use super::*;
use crate::fjall::pieces::{ON_STAGE, Stage};

const SEED_VARIABLE: &str = "QUORATE_PIECES_SEED";
/// The child's exit code after its power cut.
const POWER_CUT: i32 = 77;
const STAGES: [Stage; 4] = [Stage::Written, Stage::Copied, Stage::Dropped, Stage::Released];
const DISK_BYTES: u64 = 14 * MIB;
const KEYS: u64 = 2900;
const VALUE_BYTES: usize = 4096;
/// The number of batches that fill the disk. Each has keys from the whole range.
const FILLING_BATCHES: u64 = 29;
/// The batch that deletes two keys in five.
const DELETING_BATCH: u64 = FILLING_BATCHES + 1;
const LAST_BATCH: u64 = DELETING_BATCH + 20;

/// Returns the batch at `index`. The last batches overwrite and delete rows while those are being copied.
fn batch(seed: u64, index: u64) -> Vec<RowWrite> {
    let mut rng = Rng::new(seed).split(index);
    let value = |key: u64, bytes: usize| incompressible(index * KEYS + key, bytes);
    let mut writes = match index {
        ..=FILLING_BATCHES => {
            let keys = (1..=KEYS).filter(|key| key % FILLING_BATCHES == index - 1);
            Vec::from_iter(keys.map(|key| put(key, value(key, VALUE_BYTES))))
        }
        DELETING_BATCH => Vec::from_iter((1..=KEYS).filter(|key| key % 5 < 2).map(delete)),
        _ => Vec::from_iter((0..10).map(|_| {
            let key = 1 + rng.below(KEYS);
            if rng.chance(1, 2) { delete(key) } else { put(key, value(key, 8)) }
        })),
    };
    writes.push(put(APPLIED, index.to_be_bytes().to_vec()));
    writes
}

/// Makes the process exit in one of the first pieces. An even seed exits exactly at a stage, and an odd seed slightly later,
/// which can be within a call of fjall.
fn plan_power_cut(seed: u64) {
    let mut rng = Rng::new(seed);
    let chosen = STAGES[usize::try_from(seed / 2).unwrap() % STAGES.len()];
    let passes_left = AtomicU64::new(rng.below(3));
    let delay = Duration::from_micros(rng.below(3000));
    let hook = move |stage| {
        if stage != chosen || passes_left.fetch_sub(1, Ordering::Relaxed) != 0 {
            return;
        }
        if seed.is_multiple_of(2) {
            std::process::exit(POWER_CUT);
        }
        std::thread::spawn(move || {
            std::thread::sleep(delay);
            std::process::exit(POWER_CUT);
        });
    };
    assert!(ON_STAGE.set(Box::new(hook)).is_ok());
}

/// Not a test. The child process fills the disk, deletes rows, and defragments until its power is cut.
#[test]
fn child() {
    let Some(folder) = std::env::var_os(FOLDER_VARIABLE) else { return };
    let seed = std::env::var(SEED_VARIABLE).unwrap().parse().unwrap();
    let mut backend = open(Path::new(&folder), OPTIONS);
    set_disk_bytes(&backend, DISK_BYTES);
    for index in 1..=LAST_BATCH {
        backend.commit(LogIndex(index), &batch(seed, index)).unwrap();
        backend.handle.shared().freeze_now();
        wait_durable(&backend, index);
        println!("\ndurable {index}");
        if index == DELETING_BATCH {
            plan_power_cut(seed);
            std::thread::spawn(backend.defragment().unwrap());
            eventually(|| backend.handle.shared().progress.state().is_surveying.then_some(()));
        }
    }
    // The power cut ends this wait.
    eventually(|| None::<()>);
}

#[test]
#[ignore = "slow: writes a lot of data"]
fn a_power_cut_in_a_piece_loses_no_row_and_no_space() {
    let rounds = std::env::var("QUORATE_CRASH_ROUNDS").map_or(2 * STAGES.len() as u64, |it| it.parse().unwrap());
    for seed in 0..rounds {
        let folder = tempfile::tempdir().unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["fjall::tests::crash::full_disk::child", "--exact", "--nocapture"])
            .env(FOLDER_VARIABLE, folder.path())
            .env(SEED_VARIABLE, seed.to_string())
            .output()
            .unwrap();
        assert_eq!(child.status.code(), Some(POWER_CUT), "seed {seed}: {}", String::from_utf8_lossy(&child.stderr));
        let reports = String::from_utf8(child.stdout).unwrap();
        let durable: u64 = reports.lines().rev().find_map(|line| line.strip_prefix("durable ")?.parse().ok()).unwrap();
        tear_unsynced_files(folder.path(), &mut Rng::new(seed));

        let mut backend = open(folder.path(), OPTIONS);
        set_disk_bytes(&backend, DISK_BYTES);
        let recovered = backend.durable().0;
        assert!(recovered >= durable, "seed {seed}: durable at {durable}, but recovered only {recovered}");
        let mut model = MemRows::default();
        (1..=recovered).for_each(|index| model.write(&batch(seed, index)));
        let expected = rows(&model);
        assert!(rows(&backend.snapshot()) == expected, "seed {seed}: the rows differ after the cut");

        let live_bytes: u64 = expected.iter().map(|(_, value)| value.len() as u64).sum();
        let bytes = eventually(|| backend.defragment().unwrap()().ok());
        assert!(bytes < live_bytes + MIB, "seed {seed}: rows of {live_bytes} bytes still take {bytes}");
        drop(backend);
        scrub::check_all(&folder.path().join("1"), Duration::ZERO).unwrap();
        let backend = open(folder.path(), OPTIONS);
        assert!(rows(&backend.snapshot()) == expected, "seed {seed}: the rows differ after the defragmentation");
    }
}
