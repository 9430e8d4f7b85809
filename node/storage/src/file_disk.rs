//! The file system implementation of the write-ahead log's `Disk` trait.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use quorate_member::disk::Disk;
use quorate_member::space::margin_bytes;
use quorate_system::private;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::file_system::Capacity;

/// A directory in the file system. Its subdirectories are not listed.
#[derive(Debug)]
pub struct FileDisk {
    folder: PathBuf,
    /// Files written to, by name.
    open: BTreeMap<String, OpenFile>,
    /// Unlinked files. They are kept open, because freeing their space immediately would stall the log.
    unlinked: Vec<File>,
    /// Whether syncing is enabled.
    syncs: bool,
    /// The moving average of the sizes of writes.
    write_bytes: usize,
    /// See [`FileDisk::wait_when_full`].
    is_waiting: Option<Arc<AtomicBool>>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// The reserved blocks before this offset have been written. Those from here to `reserved` have not.
    written: u64,
    reserved: u64,
    size: u64,
}

/// The first write to reserved blocks is padded with zeros to a multiple of this many bytes. A file system journals the
/// first write to a reserved block. Without the zeros, the sync of every append would also wait for that journal, which
/// takes 166 µs instead of 97 µs on ext4.
const ZEROS: usize = 1 << 20;
/// Writes are not padded while their recent average exceeds this many bytes. The zeros would double the bytes that the disk
/// writes, which then takes longer than the journal.
const PADDED_BYTES_MAX: usize = 16 << 10;
/// Each write has a weight of one in this many in that average.
const AVERAGED_WRITES: usize = 8;
/// New blocks are written in pieces of this size. Linux caches a large write in units of up to 2 MiB, which outlive the reuse of
/// a segment. Each small append would then make a whole unit dirty.
const FIRST_WRITE_BYTES_MAX: usize = 64 << 10;

impl FileDisk {
    /// Opens the directory `folder`. If it does not exist, it is created durably.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn new(folder: &Path) -> io::Result<Self> {
        private::create_directory(folder)?;
        sync_dir(folder.parent().unwrap_or(folder))?;
        Ok(Self {
            folder: folder.to_owned(),
            open: BTreeMap::new(),
            unlinked: Vec::new(),
            syncs: true,
            write_bytes: 0,
            is_waiting: None,
        })
    }

    /// Disables syncing unless `syncs` is true. Without syncing, a power loss may lose acknowledged writes. (etcd:
    /// `--unsafe-no-fsync`)
    #[must_use]
    pub fn syncing(self, syncs: bool) -> Self {
        Self { syncs, ..self }
    }

    /// Makes later writes wait for space instead of failing. Returns a flag that is set while a write waits. Repeating a
    /// write is safe, unlike repeating a sync, because it supplies the data again.
    pub fn wait_when_full(&mut self) -> Arc<AtomicBool> {
        Arc::clone(self.is_waiting.get_or_insert_default())
    }

    /// Runs `write`, and repeats it while the disk is full if [`FileDisk::wait_when_full`] was called.
    fn with_space<T>(&mut self, mut write: impl FnMut(&mut Self) -> io::Result<T>) -> io::Result<T> {
        const RETRY_INTERVAL: Duration = Duration::from_millis(100);
        loop {
            let result = write(self);
            let Some(is_waiting) = &self.is_waiting else { return result };
            let is_full = result.as_ref().is_err_and(is_out_of_space);
            is_waiting.store(is_full, Ordering::Relaxed);
            if !is_full {
                return result;
            }
            thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Runs `unlink`, which removes the name `name` from its file, if that file exists.
    fn unlink(&mut self, name: &str, unlink: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let path = self.folder.join(name);
        let file = OpenOptions::new().write(true).open(&path);
        unlink(&path)?;
        self.open.remove(name);
        self.unlinked.extend(file);
        Ok(())
    }

    fn file(&mut self, name: &str) -> io::Result<&mut OpenFile> {
        match self.open.entry(name.to_owned()) {
            Entry::Occupied(file) => Ok(file.into_mut()),
            Entry::Vacant(place) => {
                let file = OpenOptions::new().read(true).write(true).open(self.folder.join(name))?;
                Ok(place.insert(OpenFile { size: file.metadata()?.len(), file, written: 0, reserved: 0 }))
            }
        }
    }
}

/// Whether `error` means that the disk or the user's quota is full. A full btrfs can return `EAGAIN` for a write to
/// preallocated blocks.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::WouldBlock)
}

/// Makes the names in `folder` survive a power loss.
///
/// # Errors
/// The file system failed.
pub fn sync_dir(folder: &Path) -> io::Result<()> {
    File::open(if folder.as_os_str().is_empty() { Path::new(".") } else { folder })?.sync_all()
}

