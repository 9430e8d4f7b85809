//! The simulated disk that holds a member's log. A power cut loses unsynced pages or tears them at sector boundaries.
//! It also loses directory entries that were not synced.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use quorate_core::format::wal;
use quorate_core::rng::Rng;
use quorate_member::disk::Disk;

use crate::devices::trace::Digest;

mod durable_log;
mod file;

pub(crate) use durable_log::DurableLog;
use durable_log::FRAME_BYTES;
use file::{Change, File, SECTOR};

/// A kind of disk operation that [`Fault::DiskError`](crate::Fault::DiskError) can fail once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskOperation {
    /// A sync. After the failure, any subset of the unsynced pages may be durable, and the page cache treats all of
    /// them as clean.
    Sync,
    /// A write. Any prefix of the data may have been written before the failure.
    Write,
    /// A read of a file.
    Read,
}

/// A change at which the process crashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CrashPoint {
    /// The changes that are made before it.
    changes_left: u32,
    /// A change was refused: the process has to crash now.
    is_reached: bool,
}

/// A change of the directory that is not synced yet.
#[derive(Clone, Debug)]
enum DirectoryChange {
    Create(String, u64),
    Remove(String),
    Rename { from: String, to: String, file: u64 },
}

impl DirectoryChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Create(name, file) => {
                names.insert(name.clone(), *file);
            }
            Self::Remove(name) => {
                names.remove(name);
            }
            Self::Rename { from, to, file } => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
struct DiskState {
    /// By a number like an inode's.
    files: BTreeMap<u64, File>,
    /// The number of the file that was created last.
    created: u64,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    /// `names` is `durable_names` after these.
    pending: Vec<DirectoryChange>,
    digest: Digest,
    /// Operations that fail once, each with the random stream that decides how.
    errors: BTreeMap<DiskOperation, Rng>,
    /// Operations that fail once on the directory. Creating, renaming, truncating and removing a file count as writes.
    directory_errors: BTreeSet<DiskOperation>,
    /// The operation that has failed last, until [`SimDisk::take_failure`].
    failure: Option<DiskOperation>,
    /// Free bytes, if the disk is nearly full.
    room: Option<usize>,
    /// The room is limited by a quota, which has an error of its own.
    has_quota: bool,
    /// Overwriting a preallocated file needs room too.
    is_copy_on_write: bool,
    crash_point: Option<CrashPoint>,
    /// The part of the log that survives any power cut.
    log: DurableLog,
    /// `log` is not kept up to date.
    is_untracked: bool,
    /// See [`SimDisk::keep_images`].
    images: Option<Vec<(&'static str, SimDisk)>>,
}

impl DiskState {
    fn copy(&self) -> SimDisk {
        SimDisk(Rc::new(RefCell::new(Self { log: self.log.copy(), ..self.clone() })))
    }

    /// Called before each change: fails if the process has to crash here.
    fn begin_change(&mut self, operation: &'static str) -> io::Result<()> {
        if let Some(mut images) = self.images.take() {
            images.push((operation, self.copy()));
            self.images = Some(images);
        }
        let Some(crash_point) = &mut self.crash_point else { return Ok(()) };
        if crash_point.changes_left == 0 {
            crash_point.is_reached = true;
            return Err(io::Error::other("the process crashes here"));
        }
        crash_point.changes_left -= 1;
        Ok(())
    }

    /// The random stream of an operation that has to fail now.
    fn take_error(&mut self, operation: DiskOperation) -> Option<Rng> {
        let rng = self.errors.remove(&operation)?;
        self.digest.number(operation as u64 + 77);
        self.failure = Some(operation);
        Some(rng)
    }

    /// Fails an operation on the directory before it has any effect, if that is due.
    fn check_directory(&mut self, operation: DiskOperation) -> io::Result<()> {
        if !self.directory_errors.remove(&operation) {
            return Ok(());
        }
        self.digest.number(operation as u64 + 87);
        self.failure = Some(operation);
        Err(io::Error::other("the disk cannot access the directory"))
    }

    fn full(&self) -> io::Error {
        let kind = if self.has_quota { io::ErrorKind::QuotaExceeded } else { io::ErrorKind::StorageFull };
        io::Error::new(kind, "the disk is full")
    }

