//! The `trial` subcommand: runs trials and exercises without the main run.

use std::io::Write;
use std::sync::OnceLock;

use quorate_sim::trials;

use crate::arguments::TrialArguments;
use crate::progress::Progress;
use crate::verdict;

/// Runs the seeds, and returns whether all checks passed.
pub(crate) fn run(
    TrialArguments { names, seeds, jobs }: &TrialArguments,
    out: &mut impl Write,
) -> anyhow::Result<bool> {
    let all = Vec::from_iter(trials::names());
    if let Some(unknown) = names.split(',').find(|start| !all.iter().any(|name| name.starts_with(start))) {
        anyhow::bail!("no trial begins with {unknown:?}. The trials are: {}", all.join(", "));
    }
    let chosen = Vec::from_iter(all.into_iter().filter(|name| names.split(',').any(|start| name.starts_with(start))));
    let (progress, failure) = (Progress::new(seeds.count()), OnceLock::new());
    seeds.run_in_parallel(*jobs, |seed| {
        let failed = chosen.iter().find_map(|name| Some((seed, name, trials::run_alone(name, seed).err()?)));
        progress.done();
        failed.map(|failed| failure.get_or_init(|| failed)).is_none()
    });
    progress.finish();
    if let Some((seed, name, violation)) = failure.get() {
        writeln!(out, "seed {seed} FAILED: {violation}\nagain: quorate-sim trial {name} {seed}..{}", seed + 1)?;
        return Ok(false);
    }
    writeln!(out, "seeds {seeds}: {}", chosen.join(", "))?;
    verdict::print_passed(0, out)?;
    Ok(true)
}
