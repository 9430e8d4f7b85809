//! Runs one piece of a campaign in a child process.
//!
//! There are two reasons for a separate process. Coverage marks and CPU time are counted per process. And if a seed
//! overflows the stack or exhausts memory, the campaign survives to print the command that reproduces the crash.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use quorate_sim::run::cpu_seconds;

use super::ledger::Ledger;
use super::tally::Tally;
use super::{corpus, plan};
use crate::arguments::{PieceArguments, ResultFiles};
use crate::range::{Batch, NoProgress, Outcome};
use crate::replay::Replay;
use crate::results::Results;
use crate::seeds::Seeds;
use crate::verdict::Detail;
use crate::{EXIT_ERROR, EXIT_FAILED, marks};

/// Starts the child processes of a campaign.
pub(super) struct Launcher<'a> {
    /// The simulator's executable.
    pub(super) program: &'a Path,
    pub(super) ledger: &'a Ledger,
    pub(super) results: &'a Results,
    pub(super) jobs: usize,
    pub(super) replay: Replay<'a>,
    pub(super) verbose: bool,
}

impl Launcher<'_> {
    /// Runs `piece`, and returns its tally. Returns `None` if the piece failed, after the failure has been printed.
    pub(super) fn run(&self, piece: Seeds, out: &mut impl Write) -> anyhow::Result<Option<Tally>> {
        let mut directory = std::ffi::OsString::from("--directory=");
        directory.push(&self.ledger.directory);
        let mut command = Command::new(self.program);
        command.args(["campaign-piece", &piece.to_string(), &format!("--jobs={}", self.jobs)]).arg(directory);
        command
            .args(self.replay.shape_flags().split_whitespace())
            .arg(format!("--scheduler={}", self.replay.scheduler));
        command.args(self.verbose.then_some("--verbose"));
        // The next seed needs the same memory again. Returning it to the kernel in between costs 10% of the time.
        command.env("MIMALLOC_PURGE_DELAY", "-1");
        let path = self.ledger.results_path(piece);
        // The files of an earlier attempt must not be mistaken for this one's.
        _ = (fs::remove_file(self.ledger.path(piece)), fs::remove_file(&path));
        let status = self
            .results
            .run_child(&mut command, &path)
            .with_context(|| format!("running {}", self.program.display()))?;

        match status.code().and_then(|code| u8::try_from(code).ok()) {
            Some(0) => {
                let context = || format!("reading {}", self.ledger.path(piece).display());
                self.ledger.read(piece).with_context(context)?.with_context(context).map(Some)
            }
            Some(EXIT_FAILED) => Ok(None),
            Some(EXIT_ERROR) => anyhow::bail!("the campaign stopped at seeds {piece} because of the error above"),
            _ => {
                let message = format!("seeds {piece} FAILED: the simulator crashed ({status})");
                let command = self.replay.range_command(piece);
                writeln!(out, "{message}\nagain: {command}")?;
                self.results.fail("crash", &message, Some(command));
                Ok(None)
            }
        }
    }
}

/// The child process. Records the piece in the ledger if it passes, and otherwise prints the failure and returns
/// `false`.
pub(crate) fn run(arguments: &PieceArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    let &PieceArguments { seeds, jobs, shape, .. } = arguments;
    let detail = Detail::of_stdout(arguments.verbose);
    let ledger = Ledger { directory: arguments.directory.clone() };
    let replay = Replay::of_shape(shape);

    let files = ResultFiles { json: Some(ledger.results_path(seeds)), junit: None };
    let results = Results::start(files, replay.scheduler, seeds.count())?;
    results.clone().follow_parent()?;
    let all = Batch::new(seeds, replay, jobs);
    let outcome = all.run(&results, &NoProgress);
    if !check(&all, &outcome, &ledger, detail, out)? {
        return results.finish(false);
    }
    // Take the tally now, so that it does not include the marks and CPU time of the determinism check or the variants.
    let mut tally =
        Tally::new(seeds.count(), (cpu_seconds() * 1_000.0).round() as u64, &outcome.totals, marks::counts());

    let sample = Batch { seeds: plan::determinism_sample(seeds), replay: Replay { check: true, ..replay }, ..all };
    if !check(&sample, &sample.run(&results, &NoProgress), &ledger, detail, out)? {
        return results.finish(false);
    }
    let variants = corpus::keep_and_vary(&ledger, &all, &outcome)?;
    if !corpus::check(&ledger, &all, &variants, &results, out)? {
        return results.finish(false);
    }
    tally.variants = variants.len() as u64;
    results.finish(true)?;
    ledger.write(seeds, &tally)?;
    Ok(true)
}

/// Returns whether all seeds passed. If not, prints the failures and writes the HTML report of the first one. The last
/// line is then the command that reproduces the first failure.
fn check(
    batch: &Batch<'_>,
    outcome: &Outcome,
    ledger: &Ledger,
    detail: Detail,
    out: &mut impl Write,
) -> anyhow::Result<bool> {
    let Some(first) = outcome.failures.first() else { return Ok(true) };
    batch.print_totals(outcome, detail, out)?;
    marks::print(false, detail, out)?;
    batch.print_failures(outcome, out)?;
    ledger.report_failure(&batch.replay.generate(first.seed), &batch.replay, out)?;
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::{env, process};

    use quorate_sim::check::Violation;

    use super::*;
    use crate::range::Failure;

    #[test]
    fn a_failure_ends_with_the_report_and_the_command_of_the_first_seed() {
        let root = env::temp_dir().join(format!("quorate-sim-{}-failed-piece", process::id()));
        let ledger = Ledger::create(&root, "code", &Replay::default()).unwrap();
        let replay = Replay { duration: Some(10), ..Replay::default() };
        let batch = Batch::new(Seeds { from: 0, to: 50 }, replay, 1);
        let failure = |seed| Failure {
            seed,
            violation: Some(Violation::new("assertion", "oops")),
            is_nondeterministic: false,
            side_run: None,
        };
        let outcome = Outcome { failures: vec![failure(3), failure(4)], ..Outcome::default() };
        let printed = || {
            let mut out = Vec::new();
            assert!(!check(&batch, &outcome, &ledger, Detail::Full, &mut out).unwrap());
            String::from_utf8(out).unwrap()
        };

        let (page, again) = (root.join("code/seed-3.html"), format!("again: {}\n", replay.seed_command(3)));
        let text = printed();
        assert!(text.contains("seed 3 FAILED: ") && text.contains("seed 4 FAILED: "), "{text}");
        assert!(text.ends_with(&format!("report: {}\n{again}", page.display())), "{text}");
        assert!(page.exists() && again.ends_with(" --seed 3 --duration 10 --scheduler madsim\n"));

        fs::remove_dir_all(&root).unwrap();
        let text = printed();
        assert!(text.ends_with(&again) && !text.contains("report: "), "the report cannot be written: {text}");
    }
}
