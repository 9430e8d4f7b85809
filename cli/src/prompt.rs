//! Password prompts. On a terminal the input is not echoed; otherwise the password is a line of stdin.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::fs::{OFlags, fcntl_getfl};
use rustix::termios::{
    LocalModes, OptionalActions, QueueSelector, SpecialCodeIndex, Termios, tcdrain, tcflush, tcgetattr, tcgetpgrp,
    tcsetattr,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::failure::{Failure, Result};
use crate::print::{stdout_failure, write_stdout};
use crate::signals::is_handled_by_command;
use crate::{escape, terminal};

/// Where a prompt appears if stdin is not a terminal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fallback {
    /// On stdout, as in etcdctl. The password is a line of stdin.
    Stdout,
    /// Nowhere, because stdout carries data. The password is a line of stdin.
    Silent,
    /// On the controlling terminal, because stdin carries data.
    Terminal,
}

/// Asks for a password once.
///
/// # Errors
/// Stdin or stdout is closed, or the user interrupted it.
pub fn password(prompt: &str) -> Result<String> {
    ask(prompt, Fallback::Stdout)
}

/// Asks for a password once. Except under the name etcdctl, a person sees the prompt even if stdout is redirected.
pub(crate) fn ask(prompt: &str, fallback: Fallback) -> Result<String> {
    let prompt = &if terminal::is_enabled() { escape::name(prompt) } else { prompt.to_owned() };
    let stdin = io::stdin();
    if stdin.is_terminal() {
        let keyboard = File::from(stdin.as_fd().try_clone_to_owned().map_err(|error| failed(&error.to_string()))?);
        if fallback == Fallback::Stdout && !terminal::is_enabled() || io::stdout().is_terminal() {
            return hidden_line(prompt, &keyboard, &mut io::stdout());
        }
        // After `</dev/tty`, stdin cannot be written.
        let is_writable = fcntl_getfl(&keyboard).is_ok_and(|flags| flags.contains(OFlags::RDWR));
        return match is_writable {
            true => hidden_line(prompt, &keyboard, &mut &keyboard),
            false => hidden_line(prompt, &keyboard, &mut io::stderr()),
        };
    }
    match fallback {
        Fallback::Stdout => {
            write_stdout(prompt.as_bytes())?;
            let password = line(stdin.lock(), b"\n");
            write_stdout(b"\n")?;
            password
        }
        Fallback::Silent => line(stdin.lock(), b"\n"),
        Fallback::Terminal => {
            let terminal = File::options().read(true).write(true).open("/dev/tty").map_err(|_| {
                failed("stdin has the data, and there is no terminal: set ETCDCTL_PASSWORD or a password-command")
            })?;
            hidden_line(prompt, &terminal, &mut &terminal)
        }
    }
}

/// Asks for the password of `name` twice.
///
/// # Errors
/// The password is empty, or the two entries differ.
pub(crate) fn new_password(name: &str) -> Result<String> {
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
    match line(io::stdin().lock(), b"\n")?.trim() {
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

/// Reads a line from the terminal `keyboard` without echo, after writing `prompt` to `screen`.
///
/// The interrupt and quit keys end the line instead of sending a signal, so that echo is restored before the process
/// exits.
fn hidden_line(prompt: &str, keyboard: &File, screen: &mut dyn Write) -> Result<String> {
    let mut show = |text: &str| screen.write_all(text.as_bytes()).and_then(|()| screen.flush());
    // A background job stops here, while signals can still end it. The handler below would be stopped too.
    tcdrain(keyboard).map_err(|error| failed(&error.to_string()))?;
    let visible = tcgetattr(keyboard).map_err(|error| failed(&error.to_string()))?;
    let mut hidden = visible.clone();
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    let interrupts = [visible.special_codes[SpecialCodeIndex::VINTR], visible.special_codes[SpecialCodeIndex::VQUIT]];
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupts[0];
    hidden.special_codes[SpecialCodeIndex::VEOL2] = interrupts[1];
    restore_when_killed().map_err(|error| failed(&error.to_string()))?;
    let original = Saved::new(keyboard, visible.clone()).map_err(|error| failed(&error.to_string()))?;
    let mut saved = saved_settings();
    tcsetattr(keyboard, OptionalActions::Flush, &hidden).map_err(|error| failed(&error.to_string()))?;
    *saved = Some(original);
    drop(saved);
    // The prompt comes after the flush, which would otherwise discard the answer of a fast script.
    let line = show(prompt).map(|()| line(keyboard, &[b'\n', interrupts[0], interrupts[1]]));
    tcsetattr(keyboard, OptionalActions::Now, &visible).map_err(|error| failed(&error.to_string()))?;
    *saved_settings() = None;
    match line.map_err(|error| stdout_failure(&error))? {
        Ok(line) if line.ends_with(interrupts.map(char::from)) => Err(Failure::silent(INTERRUPTED)),
        line => show("\n").map_err(|error| stdout_failure(&error)).and(line),
    }
}

/// A terminal, and its original settings.
pub(crate) struct Saved {
    terminal: OwnedFd,
    pub(crate) settings: Termios,
}

impl Saved {
    pub(crate) fn new(terminal: impl AsFd, settings: Termios) -> io::Result<Self> {
        Ok(Self { terminal: terminal.as_fd().try_clone_to_owned()?, settings })
    }
}

/// The terminal settings to restore, while a prompt is open or `top` reads keys.
pub(crate) fn saved_settings() -> MutexGuard<'static, Option<Saved>> {
    static SETTINGS: Mutex<Option<Saved>> = Mutex::new(None);
    SETTINGS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether this process may use `terminal`. The kernel stops a background job that tries.
pub(crate) fn is_in_foreground(terminal: impl AsFd) -> bool {
    // The call fails for a terminal that does not control this process, and such a terminal never stops it.
    tcgetpgrp(terminal).ok().is_none_or(|group| group == rustix::process::getpgrp())
}

/// Installs a handler that restores the terminal before a signal terminates the process. The handler outlives
/// the prompt, because removing it would not bring the default action back.
pub(crate) fn restore_when_killed() -> io::Result<()> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM])?;
    std::thread::spawn(move || {
        for signal in signals.forever() {
            let saved = saved_settings();
            if let Some(Saved { terminal, settings }) = saved.as_ref().filter(|it| is_in_foreground(&it.terminal)) {
                // The shell would otherwise read and show the typed part of the password.
                let _ = tcflush(terminal, QueueSelector::IFlush);
                let _ = tcsetattr(terminal, OptionalActions::Now, settings);
            } else if is_handled_by_command(signal) {
                continue;
            }
            let _ = emulate_default_handler(signal);
        }
    });
    Ok(())
}

/// Reads `input` up to one of the bytes in `ends`, which is included unless it is a newline. It consumes one byte at a
/// time, so that the remaining input is available to the next prompt.
fn line(mut input: impl Read, ends: &[u8]) -> Result<String> {
    let mut line = Vec::new();
    let mut byte = [0];
    loop {
        match input.read(&mut byte) {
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
