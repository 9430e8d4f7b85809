//! Decides how much to print, and prints the short summary and the verdict.

use std::io::{self, IsTerminal as _, Write};

use quorate_sim::{Scheduler, Violation};

/// The labels of the counters in the short summary.
const HEADLINE: [&str; 3] = ["operations", "faults", "leader changes"];

/// How much to print about the runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// A few counters on one line.
    Short,
    /// Every counter and coverage mark on its own line.
    Full,
}

impl Detail {
    /// Returns the detail for standard output. A pipe or a file always gets all counters, because scripts parse them.
    pub(crate) fn of_stdout(is_verbose: bool) -> Self {
        if is_verbose || !io::stdout().is_terminal() { Self::Full } else { Self::Short }
    }
}

/// Prints the most important of these labelled counters on one line.
pub(crate) fn print_headline<'a>(
    counters: impl IntoIterator<Item = (&'a str, u64)>,
    out: &mut impl Write,
) -> io::Result<()> {
    let counters = counters.into_iter().filter(|(label, _)| HEADLINE.contains(label));
    let texts: Vec<String> = counters.map(|(label, count)| format!("{count} {label}")).collect();
    writeln!(out, "{} (--verbose shows all counters)", texts.join(", "))
}

/// Returns the text of `violation`, followed by a line with its class.
pub(crate) fn with_class(violation: &Violation) -> String {
    format!("{violation}\nclass: {}. {}", violation.class(), violation.class().meaning())
}

pub(crate) fn print_scheduler(scheduler: Scheduler, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "scheduler: {scheduler}")
}

/// Prints the verdict for runs that passed. `undecided` is the number of histories that the checker gave up on.
pub(crate) fn print_passed(undecided: u64, out: &mut impl Write) -> io::Result<()> {
    match undecided {
        0 => writeln!(out, "PASSED: no violation was found"),
        1 => writeln!(out, "PASSED: no violation was found, but the checker gave up on 1 history"),
        _ => writeln!(out, "PASSED: no violation was found, but the checker gave up on {undecided} histories"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::report::Totals;

    use super::*;

    #[test]
    fn the_verdict_admits_histories_that_were_not_checked() {
        let mut out = Vec::new();
        print_headline(
            Totals { operations: 7, faults: 3, leader_changes: 2, ..Totals::default() }.labelled(),
            &mut out,
        )
        .unwrap();
        print_passed(2, &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "7 operations, 2 leader changes, 3 faults (--verbose shows all counters)\n\
             PASSED: no violation was found, but the checker gave up on 2 histories\n"
        );
    }
}