    fn file(&mut self, name: &str) -> io::Result<&mut File> {
        let id = self.names.get(name).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, name.to_owned()))?;
        Ok(self.files.get_mut(id).expect("a name stands for a file"))
    }

    /// The last segment of the log, and its name.
    fn newest_segment(&self) -> Option<(&String, &File)> {
        let segments = self.names.iter().filter(|(name, _)| wal::sequence(name).is_some());
        segments.max_by_key(|(name, _)| wal::sequence(name)).map(|(name, id)| (name, &self.files[id]))
    }

    fn change_directory(&mut self, change: DirectoryChange) {
        change.apply(&mut self.names);
        self.pending.push(change);
    }

    /// Removes the files that no name refers to, nor can after a power cut.
    fn remove_unnamed_files(&mut self) {
        let named: BTreeSet<u64> = self.names.values().chain(self.durable_names.values()).copied().collect();
        let pending: BTreeSet<u64> = self
            .pending
            .iter()
            .filter_map(|change| match change {
                DirectoryChange::Create(_, file) | DirectoryChange::Rename { file, .. } => Some(*file),
                DirectoryChange::Remove(_) => None,
            })
            .collect();
        self.files.retain(|id, _| named.contains(id) || pending.contains(id));
    }
}

/// A disk with one directory. Clones are handles to the same disk, so the log and the simulation can share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimDisk(Rc<RefCell<DiskState>>);

impl SimDisk {
    /// An empty disk.
    #[must_use]
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// The power fails. Each page keeps any of its versions since the last sync, and each unsynced change of the
    /// directory may be lost. Returns the number of bytes that differ from what programs could read before.
    pub(crate) fn power_cut(&self, rng: &mut Rng) -> u64 {
        let state = &mut *self.0.borrow_mut();
        let mut names = std::mem::take(&mut state.durable_names);
        let before = std::mem::take(&mut state.names);
        let all = rng.chance(1, 3);
        for change in state.pending.drain(..) {
            if all || rng.chance(1, 2) {
                change.apply(&mut names);
            }
        }
        let mut lost = 0;
        for file in state.files.values_mut() {
            lost += file.power_cut(rng);
        }
        for (name, id) in &before {
            if names.get(name) != Some(id) {
                lost += state.files[id].current.len() as u64;
            }
        }
        state.durable_names = names.clone();
        state.names = names;
        state.remove_unnamed_files();
        state.digest.number(lost);
        lost
    }

    /// Returns another disk with the same contents.
    #[must_use]
    pub(crate) fn copy(&self) -> Self {
        self.0.borrow().copy()
    }

    /// Returns an empty disk without a [`DurableLog`], which could not follow a log that loses synced records.
    pub(crate) fn untracked() -> Self {
        Self(Rc::new(RefCell::new(DiskState { is_untracked: true, ..DiskState::default() })))
    }

    /// Makes the disk copy itself before each change, until [`SimDisk::take_images`].
    pub(crate) fn keep_images(&self) {
        self.0.borrow_mut().images = Some(Vec::new());
    }

    /// Returns the copies since [`SimDisk::keep_images`], each with the operation that followed it.
    pub(crate) fn take_images(&self) -> Vec<(&'static str, Self)> {
        self.0.borrow_mut().images.take().unwrap_or_default()
    }

    /// Durably replaces the bytes of an existing file by the result of `edit`. `None` removes the file.
    pub(crate) fn edit_at_rest(&self, name: &str, edit: impl FnOnce(Vec<u8>) -> Option<Vec<u8>>) {
        let state = &mut *self.0.borrow_mut();
        let file = state.file(name).expect("the file exists");
        file.sync();
        match edit(file.current.clone()) {
            Some(bytes) => (file.current, file.durable) = (bytes.clone(), bytes),
            None => drop(state.names.remove(name)),
        }
        state.durable_names.clone_from(&state.names);
        state.pending.clear();
    }

    /// The disk is replaced by an empty one.
    pub(crate) fn wipe(&self) {
        let digest = self.0.borrow().digest;
        *self.0.borrow_mut() = DiskState { digest, ..DiskState::default() };
    }

    /// Makes the next such operation fail. `rng` decides what has happened to the disk by then.
    pub(crate) fn fail_next(&self, operation: DiskOperation, rng: Rng) {
        self.0.borrow_mut().errors.insert(operation, rng);
    }

