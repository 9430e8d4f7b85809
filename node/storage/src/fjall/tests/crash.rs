//! Tests the crash contract on a tree with several levels, while fjall is merging them.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use super::*;

mod full_disk;

const FOLDER_VARIABLE: &str = "QUORATE_LEVELS_CHILD";
/// The key of the applied index. As in a real store, it is the first row.
const APPLIED: u64 = 0;

/// Returns the batch at `index`. It overwrites and removes rows of earlier batches.
fn batch(index: u64) -> Vec<RowWrite> {
    let mut rng = Rng::new(index);
    let write = |_| {
        let row = put(1 + rng.below(2000), incompressible(rng.next_u64(), 1000));
        if rng.chance(1, 4) { RowWrite { value: None, ..row } } else { row }
    };
    (0..12).map(write).chain([put(APPLIED, index.to_be_bytes().to_vec())]).collect()
}

fn open(folder: &Path, options: Options) -> FjallBackend {
    let applied = |rows: &dyn Rows| {
        LogIndex(rows.get(&APPLIED.to_be_bytes()).map_or(0, |value| u64::from_be_bytes(value[..].try_into().unwrap())))
    };
    FjallBackends::new(folder, options).unwrap().open(Generation(1), &applied).unwrap()
}

/// Removes, truncates or overwrites the files that the current manifest does not refer to, as a power cut may.
fn tear_unsynced_files(folder: &Path, rng: &mut Rng) {
    let [_, keyspace] = Format::Compressed.keyspaces(&folder.join("1"));
    let files = TableFiles::of(&keyspace);
    let manifest = Manifest::read(&keyspace).unwrap();
    let unlisted = files.list().into_iter().filter(|id| manifest.tables().all(|listed| listed != *id));
    let next_manifest = keyspace.join(format!("v{}", manifest.number + 1));
    for path in unlisted.map(|id| files.path(id)).chain(next_manifest.exists().then_some(next_manifest)) {
        let bytes = fs::read(&path).unwrap();
        match rng.below(3) {
            0 => fs::remove_file(path).unwrap(),
            1 => fs::write(path, &bytes[..bytes.len() / 2]).unwrap(),
            _ => fs::write(path, vec![0; bytes.len()]).unwrap(),
        }
    }
}

/// Not a test. The child process commits batches, and reports the durable index whenever three levels have tables.
#[test]
fn child() {
    let Some(folder) = std::env::var_os(FOLDER_VARIABLE) else { return };
    let mut backend = open(Path::new(&folder), SMALL);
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

        tear_unsynced_files(folder.path(), &mut Rng::new(durable));
        let backend = open(folder.path(), SMALL);
        let recovered = backend.durable().0;
        assert!(recovered >= durable, "durable at {durable}, but recovered only {recovered}");
        (modelled + 1..=recovered).for_each(|index| model.write(&batch(index)));
        modelled = recovered;
        assert!(rows(&backend.snapshot()) == rows(&model), "round {round}");
        scrub::check_all(&folder.path().join("1"), Duration::ZERO).unwrap();
    }
}
