//! A real etcd and its tools, in the directory that `QUORATE_ETCD` names.

use std::path::Path;
use std::process::Stdio;

use quorate_launcher::{Member, Process, programs};

use super::process::{TIMEOUT, free_port, try_http_get};

/// A cluster of one etcd. Dropping it kills the process.
pub(crate) struct Etcd {
    process: Process,
    pub(crate) port: u16,
}

impl Etcd {
    pub(crate) fn start(data_dir: &Path) -> Self {
        let (port, url) = (free_port(), |port| format!("http://127.0.0.1:{port}"));
        let member = Member::new("default", data_dir.to_owned(), url(port), url(free_port()));
        let mut command = programs::command(programs::etcd("etcd"));
        command.args(member.arguments_alone());
        let mut process = Process::new("etcd", data_dir.with_extension("log")).without_stdout();
        process.start(&mut command).unwrap();
        // etcd answers this request once it serves.
        let serving = process.block_until_ready(TIMEOUT, |_| try_http_get(port, "/version"));
        serving.unwrap_or_else(|error| panic!("{error}\n{}", process.log()));
        Self { process, port }
    }

    /// Stops etcd with SIGTERM, so that it writes its state to disk.
    pub(crate) fn stop(mut self) {
        self.process.terminate().unwrap();
    }
}

/// Runs one of etcd's tools. Returns whether it succeeded, and its stdout.
pub(crate) fn tool(name: &str, words: &[&str]) -> (bool, String) {
    let output = programs::command(programs::etcd(name)).args(words).stderr(Stdio::null()).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(crate) fn etcdctl(port: u16, line: &str) -> (bool, String) {
    let endpoint = format!("--endpoints=127.0.0.1:{port}");
    let words: Vec<&str> = std::iter::once(&endpoint[..]).chain(line.split(' ')).collect();
    tool("etcdctl", &words)
}
