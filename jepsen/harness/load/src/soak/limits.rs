//! Gives a member a small file system and a memory limit.

use std::cell::Cell;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::{env, fs, io};

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

/// Executes this program again in a private mount namespace, so that its mounts cannot outlive its processes. Returns
/// `Ok` in that second execution. With `has_own_network`, it also gets a private network namespace.
pub(super) fn enter_namespaces(has_own_network: bool) -> io::Result<()> {
    const MARKER: &str = "QUORATE_SOAK_UNSHARED_PID";
    let pid = process::id().to_string();
    if env::var(MARKER).is_ok_and(|marked| marked == pid) {
        return Ok(());
    }
    let mut command = Command::new("unshare");
    command.arg("--mount").args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    command.args(has_own_network.then_some("--net"));
    Err(command.arg(env::current_exe()?).args(env::args_os().skip(1)).env(MARKER, pid).exec())
}

/// Makes `/proc/meminfo` in this mount namespace report `bytes`, so that a member without a cgroup sizes its buffers for
/// that limit. The replacement file is stored in `dir`.
pub(super) fn report_memory(dir: &Path, bytes: u64) -> io::Result<()> {
    const MEMINFO: &str = "/proc/meminfo";
    let text = format!("MemTotal: {} kB\n", bytes / 1024);
    // The mount for an earlier cluster remains, even though its file has been deleted.
    if fs::read_to_string(MEMINFO)? == text {
        return Ok(());
    }
    let file = dir.join("meminfo");
    fs::write(&file, text)?;
    run(Command::new("mount").arg("--bind").arg(file).arg(MEMINFO))
}

/// A mounted file system. Dropping it discards its contents.
#[derive(Debug)]
pub(super) struct Disk {
    path: PathBuf,
    is_tmpfs: bool,
}

impl Disk {
    /// Creates the directory `path`, and mounts ext4 there. Uses tmpfs if that fails, because loop devices need root.
    pub(super) fn mount(path: PathBuf, bytes: u64) -> io::Result<Self> {
        fs::create_dir(&path)?;
        let image = path.with_extension("img");
        fs::File::create_new(&image)?.set_len(bytes)?;
        let ext4 = run(Command::new("mkfs.ext4").args(["-q", "-m0", "-b4096"]).arg(&image))
            .and_then(|()| run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&path)));
        fs::remove_file(&image)?;
        if let Err(error) = &ext4 {
            println!("Using tmpfs instead of ext4: {error}");
            run(Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"]).arg(&path))?;
        }
        Ok(Self { path, is_tmpfs: ext4.is_err() })
    }

    /// Returns the space in use, which includes deleted files that are still open.
    pub(super) fn used_bytes(&self) -> io::Result<u64> {
        let usage = rustix::fs::statvfs(&self.path)?;
        Ok((usage.f_blocks - usage.f_bfree) * usage.f_frsize)
    }

    /// Takes all but `left_bytes` of the free space, as another program would, until the returned file is closed.
    pub(super) fn occupy(&self, left_bytes: u64) -> io::Result<fs::File> {
        let path = self.path.join("other-program");
        let file = fs::File::create_new(&path)?;
        fs::remove_file(path)?;
        // The member writes too, so the free space is taken in halves.
        loop {
            let usage = rustix::fs::statvfs(&self.path)?;
            let bytes = (usage.f_bavail * usage.f_frsize).saturating_sub(left_bytes).div_ceil(2);
            if bytes == 0 {
                return Ok(file);
            }
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), file.metadata()?.len(), bytes) {
                Err(Errno::NOSPC) => return Ok(file),
                outcome => outcome?,
            }
        }
    }

    /// Deletes all files.
    pub(super) fn erase(&self) -> io::Result<()> {
        run(Command::new("find").arg(&self.path).args(["-mindepth", "1", "-delete"]))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run(Command::new("umount").arg(&self.path));
    }
}

/// Runs a system program, and reports its stderr if it fails.
pub(super) fn run(command: &mut Command) -> io::Result<()> {
    let reason = match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("{} failed: {reason}", command.get_program().to_string_lossy())))
}

/// A cgroup with a memory limit. It is as close to this process's cgroup as possible, so that outer limits still apply.
#[derive(Debug)]
pub(super) struct MemoryGroup {
    path: PathBuf,
    limit_file: PathBuf,
    limit_bytes: u64,
    /// The number of kills that happened under a lowered limit.
    provoked_kills: Cell<u64>,
}

