//! A gRPC proxy in front of all members.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::bail;

use crate::ports::free_port;
use crate::run::connection::Route;
use crate::run::process;

/// The process of one proxy. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) name: String,
    pub(crate) route: Route,
    program: PathBuf,
    address: String,
    log: PathBuf,
    child: Option<Child>,
}

impl Proxy {
    /// Returns a proxy that is not running yet. Its log goes into `dir`.
    pub(crate) fn new(number: usize, program: &Path, dir: &Path) -> anyhow::Result<Self> {
        let (name, address) = (format!("proxy{number}"), format!("127.0.0.1:{}", free_port()?));
        let (route, log) = (Route::grpc(&address)?, dir.join(format!("{name}.log")));
        Ok(Self { name, route, program: program.to_owned(), address, log, child: None })
    }

    /// Kills the proxy if it is running, and starts it in front of `endpoints`, a list of `host:port` with commas.
    pub(crate) fn restart(&mut self, endpoints: &str) -> anyhow::Result<()> {
        self.check_running()?;
        self.kill();
        let mut command = Command::new(&self.program);
        command.args(["grpc-proxy", "start", "--endpoints", endpoints]);
        command.args(["--listen-addr", &self.address, "--advertise-client-url", &self.address]);
        self.child = Some(process::spawn(command, File::options().create(true).append(true).open(&self.log)?)?);
        Ok(())
    }

    /// Fails if the proxy has exited by itself.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        if let Some(child) = &mut self.child
            && let Some(status) = child.try_wait()?
        {
            bail!("{} exited by itself with {status}: see {}", self.name, self.log.display());
        }
        Ok(())
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = (child.kill(), child.wait()); // It may have exited.
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.kill();
    }
}
