//! Notices the exit of the parent process, even after a SIGKILL.

use std::os::unix::process::parent_id;
use std::time::Duration;
use std::{io, thread};

use rustix::process::{Signal, getpid, kill_process};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arranges for this process to receive `signal` when its current parent exits. Check afterwards that the parent is still the
/// expected process. If the signal is to be blocked, block it first.
///
/// On Linux, the exit of the thread that has started this process is enough. The portable mechanism works for a stopped process
/// only if that has its own process group. The parent's exit then orphans the group, so the kernel resumes it. (POSIX `_exit`)
pub fn signal_on_parent_exit(signal: Signal) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !super::is_portable() {
        return Ok(rustix::process::set_parent_process_death_signal(Some(signal))?);
    }
    let parent = parent_id();
    let watch = move || {
        while parent_id() == parent {
            thread::sleep(POLL_INTERVAL);
        }
        kill_process(getpid(), signal)
    };
    thread::Builder::new().name("parent".to_owned()).spawn(watch).map(drop)
}
