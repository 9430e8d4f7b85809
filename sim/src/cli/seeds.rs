//! A range of seeds, written as `A..B`.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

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

    /// Calls `run` for each seed on `jobs` threads, or on one if `jobs` is 0. Starts no more seeds once a call has
    /// returned false.
    pub(crate) fn run_in_parallel(self, jobs: usize, run: impl Fn(u64) -> bool + Sync) {
        let next = AtomicU64::new(self.from);
        // Unlike `fetch_add`, this stops at the end of the range, so the counter cannot wrap around to seed 0.
        let advance = |seed: u64| (seed < self.to).then(|| seed + 1);
        let work = || {
            while let Ok(seed) = next.try_update(Ordering::Relaxed, Ordering::Relaxed, advance) {
                if !run(seed) {
                    next.store(self.to, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..self.count().min(jobs.max(1) as u64) {
                scope.spawn(work);
            }
        });
    }
}

impl fmt::Display for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}", self.from, self.to)
    }
}

/// Why a text is not a range of seeds.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SeedsError {
    #[error("write it as A..B, for example 0..200")]
    Syntax,
    #[error("{0:?} is not a seed: {1}")]
    Seed(String, ParseIntError),
    #[error("the range {0} is empty")]
    Empty(Seeds),
}

/// Parses a command-line value. clap prints the error.
impl FromStr for Seeds {
    type Err = SeedsError;

    fn from_str(text: &str) -> Result<Self, SeedsError> {
        let (from, to) = text.split_once("..").ok_or(SeedsError::Syntax)?;
        let number = |text: &str| text.parse::<u64>().map_err(|error| SeedsError::Seed(text.into(), error));
        let seeds = Self { from: number(from)?, to: number(to)? };
        if seeds.from < seeds.to { Ok(seeds) } else { Err(SeedsError::Empty(seeds)) }
    }
}
