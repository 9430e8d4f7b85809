//! A part of a range of seeds, written as `I/N`.

use std::fmt;
use std::str::FromStr;

use super::seeds::Seeds;

/// One of `count` independent parts of a range of seeds. `index < count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Shard {
    pub(crate) index: u64,
    pub(crate) count: u64,
}

impl Shard {
    pub(crate) const WHOLE: Self = Self { index: 0, count: 1 };

    /// Returns the shard's seed that has `position` others before it in `seeds`. It must be below [`Self::count_in`].
    pub(crate) fn seed_at(self, seeds: Seeds, position: u64) -> u64 {
        (seeds.from.saturating_sub(self.index).div_ceil(self.count) + position) * self.count + self.index
    }

    /// Returns how many of `seeds` belong to the shard.
    pub(crate) fn count_in(self, seeds: Seeds) -> u64 {
        let below = |end: u64| end.saturating_sub(self.index).div_ceil(self.count);
        below(seeds.to) - below(seeds.from)
    }
}

impl Default for Shard {
    fn default() -> Self {
        Self::WHOLE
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shards_together_run_each_seed_once() {
        for (from, to) in [(0, 1), (3, 777), (50, 400), (u64::MAX - 120, u64::MAX)] {
            for count in [1, 2, 3, 8, 1_000] {
                let range = Seeds { from, to };
                let own = |shard: Shard| (0..shard.count_in(range)).map(move |position| shard.seed_at(range, position));
                let mut seeds = Vec::from_iter((0..count).flat_map(|index| own(Shard { index, count })));
                seeds.sort_unstable();
                assert!(seeds.into_iter().eq(from..to), "{range} in {count} shards");
            }
        }
    }
}
