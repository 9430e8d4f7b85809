//! Reports in how many seeds of a range each situation that matters has occurred.

use std::collections::BTreeMap;
use std::io::{self, Write};

use quorate_sim::run::Situation;

use crate::limits;
use crate::verdict::Detail;

/// A range of this many seeds must have each possible pair of features. A shorter one may miss a pair by chance.
const PAIR_SEEDS_MIN: u64 = 2_000;

/// The number of seeds in which each pair of features was active.
#[derive(Debug, Default)]
pub(crate) struct Pairs(BTreeMap<[Situation; 2], u64>);

impl Pairs {
    /// Counts a seed that has reached `situations`.
    pub(crate) fn add(&mut self, situations: &[Situation]) {
        for pair in Situation::pairs().filter(|pair| pair.iter().all(|feature| situations.contains(feature))) {
            *self.0.entry(pair).or_default() += 1;
        }
    }

    /// Prints the rarest pairs. Returns `false` if `require` is set and a pair is missing from this many `seeds`.
    pub(crate) fn print(&self, seeds: u64, require: bool, detail: Detail, out: &mut impl Write) -> io::Result<bool> {
        const SHOWN_MAX: usize = 20;
        let mut counts = Vec::from_iter(Situation::pairs().map(|pair| (self.0.get(&pair).copied().unwrap_or(0), pair)));
        counts.sort_unstable();
        if detail == Detail::Full {
            writeln!(
                out,
                "{} of {} pairs of features were active in one run. The rarest:",
                self.0.len(),
                counts.len()
            )?;
            for (count, [one, other]) in counts.iter().take(SHOWN_MAX) {
                writeln!(out, "  {:<52}{count:>8}", format!("{one:?} and {other:?}"))?;
            }
        }
        let mut passed = true;
        for (_, [one, other]) in counts.iter().filter(|(count, _)| require && seeds >= PAIR_SEEDS_MIN && *count == 0) {
            writeln!(out, "FAILED: no run of {seeds} seeds had both \"{}\" and \"{}\"", one.label(), other.label())?;
            passed = false;
        }
        Ok(passed)
    }
}

/// Prints the number of seeds for each situation. Returns `false` if `require` is set and a situation is too rare among
/// this many `seeds`.
pub(crate) fn print(
    counts: &BTreeMap<Situation, u64>,
    seeds: u64,
    require: bool,
    detail: Detail,
    out: &mut impl Write,
) -> io::Result<bool> {
    let counts = || Situation::ALL.iter().map(|it| (it.label(), counts.get(it).copied().unwrap_or(0)));
    if detail == Detail::Full {
        writeln!(out, "seeds in which each situation occurred, of {seeds}:")?;
        counts().try_for_each(|(label, count)| writeln!(out, "  {label:<52}{count:>8}"))?;
    }
    let (least, mut passed) = (limits::situation_seeds_min(seeds), true);
    for (label, count) in counts().filter(|(_, count)| require && *count < least) {
        writeln!(out, "FAILED: \"{label}\" occurred in {count} of {seeds} seeds, but must occur in at least {least}")?;
        passed = false;
    }
    Ok(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_that_are_active_only_in_different_runs_fail_a_long_range() {
        let without = |missing: Situation| Vec::from_iter(Situation::ALL.iter().copied().filter(|it| *it != missing));
        let mut pairs = Pairs::default();
        pairs.add(&without(Situation::Login));
        pairs.add(&without(Situation::ArchiveUpload));
        assert!(pairs.print(1_999, true, Detail::Short, &mut io::sink()).unwrap());
        let mut out = Vec::new();
        assert!(!pairs.print(2_000, true, Detail::Short, &mut out).unwrap());
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "FAILED: no run of 2000 seeds had both \"a client logs in\" and \"an archiver uploads an object\"\n"
        );
    }

    #[test]
    fn a_rare_situation_fails_only_if_situations_are_required() {
        let mut counts: BTreeMap<_, _> = Situation::ALL.iter().map(|it| (*it, 80)).collect();
        assert!(print(&counts, 2_000, true, Detail::Short, &mut io::sink()).unwrap());
        counts.insert(Situation::Promotion, 79);
        assert!(print(&counts, 2_000, false, Detail::Short, &mut io::sink()).unwrap());
        let mut out = Vec::new();
        assert!(!print(&counts, 2_000, true, Detail::Short, &mut out).unwrap());
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "FAILED: \"a learner is promoted\" occurred in 79 of 2000 seeds, but must occur in at least 80\n"
        );
    }
}
