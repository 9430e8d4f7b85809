//! Starts the processes of members and proxies.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;

/// Starts a server whose output goes to `log`.
pub(crate) fn spawn(mut command: Command, log: File) -> anyhow::Result<Child> {
    // The flags alone configure the server.
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCD_")) {
        command.env_remove(name);
    }
    // Ctrl-C is for this program alone. Otherwise the server would seem to have failed.
    let child = command.process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
    child.with_context(|| format!("starting {}", command.get_program().display()))
}
