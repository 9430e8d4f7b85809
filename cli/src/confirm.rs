//! Asks before a command discards data, or grants access, that the user has not clearly named.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::terminal;

/// The flag that answers the question in advance. A command that calls [`ask`] must have it.
pub(crate) const YES: Flag = Flag::bool("yes", "do not ask for confirmation").or('y');

/// The size limit of an answer.
const ANSWER_BYTES_MAX: u64 = 4096;

/// Whether [`ask`] would succeed without a question. The names etcdctl and etcdutl never ask, as etcd's tools do not.
pub(crate) fn is_given(args: &Args) -> bool {
    // Under those names, a command may lack the flag.
    !terminal::is_enabled() || args.bool(YES.name)
}

/// Shows `consequence`, and waits for the user to agree. It is a sentence without its period, such as "this deletes all
/// 12 keys". Call this before the first change, and while no progress bar is shown.
///
/// # Errors
/// The user has not agreed, or there is neither a terminal nor `YES`.
pub fn ask(args: &Args, consequence: &str) -> Result<()> {
    if is_given(args) {
        return Ok(());
    }
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(Failure::error(format!("{consequence}. Nothing was changed. To confirm, add --yes")));
    }
    terminal::Colour::Red.report("Warning:", &format!("{consequence}."));
    eprint!("Continue? [y/N] ");
    let mut answer = String::new();
    let read = io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer);
    match (read, answer.trim().to_lowercase().as_str()) {
        (Ok(_), "y" | "yes") => Ok(()),
        _ => Err(Failure::error("not confirmed, so nothing was changed. To skip the question, add --yes")),
    }
}
