//! A gRPC proxy in front of all members.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_launcher::{Process, free_address};

use crate::run::connection::Route;

/// The process of one proxy. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) process: Process,
    pub(crate) route: Route,
    program: PathBuf,
    address: String,
}

impl Proxy {
    /// Returns a proxy that is not running yet. Its log goes into `dir`.
    pub(crate) fn new(number: usize, program: &Path, dir: &Path) -> anyhow::Result<Self> {
        let (name, address) = (format!("proxy{number}"), free_address()?);
        let process = Process::new(&name, dir.join(format!("{name}.log")));
        Ok(Self { process, route: Route::grpc(&address)?, program: program.to_owned(), address })
    }

    /// Kills the proxy if it is running, and starts it in front of `endpoints`, a comma-separated list of `host:port`.
    pub(crate) fn restart(&mut self, endpoints: &str) -> anyhow::Result<()> {
        self.process.check_running()?;
        self.process.kill();
        let mut command = Command::new(&self.program);
        command.args(["grpc-proxy", "start", "--endpoints", endpoints]);
        command.args(["--listen-addr", &self.address, "--advertise-client-url", &self.address]);
        // Ctrl-C must not reach the proxy. Otherwise its exit would be reported as a failure.
        self.process.start(command.process_group(0))?;
        Ok(())
    }
}
