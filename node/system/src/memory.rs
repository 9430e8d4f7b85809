//! Finds out how much memory this process may use.

use std::path::Path;

/// Returns the machine's memory or the limit of the process's cgroup (v1 or v2), whichever is lower. Returns `None` if
/// neither is known.
#[must_use]
pub fn limit_bytes() -> Option<u64> {
    limit_in(&|path| std::fs::read_to_string(path).ok())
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
    let (root, file) = match controllers {
        "" => ("/sys/fs/cgroup", "memory.max"),
        _ if controllers.split(',').any(|name| name == "memory") => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
        _ => return None,
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    groups.filter_map(|group| read(&Path::new(root).join(group).join(file))?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        let files = [files, &[("/proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB\n")]].concat();
        limit_in(&|path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn the_lowest_limit_of_the_machine_and_all_enclosing_groups_applies() {
        assert_eq!(limit_in(&|_| None), None);
        assert_eq!(limit(&[]), Some(8192));
        let (v2, own) = (("/proc/self/cgroup", "0::/a/b\n"), ("/sys/fs/cgroup/a/b/memory.max", "max\n"));
        assert_eq!(limit(&[v2, own]), Some(8192));
        assert_eq!(limit(&[v2, own, ("/sys/fs/cgroup/a/memory.max", "4000\n")]), Some(4000));
        let v1 = ("/proc/self/cgroup", "5:cpu:/x\n4:memory:/docker/1\n0::/\n");
        let root = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit(&[v1, (root, "3000\n")]), Some(3000));
        assert_eq!(limit(&[v1, (root, "9223372036854771712\n")]), Some(8192));
    }
}
