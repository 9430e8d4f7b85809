//! Finds out how much memory this process may use, and sizes its buffers and caches accordingly.

use std::cell::Cell;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The memory of a process, from which the sizes of its buffers and caches are derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// See [`limit_bytes`].
    bytes: u64,
    /// The memory above which the process is killed. It ignores `memory.high`.
    hard_bytes: u64,
}

/// The value of a limit that the system does not report.
const UNKNOWN: u64 = u64::MAX;

/// The fields of [`Memory::of_process`].
static BYTES: LazyLock<AtomicU64> = LazyLock::new(|| Memory::at_start().bytes.into());
static HARD_BYTES: LazyLock<AtomicU64> = LazyLock::new(|| Memory::at_start().hard_bytes.into());

impl Memory {
    /// Buffers have their full size with this much memory.
    const AMPLE_BYTES: u64 = 2 << 30;
    /// Buffers do not shrink further below this much memory.
    const SCARCE_BYTES: u64 = 128 << 20;

    /// Returns the memory that this process had at the first call.
    #[must_use]
    pub fn at_start() -> Self {
        static MEMORY: LazyLock<Memory> = LazyLock::new(|| Memory::read(&|path| std::fs::read_to_string(path).ok()));
        *MEMORY
    }

    /// Returns the memory that this process had at the latest [`Memory::refresh`], or else at its start.
    #[must_use]
    pub fn of_process() -> Self {
        Self { bytes: BYTES.load(Ordering::Relaxed), hard_bytes: HARD_BYTES.load(Ordering::Relaxed) }
    }

    /// Reads the limits again, and returns [`Memory::of_process`]. A failure, such as a lack of file descriptors, changes
    /// nothing.
    pub fn refresh() -> Self {
        let has_failed = Cell::new(false);
        let memory = Self::read(&|path| {
            let text = std::fs::read_to_string(path);
            if text.as_ref().is_err_and(|it| !matches!(it.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied)) {
                has_failed.set(true);
            }
            text.ok()
        });
        if !has_failed.get() {
            BYTES.store(memory.bytes, Ordering::Relaxed);
            HARD_BYTES.store(memory.hard_bytes, Ordering::Relaxed);
        }
        Self::of_process()
    }

    fn read(read: &dyn Fn(&Path) -> Option<String>) -> Self {
        let hard_bytes = limit_in(&|path| if path.ends_with("memory.high") { None } else { read(path) });
        Self { bytes: limit_in(read).unwrap_or(UNKNOWN), hard_bytes: hard_bytes.unwrap_or(UNKNOWN) }
    }

    /// Returns the [limit](limit_bytes), if it is known.
    #[must_use]
    pub fn bytes(self) -> Option<u64> {
        Some(self.bytes).filter(|bytes| *bytes != UNKNOWN)
    }

    /// Returns the memory above which the process is killed, if it is known.
    #[must_use]
    pub fn hard_bytes(self) -> Option<u64> {
        Some(self.hard_bytes).filter(|bytes| *bytes != UNKNOWN)
    }

    /// Returns the size of a buffer that had `bytes` at the start. It shrinks with the memory, but never exceeds that size.
    #[must_use]
    pub fn shrink(self, bytes: u64) -> u64 {
        let [now, then] = [self, Self::at_start()].map(|memory| u128::from(memory.scale(Self::AMPLE_BYTES)));
        u64::try_from(u128::from(bytes) * now.min(then) / then).expect("it is at most `bytes`")
    }

    /// Returns whether there is too little memory for the allocator to keep freed memory for reuse.
    #[must_use]
    pub fn is_tight(self) -> bool {
        self.bytes < Self::AMPLE_BYTES / 2
    }

    /// Returns the size of a buffer that has `full_bytes` if memory is ample.
    #[must_use]
    pub fn scale<T: Copy + TryInto<u64> + TryFrom<u128>>(self, full_bytes: T) -> T {
        let memory = u128::from(self.bytes.clamp(Self::SCARCE_BYTES, Self::AMPLE_BYTES));
        let scale = |bytes: u64| T::try_from(u128::from(bytes) * memory / u128::from(Self::AMPLE_BYTES)).ok();
        full_bytes.try_into().ok().and_then(scale).unwrap_or(full_bytes)
    }

    /// Returns the size of a cache that shrinks like a buffer of `full_bytes`, but also uses a part of any further memory.
    #[must_use]
    pub fn cache_bytes(self, full_bytes: u64) -> u64 {
        const SPARE_PART: u64 = 32;
        self.scale(full_bytes) + self.bytes().unwrap_or(0).saturating_sub(Self::AMPLE_BYTES) / SPARE_PART
    }
}

