//! A table of the seed at which the search for each mutant starts.
//!
//! Rare mutants need thousands of seeds. A seed that detected one before detects it again while the simulated code is
//! unchanged, so the table turns hours of searching into minutes.

use std::collections::BTreeMap;
use std::str::FromStr;

use quorate_mutant_switch::Mutant;

use crate::modes::run::FROM_MAX;

/// The first seeds, by mutant ID. In the text form, each line has an ID and a seed, and `#` starts a comment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FirstSeeds(BTreeMap<&'static str, u64>);

/// An invalid line in a table of first seeds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub(crate) struct FirstSeedsError {
    line: usize,
    problem: &'static str,
}

impl FirstSeeds {
    /// Returns the first seed for `mutant`, if the table lists it.
    #[must_use]
    pub(crate) fn of(&self, mutant: Mutant) -> Option<u64> {
        self.0.get(mutant.id()).copied()
    }
}

impl FromStr for FirstSeeds {
    type Err = FirstSeedsError;

    fn from_str(text: &str) -> Result<Self, FirstSeedsError> {
        let mut seeds = BTreeMap::new();
        for (line, text) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let error = |problem| FirstSeedsError { line, problem };
            let words: Vec<&str> = text.split('#').next().unwrap_or_default().split_whitespace().collect();
            let (id, seed) = match words[..] {
                [] => continue,
                [id, seed] => (id, seed),
                _ => return Err(error("expected a mutant and a seed")),
            };
            let mutant = super::find(id).ok_or(error("unknown mutant"))?;
            let seed = seed.parse().ok().filter(|seed| *seed <= FROM_MAX).ok_or(error("expected a seed below 2^63"))?;
            if seeds.insert(mutant.id(), seed).is_some() {
                return Err(error("the mutant is listed twice"));
            }
        }
        Ok(Self(seeds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_read_whole_or_refused() {
        let seeds: FirstSeeds = "\u{feff}# a comment\r\n\r\nr01\t17 # another\r\n".parse().unwrap();
        assert_eq!(seeds.of(Mutant::CommitOlderTermByCount), Some(17));
        assert_eq!(seeds.of(Mutant::SendVoteBeforeDurable), None);
        for (text, error) in [
            ("R01", "line 1: expected a mutant and a seed"),
            ("R01 1 2", "line 1: expected a mutant and a seed"),
            ("\nX99 1", "line 2: unknown mutant"),
            ("R01 -1", "line 1: expected a seed below 2^63"),
            ("R01 1\nR01 2", "line 2: the mutant is listed twice"),
        ] {
            assert_eq!(text.parse::<FirstSeeds>().unwrap_err().to_string(), error);
        }
    }
}
