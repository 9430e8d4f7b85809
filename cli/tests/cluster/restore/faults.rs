//! Tests `restore` while the command, its connection or a member fails.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorate_launcher::{Cluster, test_program};
use rustix::process::{Pid, Signal, kill_process};

use super::{Home, USERS, start};

const MEMBER: &str = "processes::member";
/// The last line that the command prints before it begins, and the one before it commits.
const PLANNED: &str = "Authentication stays disabled";
const SAVED: &str = "Saved the present state";

fn start_cluster(size: usize) -> (Home, Cluster) {
    let home = Home::new();
    let cluster = test_program::start_cluster(MEMBER, home.path(), size).unwrap();
    home.connect(&cluster.endpoints().join(","), "");
    (home, cluster)
}

fn restart(cluster: &mut Cluster, member: usize) {
    let arguments = cluster.arguments(member);
    test_program::start_member(MEMBER, &mut cluster[member].process, &arguments).unwrap();
}

/// Saves `backup.db` with enough data for several chunks. Its first and last keys are `a` and `z`, with the value `old`.
fn back_up(home: &Home) {
    (0..40).for_each(|number| drop(home.run(&format!("put large/{number} {}", "v".repeat(100_000)), 0)));
    home.run_all("put a old; put z old; snapshot save backup.db");
}

/// Returns the values of `a` and `z` at one member.
fn ends(home: &Home, endpoint: &str) -> String {
    let get = |key| home.stdout(&format!("get {key} --print-value-only --endpoints={endpoint} --command-timeout=60s"));
    (get("a") + &get("z")).replace('\n', " ")
}

/// Starts a restore, and returns when it has printed `text` on stderr.
fn restore_until(home: &Home, text: &str) -> Child {
    let mut command = home.command("restore backup.db --yes");
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains(text)), "the restore has ended before it printed {text:?}");
    child
}

#[test]
#[ignore = "slow: runs a dozen restores"]
fn a_killed_command_leaves_the_old_data_or_the_new_and_can_be_repeated() {
    let (home, cluster) = start_cluster(3);
    back_up(&home);
    for (text, delay_ms) in [(PLANNED, 0), (PLANNED, 50), (PLANNED, 300), (SAVED, 0), (SAVED, 2), (SAVED, 20)] {
        home.run_all("put a new; put z new");
        let mut restore = restore_until(&home, text);
        thread::sleep(Duration::from_millis(delay_ms));
        restore.kill().unwrap();
        restore.wait().unwrap();
        let killed = Instant::now();
        while !home.command("get a").output().unwrap().status.success() {
            assert!(killed.elapsed() < Duration::from_secs(15), "the pause does not end");
            thread::sleep(Duration::from_millis(200));
        }
        // One read sees one state, even if a commit is still in flight.
        let all = home.stdout("get a { --print-value-only");
        let values = Vec::from_iter(all.lines());
        assert!(values.len() == 42 && values[0] == values[41], "{} and {}", values[0], values[values.len() - 1]);

        let before = home.undo_files();
        let output = home.run("restore backup.db --yes", 0);
        cluster.endpoints().iter().for_each(|endpoint| assert_eq!(ends(&home, endpoint), "old old ", "{output}"));
        assert_eq!(home.undo_files().len(), before.len() + 1);
        if text == SAVED {
            home.run(&format!("restore {} --yes --no-save", before.last().unwrap()), 0);
            assert_eq!(ends(&home, &cluster.endpoints()[0]), "new new ");
        }
    }
}

#[test]
#[ignore = "slow: waits for elections"]
fn a_restore_outlasts_a_killed_member_which_then_catches_up() {
    let (home, mut cluster) = start_cluster(3);
    back_up(&home);
    // The command uses the first endpoint until that fails.
    for (text, delay_ms, leader, victim) in
        [(PLANNED, 0, 0, 0), (PLANNED, 100, 1, 1), (PLANNED, 100, 1, 0), (SAVED, 0, 0, 0)]
    {
        home.run_all(&format!("put a new; put z new; move-leader m{leader}"));
        let restore = restore_until(&home, text);
        thread::sleep(Duration::from_millis(delay_ms));
        cluster[victim].process.kill();
        let output = restore.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        restart(&mut cluster, victim);
        cluster.endpoints().iter().for_each(|endpoint| assert_eq!(ends(&home, endpoint), "old old "));
    }
    assert_eq!(home.stdout("alarm list"), "");
}

