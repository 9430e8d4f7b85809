//! Reads the memory and CPU usage of a process from Linux's `/proc`.

use std::time::Duration;
use std::{fs, io};

use procfs_core::FromRead as _;
use procfs_core::process::{Stat, Status};

/// The resident memory of a process.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// The current resident set size.
    pub resident_bytes: u64,
    /// The largest resident set size since the process started.
    pub peak_bytes: u64,
}

/// Returns the memory usage of a process, or `None` if it has exited.
pub fn memory(pid: u32) -> Option<Memory> {
    let status = Status::from_file(format!("/proc/{pid}/status")).ok()?;
    Some(Memory { resident_bytes: status.vmrss? * 1024, peak_bytes: status.vmhwm? * 1024 })
}

/// Resets the peak memory of a process to its current resident memory, and returns that value in bytes.
pub fn reset_peak_memory(pid: u32) -> io::Result<u64> {
    const RESET_PEAK: &str = "5";
    fs::write(format!("/proc/{pid}/clear_refs"), RESET_PEAK)?;
    Ok(memory(pid).ok_or(io::ErrorKind::NotFound)?.resident_bytes)
}

/// Returns the user and system time that a process has used, or `None` if it no longer exists.
pub fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = Stat::from_file(format!("/proc/{pid}/stat")).ok()?;
    // Linux reports ticks of 10 ms, regardless of its internal clock rate.
    Some(Duration::from_millis((stat.utime + stat.stime) * 10))
}
