//! The mechanisms that `quorate dev` uses on macOS, which Linux can run too.

use std::os::unix::process::ExitStatusExt as _;

use rustix::process::{Signal, kill_process, kill_process_group};

use super::parent::{Dev, is_alive, put, status_field};
use crate::process::eventually;

fn is_stopped(pid: u32) -> bool {
    status_field(pid, "State:").is_some_and(|state| state.starts_with('T'))
}

/// Runs a Bash script against a single member, without random faults.
fn spawn(script: &str) -> Dev {
    Dev::spawn_portable(&["--chaos", "--faults=none", "--seeds=0..2", "--members=1", "--", "bash", "-c", script])
}

#[test]
#[ignore = "slow: starts many processes"]
fn running_and_paused_members_exit_with_the_parent() {
    for signal in [Signal::TERM, Signal::KILL] {
        let mut dev = Dev::spawn_portable(&["--port", "0"]).until_ready();
        put(dev.ports[0], "key1");
        dev.act("restart m2");
        dev.act("pause m3");
        let children = dev.children();
        eventually("the member stops", || children.iter().any(|pid| is_stopped(*pid)));
        kill_process(dev.pid(), signal).unwrap();
        assert_eq!(dev.wait().signal(), Some(signal.as_raw()));
        eventually("all is gone", || !children.iter().any(|pid| is_alive(*pid)) && dev.temporary_files() == 0);
    }
}

#[test]
#[ignore = "slow: starts many processes"]
fn a_daemon_ends_with_its_seed_and_a_later_seed_receives_signals() {
    let mut dev = spawn(
        "mkdir $TMPDIR/ran && { setsid sh -c 'echo daemon $$; rmdir $TMPDIR/ran; touch $TMPDIR/ran; sleep 300' & \
         until [ -f $TMPDIR/ran ]; do sleep 0.1; done; exit; }; \
         trap 'echo cleaned; exit' TERM; echo repeated; sleep 300 & wait",
    );
    dev.until_printed("repeated");
    assert!(!is_alive(dev.field("daemon").parse().unwrap()));
    kill_process(dev.pid(), Signal::TERM).unwrap();
    assert_eq!(dev.wait().signal(), Some(Signal::TERM.as_raw()));
    assert!(dev.output().contains("cleaned"), "{}", dev.output());
}

#[test]
#[ignore = "slow: starts many processes"]
fn a_killed_parent_takes_along_its_own_processes_only() {
    let script = "(setsid sleep 300 & echo daemon $!); env -i sleep 300 & echo child $!; wait";
    let runs = [spawn(script), spawn(script)];
    runs.iter().for_each(|dev| dev.until_printed("child "));
    for (dev, send) in runs.into_iter().zip([kill_process, kill_process_group]) {
        let mut processes = dev.children();
        processes.extend(["daemon", "child"].map(|label| dev.field(label).parse::<u32>().unwrap()));
        assert!(processes.iter().all(|pid| is_alive(*pid)));
        send(dev.pid(), Signal::KILL).unwrap();
        eventually("all is gone", || !processes.iter().any(|pid| is_alive(*pid)) && dev.temporary_files() == 0);
    }
}

#[test]
#[ignore = "needs lsof and ps"]
fn a_connected_client_is_paused_and_resumed() {
    let mut dev =
        spawn("exec 3<>/dev/tcp/${ETCD_ENDPOINTS/://}; echo pid $$ port ${QUORATE_DEV_URL##*:}; exec sleep 300");
    dev.until_printed("port ");
    dev.console = dev.field("port").parse().unwrap();
    let client = dev.field("pid").parse().unwrap();
    eventually("the fault starts", || dev.try_fault("client-pause/start?duration=1h").0 == 200);
    eventually("the client stops", || is_stopped(client));
    dev.fault("client-pause/stop");
    eventually("the client continues", || is_alive(client) && !is_stopped(client));
}