    /// Makes the next such operation on the directory fail.
    pub(crate) fn fail_next_on_directory(&self, operation: DiskOperation) {
        self.0.borrow_mut().directory_errors.insert(operation);
    }

    /// Sets whether a lack of room is reported as an exceeded quota.
    pub(crate) fn set_quota(&self, has_quota: bool) {
        self.0.borrow_mut().has_quota = has_quota;
    }

    /// Sets the number of free bytes; removing files adds none. `None`: no limit.
    pub(crate) fn set_room(&self, room: Option<u64>) {
        self.0.borrow_mut().room = room.map(|bytes| usize::try_from(bytes).expect("a file fits into memory"));
    }

    /// Sets whether overwriting needs room, as on a copy-on-write file system. Otherwise only growing a file does.
    pub(crate) fn set_copy_on_write(&self, is_on: bool) {
        self.0.borrow_mut().is_copy_on_write = is_on;
    }

    /// Makes the process crash after `changes` more changes of the disk, instead of the next one.
    pub(crate) fn set_crash_point(&self, changes: u32) {
        self.0.borrow_mut().crash_point = Some(CrashPoint { changes_left: changes, is_reached: false });
    }

    /// Whether the process has reached its crash point, which is removed then.
    pub(crate) fn take_crash(&self) -> bool {
        self.0.borrow_mut().crash_point.take_if(|crash_point| crash_point.is_reached).is_some()
    }

    /// Returns the operation that [`SimDisk::fail_next`] has made fail since the last call, if any.
    pub(crate) fn take_failure(&self) -> Option<DiskOperation> {
        self.0.borrow_mut().failure.take()
    }

    /// Ends all faults of the disk.
    pub(crate) fn heal(&self) {
        let state = &mut *self.0.borrow_mut();
        state.errors.clear();
        state.directory_errors.clear();
        (state.room, state.crash_point) = (None, None);
    }

    /// A hash over everything ever done to the disk.
    #[must_use]
    pub(crate) fn digest(&self) -> u64 {
        self.0.borrow().digest.get()
    }

    /// Returns the part of the current log that survives any power cut.
    #[must_use]
    pub(crate) fn durable_log(&self) -> DurableLog {
        self.0.borrow().log.clone()
    }

    /// Whether a power cut now could lose anything.
    #[cfg(test)]
    fn is_dirty(&self) -> bool {
        let state = self.0.borrow();
        !state.pending.is_empty() || state.files.values().any(|file| !file.pending.is_empty())
    }

    /// Whether a later write follows all synced records of the log. That write makes their loss detectable.
    #[must_use]
    pub(crate) fn has_proven_records(&self) -> bool {
        let state = self.0.borrow();
        // What follows them may be a frame without a record.
        state.newest_segment().is_none_or(|(_, file)| file.synced <= file.followed + FRAME_BYTES)
    }

    /// Flips a bit, or replaces a sector with a copy of another one, as a misdirected write does. Only synced bytes
    /// that a later write follows are damaged, so that the damage is detectable. Returns false if there are no such
    /// bytes.
    pub(crate) fn corrupt(&self, rng: &mut Rng) -> bool {
        let state = self.0.borrow();
        // Corrupt only the newest segment, because older segments may no longer be needed.
        let Some((name, followed)) = state.newest_segment().map(|(name, file)| (name.clone(), file.followed)) else {
            return false;
        };
        drop(state);
        if followed < 64 {
            return false;
        }
        // Bits rot at rest: the page cache was written long before.
        let state = &mut *self.0.borrow_mut();
        state.files.values_mut().for_each(File::sync);
        state.durable_names.clone_from(&state.names);
        state.pending.clear();
        // Not in the version number, since that could be a newer build's, and not in the padding of frames to 8 bytes,
        // since that carries no data.
        let mut below = |bound: usize| usize::try_from(rng.below(bound as u64)).expect("a file fits into memory");
        let offset = 16 + 8 * below(followed / 8 - 2);
        let (bit, misplaced) = (1_u8 << below(8), below(3) == 0);
        let elsewhere = SECTOR * below(followed.div_ceil(SECTOR));
        let file = state.file(&name).expect("just seen");
        let start = offset / SECTOR * SECTOR;
        let (from, to) = (start.max(16), (start + SECTOR).min(followed));
        let other: Vec<u8> = (from..to).map(|at| file.current[(elsewhere + at - start).min(followed - 1)]).collect();
        if misplaced && other != file.current[from..to] {
            file.current[from..to].copy_from_slice(&other);
        } else {
            file.flip(offset, bit);
        }
        file.durable.clone_from(&file.current);
        true
    }
}