#[test]
#[ignore = "slow: a member refuses a removal for five seconds after its start"]
fn a_cluster_that_has_shrunk_is_restored_although_its_members_have_the_former_list() {
    let (home, mut cluster) = start_cluster(7);
    home.run_all("move-leader m0; put a old; put z old; snapshot save backup.db; put a new");
    home.connect(&cluster.endpoints()[..3].join(","), "");
    for member in (3..7).rev() {
        let began = Instant::now();
        while !home.command(&format!("member remove m{member} --yes")).output().unwrap().status.success() {
            assert!(began.elapsed() < Duration::from_secs(120), "m{member} cannot be removed");
            thread::sleep(Duration::from_millis(200));
        }
        cluster[member].process.kill();
    }
    home.run("restore backup.db --yes", 0);
    (0..3).for_each(|member| cluster[member].process.kill());
    (0..3).for_each(|member| restart(&mut cluster, member));
    cluster.endpoints()[..3].iter().for_each(|endpoint| assert_eq!(ends(&home, endpoint), "old old "));
    assert_eq!(home.stdout("member list").lines().count(), 3);
}

/// Relays the socket `relay.sock` to the member. Once a restore has saved the present state, the relay calls `fault` before
/// each reply, and closes the connection instead if that returns true.
fn start_relay(home: &Arc<Home>, fault: impl Fn() -> bool + Send + Sync + 'static) -> String {
    let path = home.path().join("relay.sock");
    let (listener, home, fault) = (UnixListener::bind(&path).unwrap(), Arc::downgrade(home), Arc::new(fault));
    let target = path.with_file_name("client.sock");
    thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            let mut server = UnixStream::connect(&target).unwrap();
            let (mut requests, mut forwarded) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut requests, &mut forwarded));
            let (home, fault) = (home.clone(), Arc::clone(&fault));
            let has_saved = move || home.upgrade().is_some_and(|home| !home.undo_files().is_empty());
            thread::spawn(move || {
                let mut buffer = [0; 1 << 16];
                while let Ok(length @ 1..) = server.read(&mut buffer)
                    && !(has_saved() && fault())
                {
                    client.write_all(&buffer[..length])?;
                }
                client.shutdown(Shutdown::Both)
            });
        }
    });
    format!("unix://{}", path.display())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_reply_is_lost_is_reported_although_it_has_replaced_the_user() {
    let (home, _server) = start(&[]).await;
    let home = Arc::new(home);
    home.run_all(&format!("put k old; {USERS}; snapshot save backup.db --user root:first"));
    home.run_all("user add bob:pw --user root:first; user grant-role bob root --user root:first");
    let is_first = AtomicBool::new(true);
    let relay = start_relay(&home, move || is_first.swap(false, Ordering::Relaxed));
    let line = format!("restore backup.db --yes --replace-users --user bob:pw --endpoints {relay}");
    home.check(&line, 0, "Restored 1 key");
    assert_eq!(home.run("user list --user root:first", 0), "ann\nroot\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for timeouts"]
async fn a_commit_without_any_reply_has_an_unknown_outcome() {
    let (home, _server) = start(&[]).await;
    let home = Arc::new(home);
    home.run_all("put k old; snapshot save backup.db; put k new");
    let line = format!("restore backup.db --yes --command-timeout 10s --endpoints {}", start_relay(&home, || true));
    home.check(&line, 12, "repeat the command");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_reports_its_true_outcome_and_leaves_no_temporary_file() {
    let (home, _server) = start(&[]).await;
    back_up(&home);
    home.run("put a new", 0);
    let restore = restore_until(&home, PLANNED);
    kill_process(Pid::from_child(&restore), Signal::TERM).unwrap();
    let output = restore.wait_with_output().unwrap();
    let expected = if output.status.success() { "old\n" } else { "new\n" };
    assert_eq!(home.run("get a --print-value-only", 0), expected, "{output:?}");
    let mut names = fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().path());
    assert!(!names.any(|path| path.extension().is_some_and(|it| it == "part")));
}
