//! The `failover` subcommand: simulates the failover policy of `quoratectl` and the proxies.

use std::io::Write;
use std::sync::Mutex;

use quorate_sim::Scheduler;
use quorate_sim::failover::{self, Counts};

use crate::arguments::FailoverArguments;
use crate::progress::Progress;
use crate::{replay, verdict};

/// Runs the seeds, and returns whether all checks passed.
pub(crate) fn run(
    &FailoverArguments { seeds, jobs }: &FailoverArguments,
    out: &mut impl Write,
) -> anyhow::Result<bool> {
    let (progress, results) = (Progress::new(seeds.count()), Mutex::new(Vec::new()));
    seeds.run_in_parallel(jobs, |seed| {
        let result = failover::run(seed, None);
        let has_passed = result.is_ok();
        results.lock().expect("no thread panics while it holds the lock").push((seed, result));
        progress.done();
        has_passed
    });
    progress.finish();
    let mut total = Counts::default();
    for (seed, result) in results.into_inner().expect("no thread panics while it holds the lock") {
        match result {
            Ok(counts) => total += counts,
            Err((violation, faults)) => {
                faults.iter().try_for_each(|fault| writeln!(out, "fault: {fault}"))?;
                writeln!(
                    out,
                    "to shrink this run, pass --seed {} --scheduler queue to quorate-sim",
                    failover::main_seed(seed)
                )?;
                let command = replay::subcommand(&format!("failover {seed}..{}", seed + 1), None);
                writeln!(out, "seed {seed} FAILED: {}\nagain: {command}", verdict::with_class(&violation))?;
                return Ok(false);
            }
        }
    }
    let Counts { calls, abandoned, unknown_writes, .. } = total;
    writeln!(out, "seeds {seeds}: {calls} calls, {abandoned} abandoned attempts, {unknown_writes} unknown writes")?;
    verdict::print_scheduler(Scheduler::Queue, out)?;
    verdict::print_passed(0, out)?;
    Ok(true)
}
