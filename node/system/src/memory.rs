//! Finds out how much memory this process may use, and sizes its buffers and caches accordingly.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::LazyLock;

/// The memory of a process, from which the sizes of its buffers and caches are derived.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Memory(u64);

impl Memory {
    /// Buffers have their full size with this much memory.
    const AMPLE_BYTES: u64 = 2 << 30;
    /// Buffers do not shrink further below this much memory.
    const SCARCE_BYTES: u64 = 128 << 20;

    /// Returns the [limit](limit_bytes) that this process had at the first call.
    #[must_use]
    pub fn of_process() -> Self {
        static BYTES: LazyLock<Option<u64>> = LazyLock::new(limit_bytes);
        Self(BYTES.unwrap_or(Self::AMPLE_BYTES))
    }

    /// Returns whether there is too little memory for the allocator to keep freed memory for reuse.
    #[must_use]
    pub fn is_tight(self) -> bool {
        self.0 < Self::AMPLE_BYTES / 2
    }

    /// Returns the size of a buffer that has `full_bytes` if memory is ample.
    #[must_use]
    pub fn scale<T: Copy + TryInto<u64> + TryFrom<u128>>(self, full_bytes: T) -> T {
        let memory = u128::from(self.0.clamp(Self::SCARCE_BYTES, Self::AMPLE_BYTES));
        let scale = |bytes: u64| T::try_from(u128::from(bytes) * memory / u128::from(Self::AMPLE_BYTES)).ok();
        full_bytes.try_into().ok().and_then(scale).unwrap_or(full_bytes)
    }

    /// Returns the size of a cache that shrinks like a buffer of `full_bytes`, but also uses a part of any further memory.
    #[must_use]
    pub fn cache_bytes(self, full_bytes: u64) -> u64 {
        const SPARE_PART: u64 = 32;
        self.scale(full_bytes) + self.0.saturating_sub(Self::AMPLE_BYTES) / SPARE_PART
    }
}

/// Returns the machine's memory or the limit of the process's cgroup (v1 or v2), whichever is lower. Returns `None` if
/// neither is known.
#[must_use]
pub fn limit_bytes() -> Option<u64> {
    limit_in(&|path| std::fs::read_to_string(path).ok())
}

/// Returns the memory above which the process is killed. Unlike [`limit_bytes`], it ignores `memory.high`.
#[doc(hidden)]
#[must_use]
pub fn hard_limit_bytes() -> Option<u64> {
    limit_in(&|path| std::fs::read_to_string(path).ok().filter(|_| !path.ends_with("memory.high")))
}

/// Measures the memory of this process. It keeps its file open, because a leak may use up the file descriptors.
#[doc(hidden)]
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
        // `statm` is shorter, but counts pages, and `rustix::param::page_size` panics in a program with file capabilities.
        let mut buffer = [0; 8 << 10];
        let length = self.0.as_ref()?.read_at(&mut buffer, 0).ok()?;
        let line = buffer[..length].split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"RssAnon:"))?;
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
    paths.filter_map(|path| read(&path)?.trim().parse().ok()).min()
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
        let memories = [0, 256 << 20, 2 << 30, 16 << 30].map(Memory);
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
    }
}