/// Frees the space of an unlinked file in pieces, and calls `pause` after each piece. Freeing it at once would block
/// the file system's journal, and therefore syncs of the log, for 100 ms or more.
pub(crate) fn free_gradually(file: File, mut pause: impl FnMut()) {
    const PIECE_BYTES: u64 = 4 << 20;
    let mut bytes = file.metadata().ok().filter(|it| it.nlink() == 0).map_or(0, |it| it.len());
    // Closing it frees the rest, also after an error.
    while bytes > PIECE_BYTES && file.set_len(bytes - PIECE_BYTES).and_then(|()| file.sync_data()).is_ok() {
        bytes -= PIECE_BYTES;
        pause();
    }
}

/// [Gradually frees](free_gradually) the unlinked files among `files` on another thread.
pub(crate) fn free_in_background(mut files: Vec<File>) {
    const PAUSE: Duration = Duration::from_millis(10);
    files.retain(|file| file.metadata().is_ok_and(|it| it.nlink() == 0));
    if !files.is_empty() {
        let free = || files.into_iter().for_each(|file| free_gradually(file, || thread::sleep(PAUSE)));
        let _ = thread::Builder::new().name("quorate-free".to_owned()).spawn(free); // or they are closed here
    }
}

impl Disk for FileDisk {
    fn list(&mut self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.extend(entry.file_name().into_string().ok());
            }
        }
        Ok(names)
    }

    fn read(&mut self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.folder.join(name))
    }

    fn size(&mut self, name: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.folder.join(name))?.len())
    }

    fn read_at(&mut self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match self.open.get(name) {
            Some(open) => open.file.read_exact_at(buffer, offset),
            None => File::open(self.folder.join(name))?.read_exact_at(buffer, offset),
        }
    }

    fn create(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        let path = self.folder.join(name);
        let file =
            self.with_space(|_| private::options().read(true).write(true).create(true).truncate(true).open(&path))?;
        if bytes > 0 {
            // Allocating in advance is a precaution, so it must not make the member short of space.
            let fits = Capacity::of(&self.folder)
                .is_none_or(|disk| disk.free_bytes.saturating_sub(bytes) >= margin_bytes(disk.bytes) / 2 * 3);
            match if fits { fallocate(&file, FallocateFlags::empty(), 0, bytes) } else { Err(Errno::NOSPC) } {
                Ok(()) => {}
                // The first two codes differ only on macOS.
                Err(error) if [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS].contains(&error) => {
                    file.set_len(bytes)?
                }
                Err(error) => {
                    // The file may have taken all remaining space, which other writers may need.
                    self.open.remove(name);
                    let _ = fs::remove_file(path);
                    return Err(if error == Errno::AGAIN { Errno::NOSPC } else { error }.into());
                }
            }
        }
        self.open.insert(name.to_owned(), OpenFile { file, written: 0, reserved: bytes, size: bytes });
        Ok(())
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // The block is small because it is part of the binary.
        static BLOCK: [u8; 64 << 10] = [0; 64 << 10];
        self.write_bytes = (self.write_bytes * (AVERAGED_WRITES - 1) + bytes.len()) / AVERAGED_WRITES;
        let is_padded = self.write_bytes <= PADDED_BYTES_MAX;
        let open = self.file(name)?;
        let end = offset + bytes.len() as u64;
        if end > open.size {
            // If a write has to allocate blocks at the end of a file, XFS reserves up to twice the file's size behind
            // them. The write reports any lack of space.
            quorate_system::platform::preallocate(&open.file, open.size, end - open.size);
            open.size = end;
        }
        let piece_bytes = if end > open.written { FIRST_WRITE_BYTES_MAX } else { usize::MAX };
        let mut at = offset;
        for piece in bytes.chunks(piece_bytes) {
            self.with_space(|disk| disk.file(name)?.file.write_all_at(piece, at))?;
            at += piece.len() as u64;
        }
        let open = self.file(name)?;
        if end > open.written && end < open.reserved {
            let padded = end.next_multiple_of(ZEROS as u64).min(open.reserved);
            open.written = if is_padded { padded } else { end };
            // These blocks were never written, so no data is overwritten and a failure loses nothing.
            for at in (end..open.written).step_by(BLOCK.len()) {
                let bytes = BLOCK.len().min((open.written - at) as usize);
                let _ = open.file.write_all_at(&BLOCK[..bytes], at);
            }
        }
        Ok(())
    }

    fn truncate(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        let open = self.file(name)?;
        open.reserved = open.reserved.min(bytes);
        open.size = bytes;
        open.file.set_len(bytes)
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        if !self.syncs {
            return Ok(());
        }
        self.file(name)?.file.sync_data() // which includes the length, the one piece of metadata that matters
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        let unlinked = std::mem::take(&mut self.unlinked);
        if !self.syncs {
            return Ok(());
        }
        sync_dir(&self.folder)?;
        // Not before: a power loss could bring them back, cut short.
        free_in_background(unlinked);
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let source = self.folder.join(from);
        self.with_space(|disk| disk.unlink(to, |target| fs::rename(&source, target)))?;
        if let Some(file) = self.open.remove(from) {
            self.open.insert(to.to_owned(), file);
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.unlink(name, |path| fs::remove_file(path))
    }
}

