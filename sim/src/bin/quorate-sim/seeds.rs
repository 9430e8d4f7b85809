//! A range of seeds, written as `A..B`.

use std::fmt;
use std::str::FromStr;

/// The seeds from `from` up to but not including `to`. The range is never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seeds {
    pub(crate) from: u64,
    pub(crate) to: u64,
}

impl Seeds {
    /// Returns the number of seeds.
    pub(crate) fn count(self) -> u64 {
        self.to - self.from
    }
}

impl fmt::Display for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}", self.from, self.to)
    }
}

/// Parses a command-line value. clap prints the error.
impl FromStr for Seeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (from, to) = text.split_once("..").ok_or("write it as A..B, for example 0..200")?;
        let number = |text: &str| text.parse::<u64>().map_err(|error| format!("{text:?} is not a seed: {error}"));
        let seeds = Self { from: number(from)?, to: number(to)? };
        if seeds.from < seeds.to { Ok(seeds) } else { Err(format!("the range {seeds} is empty")) }
    }
}