/// Returns the machine's memory or the limit of the process's cgroup (v1 or v2), whichever is lower. Returns `None` if
/// neither is known.
#[must_use]
pub fn limit_bytes() -> Option<u64> {
    limit_in(&|path| std::fs::read_to_string(path).ok())
}

/// Measures the memory of this process. It keeps its file open, because a leak may use up the file descriptors.
#[derive(Debug)]
pub struct Meter(Option<File>);

impl Default for Meter {
    fn default() -> Self {
        Self(File::open("/proc/self/status").ok())
    }
}

impl Meter {
    /// Returns the resident memory that no file backs, or `None` if the system does not report it.
    #[must_use]
    pub fn anonymous_bytes(&self) -> Option<u64> {
        self.bytes("RssAnon")
    }

    /// Returns a size in `/proc/self/status`, such as `VmRSS`. The parser of procfs rejects the whole file if it lacks
    /// any of Linux's usual fields.
    #[must_use]
    pub fn bytes(&self, field: &str) -> Option<u64> {
        // `statm` is shorter, but counts pages, and `rustix::param::page_size` panics in a program with file capabilities.
        let mut buffer = [0; 8 << 10];
        let length = self.0.as_ref()?.read_at(&mut buffer, 0).ok()?;
        let mut lines = buffer[..length].split(|byte| *byte == b'\n');
        let line = lines.find_map(|line| line.strip_prefix(field.as_bytes())?.strip_prefix(b":"))?;
        let kibibytes: u64 = str::from_utf8(line).ok()?.strip_suffix("kB")?.trim().parse().ok()?;
        Some(kibibytes << 10)
    }
}

fn limit_in(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
        let kibibytes = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
        kibibytes.trim().parse::<u64>().ok()?.checked_mul(1024)
    });
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    groups.lines().filter_map(|line| group_limit(line, read)).chain(machine).min()
}

/// Returns the lowest limit of the cgroup in `line` and of its ancestors. In a container, the group's own directory may
/// be mounted as the root, which the walk also reaches.
fn group_limit(line: &str, read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (root, files): (_, &[&str]) = match controllers {
        // Above `memory.high`, the kernel slows a process down until it misses its heartbeats.
        "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|name| name == "memory") => {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        _ => return None,
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    let paths = groups.flat_map(|group| files.iter().map(move |file| Path::new(root).join(group).join(file)));
    // With cgroup v1, the group's statistics include the limits of the ancestors outside the container's mount.
    let mut v1_groups = groups.filter(|_| !controllers.is_empty());
    let statistics = v1_groups.find_map(|group| read(&Path::new(root).join(group).join("memory.stat")));
    let inherited = statistics
        .and_then(|text| text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok()));
    paths.filter_map(|path| read(&path)?.trim().parse().ok()).chain(inherited).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        let files = [files, &[("/proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB\n")]].concat();
        limit_in(&|path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn buffers_shrink_with_the_memory_and_only_caches_grow() {
        let memories = [0, 256 << 20, 2 << 30, 16 << 30].map(|bytes| Memory { bytes, hard_bytes: bytes });
        assert_eq!(memories.map(|memory| memory.scale(32_u32 << 20) >> 20), [2, 4, 32, 32]);
        assert_eq!(memories.map(|memory| memory.cache_bytes(16 << 20) >> 20), [1, 2, 16, 464]);
    }

    #[test]
    fn the_lowest_limit_of_the_machine_and_all_enclosing_groups_applies() {
        assert_eq!(limit_in(&|_| None), None);
        assert_eq!(limit(&[]), Some(8192));
        let (v2, own) = (("/proc/self/cgroup", "0::/a/b\n"), ("/sys/fs/cgroup/a/b/memory.max", "max\n"));
        assert_eq!(limit(&[v2, own]), Some(8192));
        assert_eq!(limit(&[v2, own, ("/sys/fs/cgroup/a/memory.max", "4000\n")]), Some(4000));
        for (high, lowest) in [("3000\n", 3000), ("5000\n", 4000), ("max\n", 4000)] {
            let files = [v2, (own.0, "4000\n"), ("/sys/fs/cgroup/a/memory.high", high)];
            assert_eq!(limit(&files), Some(lowest));
        }
        let v1 = ("/proc/self/cgroup", "5:cpu:/x\n4:memory:/docker/1\n0::/\n");
        let root = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit(&[v1, (root, "3000\n")]), Some(3000));
        assert_eq!(limit(&[v1, (root, "9223372036854771712\n")]), Some(8192));
        let statistics = ("/sys/fs/cgroup/memory/memory.stat", "rss 1\nhierarchical_memory_limit 2000\n");
        assert_eq!(limit(&[v1, (root, "3000\n"), statistics]), Some(2000));
    }
}
