//! In-memory files, both as a process sees them and as they would be after a power cut.
//!
//! The disk guarantees only what POSIX does, which is less than ext4 and XFS do. Syncing a file makes its data durable,
//! but not its name. Syncing a directory makes the changes to its own entries durable. Each unsynced sector, and each
//! unsynced create, rename or unlink, may or may not survive a power cut. Only changes to the same name keep their order.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::time::SystemTime;

use quorate_core::rng::Rng;

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

/// The root directory.
pub(super) const ROOT: u64 = 1;

pub(super) type Names = BTreeMap<OsString, u64>;

#[derive(Clone, Debug)]
pub(super) enum Node {
    File(Data),
    Folder(Names),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Data {
    pub(super) bytes: Content,
    /// The contents as of the last sync.
    durable: Content,
    /// The sectors that have changed since the last sync.
    changed: BTreeSet<usize>,
    pub(super) modified: Option<SystemTime>,
    /// The kernel's references, which keep a file without a name. Counting open files is not enough, because `open(2)` first
    /// looks the name up, and another process may replace the file between those two requests.
    references: u64,
}

/// Bytes whose trailing zeros take no memory, because servers preallocate their logs.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    written: Vec<u8>,
    length: usize,
}

impl Content {
    pub(super) fn len(&self) -> usize {
        self.length
    }

    /// Returns at most `count` bytes, starting at `offset`.
    pub(super) fn read(&self, offset: usize, count: usize) -> Vec<u8> {
        let count = count.min(self.length.saturating_sub(offset));
        let written = self.written.get(offset..).unwrap_or_default();
        let mut bytes = written[..count.min(written.len())].to_vec();
        bytes.resize(count, 0);
        bytes
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.written.resize(end.max(self.written.len()), 0);
        self.written[offset..end].copy_from_slice(bytes);
        self.length = self.length.max(end);
    }

    fn resize(&mut self, length: usize) {
        self.written.truncate(length);
        self.length = length;
    }
}

/// An atomic change to directories. Each item sets an entry, given by its directory and name, or removes it.
type Change = Vec<((u64, OsString), Option<u64>)>;

#[derive(Debug, Default)]
pub(super) struct Store {
    nodes: BTreeMap<u64, Node>,
    next: u64,
    /// The entries of each directory that are sure to survive a power cut.
    durable_folders: BTreeMap<u64, Names>,
    /// The later changes to directories, oldest first.
    unsynced: Vec<Change>,
    /// Whether the disk is full.
    pub(super) is_full: bool,
    /// Whether the next sync fails and loses the data that it should have written.
    pub(super) fails_sync: bool,
}

impl Store {
    pub(super) fn new() -> Self {
        let nodes = BTreeMap::from([(ROOT, Node::Folder(Names::new()))]);
        Self { nodes, next: ROOT + 1, ..Self::default() }
    }

    pub(super) fn node(&self, number: u64) -> Option<&Node> {
        self.nodes.get(&number)
    }

    pub(super) fn file(&mut self, number: u64) -> Option<&mut Data> {
        match self.nodes.get_mut(&number) {
            Some(Node::File(data)) => Some(data),
            _ => None,
        }
    }

    pub(super) fn names(&self, folder: u64) -> Option<&Names> {
        match self.nodes.get(&folder) {
            Some(Node::Folder(names)) => Some(names),
            _ => None,
        }
    }

    /// Carries out `change`. Returns `false`, and changes nothing, if one of its directories does not exist.
    fn change(&mut self, change: Change) -> bool {
        if change.iter().any(|((folder, _), _)| self.names(*folder).is_none()) {
            return false;
        }
        for ((folder, name), number) in &change {
            if let Some(Node::Folder(names)) = self.nodes.get_mut(folder) {
                set(names, name, *number);
            }
        }
        self.unsynced.push(change);
        true
    }

    /// Makes the chosen changes durable, together with the earlier changes to the same names.
    fn persist(&mut self, mut is_chosen: impl FnMut(&Change) -> bool) {
        let (mut entries, mut chosen) = (BTreeSet::new(), Vec::new());
        for change in std::mem::take(&mut self.unsynced).into_iter().rev() {
            if is_chosen(&change) || change.iter().any(|(entry, _)| entries.contains(entry)) {
                entries.extend(change.iter().map(|(entry, _)| entry.clone()));
                chosen.push(change);
            } else {
                self.unsynced.push(change);
            }
        }
        self.unsynced.reverse();
        for ((folder, name), number) in chosen.into_iter().rev().flatten() {
            set(self.durable_folders.entry(folder).or_default(), &name, number);
        }
    }

