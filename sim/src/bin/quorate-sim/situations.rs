//! Reports in how many seeds of a range each situation that matters has occurred.

use std::collections::BTreeMap;
use std::io::{self, Write};

use quorate_sim::run::Situation;

use crate::limits;
use crate::verdict::Detail;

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
