//! The file in which the user edits a value, and the editor that opens it.

use std::fs::{File, Permissions};
use std::io::{self, IsTerminal as _, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate_system::process::{Reaper, descendants};
use quorate_values::Notation;
use signal_hook::consts::{SIGINT, SIGQUIT, SIGWINCH};
use tempfile::TempDir;
use tokio::process::Command;

use crate::child::exit_text;
use crate::failure::{Failure, Result};
use crate::signals;

/// The file's name has at most this many characters from the end of the key.
const NAME_CHARS_MAX: usize = 64;
/// An editor that returns sooner has probably not waited for its user.
const EDIT_TIME_MIN: Duration = Duration::from_secs(3);

/// How the wait for an editor has ended, unless the editor has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// The user has closed the editor.
    Closed,
    /// The editor has returned at once. It may be a script, or may have passed the file to another process.
    AtOnce,
    /// The editor has returned at once, and has left a process behind.
    Forked,
    /// This process or the shell has received a signal such as SIGHUP. The editor may still be running.
    Interrupted,
}

/// A shell command that takes the name of a file.
pub(super) struct Editor(String);

impl Editor {
    /// Returns the editor that the variables name, or else `vi`.
    pub(super) fn choose() -> Result<Self> {
        match ["VISUAL", "EDITOR"].iter().filter_map(|name| std::env::var(name).ok()).find(|it| !it.trim().is_empty()) {
            Some(command) => Ok(Self(command)),
            None if io::stdin().is_terminal() => Ok(Self("vi".to_owned())),
            None => {
                Err(Failure::error("edit needs a terminal, or the variable EDITOR. In a script, use put --if-revision"))
            }
        }
    }

    /// Opens `draft`, and waits until the editor exits.
    pub(super) async fn run(&self, draft: &Draft) -> Result<Ended> {
        let not_started = |error| Failure::error(format!("cannot start the editor: {error}"));
        let mut signals = signals::each().map_err(not_started)?;
        // The terminal sends these signals to this process and to the shell too, although they are meant for the editor.
        let interrupted = async { while let Some(SIGINT | SIGQUIT | SIGWINCH) = signals.recv().await {} };
        let script = format!("trap : INT QUIT; {} \"$1\"", self.0);
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &script, "sh"]).arg(&draft.path);
        // This keeps a forked editor among the descendants.
        let _ = Reaper::track(command.as_std_mut());
        let began = Instant::now();
        let status = tokio::select! {
            biased;
            () = interrupted => return Ok(Ended::Interrupted),
            status = command.status() => status.map_err(not_started)?,
        };
        match status {
            // A hangup may end the shell before this process has noticed it.
            status if status.signal().is_some() => Ok(Ended::Interrupted),
            status if status.success() && began.elapsed() >= EDIT_TIME_MIN => Ok(Ended::Closed),
            status if status.success() && descendants().is_ok_and(|found| !found.is_empty()) => Ok(Ended::Forked),
            status if status.success() => Ok(Ended::AtOnce),
            status => Err(Failure::error(format!(
                "nothing was written, because the editor {:?} has failed: {}",
                self.0,
                exit_text(status)
            ))),
        }
    }
}

/// A file in a private directory, which also protects the editor's swap files. Dropping the draft deletes both.
pub(super) struct Draft {
    directory: TempDir,
    path: PathBuf,
    notation: Notation,
    /// Whether the file has a final newline that the value lacks. Many editors would otherwise add one.
    has_extra_newline: bool,
}

impl Draft {
    /// Writes the text of `value`. The file is named after `key`, so that the editor recognizes its format.
    pub(super) fn create(key: &[u8], value: &[u8]) -> Result<Self> {
        let mut builder = tempfile::Builder::new();
        let directory = builder.prefix("quoratectl-edit-").permissions(Permissions::from_mode(0o700)).tempdir();
        let directory = directory.map_err(|error| Failure::error(format!("cannot create a file to edit: {error}")))?;
        let (notation, text) = Notation::open(value);
        let has_extra_newline = !text.ends_with('\n');
        let draft = Self { path: directory.path().join(file_name(key)), directory, notation, has_extra_newline };
        let text = if has_extra_newline { text + "\n" } else { text };
        std::fs::write(&draft.path, text).map_err(|error| draft.failure(&error))?;
        if notation.is_escaped {
            eprintln!(r"The value has bytes that an editor could damage. They appear as \xNN, and a backslash as \\.");
        }
        Ok(draft)
    }

    /// Reads the file, which may have `limit` bytes, and returns the value that it stands for.
    pub(super) fn value(&self, limit: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let read = File::open(&self.path).and_then(|file| file.take(limit as u64 + 1).read_to_end(&mut bytes));
        if read.map_err(|error| self.failure(&error))? > limit {
            return Err(Failure::invalid_input(format!("the text is longer than the limit of {limit} bytes")));
        }
        let text = str::from_utf8(&bytes)
            .map_err(|_| Failure::invalid_input("nothing was written, because the text was not saved as UTF-8"))?;
        // A byte order mark of the value itself is escaped.
        let mut text = text.strip_prefix('\u{feff}').unwrap_or(text);
        if self.has_extra_newline {
            text = text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(text);
        }
        Ok(self.notation.save(text))
    }

    /// Replaces the text with the bytes of `value`, which is the form that `put` reads.
    pub(super) fn replace_with(&self, value: &[u8]) -> io::Result<()> {
        let next = self.directory.path().join(".next");
        std::fs::write(&next, value)?;
        std::fs::rename(&next, &self.path)
    }

    /// Leaves the file in place, and returns its path.
    pub(super) fn keep(self) -> PathBuf {
        let _ = self.directory.keep();
        self.path
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::error(format!("{}: {error}", self.path.display()))
    }
}

fn file_name(key: &[u8]) -> String {
    let is_safe = |byte: &&u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    let length = key.iter().rev().take_while(is_safe).take(NAME_CHARS_MAX).count();
    match String::from_utf8_lossy(&key[key.len() - length..]).trim_start_matches('.') {
        "" => "value".to_owned(),
        name => name.to_owned(),
    }
}