    /// Adds an empty file or directory, and returns its number.
    pub(super) fn add(&mut self, folder: u64, name: &OsStr, node: Node) -> Option<u64> {
        let number = self.next;
        self.change(vec![((folder, name.to_owned()), Some(number))]).then(|| {
            self.next += 1;
            self.nodes.insert(number, node);
            number
        })
    }

    /// Removes a name. Returns whether it existed.
    pub(super) fn remove(&mut self, folder: u64, name: &OsStr) -> bool {
        self.names(folder).is_some_and(|names| names.contains_key(name))
            && self.change(vec![((folder, name.to_owned()), None)])
    }

    /// Renames a file or directory, replacing the target. Returns whether the source existed.
    pub(super) fn rename(&mut self, from: (u64, &OsStr), to: (u64, &OsStr)) -> bool {
        let number = self.names(from.0).and_then(|names| names.get(from.1)).copied();
        number.is_some() && self.change(vec![((from.0, from.1.to_owned()), None), ((to.0, to.1.to_owned()), number)])
    }

    /// Makes a file's data or a directory's entries durable. Returns false if the sync fails.
    pub(super) fn sync(&mut self, number: u64) -> bool {
        let fails = std::mem::take(&mut self.fails_sync);
        if let Some(data) = self.file(number) {
            data.sync(fails);
        } else if !fails {
            self.persist(|change| change.iter().any(|((folder, _), _)| *folder == number));
            self.forget_unnamed();
        }
        !fails
    }

    /// Counts a reference that the kernel has received.
    pub(super) fn hold(&mut self, number: u64) {
        if let Some(data) = self.file(number) {
            data.references += 1;
        }
    }

    pub(super) fn release(&mut self, number: u64, references: u64) {
        if let Some(data) = self.file(number) {
            data.references = data.references.saturating_sub(references);
        }
    }

    /// Returns whether a file or directory has a name.
    pub(super) fn is_named(&self, number: u64) -> bool {
        let names = |node: &Node| matches!(node, Node::Folder(names) if names.values().any(|named| *named == number));
        number == ROOT || self.nodes.values().any(names)
    }

    /// Drops files that have no reference and no name, and cannot get one back in a power cut.
    fn forget_unnamed(&mut self) {
        let current = self.nodes.keys().filter_map(|number| self.names(*number));
        let named = current.chain(self.durable_folders.values()).flat_map(Names::values).copied();
        let unsynced = self.unsynced.iter().flatten().filter_map(|(_, number)| *number);
        let named: BTreeSet<u64> = named.chain(unsynced).chain([ROOT]).collect();
        self.durable_folders.retain(|number, _| named.contains(number));
        self.nodes.retain(|number, node| match node {
            Node::File(data) => data.references > 0 || named.contains(number),
            Node::Folder(_) => named.contains(number),
        });
    }

    /// Simulates a power cut and a reboot.
    pub(super) fn cut_power(&mut self, rng: &mut Rng) {
        // No unsynced change survives, or each with a chance of one in two, or all.
        let odds = rng.below(3);
        self.persist(|_| rng.below(2) < odds);
        self.unsynced.clear();
        for (number, node) in &mut self.nodes {
            match node {
                Node::File(data) => data.cut_power(rng),
                Node::Folder(names) => *names = self.durable_folders.get(number).cloned().unwrap_or_default(),
            }
        }
        self.forget_unnamed();
        (self.is_full, self.fails_sync) = (false, false);
    }
}

fn set(names: &mut Names, name: &OsStr, number: Option<u64>) {
    match number {
        Some(number) => names.insert(name.to_owned(), number),
        None => names.remove(name),
    };
}

