//! A temporary directory that is deleted even if the parent is killed with SIGKILL.
//!
//! A small *cleanup process* creates the directory, and then reads from a pipe to which nothing is ever written. The
//! parent and every member hold the pipe's write end, so the read returns only after all of them have exited. The cleanup
//! process then deletes the directory. It accepts no path, so it cannot delete a directory that it did not create.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io::{self, BufRead as _, BufReader, PipeWriter, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

/// The hidden subcommand that runs the cleanup process.
pub(super) const COMMAND: &str = "__dev-cleanup";

/// The parent's handle to the directory. Dropping it waits until the members have exited and the directory is deleted.
pub(super) struct Scratch {
    path: PathBuf,
    /// The write end of the pipe. It is `None` only during the drop.
    pipe: Option<PipeWriter>,
    cleanup: Child,
}

impl Scratch {
    /// Starts the cleanup process from the executable `program`, and waits until it has created the directory.
    pub(super) fn create(program: &Path) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        // A separate process group protects the process from signals that a shell sends to the parent's group.
        let mut cleanup =
            Command::new(program).arg(COMMAND).stdin(reader).stdout(Stdio::piped()).process_group(0).spawn()?;
        // The reply is a path followed by a zero byte, or else an error message.
        let mut reply = Vec::new();
        BufReader::new(cleanup.stdout.take().expect("stdout is piped")).read_until(0, &mut reply)?;
        if reply.pop_if(|last| *last == 0).is_none() {
            cleanup.wait()?;
            return Err(io::Error::other(String::from_utf8_lossy(&reply)));
        }
        Ok(Self { path: OsString::from_vec(reply).into(), pipe: Some(writer), cleanup })
    }

    /// Returns the absolute path of the directory.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a descriptor for a child process. The directory is not deleted until that process has exited.
    pub(super) fn lifeline(&self) -> io::Result<Stdio> {
        Ok(self.pipe.as_ref().expect("it is taken only by drop").try_clone()?.into())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.pipe = None;
        // The cleanup process may have been killed, for example by a signal to all processes of a service.
        if !self.cleanup.wait().is_ok_and(|status| status.success()) {
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// The main function of the cleanup process.
pub(super) fn run_cleanup() -> ExitCode {
    // With another name, this process survives `killall -9 quorate`.
    quorate_system::platform::set_process_name(c"dev-cleanup");
    let created = create_directory();
    let reply = match &created {
        Ok(path) => [path.as_os_str().as_bytes(), b"\0"].concat(),
        Err(error) => error.to_string().into_bytes(),
    };
    // If the parent has already exited, the write fails and the read returns at once.
    let _ = io::stdout().write_all(&reply).and_then(|()| io::stdout().flush());
    let Ok(path) = created else { return ExitCode::FAILURE };
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    match fs::remove_dir_all(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            super::print_error(format_args!("cannot delete {}: {error}", path.display()));
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

fn create_directory() -> io::Result<PathBuf> {
    let path = std::path::absolute(std::env::temp_dir().join(format!("quorate-dev-{:08x}", getrandom::u32()?)))?;
    DirBuilder::new().mode(0o700).create(&path)?;
    Ok(path)
}