/// Replaces the file `name` in `folder`. A crash leaves either the old contents or `text`.
pub(crate) fn write_atomically(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let temporary = folder.join(format!("{name}.tmp"));
    let file = private::options().write(true).create(true).truncate(true).open(&temporary)?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.sync_all()?;
    fs::rename(temporary, folder.join(name))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_core::entry::{Configuration, Entry, HardState, Identity, Payload, Record, RecoveryState};
    use quorate_core::{ClusterId, Incarnation, LogIndex, NodeId, Term};
    use quorate_member::wal::{Options, Wal, exists};

    use super::*;

    /// Regression: all space stayed allocated to a file that could not be used.
    #[test]
    fn a_reservation_that_fails_takes_no_space() {
        let folder = tempfile::tempdir().unwrap();
        let mut disk = FileDisk::new(folder.path()).unwrap();
        disk.create("a", 1 << 60).unwrap_err();
        assert_eq!(disk.list().unwrap(), Vec::<String>::new());
        disk.create("a", 1 << 10).unwrap();
        disk.create("a", 1 << 60).unwrap_err();
        disk.write_at("a", 0, b"lost").unwrap_err();
    }

    #[test]
    fn only_a_series_of_small_writes_is_padded() {
        let folder = tempfile::tempdir().unwrap();
        let mut disk = FileDisk::new(folder.path()).unwrap();
        disk.create("a", 8 << 20).unwrap();
        let mut end = 0;
        let mut is_padded = |bytes: usize| {
            disk.write_at("a", end, &vec![1; bytes]).unwrap();
            end += bytes as u64;
            disk.open["a"].written > end
        };
        assert_eq!([200_000, 100, 200_000, 100].map(&mut is_padded), [false; 4]);
        assert!((0..20).any(|_| is_padded(100)));
    }

    #[test]
    fn space_is_freed_in_pieces_unless_the_file_has_another_name() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("backup");
        let file = File::create(&path).unwrap();
        file.set_len(10 << 20).unwrap();
        free_gradually(file.try_clone().unwrap(), || panic!("it is still in use"));
        fs::remove_file(path).unwrap();
        let mut left = Vec::new();
        free_gradually(file.try_clone().unwrap(), || left.push(file.metadata().unwrap().len() >> 20));
        assert_eq!(left, [6, 2]);
    }

    #[test]
    fn a_log_on_real_files_is_found_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("wal");
        let open = || FileDisk::new(&path).unwrap();
        assert!(!exists(&mut open()).unwrap());
        let identity = Identity {
            cluster: ClusterId(1),
            member: NodeId(1),
            incarnation: Incarnation(1),
            recovery_state: RecoveryState::Normal,
        };
        let config = Configuration { voters: BTreeMap::from([(NodeId(1), Incarnation(1))]), ..Default::default() };
        let options = Options { segment_bytes: 10_000 };
        let mut wal = Wal::create(open(), options, &identity, &HardState::default(), &config).unwrap();
        for index in 1..=200 {
            let payload = Payload::Command(vec![7; 300].into());
            let entry = Entry { term: Term(1), index: LogIndex(index), payload };
            wal.append(&[Record::Entry(entry)]).unwrap();
            if index % 50 == 0 {
                wal.sync().unwrap();
                wal.append(&[Record::Compact { index: LogIndex(index - 5), term: Term(1), config: config.clone() }])
                    .unwrap();
                wal.release().unwrap();
                wal.mark().unwrap();
                drop(wal);
                let (reopened, recovered) = Wal::open(open(), options).unwrap();
                assert_eq!(recovered.start_index, LogIndex(index - 5));
                assert_eq!(recovered.entries.len(), 5);
                wal = reopened;
            }
        }
        assert!(exists(&mut open()).unwrap());
        assert!(open().list().unwrap().len() < 10);
    }

    #[test]
    fn zeros_written_ahead_overwrite_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let mut disk = FileDisk::new(&folder.path().join("wal")).unwrap();
        let length = 3 * ZEROS + 1000;
        disk.create("log", length as u64).unwrap();
        let mut expected = vec![0; length];
        let mut end = 0;
        for (n, bytes) in [10, 4096, ZEROS - 4106, ZEROS + 1, 1, 500, ZEROS - 1001, 400].into_iter().enumerate() {
            let bytes = vec![n as u8 + 1; bytes];
            disk.write_at("log", end as u64, &bytes).unwrap();
            expected[end..end + bytes.len()].copy_from_slice(&bytes);
            end += bytes.len();
            assert!(disk.read("log").unwrap() == expected, "after write {n}, up to {end}");
        }
        disk.rename("log", "old").unwrap();
        disk.write_at("old", 5, b"again").unwrap();
        expected[5..10].copy_from_slice(b"again");
        disk.truncate("old", end as u64).unwrap();
        disk.write_at("old", end as u64, b"grows").unwrap();
        assert!(disk.read("old").unwrap() == [&expected[..end], b"grows"].concat());
    }
}
