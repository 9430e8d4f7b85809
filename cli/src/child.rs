//! Formats the exit status and start errors of child processes as Go does.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use crate::go;

/// Go's names for signals 1 to 15. (Go: syscall)
const SIGNALS: [&str; 15] = [
    "hangup",
    "interrupt",
    "quit",
    "illegal instruction",
    "trace/breakpoint trap",
    "aborted",
    "bus error",
    "floating point exception",
    "killed",
    "user defined signal 1",
    "segmentation fault",
    "user defined signal 2",
    "broken pipe",
    "alarm clock",
    "terminated",
];

/// Go's description of an exit status.
pub(crate) fn exit_text(status: ExitStatus) -> String {
    let Some(number) = status.signal() else { return format!("exit status {}", status.code().unwrap_or(-1)) };
    let name = usize::try_from(number - 1).ok().and_then(|at| SIGNALS.get(at));
    let name = name.map_or_else(|| format!("signal {number}"), |name| (*name).to_owned());
    format!("signal: {name}{}", if status.core_dumped() { " (core dumped)" } else { "" })
}

/// The child's exit code, or 255 if a signal killed it.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// Go's message for a failure to start `program`.
pub(crate) fn start_text(program: &str, error: &io::Error) -> String {
    let why = go::system_error(error);
    match error.kind() {
        _ if program.contains('/') => format!("fork/exec {program}: {why}"),
        io::ErrorKind::NotFound => format!("exec: {program:?}: executable file not found in $PATH"),
        _ => format!("exec: {program:?}: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_are_told_in_gos_words() {
        let of = |raw| (exit_text(ExitStatus::from_raw(raw)), exit_code(ExitStatus::from_raw(raw)));
        assert_eq!(of(7 << 8), ("exit status 7".to_owned(), 7));
        assert_eq!(of(9), ("signal: killed".to_owned(), 255));
        assert_eq!(of(11 | 0x80), ("signal: segmentation fault (core dumped)".to_owned(), 255));
        assert_eq!(of(64).0, "signal: signal 64");
    }
}
