//! Adds up the pieces of a campaign, prints the totals, and checks that the campaign tested enough.

use std::io::{self, Write};

use super::tally::Tally;
use crate::seeds::Seeds;
use crate::verdict::{self, Detail};
use crate::{limits, marks};

pub(super) struct Summary {
    total: Tally,
    /// The pieces that contain an undecided history.
    undecided_pieces: Vec<Seeds>,
    /// The seeds whose results came from an earlier campaign.
    pub(super) seeds_reused: u64,
    /// The seeds that were skipped because the time limit had passed.
    pub(super) seeds_left: u64,
}

impl Summary {
    pub(super) fn new() -> Self {
        Self { total: Tally::zero(), undecided_pieces: Vec::new(), seeds_reused: 0, seeds_left: 0 }
    }

    pub(super) fn add(&mut self, piece: Seeds, tally: &Tally) {
        self.total.add(tally);
        if tally.undecided > 0 {
            self.undecided_pieces.push(piece);
        }
    }

    /// Returns whether no piece has been added.
    pub(super) fn is_empty(&self) -> bool {
        self.total.seeds == 0
    }

    /// Prints the summary, and returns whether the campaign tested enough.
    pub(super) fn print(&self, require_marks: bool, detail: Detail, out: &mut impl Write) -> io::Result<bool> {
        match detail {
            Detail::Full => self.print_totals(out)?,
            Detail::Short => verdict::print_headline(self.total.counters.iter().copied(), out)?,
        }
        let checks = [self.check_rare_events(out)?, self.check_undecided(out)?, self.check_marks(require_marks, out)?];
        // Only a terminal gets a verdict, because scripts read the last lines of a campaign.
        if checks.contains(&false) {
            if detail == Detail::Short {
                writeln!(out, "FAILED: the campaign tested too little")?;
            }
            return Ok(false);
        }
        if self.seeds_reused > 0 {
            writeln!(out, "{} of these seeds were run before, on the same code", self.seeds_reused)?;
        }
        if self.seeds_left > 0 {
            writeln!(out, "{} seeds left: the time was up", self.seeds_left)?;
        }
        if detail == Detail::Short {
            verdict::print_passed(self.total.undecided, out)?;
        }
        Ok(true)
    }

    fn print_totals(&self, out: &mut impl Write) -> io::Result<()> {
        let Tally { seeds, cpu_millis, simulated_seconds, counters, .. } = &self.total;
        for (label, count) in counters.iter().chain(&[("seeds", *seeds), ("CPU seconds", cpu_millis / 1_000)]) {
            writeln!(out, "  {label:<30} {count:>12}")?;
        }
        if self.total.variants > 0 {
            writeln!(out, "  {:<30} {:>12}", "variants of rare runs", self.total.variants)?;
        }
        if *cpu_millis > 0 {
            let per_cpu_second = |count: u64| count as f64 * 1_000.0 / *cpu_millis as f64;
            writeln!(out, "  {:<30} {:>12.1}", "seeds a CPU second", per_cpu_second(*seeds))?;
            writeln!(out, "  {:<30} {:>12.0}", "simulated seconds a CPU second", per_cpu_second(*simulated_seconds))?;
        }
        Ok(())
    }

    fn check_rare_events(&self, out: &mut impl Write) -> io::Result<bool> {
        let Tally { seeds, rare_events, .. } = &self.total;
        let mut passed = true;
        for (label, count) in rare_events.iter().filter(|(_, count)| limits::is_too_rare(*count, *seeds)) {
            writeln!(out, "too few {label}: {count} in {seeds} seeds")?;
            passed = false;
        }
        Ok(passed)
    }

    fn check_undecided(&self, out: &mut impl Write) -> io::Result<bool> {
        let Tally { seeds, undecided, .. } = self.total;
        if undecided <= limits::undecided_max(seeds) {
            return Ok(true);
        }
        let pieces: Vec<String> = self.undecided_pieces.iter().map(Seeds::to_string).collect();
        writeln!(out, "too many histories undecided: {undecided} in {seeds} seeds, in {}", pieces.join(" "))?;
        Ok(false)
    }

