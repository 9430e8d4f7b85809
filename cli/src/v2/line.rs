//! A parsed v2 command line, as the handlers read it.

use crate::failure::{Failure, Result};
use crate::flags::{Args, Word};
use crate::go;

/// A command with its flags and arguments.
#[derive(Debug)]
pub(super) struct Line {
    /// The command's name, such as `ls` or `member add`.
    pub(super) command: &'static str,
    /// The global flags and the command's flags.
    pub(super) flags: Args,
    /// The positional arguments.
    pub(super) words: Vec<Word>,
    /// How many arguments precede `--`, if it was given.
    pub(super) dash: Option<usize>,
}

impl Line {
    /// Returns the argument at `position`, which must be text.
    pub(super) fn text(&self, position: usize) -> Result<&str> {
        let word = &self.words[position];
        str::from_utf8(word).map_err(|_| Failure::error(format!("an argument is not UTF-8: {}", go::quote(word))))
    }
}
