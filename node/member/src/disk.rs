//! The file system interface of the write-ahead log: one flat directory with synchronous calls.

use std::io;

/// A directory of files. `quorate_storage::file_disk::FileDisk` is the real implementation. The simulator's
/// implementation loses, tears and corrupts writes.
///
/// Callers may rely only on these guarantees:
/// - Written bytes survive a power loss once [`Disk::sync`] of their file has returned `Ok`. Of the bytes written since
///   then, any subset of 4 KiB pages may survive. A write is never torn within a 512-byte sector.
/// - A creation, rename or removal survives once [`Disk::sync_dir`] has returned `Ok`. Any subset of later changes may
///   survive.
/// - After an error from `write_at` or `sync`, the file's contents are unknown. The caller must give up and never
///   retry.
pub trait Disk {
    /// The names of all files, in any order.
    fn list(&mut self) -> io::Result<Vec<String>>;

    /// All bytes of file `name`.
    fn read(&mut self, name: &str) -> io::Result<Vec<u8>>;

    /// The size of file `name`. The default implementation reads the whole file.
    fn size(&mut self, name: &str) -> io::Result<u64> {
        Ok(self.read(name)?.len() as u64)
    }

    /// Fills `buffer` with the bytes at `offset` of file `name`, and fails if the file ends earlier. The default
    /// implementation reads the whole file, so override it if files can be large.
    fn read_at(&mut self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let mut file = io::Cursor::new(self.read(name)?);
        file.set_position(offset);
        io::Read::read_exact(&mut file, buffer)
    }

    /// Creates file `name` with `bytes` zeros and reserves its space if the file system supports that. An existing file
    /// is emptied first. If the disk is too full ([`io::ErrorKind::StorageFull`]), no space is consumed.
    fn create(&mut self, name: &str, bytes: u64) -> io::Result<()>;

    /// Writes `bytes` at `offset`; the file grows if they reach past its end.
    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates the file to `bytes` bytes.
    fn truncate(&mut self, name: &str, bytes: u64) -> io::Result<()>;

    /// Makes the file's bytes and length survive a power loss.
    fn sync(&mut self, name: &str) -> io::Result<()>;

    /// Makes all names created, renamed and removed so far survive a power loss.
    fn sync_dir(&mut self) -> io::Result<()>;

    /// Renames file `from` to `to`, atomically replacing any file of that name.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;

    /// Removes file `name`.
    fn remove(&mut self, name: &str) -> io::Result<()>;
}

impl<D: Disk> Disk for &mut D {
    fn list(&mut self) -> io::Result<Vec<String>> {
        (**self).list()
    }
    fn read(&mut self, name: &str) -> io::Result<Vec<u8>> {
        (**self).read(name)
    }
    fn size(&mut self, name: &str) -> io::Result<u64> {
        (**self).size(name)
    }
    fn read_at(&mut self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        (**self).read_at(name, offset, buffer)
    }
    fn create(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        (**self).create(name, bytes)
    }
    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        (**self).write_at(name, offset, bytes)
    }
    fn truncate(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        (**self).truncate(name, bytes)
    }
    fn sync(&mut self, name: &str) -> io::Result<()> {
        (**self).sync(name)
    }
    fn sync_dir(&mut self) -> io::Result<()> {
        (**self).sync_dir()
    }
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        (**self).rename(from, to)
    }
    fn remove(&mut self, name: &str) -> io::Result<()> {
        (**self).remove(name)
    }
}
