//! Compares runs of the same seed, and shows where they differ.

use std::io::{self, Write};

use crate::modes::report::Report;

use crate::oracles::{Oracle, Violation};

/// How many times [`compare_again`] runs a seed before it gives up.
const RUNS_COMPARED: usize = 8;

/// Returns the violation of a seed whose runs differ.
pub(crate) fn violation() -> Violation {
    Oracle::Determinism.violation("two runs of it differ")
}

/// Returns whether two runs of a seed were identical. If not, prints the first event that differs, with its context.
pub(crate) fn compare(first: &Report, second: &Report, out: &mut impl Write) -> io::Result<bool> {
    if first.hash == second.hash && first.events == second.events {
        writeln!(out, "seed {}: both runs have trace hash {:016x}", first.seed, first.hash)?;
        return Ok(true);
    }
    writeln!(out, "seed {}: two runs differ, {:016x} and {:016x}", first.seed, first.hash, second.hash)?;
    let (Some(one), Some(two)) = (&first.log, &second.log) else { return Ok(false) };
    let at = one.iter().zip(two).position(|(one, two)| one != two).unwrap_or(one.len().min(two.len()));
    for number in at.saturating_sub(5)..at + 3 {
        let flag = if number < at { ' ' } else { '!' };
        writeln!(out, "{flag} 1 {}", one.get(number).map_or("(ended)", String::as_str))?;
        if number >= at {
            writeln!(out, "{flag} 2 {}", two.get(number).map_or("(ended)", String::as_str))?;
        }
    }
    Ok(false)
}

/// Repeats a seed that was found to be nondeterministic until two runs differ again, and prints the difference.
pub(crate) fn compare_again(
    mut run: impl FnMut() -> anyhow::Result<Report>,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    let first = run()?;
    for _ in 1..RUNS_COMPARED {
        let other = run()?;
        if (other.hash, other.events) != (first.hash, first.events) {
            compare(&first, &other, out)?;
            return Ok(());
        }
    }
    Ok(writeln!(out, "seed {}: it differed once, not again in {RUNS_COMPARED} runs", first.seed)?)
}

#[cfg(test)]
mod tests {
    use crate::Scheduler::Queue;
    use crate::devices::time::SECOND;
    use crate::plan::swarm::Setup;

    use super::*;

    fn compared(hashes: &[u64]) -> String {
        let report = Queue.run(Setup::draw(1, Some(10 * SECOND)), false);
        let mut hashes = hashes.iter();
        let mut out = Vec::new();
        let run = || Ok(Report { hash: hashes.next().copied().unwrap_or(1), ..report.clone() });
        compare_again(run, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    #[ignore = "slow: simulates several runs"]
    fn a_seed_whose_runs_differed_is_run_until_two_differ_again() {
        assert!(compared(&[1, 1, 1, 2]).contains("seed 1: two runs differ, 0000000000000001 and 0000000000000002"));
        assert_eq!(compared(&[1]), "seed 1: it differed once, not again in 8 runs\n");
    }
}