impl Data {
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.bytes.write(offset, bytes);
        self.touch(offset, offset + bytes.len());
    }

    pub(super) fn resize(&mut self, length: usize) {
        self.touch(length, self.bytes.written.len());
        self.bytes.resize(length);
    }

    fn touch(&mut self, from: usize, to: usize) {
        self.changed.extend(from / SECTOR..to.div_ceil(SECTOR));
        self.modified = Some(SystemTime::now());
    }

    /// Marks the file as synced. If `is_lost`, its changes are not written, which is what Linux does after an error.
    fn sync(&mut self, is_lost: bool) {
        let changed = std::mem::take(&mut self.changed);
        if is_lost {
            return;
        }
        self.durable.resize(self.bytes.len());
        for sector in changed {
            self.keep(sector);
        }
    }

    /// Copies a sector to the disk.
    fn keep(&mut self, sector: usize) {
        if sector * SECTOR < self.bytes.len() {
            self.durable.write(sector * SECTOR, &self.bytes.read(sector * SECTOR, SECTOR));
        }
    }

    fn cut_power(&mut self, rng: &mut Rng) {
        let changed = std::mem::take(&mut self.changed);
        if (!changed.is_empty() || self.durable.len() != self.bytes.len()) && rng.below(2) == 0 {
            self.durable.resize(self.bytes.len());
            // Some unsynced sectors had already been written, except in one of three power cuts.
            let odds = rng.below(3);
            for sector in changed {
                if rng.below(2) < odds {
                    self.keep(sector);
                }
            }
        }
        self.bytes.clone_from(&self.durable);
        self.references = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(store: &Store, name: &str) -> Option<Vec<u8>> {
        let number = store.names(ROOT)?.get(OsStr::new(name))?;
        match store.node(*number)? {
            Node::File(data) => Some(data.bytes.read(0, usize::MAX)),
            Node::Folder(_) => None,
        }
    }

    #[test]
    fn a_power_cut_keeps_what_was_synced_and_perhaps_more() {
        let mut lost = [0; 3];
        for seed in 0..200 {
            let (mut store, mut rng) = (Store::new(), Rng::new(seed));
            let number = store.add(ROOT, OsStr::new("a"), Node::File(Data::default())).expect("the root is there");
            store.file(number).expect("just made").write(0, &[1; 1000]);
            assert!(store.sync(number) && store.sync(ROOT));
            store.file(number).expect("still there").write(512, &[2; 1000]);
            store.add(ROOT, OsStr::new("b"), Node::File(Data::default()));
            store.cut_power(&mut rng);
            let bytes = content(&store, "a").expect("its name was synced");
            assert_eq!(bytes[..512], [1; 512], "not written since the sync");
            lost[0] += usize::from(bytes.len() == 1000);
            lost[1] += usize::from(bytes.len() > 1000 && bytes[1024] != 2);
            lost[2] += usize::from(content(&store, "b").is_none());
        }
        assert!(lost.iter().all(|count| (20..200).contains(count)), "{lost:?}");
    }

    #[test]
    fn entries_are_durable_only_after_a_sync_of_their_own_directory() {
        let mut outcomes = BTreeSet::new();
        for seed in 0..200 {
            let mut store = Store::new();
            let add = |store: &mut Store, name, node| store.add(ROOT, OsStr::new(name), node).expect("the root exists");
            let other = add(&mut store, "other", Node::Folder(Names::new()));
            add(&mut store, "old", Node::File(Data::default()));
            add(&mut store, "unlinked", Node::File(Data::default()));
            assert!(store.sync(ROOT));
            assert!(store.rename((ROOT, OsStr::new("old")), (ROOT, OsStr::new("new"))));
            assert!(store.remove(ROOT, OsStr::new("unlinked")));
            let created = add(&mut store, "created", Node::File(Data::default()));
            assert!(store.sync(created) && store.sync(other));
            store.cut_power(&mut Rng::new(seed));
            let exists = |name| content(&store, name).is_some();
            assert_ne!(exists("old"), exists("new"), "a rename is atomic");
            outcomes.insert(["new", "unlinked", "created"].map(exists));
        }
        assert_eq!(outcomes.len(), 8, "each change may be lost: {outcomes:?}");
    }

    #[test]
    fn what_was_cut_off_or_never_written_reads_as_zeros() {
        let mut data = Data::default();
        data.write(1, &[7; 1000]);
        data.sync(false);
        data.resize(2);
        data.resize(1 << 40);
        data.sync(false);
        data.cut_power(&mut Rng::new(1));
        assert_eq!(data.bytes.read(0, 2000), [&[0, 7][..], &[0; 1998]].concat());
        assert_eq!(data.bytes.read((1 << 40) - 1, 2), [0]);
    }

    #[test]
    fn what_a_failed_sync_should_have_written_is_lost() {
        let mut store = Store::new();
        let number = store.add(ROOT, OsStr::new("a"), Node::File(Data::default())).expect("the root is there");
        assert!(store.sync(ROOT));
        store.file(number).expect("just made").write(0, b"lost");
        store.fails_sync = true;
        assert!(!store.sync(number));
        assert!(store.sync(number), "only once");
        store.cut_power(&mut Rng::new(1));
        assert_eq!(content(&store, "a").map(|bytes| bytes.iter().all(|byte| *byte == 0)), Some(true));
    }

    #[test]
    fn a_file_without_a_name_stays_while_the_kernel_refers_to_it() {
        let mut store = Store::new();
        let number = store.add(ROOT, OsStr::new("a"), Node::File(Data::default())).expect("the root is there");
        store.hold(number);
        assert!(store.remove(ROOT, OsStr::new("a")));
        store.sync(ROOT);
        assert!(store.node(number).is_some() && !store.is_named(number));
        store.release(number, 1);
        store.sync(ROOT);
        assert!(store.node(number).is_none());
    }
}
