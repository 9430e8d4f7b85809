//! Tests the `lock` command.

mod signals;

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, test_kill_process};

use super::command::{Going, OnTerminal, quoratectl, run, wait_for, wait_until};
use super::server::Server;
use super::undo::{Shell, on_both, on_etcd, on_quorate};

/// A program that ignores SIGTERM, as does its daemon. It prints its lock's key, its parent, and both process IDs.
const STUBBORN: &str = "trap '' TERM; daemon=$(sleep 120 >/dev/null 2>&1 & echo $!); \
                        echo $ETCD_LOCK_KEY $PPID $$ $daemon; exec sleep 120";

/// A `lock` command that runs [`STUBBORN`].
struct Holder {
    lock: Going,
    key: String,
    guard: Pid,
    processes: [Pid; 2],
    errors: tempfile::NamedTempFile,
}

impl Holder {
    fn start(endpoint: &str, ttl: &str) -> Self {
        let errors = tempfile::NamedTempFile::new().unwrap();
        let words = ["lock", "l", "--ttl", ttl, "--command-timeout=60s", "--", "sh", "-c", STUBBORN];
        let mut lock = Going::with_errors(endpoint, &words, File::create(&errors).unwrap().into());
        let line = lock.lines.next().unwrap().unwrap();
        let words = Vec::from_iter(line.split(' '));
        let pid = |at: usize| Pid::from_raw(words[at].parse().unwrap()).unwrap();
        Self { lock, key: words[0].to_owned(), guard: pid(1), processes: [pid(2), pid(3)], errors }
    }

    fn is_running(&self) -> bool {
        self.processes.iter().any(|pid| test_kill_process(*pid).is_ok())
    }

