//! Measures a file system as this process can use it.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::LazyLock;

use quorate_member::space::file_bytes_max;
use quorate_member::wal;

// Linux's numbers for the types of file systems.
const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683e;
const OVERLAY: u32 = 0x794c_7630;
const TMPFS: u32 = 0x0102_1994;

/// ext4 keeps this many clusters for itself, but at most 2% of the disk.
const EXT4_RESERVED_CLUSTERS: u64 = 4096;
/// The unit of a file's `st_blocks`.
const SECTOR_BYTES: u64 = 512;

/// The size of a file system, and the part of it that this process may still use.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// The total size.
    pub bytes: u64,
    /// The free space, including the blocks that are reserved for this process's user.
    pub free_bytes: u64,
    /// The limit on the number of files, or 0 if there is none.
    pub inodes: u64,
    /// The number of files that can still be created, if there is a limit.
    pub free_inodes: u64,
}

impl Capacity {
    /// Measures the file system of `path`, unless it reports no size, as some FUSE ones do.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0)?;
        let mut free_blocks = disk.f_bavail;
        // On other file systems, such as btrfs or NFS, the difference does not mean that root can write more.
        if disk.f_bfree > free_blocks && is_root() && is_one_of(path, &[EXT4]) {
            let directory = directory_with_blocks(path);
            let cluster = directory.map_or(1, |it| cluster_blocks(it.len(), it.blocks() * SECTOR_BYTES, disk.f_frsize));
            let reserved = (disk.f_blocks / 50).min(EXT4_RESERVED_CLUSTERS * cluster);
            free_blocks = free_blocks.max(disk.f_bfree.saturating_sub(reserved));
        }
        Some(Self {
            bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: free_blocks.saturating_mul(disk.f_frsize),
            inodes: disk.f_files,
            free_inodes: disk.f_favail,
        })
    }
}

/// Returns the nearest directory at or above `path` on the same file system that occupies blocks. With `inline_data`,
/// ext4 stores a small directory in its inode.
fn directory_with_blocks(path: &Path) -> Option<Metadata> {
    let (device, path) = (path.metadata().ok()?.dev(), path.canonicalize().ok()?);
    let mut ancestors = path.ancestors().map_while(|it| it.metadata().ok().filter(|it| it.dev() == device));
    ancestors.find(|it| it.is_dir() && it.blocks() > 0)
}

/// Estimates the blocks in an ext4 cluster from the length and the allocated size of a directory, because Linux does not
/// report that number. Only `bigalloc` makes it more than 1. It is a power of two, and a directory takes whole clusters.
fn cluster_blocks(length: u64, allocated_bytes: u64, block_bytes: u64) -> u64 {
    let blocks = allocated_bytes.checked_div(block_bytes).unwrap_or(0);
    if allocated_bytes > length && blocks > 0 { 1 << blocks.trailing_zeros() } else { 1 }
}

/// Whether this process runs as the machine's root, and not only as the root of a user namespace.
fn is_root() -> bool {
    static IS_ROOT: LazyLock<bool> = LazyLock::new(|| {
        let maps_root = |map: String| map.lines().any(|line| line.split_whitespace().take(2).eq(["0", "0"]));
        rustix::process::geteuid().is_root() && std::fs::read_to_string("/proc/self/uid_map").ok().is_none_or(maps_root)
    });
    *IS_ROOT
}

fn is_one_of(path: &Path, types: &[u32]) -> bool {
    rustix::fs::statfs(path).is_ok_and(|disk| types.iter().any(|it| i128::from(*it) == i128::from(disk.f_type)))
}

/// Whether the file system of `path` is known to remove the name of an open file. NFS and many FUSE file systems rename
/// the file instead, so that its directory cannot be removed.
pub(crate) fn unlinks_open_files(path: &Path) -> bool {
    is_one_of(path, &[EXT4, XFS, BTRFS, OVERLAY, TMPFS])
}

/// Returns the free space on the file system of `path`, if it is known.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    Capacity::of(path).map(|disk| disk.free_bytes)
}

/// Returns the size of the file system of `path`, which need not exist. An unknown size counts as unlimited.
#[must_use]
pub fn disk_bytes(path: &Path) -> u64 {
    Capacity::of(nearest_existing(path)).map_or(u64::MAX, |disk| disk.bytes)
}

pub(crate) fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."))
}

/// Returns the options for a log on a disk of `disk_bytes`.
pub(crate) fn log_options(disk_bytes: u64) -> wal::Options {
    let limit = u32::try_from(file_bytes_max(disk_bytes)).unwrap_or(u32::MAX);
    wal::Options { segment_bytes: wal::Options::default().segment_bytes.min(limit) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_reveals_the_size_of_a_cluster() {
        for (length, allocated, expected) in
            [(4096, 4096, 1), (65_536, 65_536, 1), (60, 0, 1), (4096, 65_536, 16), (140_000, 196_608, 16)]
        {
            assert_eq!(cluster_blocks(length, allocated, 4096), expected, "{length} {allocated}");
        }
    }
}
