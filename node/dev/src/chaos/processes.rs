//! Finds and freezes the processes of the command that are connected to the cluster.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use quorate_system::process::{ProcessInfo, ancestors, connections, descendants, is_portable};
use quorate_system::task;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::relay::Socket;
use super::{POLL_INTERVAL, lock};
use crate::supervisor::shared_group;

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

/// Returns the [`owners`] that no other fault or debugger has stopped. Ending a second pause would end the first too.
pub(super) async fn running_owners(sockets: Vec<Socket>) -> io::Result<Vec<Process>> {
    let find = move || Ok(owners(&sockets)?.into_iter().filter(|process| !is_stopped(process.pid)).collect());
    // Waiting for `lsof` would stall the relay.
    if is_portable() { tokio::task::spawn_blocking(find).await.expect("the search does not panic") } else { find() }
}

/// Returns the descendants of this process that own any of `sockets`. Other processes are never signalled.
fn owners(sockets: &[Socket]) -> io::Result<Vec<Process>> {
    let descendants = descendants()?;
    let connections = connections(&descendants)?;
    let process = |pid: Pid| {
        let owned = connections.iter().filter(|connection| connection.owner == pid);
        let relayed = owned.filter_map(|connection| sockets.iter().find(|socket| socket.ports == connection.ports));
        let sockets: Vec<Socket> = relayed.cloned().collect();
        (!sockets.is_empty()).then_some(Process { pid, sockets })
    };
    Ok(descendants.into_iter().filter_map(process).collect())
}

impl Process {
    pub(super) fn uses(&self, lease: i64) -> bool {
        self.sockets.iter().any(|socket| socket.leases.contains(&lease))
    }

    pub(super) fn describe(&self) -> String {
        let pid = self.pid;
        let name = ProcessInfo::of(pid).map(|process| process.name).unwrap_or_default();
        format!("process {} ({})", pid.as_raw_nonzero(), name.escape_debug())
    }

    pub(super) fn freeze(&self) -> io::Result<Frozen> {
        let wrappers: Vec<Pid> = ancestors(self.pid).into_iter().filter(|it| !is_stopped(*it)).collect();
        let mut waker = Command::new("/bin/sh");
        // A wrapper that stops its whole process group also stops `quorate dev`, so the shell must end such a pause.
        // The last ancestor is the supervisor.
        let watchdog = shared_group().filter(|_| wrappers.len() > 1).map(|group| {
            let is_parent_stopped = match is_portable() {
                true => "ps -o state= -p $PPID | grep -q T",
                false => "grep -q '^State:.T' /proc/$PPID/status",
            };
            format!("while sleep 1; do {is_parent_stopped} && kill -CONT -{group}; done &")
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
    for &wrapper in wrappers.iter().filter(|pid| is_stopped(**pid)) {
        // The lock keeps a new pause from beginning between the check and the signal.
        let paused = lock(&PAUSED);
        if !paused.iter().any(|(_, pid)| *pid == wrapper) {
            let _ = kill_process(wrapper, Signal::CONT);
        }
    }
}

fn is_stopped(pid: Pid) -> bool {
    ProcessInfo::of(pid).is_some_and(|process| process.is_stopped)
}
