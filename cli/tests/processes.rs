//! Runs quoratectl against members in separate processes. Each member is a copy of this test program.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;

use quorate_launcher::{Process, programs, test_program};
use quorate_server::config::CommandLine;
use quorate_server::launch::launch_member;

/// Runs a member until it is killed, in a process that [`Cluster::start`] has started. Does nothing in a normal test run.
#[test]
fn member() {
    serve(&[]);
}

/// Runs a member that serves API v2, in a process that [`Cluster::start_with_v2`] has started.
#[test]
fn member_with_v2() {
    serve(&["--enable-v2"]);
}

fn serve(more: &[&str]) {
    let Some(mut flags) = test_program::member_arguments() else { return };
    flags.extend(["--bcrypt-cost=4"].iter().chain(more).map(ToString::to_string));
    let Ok(CommandLine::Serve(config)) = CommandLine::parse(&flags, &[].into()) else { panic!("{flags:?}") };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async { panic!("{}", launch_member(&config, false).await.unwrap().failed().await) });
}

/// The members of one cluster. Dropping it kills them.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Process>,
    /// Each member's `host:port` for clients.
    pub(crate) endpoints: Vec<String>,
    _directory: tempfile::TempDir,
}

impl Cluster {
    /// Starts a cluster and waits until every member serves.
    pub(crate) fn start(size: usize) -> Self {
        Self::start_as("processes::member", size)
    }

    /// Starts a cluster with `--enable-v2` and waits until every member serves.
    pub(crate) fn start_with_v2(size: usize) -> Self {
        Self::start_as("processes::member_with_v2", size)
    }

    fn start_as(test: &str, size: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = test_program::start_cluster(test, directory.path(), size).unwrap();
        Self { endpoints: cluster.endpoints(), members: cluster.into_processes(), _directory: directory }
    }
}

/// Returns a command that runs `program`, quoratectl or etcdctl, on these endpoints.
pub(crate) fn command(program: &Path, endpoints: &str, args: &[&str]) -> Command {
    let mut command = programs::command(program);
    command.arg("--endpoints").arg(endpoints).args(args).stdin(Stdio::null());
    command
}

/// Runs quoratectl on these endpoints.
pub(crate) fn ctl(endpoints: &str, args: &[&str]) -> Output {
    command(quoratectl(), endpoints, args).output().unwrap()
}

/// Returns the path of quoratectl.
pub(crate) fn quoratectl() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quoratectl"))
}

/// Returns the path of a link to quoratectl that is named `etcdctl`.
pub(crate) fn as_etcdctl() -> &'static Path {
    static LINK: LazyLock<PathBuf> = LazyLock::new(|| {
        let link = Path::new(env!("CARGO_TARGET_TMPDIR")).join("etcdctl");
        // An earlier run may have left a link to another profile's binary.
        let new = link.with_extension(std::process::id().to_string());
        std::os::unix::fs::symlink(quoratectl(), &new).unwrap();
        std::fs::rename(new, &link).unwrap();
        link
    });
    &LINK
}
