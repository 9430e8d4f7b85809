use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::raftpb::RawEntry;

#[derive(Default)]
struct Memory {
    files: BTreeMap<String, Vec<u8>>,
    reads: usize,
}

impl Disk for Memory {
    fn list(&mut self) -> io::Result<Vec<String>> {
        Ok(self.files.keys().cloned().collect())
    }
    fn read(&mut self, name: &str) -> io::Result<Vec<u8>> {
        self.reads += 1;
        Ok(self.files[name].clone())
    }
    fn create(&mut self, name: &str, _: u64) -> io::Result<()> {
        assert_eq!(self.files.insert(name.to_owned(), Vec::new()), None);
        Ok(())
    }
    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.files.get_mut(name).unwrap();
        assert_eq!(file.len() as u64, offset);
        file.extend(bytes);
        Ok(())
    }
    fn truncate(&mut self, _: &str, _: u64) -> io::Result<()> {
        unreachable!("an archive only grows")
    }
    fn sync(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }
    fn sync_dir(&mut self) -> io::Result<()> {
        Ok(())
    }
    fn rename(&mut self, _: &str, _: &str) -> io::Result<()> {
        unreachable!("an archive renames nothing")
    }
    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.files.remove(name).unwrap();
        Ok(())
    }
}

const BYTES_MAX: u64 = 100 * FILES;

/// Archives the appends of one leader for each element of `terms`, with a restart before each. A leader replaces the first
/// number of entries, and sends the second number of appends. Returns the archive and the final log.
fn archived(terms: &[(usize, usize)]) -> (Memory, Run) {
    let (mut disk, mut log) = (Memory::default(), Run::default());
    for (&(replaced, appends), term) in terms.iter().zip(1..) {
        let mut writer = Writer::open(&mut disk, BYTES_MAX).unwrap();
        log.entries.truncate(log.entries.len().saturating_sub(replaced));
        for _ in 0..appends {
            let after = log.position_after(log.entries.len());
            let entry = |index| RawEntry { kind: 0, term, index, data: format!("{index}@{term}").into() };
            let entries = vec![entry(after.index + 1), entry(after.index + 2)];
            log.entries.extend(entries.clone());
            writer.append(&[Run::new(after, entries)]).unwrap();
        }
    }
    (disk, log)
}

/// Returns the entries that an etcd with the first `count` entries of `log` receives.
fn transfer(disk: &mut Memory, log: &Run, count: usize) -> Option<Vec<RawEntry>> {
    let (mut reader, mut entries) = (Reader::new(disk, None), Vec::new());
    let (mut theirs, ours) = (log.position_after(count), log.position_after(log.entries.len()));
    while theirs != ours {
        let run = reader.find(Lookup { etcd: NodeId(1), theirs, ours }).unwrap()?;
        assert_eq!(run.after, theirs);
        theirs = run.position_after(run.entries.len());
        entries.extend(run.entries);
    }
    Some(entries)
}

proptest! {
    #[test]
    fn only_entries_of_the_final_log_are_found(
        terms in vec((0..8_usize, 1..9_usize), 1..8),
        [count, file, byte] in any::<[prop::sample::Index; 3]>(),
    ) {
        let (mut disk, log) = archived(&terms);
        let count = count.index(log.entries.len());
        disk.reads = 0;
        prop_assert_eq!(&transfer(&mut disk, &log, count).unwrap(), &log.entries[count..]);
        prop_assert!(disk.reads <= 3 * disk.files.len());

        let file = file.index(disk.files.len());
        *byte.get_mut(disk.files.values_mut().nth(file).unwrap()) ^= 1;
        prop_assert!(transfer(&mut disk, &log, count).is_none_or(|found| found == log.entries[count..]));
    }
}

#[test]
fn the_oldest_files_are_removed_across_restarts() {
    let (mut disk, log) = archived(&[(0, 100); 10]);
    let bytes = disk.files.values().map(|file| file.len() as u64).sum::<u64>();
    assert!(bytes.abs_diff(BYTES_MAX) < BYTES_MAX / 20, "{bytes}");
    assert_eq!(transfer(&mut disk, &log, 0), None);
    assert_eq!(transfer(&mut disk, &log, 1600).unwrap(), log.entries[1600..]);
}

#[test]
fn the_format_is_frozen() {
    let (disk, _) = archived(&[(0, 1)]);
    let run = b"\x0a\x00\x12\x09\x10\x01\x18\x01\x22\x031@1\x12\x09\x10\x01\x18\x02\x22\x032@1";
    assert_eq!(disk.files["0000000000000000"], [&[24, 0, 0, 0], &CRC.checksum(run).to_le_bytes(), &run[..]].concat());
}