    fn fails_with(mut self, text: &str) {
        assert_eq!((self.lock.wait(), self.is_running()), (1, false));
        let errors = std::fs::read_to_string(&self.errors).unwrap();
        assert!(errors.contains(text), "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_is_cut_off_stops_its_program() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path()).await;
    let holder = Holder::start(&server.endpoint, "4");
    server.stop().await;
    holder.fails_with("the lock is lost, because its lease was not renewed in time, so sh was stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_holder_that_is_cut_off_ends_within_its_ttl() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path()).await;
    let granted = run(&server.endpoint, &["lease", "grant", "3"]).1;
    let keep_alive = format!("lease keep-alive {}", granted.split(' ').nth(1).unwrap());
    let mut holders = [keep_alive.as_str(), "lock l --ttl=3", "put k v --ttl=3 --keep-alive"]
        .map(|line| Going::start(&server.endpoint, &Vec::from_iter(line.split(' ').chain(["--command-timeout=60s"]))));
    for holder in &mut holders {
        holder.lines.next().unwrap().unwrap();
    }
    server.stop().await;
    let cut_off = Instant::now();
    assert_eq!(holders.each_mut().map(Going::wait), [1; 3]);
    // The margin is for a busy machine, and is far below the command timeout.
    assert!(cut_off.elapsed() < Duration::from_secs(3 + 5), "{:?}", cut_off.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_ends_during_an_outage_succeeds() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path()).await;
    let program = "trap 'exit 0' USR1; echo locked; while sleep 0.05; do :; done";
    let words = ["lock", "l", "--ttl=60", "--command-timeout=1s", "--", "sh", "-c", program];
    let mut lock = Going::start(&server.endpoint, &words);
    lock.lines.next().unwrap().unwrap();
    server.stop().await;
    lock.signal(Signal::USR1);
    tokio::time::sleep(Duration::from_secs(2)).await;
    server.resume().await;
    assert_eq!((lock.wait(), run(&server.endpoint, &["get", "l/", "--prefix"]).1), (0, String::new()));
}

on_both! {
    a_user_who_may_only_write_keeps_a_key_until_it_is_taken [];
}

fn a_user_who_may_only_write_keeps_a_key_until_it_is_taken(shell: Shell) {
    shell.ok("user add root:pw; user add w:pw; role add w; role grant-permission w write k --prefix");
    shell.ok("user grant-role w w; auth enable");
    let [(mut kept, _), deleted, replaced] = ["k1", "k2", "k3"].map(|key| {
        let errors = tempfile::NamedTempFile::new().unwrap();
        let words = ["put", key, "v", "--ttl=10", "--keep-alive", "--user=w:pw"];
        let put = Going::with_errors(shell.0, &words, File::create(&errors).unwrap().into());
        wait_for(errors.path(), "checks it only at each renewal");
        (put, errors)
    });
    shell.ok("del k2 --user=w:pw; put k3 other --user=w:pw");
    for (mut put, errors) in [deleted, replaced] {
        wait_for(errors.path(), "its key was deleted or replaced");
        assert_eq!(put.wait(), 1);
    }
    // The first holder has checked its key before the others.
    assert_eq!(kept.end(Signal::TERM), 0);
}

#[test]
fn the_program_of_a_paused_holder_ends_before_the_next_holder_starts() {
    let scenario = |shell: Shell| {
        let holder = Holder::start(shell.0, "4");
        holder.lock.signal(Signal::STOP);
        shell.ok("lock l true");
        assert!(!holder.is_running());
        holder.lock.signal(Signal::CONT);
        holder.fails_with("the lock is lost");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_revoked_lease_or_a_deleted_key_ends_every_kind_of_holder() {
    let scenario = |shell: Shell| {
        let removals: [fn(&str) -> String; 2] =
            [|key| format!("del {key}"), |key| format!("lease revoke {}", &key[2..])];
        for removal in removals {
            let holder = Holder::start(shell.0, "600");
            shell.ok(&removal(&holder.key));
            holder.fails_with("the lock is lost");
            for words in [["lock", "l", "--ttl=600"], ["elect", "l", "me"]] {
                let mut holder = Going::start(shell.0, &words);
                shell.ok(&removal(&holder.lines.next().unwrap().unwrap()));
                assert_eq!(holder.wait(), 1);
            }
        }
        shell.fails("lease keep-alive 1", 1, "has ended");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_program_outlives_neither_its_holder_nor_its_guard() {
    let scenario = |shell: Shell| {
        let holder = Holder::start(shell.0, "600");
        rustix::process::kill_process(holder.guard, Signal::KILL).unwrap();
        holder.fails_with("the program was killed");

        let mut holder = Holder::start(shell.0, "600");
        holder.lock.end(Signal::KILL);
        wait_until("the program has exited", || !holder.is_running());
    };
    on_quorate(scenario, &[]);
}

#[test]
fn descendants_outlive_only_a_program_that_ends_by_itself() {
    let scenario = |shell: Shell| {
        for (end, is_left) in [("exit 0", true), ("kill -KILL $$", false)] {
            let program = format!("sleep 120 >/dev/null 2>&1 & echo $!; {end}");
            let output = run(shell.0, &["lock", "l", "--", "sh", "-c", &program]).1;
            let descendant = Pid::from_raw(output.trim().parse().unwrap()).unwrap();
            assert_eq!(test_kill_process(descendant).is_ok(), is_left, "{end}");
            if is_left {
                rustix::process::kill_process(descendant, Signal::KILL).unwrap();
            }
        }
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_signal_reaches_the_program_which_keeps_the_lock_until_it_ends() {
    let scenario = |shell: Shell| {
        for signal in [Signal::TERM, Signal::INT] {
            let folder = tempfile::tempdir().unwrap();
            let [got, end] = ["got", "end"].map(|name| folder.path().join(name));
            let quoted = |path: &Path| format!("'{}'", path.display());
            let program = format!(
                "trap \"echo yes >{}\" TERM INT; steps=$(seq 600); echo locked; \
                 for _ in $steps; do [ -e {} ] && exit 7; sleep 0.1; done",
                quoted(&got),
                quoted(&end)
            );
            let mut lock = Going::start(shell.0, &["lock", "l", "--", "sh", "-c", &program]);
            lock.lines.next().unwrap().unwrap();
            lock.signal(signal);
            wait_for(&got, "yes");
            assert_ne!(shell.ok("get l/ --prefix"), "");
            std::fs::write(end, "").unwrap();
            assert_eq!((lock.wait(), shell.ok("get l/ --prefix")), (7, String::new()));
        }
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_program_reads_the_terminal_and_outlasts_the_ttl() {
    let scenario = |shell: Shell| {
        let words = ["lock", "l", "--ttl=4", "--", "sh", "-c", "read -r word; sleep 5; echo got $word"];
        let mut lock = OnTerminal::start(quoratectl(shell.0, &words));
        lock.type_in("this\n");
        let (code, seen) = lock.finish();
        assert!(code == 0 && seen.contains("got this"), "{seen}");
    };
    on_quorate(scenario, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_whose_lease_was_revoked_does_not_run_its_program() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path()).await;
    run(&server.endpoint, &["put", "l/holder", "yes"]);
    let mut waiter = Going::start(&server.endpoint, &["lock", "l", "--ttl=600", "--", "echo", "locked"]);
    let began = std::time::Instant::now();
    let lease = loop {
        assert!(began.elapsed().as_secs() < 60, "the waiter has not created its key");
        let keys = run(&server.endpoint, &["get", "l/", "l/holder", "--keys-only"]).1;
        if let Some(lease) = keys.trim().strip_prefix("l/") {
            break lease.to_owned();
        }
    };
    assert_eq!(run(&server.endpoint, &["lease", "revoke", &lease]).0, Some(0));
    run(&server.endpoint, &["del", "l/holder"]);
    assert_eq!((waiter.wait(), waiter.lines.next().is_some()), (1, false));
}
