//! Runs members inside copies of the current test program.
//!
//! Cargo gives a test only the binaries of its own package. A package without the server binary can link the server as a
//! library instead, and define a `#[test]` function that runs a member if [`member_arguments`] returns a command line.

use std::io;
use std::path::Path;
use std::time::Duration;

use crate::{Cluster, Error, Process, Result, Server, http_get, programs};

/// This variable passes a member's arguments to its process, one per line.
const VARIABLE: &str = "QUORATE_TEST_MEMBER";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts `size` members that each run the test named `test`, and waits until all of them serve linearizable reads.
pub fn start_cluster(test: &str, dir: &Path, size: usize) -> Result<Cluster> {
    let mut cluster = Cluster::new(dir, size)?;
    for member in 0..size {
        let arguments = cluster.arguments(member);
        start_member(test, &mut cluster[member].process, &arguments)?;
    }
    for Server { member, process, .. } in cluster.servers_mut() {
        // The log is in a temporary directory, which the failing test deletes.
        let ready = process.block_until_ready(START_TIMEOUT, |_| check_health(member.client_address()));
        ready.inspect_err(|_| eprintln!("{}", process.log_tail()))?;
    }
    Ok(cluster)
}

/// Starts a member that runs the test named `test`, without waiting for it.
pub fn start_member(test: &str, process: &mut Process, arguments: &[String]) -> Result<()> {
    let program = std::env::current_exe().map_err(|error| Error::Start { program: test.into(), error })?;
    let mut command = programs::command(program);
    process.start(command.args([test, "--exact", "--nocapture"]).env(VARIABLE, arguments.join("\n"))).map(drop)
}

/// Returns the member's arguments in a process that [`start_cluster`] has started, and `None` in a normal test run.
pub fn member_arguments() -> Option<Vec<String>> {
    Some(std::env::var(VARIABLE).ok()?.lines().map(str::to_owned).collect())
}

/// Requests `/health`, which performs a linearizable read.
fn check_health(address: &str) -> io::Result<()> {
    let response = http_get(address, "/health", Duration::from_secs(1))?;
    if response.starts_with("HTTP/1.1 200 ") { Ok(()) } else { Err(io::Error::other(response)) }
}
