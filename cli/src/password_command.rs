//! Gets a context's password from a program, such as a password manager.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::runtime::Handle;

use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::{child, go};

/// The setting with the command. Only `context set` takes it as a flag.
pub(crate) const FLAG: Flag = Flag::string("password-command", "", "shell command that prints the user's password");
/// This is long, because a password manager may ask the user to unlock it.
const TIMEOUT: Duration = Duration::from_secs(120);
const OUTPUT_BYTES_MAX: u64 = 64 << 10;

/// Runs `command` in a shell, and returns the first line of its output.
pub(crate) fn password(command: &str) -> Result<String> {
    // Block here, because commands create their client synchronously.
    let limited = tokio::time::timeout(TIMEOUT, run(command));
    let result = tokio::task::block_in_place(|| Handle::current().block_on(limited));
    let result = result.unwrap_or_else(|_| Err(format!("it did not finish within {}", go::format_duration(TIMEOUT))));
    result.map_err(|why| Failure::error(format!("the context's password-command failed: {why}")))
}

async fn run(command: &str) -> std::result::Result<String, String> {
    let mut shell = Command::new("/bin/sh");
    // Stdin may hold the input of `put` or `txn`. Programs that prompt use /dev/tty.
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut shell = shell.spawn().map_err(|error| child::start_text("/bin/sh", &error))?;
    let (mut stdout, mut output) = (shell.stdout.take().expect("it is piped").take(OUTPUT_BYTES_MAX + 1), Vec::new());
    if stdout.read_to_end(&mut output).await.map_err(|error| go::system_error(&error))? as u64 > OUTPUT_BYTES_MAX {
        return Err(format!("its output is longer than the limit of {OUTPUT_BYTES_MAX} bytes"));
    }
    let status = shell.wait().await.map_err(|error| go::system_error(&error))?;
    if !status.success() {
        return Err(child::exit_text(status));
    }
    let output = String::from_utf8(output).map_err(|_| "its output is not UTF-8")?;
    let password = output.lines().next().filter(|line| !line.is_empty());
    password.map(str::to_owned).ok_or_else(|| "it printed no password".to_owned())
}