    fn check_marks(&self, require_marks: bool, out: &mut impl Write) -> io::Result<bool> {
        let mut passed = true;
        // While seeds are left, they may still reach the missing marks.
        if self.seeds_left == 0 {
            for (mark, _) in self.total.marks.iter().filter(|(_, count)| *count == 0) {
                writeln!(out, "mark never reached: {}: {}", mark.name(), marks::describe(*mark))?;
                passed &= !(require_marks && marks::is_required(*mark));
            }
        }
        marks::print_reached(&self.total.marks, out)?;
        Ok(passed)
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::reach::{self, Mark};
    use quorate_sim::report::Totals;
    use quorate_sim::time::SECOND;

    use super::*;

    /// Returns totals with `count` occurrences of each rare event.
    fn rare(count: u64) -> Totals {
        Totals {
            leader_changes: count,
            power_cuts_with_loss: count,
            unknown: count,
            snapshot_installs: count,
            readmissions: count,
            ..Totals::default()
        }
    }

    /// Returns the summary of these pieces, each of which took 1.25 CPU seconds.
    fn summary(pieces: &[(&str, Totals)]) -> Summary {
        let mut summary = Summary::new();
        for (piece, totals) in pieces {
            let piece: Seeds = piece.parse().unwrap();
            summary.add(piece, &Tally::new(piece.count(), 1_250, totals, Tally::zero().marks));
        }
        summary
    }

    fn printed(summary: &Summary, require_marks: bool) -> (bool, String) {
        let mut out = Vec::new();
        let passed = summary.print(require_marks, Detail::Full, &mut out).unwrap();
        (passed, String::from_utf8(out).unwrap())
    }

    #[test]
    fn the_totals_are_the_sums_of_the_pieces() {
        let totals = |operations| Totals { operations, simulated_nanos: 500 * SECOND, ..Totals::default() };
        let mut summary = summary(&[("0..50", totals(3)), ("50..60", totals(4))]);
        (summary.seeds_reused, summary.seeds_left) = (50, 40);
        let (passed, text) = printed(&summary, false);
        assert!(passed);
        for line in [
            "  simulated seconds                      1000",
            "  operations                                7",
            "  seeds                                    60",
            "  CPU seconds                               2",
            "  seeds a CPU second                     24.0",
            "  simulated seconds a CPU second          400",
            "50 of these seeds were run before, on the same code",
            "40 seeds left: the time was up",
        ] {
            assert!(text.lines().any(|printed| printed == line), "{line:?} in\n{text}");
        }
    }

    #[test]
    fn the_short_summary_ends_with_a_verdict() {
        let short = |piece| {
            let mut out = Vec::new();
            summary(&[(piece, rare(5))]).print(false, Detail::Short, &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        let text = short("0..50");
        assert!(text.starts_with("0 operations, 5 leader changes, 0 faults (--verbose"), "{text}");
        assert!(text.ends_with("\nPASSED: no violation was found\n"), "{text}");
        assert!(short("0..1000").ends_with("\nFAILED: the campaign tested too little\n"));
    }

    #[test]
    fn a_thousand_seeds_need_a_hundred_of_each_rare_event() {
        assert!(printed(&summary(&[("0..999", rare(0))]), false).0);
        assert!(printed(&summary(&[("0..500", rare(50)), ("500..1000", rare(50))]), false).0);
        let (passed, text) = printed(&summary(&[("0..1000", Totals { snapshot_installs: 99, ..rare(100) })]), false);
        assert!(!passed);
        assert!(text.contains("too few snapshot installs: 99 in 1000 seeds\n"), "{text}");
        assert_eq!(text.matches("too few").count(), 1);
    }

    #[test]
    fn the_limit_for_undecided_histories_applies_to_the_whole_campaign() {
        let undecided = |undecided| Totals { undecided, ..rare(100) };
        assert!(printed(&summary(&[("0..50", undecided(1))]), false).0);
        assert!(printed(&summary(&[("0..50", undecided(2)), ("50..2000", undecided(0))]), false).0);
        let pieces = [("0..50", undecided(1)), ("50..100", undecided(0)), ("100..1999", undecided(1))];
        let (passed, text) = printed(&summary(&pieces), false);
        assert!(!passed);
        assert!(text.contains("too many histories undecided: 2 in 1999 seeds, in 0..50 100..1999\n"), "{text}");
    }

    #[test]
    fn a_missed_mark_fails_only_a_complete_campaign_that_requires_it() {
        let missing = |missed: Mark| {
            let mut summary = summary(&[("0..50", rare(0))]);
            summary.total.marks = Mark::ALL.iter().map(|mark| (*mark, u64::from(*mark != missed))).collect();
            summary
        };
        let required = *Mark::ALL.iter().find(|mark| marks::is_required(**mark)).unwrap();
        let line = format!("mark never reached: {}: {}\n", required.name(), required.text());
        let ending = format!("{line}{} of {} marks reached\n", Mark::ALL.len() - 1, Mark::ALL.len());
        for require_marks in [false, true] {
            let (passed, text) = printed(&missing(required), require_marks);
            assert_eq!(passed, !require_marks);
            assert!(text.ends_with(&ending), "{text}");
        }

        let (passed, text) = printed(&missing(Mark::ALL[reach::RARE[0] as usize]), true);
        assert!(passed && text.contains(" (may be missed)\n"), "{text}");
        let (passed, text) = printed(&Summary { seeds_left: 1, ..missing(required) }, true);
        assert!(passed && !text.contains("never reached"), "{text}");
    }
}