impl MemoryGroup {
    /// Creates the cgroup for a member that stores its data on `disk`.
    pub(super) fn create(member: usize, bytes: u64, disk: &Disk) -> io::Result<Self> {
        if disk.is_tmpfs {
            return Err(io::Error::other("files on tmpfs would count as memory"));
        }
        let root = Path::new("/sys/fs/cgroup");
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = |marker| groups.lines().find_map(|line| Some(line.split_once::<&str>(marker)?.1));
        let (parent, limit, swap) = match (own(":memory:/"), own("0::/")) {
            (Some(v1), _) => (root.join("memory").join(v1), "memory.limit_in_bytes", "memory.swappiness"),
            (None, Some(v2)) => (delegating_ancestor(root, v2)?, "memory.max", "memory.swap.max"),
            (None, None) => return Err(io::Error::other("there is no memory controller")),
        };
        let path = parent.join(format!("quorate-soak-{}-{member}", process::id()));
        fs::create_dir(&path)
            .map_err(|error| io::Error::other(format!("cannot create {}: {error}", path.display())))?;
        let group = Self { limit_file: path.join(limit), path, limit_bytes: bytes, provoked_kills: Cell::new(0) };
        fs::write(&group.limit_file, bytes.to_string())?;
        if group.path.join(swap).exists() {
            fs::write(group.path.join(swap), "0")?;
        }
        Ok(group)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Lowers the limit to the member's anonymous memory plus `left_bytes`, which leaves almost no page cache.
    pub(super) fn squeeze(&self, left_bytes: u64) -> io::Result<()> {
        let anonymous = self.counter("memory.stat", "rss ") + self.counter("memory.stat", "anon ");
        // cgroup v1 refuses a limit if it cannot reclaim enough pages at once.
        for bytes in (anonymous + left_bytes..self.limit_bytes).step_by(4 << 20) {
            match fs::write(&self.limit_file, bytes.to_string()) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                outcome => return outcome,
            }
        }
        Ok(())
    }

    /// Restores the limit, and returns whether the kernel has killed the member under the lower one.
    pub(super) fn release(&self) -> io::Result<bool> {
        fs::write(&self.limit_file, self.limit_bytes.to_string())?;
        let kills = self.kills();
        Ok(self.provoked_kills.replace(kills) < kills)
    }

    /// Returns whether the kernel has killed a process of this cgroup under its full limit.
    pub(super) fn has_killed(&self) -> bool {
        self.kills() > self.provoked_kills.get()
    }

    fn kills(&self) -> u64 {
        self.counter("memory.oom_control", "oom_kill ") + self.counter("memory.events", "oom_kill ")
    }

    /// Returns the number after `prefix` in `file`, or 0 if this version of cgroups has no such line.
    fn counter(&self, file: &str, prefix: &str) -> u64 {
        let counters = fs::read_to_string(self.path.join(file)).unwrap_or_default();
        counters.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok()).unwrap_or(0)
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.path);
    }
}

/// Returns the nearest cgroup v2, from `own` up to `root`, whose children get the memory controller. That is usually
/// systemd's slice, because only the root cgroup may both contain processes and delegate this controller.
fn delegating_ancestor(root: &Path, own: &str) -> io::Result<PathBuf> {
    let delegates = |group: &PathBuf| {
        let controllers = fs::read_to_string(group.join("cgroup.subtree_control")).unwrap_or_default();
        controllers.split_whitespace().any(|name| name == "memory")
    };
    let found = Path::new(own).ancestors().map(|group| root.join(group)).find(delegates);
    found.ok_or_else(|| io::Error::other("no cgroup above this process has `memory` in its cgroup.subtree_control"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_cgroup_that_delegates_memory_is_the_parent() {
        let (root, own) = (tempfile::tempdir().unwrap(), "system.slice/runner.service");
        let root = root.path();
        fs::create_dir_all(root.join(own)).unwrap();
        let enable = |group, names| fs::write(root.join(group).join("cgroup.subtree_control"), names).unwrap();
        enable(own, "pids\n");
        assert!(delegating_ancestor(root, own).is_err());
        for group in ["", "system.slice"] {
            enable(group, "cpu memory pids\n");
            assert_eq!(delegating_ancestor(root, own).unwrap(), root.join(group));
        }
        assert_eq!(delegating_ancestor(root, "").unwrap(), root);
    }
}
