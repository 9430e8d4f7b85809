//! Decides whether to show progress, colour and hints. They appear only on a terminal, and not under the names etcdctl
//! and etcdutl, because scripts and tests also run those programs on pseudo-terminals.

use std::fmt::Display;
use std::io::{IsTerminal as _, stderr, stdout};
use std::os::fd::{AsFd, AsRawFd as _};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::escape;

static ENABLED: AtomicBool = AtomicBool::new(false);

/// Enables progress, colour and hints on terminals.
pub fn enable() {
    ENABLED.store(true, Ordering::Relaxed);
}

/// Whether [`enable`] was called, which means that the program is not acting as etcdctl or etcdutl.
pub fn is_enabled() -> bool {
    ENABLED.load(Ordering::Relaxed)
}

/// Whether `stream` is a terminal and terminal features are enabled.
pub(crate) fn is_read_on(stream: &impl AsFd) -> bool {
    /// The answers for stdin, stdout and stderr. Some commands ask for every line that they print.
    static STANDARD: [OnceLock<bool>; 3] = [const { OnceLock::new() }; 3];
    let descriptor = stream.as_fd();
    let known = usize::try_from(descriptor.as_raw_fd()).ok().and_then(|number| STANDARD.get(number));
    let ask = || descriptor.is_terminal();
    is_enabled() && known.map_or_else(ask, |known| *known.get_or_init(ask))
}

/// Whether a message on stderr may quote a value that the user has not asked for. Anything but a terminal may be a log, and the
/// value may be a secret. Under the names of etcd's tools, the messages quote as much as theirs do.
pub(crate) fn may_show_values() -> bool {
    !is_enabled() || is_read_on(&stderr())
}

/// An ANSI colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Colour {
    /// For errors and warnings.
    Red = 31,
    /// For success.
    Green = 32,
    /// For hints.
    Cyan = 36,
}

impl Colour {
    /// Writes a line to stderr that starts with `label`, which has this colour on a terminal.
    pub(crate) fn report(self, label: &str, message: &str) {
        std::eprintln!("{} {}", self.paint(label, &stderr()), escape::on_stderr(message));
    }

    /// Colours `text` if stdout is a terminal and colour is enabled. [`write_stdout`](crate::print::write_stdout) would
    /// escape the colour, so write the result with `try_write_styled` or `Text::styled`.
    pub(crate) fn on_stdout(self, text: impl Display) -> String {
        self.paint(text, &stdout())
    }

    /// Colours `text` for `stream`, unless `NO_COLOR` is set. See <https://no-color.org>.
    fn paint(self, text: impl Display, stream: &impl AsFd) -> String {
        let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        match is_read_on(stream) && !is_unwanted {
            true => format!("\x1b[{}m{}\x1b[0m", self as u8, escape::lines(text.to_string())),
            false => text.to_string(),
        }
    }
}
