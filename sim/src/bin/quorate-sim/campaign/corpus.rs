//! The corpus: the seeds that reach rare branches, which a campaign keeps and varies.
//!
//! The ledger has a file `kept/MARK` for each coverage mark. It names the latest seed that reached the mark, and the
//! simulated time at which it did. If a piece reaches a mark at most once, it runs variants of that seed.

use std::fs::{self, File};
use std::io::Write;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Context as _;
use quorate_core::reach::Mark;
use quorate_core::rng::Rng;
use quorate_sim::swarm::Setup;
use quorate_sim::text_file;
use quorate_sim::time::{Nanos, format_span, parse_span};

use super::ledger::Ledger;
use crate::range::{Batch, Outcome};
use crate::replay::Replay;
use crate::results::Results;
use crate::seeds::Seeds;

/// A piece runs one variant per this many seeds.
const SEEDS_PER_VARIANT: u64 = 5;

/// Keeps the seeds of a piece, and returns the variants that it should run.
pub(super) fn keep_and_vary(ledger: &Ledger, batch: &Batch<'_>, outcome: &Outcome) -> anyhow::Result<Vec<Setup>> {
    let directory = ledger.directory.join("kept");
    let mut rare = Vec::new();
    for mark in Mark::ALL {
        let (path, reached) = (directory.join(mark.name()), outcome.marks.get(mark));
        if let Some((_, (seed, at))) = reached {
            let written = fs::create_dir_all(&directory)
                .and_then(|()| fs::write(&path, format!("seed {seed} at {}\n", format_span(*at))));
            written.with_context(|| format!("writing {}", path.display()))?;
        }
        if reached.is_none_or(|(seeds, _)| *seeds == 1) {
            // A missing or damaged file only costs some variants, until a seed reaches the mark again.
            let text = File::open(&path).and_then(|file| text_file::read(file, 100));
            rare.extend(text.ok().as_deref().and_then(parse));
        }
    }
    let rng = &mut Rng::new(batch.seeds.from);
    let count = if rare.is_empty() { 0 } else { batch.seeds.count() / SEEDS_PER_VARIANT };
    let variant = |number| {
        let (seed, at) = rare[rng.below(rare.len() as u64) as usize];
        batch.replay.generate(seed).variant(at, batch.seeds.from + number)
    };
    Ok((0..count).map(variant).collect())
}

fn parse(text: &str) -> Option<(u64, Nanos)> {
    let (seed, at) = text.trim().strip_prefix("seed ")?.split_once(" at ")?;
    seed.parse().ok().zip(parse_span(at).filter(|at| *at < Nanos::MAX / 2))
}

/// Runs the variants, and returns whether all passed. A failed variant leaves its schedule and report in the ledger.
pub(super) fn check(
    ledger: &Ledger,
    batch: &Batch<'_>,
    variants: &[Setup],
    results: &Results,
    out: &mut impl Write,
) -> anyhow::Result<bool> {
    let (failure, scheduler) = (Mutex::new(None), batch.replay.scheduler);
    Seeds { from: 0, to: variants.len() as u64 }.run_in_parallel(batch.jobs, |number| {
        let setup = &variants[number as usize];
        let report = scheduler.run(setup.clone(), false);
        let Some((violation, _)) = report.violation.clone() else { return true };
        *failure.lock().expect("no holder panics") = Some((setup, report, violation));
        false
    });
    let Some((setup, report, violation)) = failure.into_inner().expect("no holder panics") else { return Ok(true) };
    writeln!(
        out,
        "seed {} FAILED: {}\nThis run was a variant of the seed.",
        setup.seed,
        crate::verdict::with_class(&violation)
    )?;
    let path = ledger.page_path(setup.seed).with_extension("schedule");
    let text = setup.to_text(Some(scheduler));
    fs::write(&path, text).with_context(|| format!("writing {}", path.display()))?;
    let replay = Replay { scheduler, schedule: Some(&path), ..Replay::default() };
    results.add(&replay, &report, Duration::ZERO, false);
    ledger.report_failure(setup, &replay, out)?;
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::{env, process};

    use super::*;

    #[test]
    fn later_pieces_vary_the_seed_that_reached_a_rare_mark() {
        let root = env::temp_dir().join(format!("quorate-sim-{}-corpus", process::id()));
        let ledger = Ledger::create(&root, "code", &Replay::default()).unwrap();
        let varied = |from: u64, rare: Option<(u64, Nanos)>| {
            let seeds = Seeds { from, to: from + 10 };
            let batch = Batch::new(seeds, Replay::default(), 1);
            let mut outcome = Outcome::default();
            outcome.marks.insert(Mark::AppendRefused, (9, (from, 5)));
            outcome.marks.extend(rare.map(|hit| (Mark::TornTail, (1, hit))));
            let variants = keep_and_vary(&ledger, &batch, &outcome).unwrap();
            variants.iter().map(|setup| (setup.seed, setup.future.unwrap())).collect::<Vec<_>>()
        };
        assert_eq!(varied(0, None), []);
        assert_eq!(varied(10, Some((17, 999))), [(17, (1_000, 10)), (17, (1_000, 11))]);
        assert_eq!(varied(20, None), [(17, (1_000, 20)), (17, (1_000, 21))]);
        fs::write(root.join("code/kept/TornTail"), "seed 1").unwrap();
        assert_eq!(varied(30, None), []);
        fs::remove_dir_all(root).unwrap();
    }
}
