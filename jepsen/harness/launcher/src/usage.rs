//! Reads the memory and CPU usage of a process from Linux's `/proc`.

use std::fs;
use std::time::Duration;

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
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let bytes = |field| {
        let kib = status.lines().find_map(|line| line.strip_prefix(field))?.trim_end_matches("kB");
        Some(kib.trim().parse::<u64>().ok()? * 1024)
    };
    Some(Memory { resident_bytes: bytes("VmRSS:")?, peak_bytes: bytes("VmHWM:")? })
}

/// Returns the user and system time that a process has used, or `None` if it no longer exists.
pub fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name of the process is in parentheses and may contain spaces.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    // Linux reports ticks of 10 ms, regardless of its internal clock rate.
    Some(Duration::from_millis(ticks * 10))
}
