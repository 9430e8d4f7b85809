//! Member processes that a row of the table sets up.
//!
//! Flags and commands are strings with these placeholders: `$c0` and `$p0` are the client and peer addresses of member 0,
//! `$all` lists the client addresses of the first three members, `$free` is an unused address, and `$dir` is a directory.
//! In the flags of a member, `#` is its number.

use std::time::{Duration, Instant};

use quorate_launcher::{Cluster, Server, free_address, initial_cluster, programs, test_program};

use crate::processes::quoratectl;

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Site {
    cluster: Cluster,
    free: String,
    directory: tempfile::TempDir,
}

impl Site {
    pub(super) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { cluster: Cluster::new(directory.path(), 3).unwrap(), free: free_address().unwrap(), directory }
    }

    fn expand(&self, text: &str) -> String {
        let mut text = text.replace("$all", "$c0,$c1,$c2").replace("$free", &self.free);
        for (n, Server { member, .. }) in self.cluster.servers().enumerate() {
            text = text
                .replace(&format!("$c{n}"), member.client_address())
                .replace(&format!("$p{n}"), member.peer_address());
        }
        text.replace("$dir", self.directory.path().to_str().unwrap())
    }

    /// Starts or restarts `members` with the flags of a cluster of the first `size` members, and with `flags`.
    pub(super) fn start(&mut self, members: &[usize], size: usize, flags: &str) -> &mut Self {
        let listed = initial_cluster(self.cluster.servers().take(size).map(|server| &server.member));
        for &n in members {
            let flags = format!("--initial-cluster={listed} --heartbeat-interval=50 --election-timeout=500 {flags}");
            let mut arguments = self.cluster.arguments(n);
            arguments.extend(self.expand(&flags.replace('#', &n.to_string())).split_whitespace().map(str::to_owned));
            self.kill(&[n]);
            test_program::start_member("processes::member", &mut self.cluster[n].process, &arguments).unwrap();
        }
        self
    }

    /// Starts a cluster, and waits until all members serve.
    pub(super) fn healthy(&mut self, size: usize, flags: &str) -> &mut Self {
        self.start(&[0, 1, 2][..size], size, flags).until("--endpoints=$c0 status", &["is healthy"])
    }

    pub(super) fn kill(&mut self, members: &[usize]) -> &mut Self {
        members.iter().for_each(|n| self.cluster[*n].process.kill());
        self
    }

    pub(super) fn pause(&mut self, members: &[usize]) -> &mut Self {
        members.iter().for_each(|n| self.cluster[*n].process.pause().unwrap());
        self
    }

    /// Repeats a command on member 0 until it succeeds.
    pub(super) fn run(&mut self, command: &str) -> &mut Self {
        self.until(&format!("--endpoints=$c0 {command}"), &["exit status: 0"])
    }

    /// Repeats a command until its output has all `texts`, and none of those that start with `!`.
    pub(super) fn until(&mut self, command: &str, texts: &[&str]) -> &mut Self {
        let (command, deadline) = (self.expand(command), Instant::now() + TIMEOUT);
        loop {
            let ended = programs::command(quoratectl()).args(command.split_whitespace()).output().unwrap();
            let output = format!("{}{}", String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()), ended.status);
            let holds =
                |text: &&str| output.contains(&self.expand(text.trim_start_matches('!'))) != text.starts_with('!');
            if texts.iter().all(holds) {
                println!("{command:.200}\n{output}");
                return self;
            }
            assert!(Instant::now() < deadline, "{command} does not print {texts:?}:\n{output}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Checks that `doctor` fails with `cause` and `advice`, and that `status` names the cause too.
    pub(super) fn names(&mut self, endpoints_and_flags: &str, cause: &str, advice: &str) -> &mut Self {
        self.until(&format!("doctor -w json --endpoints={endpoints_and_flags}"), &[cause, advice, "exit status: 1"]);
        self.until(&format!("status -w json --endpoints={endpoints_and_flags}"), &[cause])
    }
}
