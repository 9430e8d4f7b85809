//! In-memory files, both as a process sees them and as they would be after a power cut.
//!
//! As on ext4 and XFS, syncing a file makes its data durable, together with all earlier directory changes. Each
//! unsynced sector may or may not survive a power cut, independently of the others.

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
    /// A file without a name is kept while it is open.
    open: usize,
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

#[derive(Debug)]
pub(super) struct Store {
    nodes: BTreeMap<u64, Node>,
    next: u64,
    /// The directories as of the last sync, or `None` if they have not changed since.
    durable_folders: Option<BTreeMap<u64, Names>>,
    /// Whether the disk is full.
    pub(super) is_full: bool,
    /// Whether the next sync fails and loses the data that it should have written.
    pub(super) fails_sync: bool,
}

impl Store {
    pub(super) fn new() -> Self {
        let nodes = BTreeMap::from([(ROOT, Node::Folder(Names::new()))]);
        Self { nodes, next: ROOT + 1, durable_folders: None, is_full: false, fails_sync: false }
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

    /// Returns the entries of a directory for modification.
    fn names_mut(&mut self, folder: u64) -> Option<&mut Names> {
        if self.durable_folders.is_none() {
            self.durable_folders = Some(self.folders());
        }
        match self.nodes.get_mut(&folder) {
            Some(Node::Folder(names)) => Some(names),
            _ => None,
        }
    }

    fn folders(&self) -> BTreeMap<u64, Names> {
        let folder = |(number, node): (&u64, &Node)| match node {
            Node::Folder(names) => Some((*number, names.clone())),
            Node::File(_) => None,
        };
        self.nodes.iter().filter_map(folder).collect()
    }

    /// Adds an empty file or directory, and returns its number.
    pub(super) fn add(&mut self, folder: u64, name: &OsStr, node: Node) -> Option<u64> {
        let number = self.next;
        self.names_mut(folder)?.insert(name.to_owned(), number);
        self.next += 1;
        self.nodes.insert(number, node);
        Some(number)
    }

    /// Removes a name. Returns whether it existed.
    pub(super) fn remove(&mut self, folder: u64, name: &OsStr) -> bool {
        self.names_mut(folder).and_then(|names| names.remove(name)).is_some()
    }

    /// Renames a file or directory, replacing the target. Returns whether the source existed.
    pub(super) fn rename(&mut self, from: (u64, &OsStr), to: (u64, &OsStr)) -> bool {
        let Some(number) = self.names_mut(from.0).and_then(|names| names.remove(from.1)) else { return false };
        self.names_mut(to.0).is_some_and(|names| {
            names.insert(to.1.to_owned(), number);
            true
        })
    }

    /// Makes the directory changes durable, and a file's data if a file is given. Returns false if the sync fails.
    pub(super) fn sync(&mut self, number: u64) -> bool {
        let fails = std::mem::take(&mut self.fails_sync);
        if let Some(data) = self.file(number) {
            data.sync(fails);
        }
        if !fails {
            self.durable_folders = None;
            self.forget_unnamed();
        }
        !fails
    }

    pub(super) fn opened(&mut self, number: u64) {
        if let Some(data) = self.file(number) {
            data.open += 1;
        }
    }

    pub(super) fn closed(&mut self, number: u64) {
        if let Some(data) = self.file(number) {
            data.open = data.open.saturating_sub(1);
        }
    }

    /// Returns whether a file or directory has a name.
    pub(super) fn is_named(&self, number: u64) -> bool {
        let names = |node: &Node| matches!(node, Node::Folder(names) if names.values().any(|named| *named == number));
        number == ROOT || self.nodes.values().any(names)
    }

    /// Drops files that have no name and are not open.
    fn forget_unnamed(&mut self) {
        let named: BTreeSet<u64> = self.folders().into_values().flat_map(Names::into_values).chain([ROOT]).collect();
        self.nodes.retain(|number, node| match node {
            Node::File(data) => data.open > 0 || named.contains(number),
            Node::Folder(_) => named.contains(number),
        });
    }

    /// Simulates a power cut and a reboot.
    pub(super) fn cut_power(&mut self, rng: &mut Rng) {
        // Names are journaled in order: here either all unsynced changes survive, or none.
        if let Some(folders) = self.durable_folders.take().filter(|_| rng.below(3) > 0) {
            self.nodes.retain(|_, node| matches!(node, Node::File(_)));
            self.nodes.extend(folders.into_iter().map(|(number, names)| (number, Node::Folder(names))));
        }
        for node in self.nodes.values_mut() {
            if let Node::File(data) = node {
                data.cut_power(rng);
            }
        }
        self.forget_unnamed();
        (self.is_full, self.fails_sync) = (false, false);
    }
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
        self.open = 0;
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
            assert!(store.sync(number));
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
        assert!(store.sync(number));
        store.file(number).expect("just made").write(0, b"lost");
        store.fails_sync = true;
        assert!(!store.sync(number));
        assert!(store.sync(number), "only once");
        store.cut_power(&mut Rng::new(1));
        assert_eq!(content(&store, "a").map(|bytes| bytes.iter().all(|byte| *byte == 0)), Some(true));
    }

    #[test]
    fn a_file_without_a_name_stays_while_it_is_open() {
        let mut store = Store::new();
        let number = store.add(ROOT, OsStr::new("a"), Node::File(Data::default())).expect("the root is there");
        store.opened(number);
        assert!(store.remove(ROOT, OsStr::new("a")));
        store.sync(ROOT);
        assert!(store.node(number).is_some() && !store.is_named(number));
        store.closed(number);
        store.sync(ROOT);
        assert!(store.node(number).is_none());
    }
}
