//! The `trial` subcommand: lists and runs component tests, disasters and the runs of one feature.

use std::io::Write;
use std::sync::OnceLock;

use quorate_sim::SideRun;
use quorate_sim::trials::{self, Trial};

use crate::arguments::TrialArguments;
use crate::progress::Progress;
use crate::seeds::Seeds;
use crate::{mutants, replay, verdict};

/// Whether one word of the `NAMES` argument selects `trial`.
fn selects(word: &str, trial: &Trial) -> bool {
    trial.name.starts_with(word) || word == trial.group || (word == "components" && trial.is_component_test())
}

/// Returns the trials that `names` selects.
fn choose(names: &str) -> anyhow::Result<Vec<Trial>> {
    let all = Vec::from_iter(trials::catalogue());
    if let Some(unknown) = names.split(',').find(|word| !all.iter().any(|trial| selects(word, trial))) {
        let existing = Vec::from_iter(all.iter().map(|it| it.name));
        anyhow::bail!("no trial begins with {unknown:?}. The trials are: {}", existing.join(", "));
    }
    Ok(all.into_iter().filter(|trial| names.split(',').any(|word| selects(word, trial))).collect())
}

/// Prints the mean CPU time of each trial in microseconds. Returns whether all runs passed.
fn print_costs(names: &[&'static str], seeds: Seeds, out: &mut impl Write) -> anyhow::Result<bool> {
    let mut passed = true;
    for name in names {
        let began = quorate_sim::run::cpu_seconds();
        passed &= (seeds.from..seeds.to).all(|seed| trials::run_alone(name, seed).is_ok());
        writeln!(out, "{name} {:.0}", (quorate_sim::run::cpu_seconds() - began) * 1e6 / seeds.count() as f64)?;
    }
    Ok(passed)
}

/// Lists the trials, or runs them with each seed. Returns whether all checks passed.
pub(crate) fn run(arguments: &TrialArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    let TrialArguments { names, seeds, jobs, list, costs, mutant } = arguments;
    mutant.as_deref().map(mutants::plant).transpose()?;
    let names = names.as_deref().unwrap_or_default();
    if *list {
        for Trial { group, name, about, .. } in choose(names)? {
            writeln!(out, "{group:<9} {name:<26} {about}")?;
        }
        return Ok(true);
    }
    let chosen = Vec::from_iter(choose(names)?.iter().map(|trial| trial.name));
    if *costs {
        return print_costs(&chosen, *seeds, out);
    }
    let (progress, failure) = (Progress::new(seeds.count()), OnceLock::new());
    seeds.run_in_parallel(*jobs, |seed| {
        let failed = chosen.iter().find_map(|name| Some((seed, name, trials::run_alone(name, seed).err()?)));
        progress.done();
        failed.map(|failed| failure.get_or_init(|| failed)).is_none()
    });
    progress.finish();
    if let Some((seed, name, violation)) = failure.get() {
        let command = replay::subcommand(&SideRun::Test(name, *seed).arguments(), mutant.as_deref());
        writeln!(out, "seed {seed} FAILED: {}\nagain: {command}", verdict::with_class(violation))?;
        return Ok(false);
    }
    writeln!(out, "seeds {seeds}: {}", chosen.join(", "))?;
    verdict::print_passed(0, out)?;
    Ok(true)
}
