//! The `campaign` subcommand: runs a large range of seeds in pieces, and checks the totals of the whole range.
//!
//! [`plan`] splits the range into pieces and shards. [`piece`] runs each piece in a child process, which stores a
//! [`tally`] in the [`ledger`]. [`summary`] adds up the tallies, including those of earlier campaigns, and checks them.
//! The [`corpus`] keeps and varies the seeds that reach rare branches.

mod corpus;
mod ledger;
pub(crate) mod piece;
pub(crate) mod plan;
mod progress;
mod summary;
mod tally;

use std::io::Write;
use std::path::Path;
use std::{env, fs};

use anyhow::Context as _;
use quorate_sim::trace::Digest;

use crate::arguments::CampaignArguments;
use crate::marks;
use crate::replay::Replay;
use crate::results::Results;
use crate::verdict::{self, Detail};
use ledger::Ledger;
use piece::Launcher;
use progress::Progress;
use summary::Summary;

/// Runs a campaign, and returns whether all seeds passed and they tested enough.
pub(crate) fn run(arguments: &CampaignArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    let &CampaignArguments { seeds, shard, shape, require_marks, verbose, .. } = arguments;
    if require_marks {
        marks::ensure_counted()?;
    }
    let program = env::current_exe().context("finding the simulator's executable")?;
    let code = arguments.code.clone().map_or_else(|| hash_of(&program), Ok)?;
    let replay = Replay::of_shape(shape);
    let ledger = Ledger::create(&arguments.ledger, &code, &replay)?;
    let jobs = arguments.jobs.get();
    let results = Results::start(arguments.results.clone(), replay.scheduler, plan::count(seeds, shard))?;
    let launcher = Launcher { program: &program, ledger: &ledger, results: &results, jobs, replay, verbose };

    let mut progress = Progress::new(seeds, shard);
    let mut summary = Summary::new();
    for piece in plan::pieces(seeds, shard) {
        let recorded = ledger.read(piece).unwrap_or_else(|error| {
            eprintln!("quorate-sim: ignoring {}, so its seeds must run again: {error}", ledger.path(piece).display());
            None
        });
        // A report needs the result of each seed, so a piece without them runs again.
        if let Some(tally) = recorded.filter(|_| results.merge(&ledger.results_path(piece)).is_ok()) {
            summary.add(piece, &tally);
            summary.seeds_reused += piece.count();
        } else if arguments.minutes.is_some_and(|limit| progress.elapsed() >= limit) {
            summary.seeds_left += piece.count();
        } else {
            let tally = launcher.run(piece, out).inspect_err(|error| {
                results.fail("error", &format!("{error:#}"), None);
                _ = results.finish(false);
            });
            let Some(tally) = tally? else { return results.finish(false) };
            summary.add(piece, &tally);
            progress.piece_passed(piece, out)?;
        }
    }
    progress.finish(out)?;

    if summary.is_empty() {
        writeln!(out, "seeds {seeds}, shard {shard}: nothing to do")?;
        return results.finish(true);
    }
    writeln!(out, "seeds {seeds}, shard {shard}, code {code}")?;
    verdict::print_scheduler(replay.scheduler, out)?;
    results.finish(summary.print(require_marks, Detail::of_stdout(verbose), out)?)
}

/// Identifies the code by its executable, because any part of the program can change what a seed does.
fn hash_of(program: &Path) -> anyhow::Result<String> {
    let bytes = fs::read(program).with_context(|| format!("reading {}", program.display()))?;
    Ok(format!("{:016x}", Digest::default().bytes(&bytes).get()))
}
