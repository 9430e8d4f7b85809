//! A part of a range of seeds, written as `I/N`.

use std::fmt;
use std::str::FromStr;

use crate::seeds::Seeds;

/// One of `count` independent parts of a range of seeds. `index < count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shard {
    pub(crate) index: u64,
    pub(crate) count: u64,
}

impl Shard {
    pub(crate) const WHOLE: Self = Self { index: 0, count: 1 };

    /// Whether the seed or piece with this number belongs to the shard.
    pub(crate) fn has(self, number: u64) -> bool {
        number % self.count == self.index
    }

    /// Returns how many of `seeds` belong to the shard.
    pub(crate) fn count_in(self, seeds: Seeds) -> u64 {
        let below = |end: u64| end.saturating_sub(self.index).div_ceil(self.count);
        below(seeds.to) - below(seeds.from)
    }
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
