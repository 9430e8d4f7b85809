//! Password prompts. On a terminal the input is not echoed; otherwise the password is a line of stdin.

use std::io::{self, IsTerminal as _, Read as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::termios::{
    LocalModes, OptionalActions, QueueSelector, SpecialCodeIndex, Termios, tcdrain, tcflush, tcgetattr, tcgetpgrp,
    tcsetattr,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::failure::{Failure, Result};
use crate::print::{stdout_failure, try_write_stdout, write_stdout};
use crate::signals::is_handled_by_command;

/// Asks for a password once.
///
/// # Errors
/// Stdin or stdout is closed, or the user interrupted it.
pub fn password(prompt: &str) -> Result<String> {
    let password = if io::stdin().is_terminal() {
        hidden_line(prompt)?
    } else {
        write_stdout(prompt.as_bytes())?;
        line(b"\n")
    };
    write_stdout(b"\n")?;
    password
}

/// Asks for the password of `name` twice.
///
/// # Errors
/// The password is empty, or the two entries differ.
pub fn new_password(name: &str) -> Result<String> {
    let first = password(&format!("Password of {name}: "))?;
    if first.is_empty() {
        return Err(Failure::bad_args("empty password"));
    }
    if password(&format!("Type password of {name} again for confirmation: "))? != first {
        return Err(Failure::bad_args("given passwords are different"));
    }
    Ok(first)
}

/// The word on the next line of stdin, which is empty if the line has none.
///
/// # Errors
/// Stdin is closed, or the line has several words. etcdctl would take the first word for the whole password.
pub fn word() -> Result<String> {
    match line(b"\n")?.trim() {
        words if words.contains(char::is_whitespace) => {
            Err(failed("it cannot contain white space with --interactive=false: omit that flag and enter it twice"))
        }
        word => Ok(word.to_owned()),
    }
}

/// The size limit of a line with a password.
const LINE_MAX: usize = 64 << 10;

/// The exit code of etcdctl when a prompt is interrupted.
const INTERRUPTED: u8 = 255;

/// Reads a line from the terminal without echo. The outer error means that the user interrupted the prompt, or that the
/// terminal could not be configured.
///
/// The interrupt and quit keys end the line instead of sending a signal, so that echo is restored before the process
/// exits.
fn hidden_line(prompt: &str) -> Result<Result<String>> {
    let stdin = io::stdin();
    // A background job stops here, while signals can still end it. The handler below would be stopped too.
    tcdrain(&stdin).map_err(|error| failed(&error.to_string()))?;
    let visible = tcgetattr(&stdin).map_err(|error| failed(&error.to_string()))?;
    let mut hidden = visible.clone();
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    let interrupts = [visible.special_codes[SpecialCodeIndex::VINTR], visible.special_codes[SpecialCodeIndex::VQUIT]];
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupts[0];
    hidden.special_codes[SpecialCodeIndex::VEOL2] = interrupts[1];
    restore_when_killed().map_err(|error| failed(&error.to_string()))?;
    let mut saved = saved_settings();
    tcsetattr(&stdin, OptionalActions::Flush, &hidden).map_err(|error| failed(&error.to_string()))?;
    *saved = Some(visible.clone());
    drop(saved);
    // The prompt comes after the flush, which would otherwise discard the answer of a fast script.
    let line = try_write_stdout(prompt.as_bytes()).map(|()| line(&[b'\n', interrupts[0], interrupts[1]]));
    tcsetattr(&stdin, OptionalActions::Now, &visible).map_err(|error| failed(&error.to_string()))?;
    *saved_settings() = None;
    match line.map_err(|error| stdout_failure(&error))? {
        Ok(line) if line.ends_with(interrupts.map(char::from)) => Err(Failure::silent(INTERRUPTED)),
        line => Ok(line),
    }
}

/// The terminal settings to restore, while a prompt is open or `top` reads keys.
pub(crate) fn saved_settings() -> MutexGuard<'static, Option<Termios>> {
    static SETTINGS: Mutex<Option<Termios>> = Mutex::new(None);
    SETTINGS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether this process may use the terminal at stdin. The kernel stops a background job that tries.
pub(crate) fn is_in_foreground() -> bool {
    // The call fails for a terminal that does not control this process, and such a terminal never stops it.
    tcgetpgrp(io::stdin()).ok().is_none_or(|group| group == rustix::process::getpgrp())
}

/// Installs a handler that restores the terminal before a signal terminates the process. The handler outlives
/// the prompt, because removing it would not bring the default action back.
pub(crate) fn restore_when_killed() -> io::Result<()> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM])?;
    std::thread::spawn(move || {
        for signal in signals.forever() {
            let saved = saved_settings();
            if let Some(visible) = saved.as_ref().filter(|_| is_in_foreground()) {
                // The shell would otherwise read and show the typed part of the password.
                let _ = tcflush(io::stdin(), QueueSelector::IFlush);
                let _ = tcsetattr(io::stdin(), OptionalActions::Now, visible);
            } else if is_handled_by_command(signal) {
                continue;
            }
            let _ = emulate_default_handler(signal);
        }
    });
    Ok(())
}

/// Reads stdin up to one of the bytes in `ends`, which is included unless it is a newline. It consumes one byte at a
/// time, so that the remaining input is available to the next prompt.
fn line(ends: &[u8]) -> Result<String> {
    let mut line = Vec::new();
    let mut byte = [0];
    let mut stdin = io::stdin().lock();
    loop {
        match stdin.read(&mut byte) {
            Ok(0) => break,
            Ok(_) if byte == *b"\n" => break,
            Ok(_) if ends.contains(&byte[0]) => {
                line.push(byte[0]);
                break;
            }
            Ok(_) if line.len() == LINE_MAX => {
                return Err(failed(&format!("it is longer than the limit of {LINE_MAX} bytes")));
            }
            Ok(_) => line.push(byte[0]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(failed(&error.to_string())),
        }
    }
    if line.ends_with(b"\r") {
        line.pop();
    }
    String::from_utf8(line).map_err(|_| failed("it is not UTF-8"))
}

fn failed(why: &str) -> Failure {
    Failure::bad_args(format!("failed to ask password: {why}"))
}