impl Disk for SimDisk {
    fn list(&mut self) -> io::Result<Vec<String>> {
        self.0.borrow_mut().check_directory(DiskOperation::Read)?;
        // A real directory is not sorted either.
        Ok(self.0.borrow().names.keys().rev().cloned().collect())
    }

    fn read(&mut self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.0.borrow_mut().file(name)?.current.len()];
        self.read_at(name, 0, &mut bytes)?;
        Ok(bytes)
    }

    fn size(&mut self, name: &str) -> io::Result<u64> {
        Ok(self.0.borrow_mut().file(name)?.current.len() as u64)
    }

    fn read_at(&mut self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        if state.take_error(DiskOperation::Read).is_some() {
            return Err(io::Error::other("the disk cannot read this"));
        }
        let mut file = io::Cursor::new(&state.file(name)?.current);
        file.set_position(offset);
        io::Read::read_exact(&mut file, buffer)
    }

    fn create(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        state.begin_change("create")?;
        state.check_directory(DiskOperation::Write)?;
        let len = usize::try_from(bytes).expect("a file fits into memory");
        if let Some(room) = state.room {
            state.room = Some(room.checked_sub(len).ok_or_else(|| state.full())?);
        }
        state.created += 1;
        let (id, mut file) = (state.created, File::default());
        if bytes > 0 {
            file.change(Change::Resize(len));
        }
        state.files.insert(id, file);
        state.change_directory(DirectoryChange::Create(name.to_owned(), id));
        state.digest.text(name).number(bytes);
        Ok(())
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        state.digest.text(name).number(offset).bytes(bytes);
        let offset = usize::try_from(offset).expect("a file fits into memory");
        state.begin_change("write")?;
        let (error, left) = (state.take_error(DiskOperation::Write), state.room);
        let is_copy_on_write = state.is_copy_on_write;
        let file = state.file(name)?;
        let len = file.current.len();
        let allocated = if is_copy_on_write { len.min(offset) } else { len };
        let room = left.map_or(bytes.len(), |left| (allocated + left).saturating_sub(offset).min(bytes.len()));
        let fits = match error {
            Some(mut rng) if !bytes.is_empty() => usize::try_from(rng.below(bytes.len() as u64)).expect("a part"),
            _ => room,
        };
        // Too little of a failed write may be there to prove anything.
        if offset >= file.synced && fits == bytes.len() {
            file.followed = file.synced;
        }
        file.change(Change::Write { offset, bytes: bytes[..fits].to_vec() });
        let taken = file.current.len() - len;
        state.room = left.map(|left| left.saturating_sub(taken));
        match fits.cmp(&bytes.len()) {
            Ordering::Less if room < bytes.len() => Err(state.full()),
            Ordering::Less => Err(io::Error::other("the disk cannot write this")),
            _ => Ok(()),
        }
    }

    fn truncate(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        state.digest.text(name).number(bytes);
        let len = usize::try_from(bytes).expect("a file fits into memory");
        state.begin_change("truncate")?;
        state.check_directory(DiskOperation::Write)?;
        let file = state.file(name)?;
        let len = len.min(file.current.len());
        file.change(Change::Resize(len));
        Ok(())
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        state.digest.text(name);
        state.begin_change("sync")?;
        let (error, log) = (state.take_error(DiskOperation::Sync), state.log.clone());
        let is_tracked = !state.is_untracked && wal::sequence(name).is_some();
        let file = state.file(name)?;
        match error {
            Some(mut rng) => {
                file.fail_sync(&mut rng);
                Err(io::Error::other("the disk cannot sync this"))
            }
            None => {
                file.sync();
                if is_tracked {
                    // A recycled file has old frames after the bytes that were written to it.
                    file.logged = log.add_segment(&file.durable[..file.synced.min(file.durable.len())], file.logged);
                }
                Ok(())
            }
        }
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        state.digest.number(1);
        state.begin_change("directory sync")?;
        state.check_directory(DiskOperation::Sync)?;
        state.durable_names = state.names.clone();
        state.pending.clear();
        state.remove_unnamed_files();
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        state.begin_change("rename")?;
        state.check_directory(DiskOperation::Write)?;
        let renamed = state.file(from)?;
        // A recycled file still holds bytes of its former use.
        (renamed.synced, renamed.followed, renamed.logged) = (0, 0, 0);
        let file = state.names[from];
        state.digest.text(from).text(to);
        if wal::sequence(to) == Some(1) {
            state.log = DurableLog::default(); // Another log begins.
        }
        state.change_directory(DirectoryChange::Rename { from: from.to_owned(), to: to.to_owned(), file });
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        state.file(name)?;
        state.begin_change("remove")?;
        state.check_directory(DiskOperation::Write)?;
        state.digest.text(name);
        state.change_directory(DirectoryChange::Remove(name.to_owned()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::file::PAGE;
    use super::*;

    fn disk_with(bytes: &[u8]) -> SimDisk {
        let mut disk = SimDisk::new();
        disk.create("a", 0).unwrap();
        disk.write_at("a", 0, bytes).unwrap();
        disk.sync("a").unwrap();
        disk.sync_dir().unwrap();
        disk
    }

    #[test]
    fn synced_bytes_and_names_survive_every_power_cut() {
        for seed in 0..200 {
            let mut disk = disk_with(&[7; 10_000]);
            disk.write_at("a", 8_192, &[8; 9_000]).unwrap();
            disk.power_cut(&mut Rng::new(seed));
            let bytes = disk.read("a").unwrap();
            assert!(bytes.len() >= 10_000);
            assert!(bytes[..8_192].iter().all(|&byte| byte == 7));
            assert!(bytes[8_192..10_000].iter().all(|&byte| byte == 7 || byte == 8));
        }
    }

    #[test]
    fn a_power_cut_leaves_any_combination_of_unsynced_pages_and_tears_them_at_sectors() {
        let (mut holes, mut torn, mut all, mut none, mut middle) = (false, false, false, false, false);
        for seed in 0..500 {
            let mut disk = disk_with(&[7; 3 * PAGE]);
            disk.write_at("a", 0, &[8; 3 * PAGE]).unwrap();
            disk.write_at("a", 0, &[9; 3 * PAGE]).unwrap();
            disk.power_cut(&mut Rng::new(seed));
            let bytes = disk.read("a").unwrap();
            let sectors: Vec<u8> = bytes.chunks(SECTOR).map(|sector| sector[0]).collect();
            assert!(bytes.chunks(SECTOR).all(|sector| sector.iter().all(|&byte| byte == sector[0])));
            let pages: Vec<&[u8]> = sectors.chunks(PAGE / SECTOR).collect();
            torn |= pages.iter().any(|page| page.iter().any(|&sector| sector != page[0]));
            holes |= pages[0][0] == 7 && pages[2][0] == 9;
            middle |= pages[1].iter().all(|&sector| sector == 8);
            all |= sectors.iter().all(|&sector| sector == 9);
            none |= sectors.iter().all(|&sector| sector == 7);
        }
        assert!(holes && torn && all && none && middle, "{holes} {torn} {all} {none} {middle}");
    }

    #[test]
    fn a_created_file_may_vanish_until_the_directory_is_synced() {
        let mut survived = BTreeSet::new();
        for seed in 0..100 {
            let mut disk = disk_with(b"old");
            disk.create("b", 0).unwrap();
            disk.write_at("b", 0, b"new").unwrap();
            disk.sync("b").unwrap();
            disk.rename("b", "a").unwrap();
            disk.power_cut(&mut Rng::new(seed));
            let names = disk.list().unwrap();
            let mut read = |name: &str| disk.read(name).unwrap();
            survived.insert(names.iter().map(|name| (name.clone(), read(name))).collect::<Vec<_>>());
        }
        assert_eq!(survived.len(), 3, "old alone, old beside new, new alone: {survived:?}");
    }

    #[test]
    fn a_process_crash_loses_nothing() {
        let mut disk = disk_with(b"old");
        disk.write_at("a", 0, b"new").unwrap();
        let mut reopened = disk.clone();
        drop(disk);
        assert_eq!(reopened.read("a").unwrap(), b"new");
        assert!(reopened.is_dirty());
    }

    #[test]
    fn only_bytes_whose_loss_can_be_proven_are_corrupted() {
        let mut disk = SimDisk::new();
        let name = wal::file_name(1);
        disk.create(&name, 0).unwrap();
        disk.write_at(&name, 0, &[7; 100]).unwrap();
        disk.sync(&name).unwrap();
        assert!(!disk.corrupt(&mut Rng::new(1)), "nothing was written behind the synced bytes");
        disk.fail_next(DiskOperation::Write, Rng::new(1));
        disk.write_at(&name, 100, &[7; 100]).unwrap_err();
        assert!(!disk.corrupt(&mut Rng::new(1)), "it is unknown how much of the failed write was written");
        disk.write_at(&name, 100, &[7; 100]).unwrap();
        assert!(disk.corrupt(&mut Rng::new(1)));
        let wrong: Vec<usize> = (0..200).filter(|at| disk.read(&name).unwrap()[*at] != 7).collect();
        assert!(wrong.len() == 1 && wrong[0] < 100, "{wrong:?}");
    }

    #[test]
    fn pages_that_a_failed_sync_left_out_are_readable_until_a_power_cut_and_not_synced_later() {
        let (mut kept, mut lost) = (0, 0);
        for seed in 0..50 {
            let mut disk = disk_with(&[7; 100]);
            disk.write_at("a", 0, &[8; 100]).unwrap();
            disk.fail_next(DiskOperation::Sync, Rng::new(seed));
            disk.sync("a").unwrap_err();
            assert_eq!(disk.read("a").unwrap(), [8; 100]);
            disk.sync("a").unwrap();
            disk.power_cut(&mut Rng::new(seed));
            match disk.read("a").unwrap()[0] {
                7 => lost += 1,
                _ => kept += 1,
            }
        }
        assert!(kept > 5 && lost > 5, "{kept} {lost}");
    }

    #[test]
    fn rot_does_not_repair_earlier_rot() {
        for seed in 0..20 {
            let (mut disk, name) = (SimDisk::new(), "0000000000000001.wal");
            disk.create(name, 0).unwrap();
            for offset in [0, 128] {
                disk.write_at(name, offset, &[7; 128]).unwrap();
                disk.sync(name).unwrap();
            }
            for _ in 0..2 {
                assert!(disk.corrupt(&mut Rng::new(seed)));
                assert_ne!(disk.read(name).unwrap(), [7; 256]);
            }
        }
    }

    #[test]
    fn a_full_disk_accepts_only_writes_to_allocated_space() {
        let mut disk = disk_with(&[7; 100]);
        disk.set_room(Some(0));
        disk.write_at("a", 50, &[8; 50]).unwrap();
        assert_eq!(disk.write_at("a", 90, &[9; 20]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(disk.create("b", 10).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(disk.read("a").unwrap().len(), 100);
        disk.set_room(Some(7));
        assert_eq!(disk.create("b", 10).unwrap_err().kind(), io::ErrorKind::StorageFull);
        disk.create("b", 0).unwrap();
        disk.write_at("b", 0, &[6; 4]).unwrap();
        assert_eq!(disk.write_at("b", 4, &[6; 4]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(disk.read("b").unwrap(), [6; 7], "as much as fits");
        disk.heal();
        disk.write_at("a", 90, &[9; 20]).unwrap();
    }

    #[test]
    fn a_crash_point_is_reached_after_its_number_of_changes() {
        let mut disk = disk_with(&[7; 100]);
        disk.set_crash_point(2);
        disk.write_at("a", 0, &[8]).unwrap();
        disk.sync("a").unwrap();
        assert!(!disk.take_crash());
        disk.write_at("a", 0, &[9]).unwrap_err();
        assert!(disk.take_crash() && !disk.take_crash());
        assert_eq!(disk.read("a").unwrap()[0], 8);
    }

    #[test]
    fn a_power_cut_may_undo_a_truncation() {
        let mut lens = BTreeSet::new();
        for seed in 0..100 {
            let mut disk = disk_with(&[7; 100]);
            disk.truncate("a", 10).unwrap();
            disk.power_cut(&mut Rng::new(seed));
            lens.insert(disk.read("a").unwrap().len());
        }
        assert_eq!(lens, [10, 100].into());
    }
}
