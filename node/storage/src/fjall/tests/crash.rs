//! Tests the crash contract on a tree with several levels, while fjall is merging them.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use super::*;

const FOLDER_VARIABLE: &str = "QUORATE_LEVELS_CHILD";
const APPLIED: u64 = u64::MAX;

/// Returns the batch at `index`. It overwrites and removes rows of earlier batches.
fn batch(index: u64) -> Vec<RowWrite> {
    let mut rng = Rng::new(index);
    let write = |_| {
        let row = put(rng.below(2000), index.to_be_bytes().repeat(125));
        if rng.chance(1, 4) { RowWrite { value: None, ..row } } else { row }
    };
    (0..12).map(write).chain([put(APPLIED, index.to_be_bytes().to_vec())]).collect()
}

fn open(folder: &Path) -> FjallBackend {
    let applied = |rows: &dyn Rows| {
        LogIndex(rows.get(&APPLIED.to_be_bytes()).map_or(0, |value| u64::from_be_bytes(value[..].try_into().unwrap())))
    };
    FjallBackends::new(folder, SMALL).unwrap().open(Generation(1), &applied).unwrap()
}

/// Not a test. The child process commits batches, and reports the durable index whenever three levels have tables.
#[test]
fn child() {
    let Some(folder) = std::env::var_os(FOLDER_VARIABLE) else { return };
    let mut backend = open(Path::new(&folder));
    for index in (backend.durable().0 + 1..).take(10_000) {
        backend.commit(LogIndex(index), &batch(index)).unwrap();
        if levels(&backend) >= 3 {
            println!("\ndurable {}", backend.durable());
        }
    }
}

#[test]
fn a_crash_leaves_a_prefix_of_the_batches_in_three_levels() {
    let folder = tempfile::tempdir().unwrap();
    let [_, keyspace] = Format::Plain.keyspaces(&folder.path().join("1"));
    let (mut model, mut modelled) = (MemRows::default(), 0);
    for round in 0..5 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["fjall::tests::crash::child", "--exact", "--nocapture"])
            .env(FOLDER_VARIABLE, folder.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let mut reports = lines.by_ref().filter_map(|line| line.strip_prefix("durable ")?.parse::<u64>().ok());
        let durable = reports.nth(10 + round * 3).expect("the child has filled three levels");
        child.kill().unwrap();
        child.wait().unwrap();

        // Tables that the manifest does not list may not have been synced.
        let (files, listed) = (TableFiles::of(&keyspace), Manifest::read(&keyspace).unwrap());
        for id in files.list().into_iter().filter(|id| listed.tables().all(|listed| listed != *id)) {
            fs::write(files.path(id), "torn").unwrap();
        }
        let backend = open(folder.path());
        let recovered = backend.durable().0;
        assert!(recovered >= durable, "durable at {durable}, but recovered only {recovered}");
        (modelled + 1..=recovered).for_each(|index| model.write(&batch(index)));
        modelled = recovered;
        assert!(rows(&backend.snapshot()) == rows(&model), "round {round}");
        scrub::check_all(&folder.path().join("1"), Duration::ZERO).unwrap();
    }
}
