//! Finds and freezes the processes of the command that are connected to the cluster.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};

use quorate_system::task;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::relay::Socket;
use super::{POLL_INTERVAL, lock};
use crate::supervisor::{ancestors, descendants, shared_group};

/// How long after the end of a pause a wrapper may still react to its beginning.
const WRAPPER_TIMEOUT: Duration = Duration::from_secs(3);

/// Pairs each paused process with itself and with each of its wrappers.
static PAUSED: Mutex<Vec<(Pid, Pid)>> = Mutex::new(Vec::new());

/// A process of the command with an open connection.
pub(super) struct Process {
    pid: Pid,
    pub(super) sockets: Vec<Socket>,
}

/// A stopped process, which continues when this value is dropped.
pub(super) struct Frozen {
    pid: Pid,
    /// The ancestors that were running. A wrapper such as `su` or `script` stops itself when its child stops.
    wrappers: Vec<Pid>,
    /// A shell that resumes the process when its stdin closes. The supervisor kills the command if `quorate dev` dies, so
    /// that matters only if both are killed together, as by `pkill -9 -f quorate`.
    waker: Option<Child>,
}

/// Returns the descendants of this process that own any of `sockets`. Other processes are never signalled.
pub(super) fn owners(sockets: &[Socket]) -> io::Result<Vec<Process>> {
    // Java connects to IPv4 addresses with IPv6 sockets.
    let table = fs::read_to_string("/proc/net/tcp")? + &fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
    let link_of = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let port = |index: usize| u16::from_str_radix(fields.get(index)?.rsplit_once(':')?.1, 16).ok();
        let ports = (port(1)?, port(2)?);
        Some((sockets.iter().find(|socket| socket.ports == ports)?, format!("socket:[{}]", fields.get(9)?)))
    };
    let links: Vec<(&Socket, String)> = table.lines().filter_map(link_of).collect();
    let process = |pid: Pid| {
        let files = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero())).ok()?;
        let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        let owned = targets.filter_map(|target| links.iter().find(|(_, link)| target.as_os_str() == link.as_str()));
        let sockets: Vec<Socket> = owned.map(|(socket, _)| Socket::clone(socket)).collect();
        (!sockets.is_empty()).then_some(Process { pid, sockets })
    };
    Ok(descendants()?.into_iter().filter_map(process).collect())
}

impl Process {
    pub(super) fn uses(&self, lease: i64) -> bool {
        self.sockets.iter().any(|socket| socket.leases.contains(&lease))
    }

    /// Returns whether another fault or a debugger has stopped the process. Ending a second pause would end that one too.
    pub(super) fn is_stopped(&self) -> bool {
        is_stopped(self.pid)
    }

    pub(super) fn describe(&self) -> String {
        let id = self.pid.as_raw_nonzero();
        let name = fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
        format!("process {id} ({})", name.trim_end().escape_debug())
    }

    pub(super) fn freeze(&self) -> io::Result<Frozen> {
        let wrappers: Vec<Pid> = ancestors(self.pid).into_iter().filter(|pid| !is_stopped(*pid)).collect();
        let mut waker = Command::new("/bin/sh");
        // A wrapper that stops its whole process group also stops `quorate dev`, so the shell must end such a pause.
        // The last ancestor is the supervisor.
        let watchdog = shared_group().filter(|_| wrappers.len() > 1).map(|group| {
            format!("while sleep 1; do grep -q '^State:.T' /proc/$PPID/status && kill -CONT -{group}; done &")
        });
        let script = format!("{} read line; kill -CONT \"$@\"; kill -KILL 0", watchdog.unwrap_or_default());
        waker.args(["-c", &script, "sh"]).process_group(0);
        waker.args([self.pid].iter().chain(&wrappers).map(|pid| pid.as_raw_nonzero().to_string()));
        // A container may have no shell.
        let waker = waker.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok();
        lock(&PAUSED).extend([self.pid].iter().chain(&wrappers).map(|pid| (self.pid, *pid)));
        let frozen = Frozen { pid: self.pid, wrappers, waker };
        kill_process(self.pid, Signal::STOP)?;
        Ok(frozen)
    }
}

impl Frozen {
    /// Resumes the process and its wrappers, including those that stop only afterwards.
    pub(super) fn resume(self) {
        let wrappers = self.wrappers.clone();
        drop(self);
        task::spawn(async move {
            for _ in 0..WRAPPER_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
                tokio::time::sleep(POLL_INTERVAL).await;
                resume_wrappers(&wrappers);
            }
        });
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = kill_process(self.pid, Signal::CONT);
        lock(&PAUSED).retain(|(paused, _)| *paused != self.pid);
        resume_wrappers(&self.wrappers);
        if let Some(waker) = &mut self.waker {
            let _ = kill_process_group(Pid::from_child(waker), Signal::KILL);
            let _ = waker.wait();
        }
    }
}

/// Resumes the stopped `wrappers`. It skips those of a current pause, because a resumed wrapper resumes its child.
fn resume_wrappers(wrappers: &[Pid]) {
    for &wrapper in wrappers {
        if is_stopped(wrapper) && !lock(&PAUSED).iter().any(|(_, pid)| *pid == wrapper) {
            let _ = kill_process(wrapper, Signal::CONT);
        }
    }
}

fn is_stopped(pid: Pid) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).unwrap_or_default();
    status.to_lowercase().contains("\nstate:\tt")
}
