//! A part of a campaign, written as `I/N`.

use std::fmt;
use std::str::FromStr;

/// One of `count` independent parts of a campaign. `index < count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shard {
    pub(crate) index: u64,
    pub(crate) count: u64,
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.count)
    }
}

/// Parses a command-line value. clap prints the error.
impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let numbers = text.split_once('/').and_then(|(index, count)| index.parse().ok().zip(count.parse().ok()));
        let (index, count) = numbers.ok_or("write it as I/N, for example 0/4")?;
        if index < count {
            Ok(Self { index, count })
        } else {
            Err("I must be less than N, because shards count from 0")
        }
    }
}
