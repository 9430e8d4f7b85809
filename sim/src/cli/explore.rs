//! The `explore` subcommand: runs every schedule with few deviations.
#![expect(clippy::disallowed_types, reason = "the wall time of a search is not part of the simulation")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::Context;

use super::arguments::ExploreArguments;
use super::seeds::Seeds;
use super::{mutants, output};
use crate::components::explore::{Scenario, explore};
use crate::plan::text_file;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Explores the scenarios with more and more deviations, so that a failure has the fewest. Returns whether all runs passed.
pub(crate) fn run(arguments: &ExploreArguments, out: &mut impl Write) -> anyhow::Result<bool> {
    arguments.mutant.as_deref().map(mutants::plant).transpose()?;
    let (scenarios, began, mut total) = (choose(arguments)?, Instant::now(), 0);
    let has_time = || arguments.minutes.is_none_or(|limit| began.elapsed() < limit);
    let most = usize::from(arguments.deviations.unwrap_or(u8::from(arguments.scenario.is_none())));
    for (k, scenario) in (0..=most).flat_map(|k| scenarios.iter().map(move |it| (k, it))) {
        if scenario.voters > 3 && k == most && k > 1 {
            continue;
        }
        let (parts, results) = (if k < 2 { 1 } else { 64 }, Mutex::new(BTreeMap::new()));
        Seeds { from: 0, to: parts }.run_in_parallel(arguments.jobs, |part| {
            let explored = explore(scenario, k, ((part + (arguments.from as u64) % parts) % parts, parts));
            let continues = explored.failure.is_none() && has_time();
            results.lock().expect("no holder panics").insert(part, explored);
            continues
        });
        let results = Vec::from_iter(results.into_inner().expect("no holder panics").into_values());
        results.iter().flat_map(|it| &it.log).filter(|_| arguments.log).try_for_each(|line| writeln!(out, "{line}"))?;
        if let Some((violation, replay)) = results.iter().find_map(|it| it.failure.as_ref()) {
            writeln!(out, "{} FAILED at k={k}: {}", scenario.name, output::with_class(violation))?;
            write!(out, "To repeat the run, pass a file with these lines to --scenario:\n\n{replay}")?;
            return Ok(false);
        }
        let (runs, is_whole) = (results.iter().map(|it| it.runs).sum::<u64>(), results.len() as u64 == parts);
        total += runs;
        writeln!(out, "  {:<20} k={k} {runs:>10} runs{}", scenario.name, if is_whole { "" } else { " (incomplete)" })?;
        if !has_time() {
            writeln!(out, "the time was up")?;
            break;
        }
    }
    writeln!(out, "{total} runs in {:.1} s", began.elapsed().as_secs_f64())?;
    writeln!(out, "{}", output::PASSED)?;
    Ok(true)
}

fn choose(ExploreArguments { names, scenario, from, .. }: &ExploreArguments) -> anyhow::Result<Vec<Scenario>> {
    let mut all = Scenario::prepared();
    if let Some(path) = scenario {
        let text = File::open(path).and_then(|file| text_file::read(file, FILE_BYTES_MAX));
        let text = text.with_context(|| format!("reading {}", path.display()))?;
        all = Scenario::parse(&text).map_err(anyhow::Error::msg).with_context(|| format!("in {}", path.display()))?;
    }
    let known = Vec::from_iter(all.iter().map(|it| it.name.clone()));
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        anyhow::bail!("there is no scenario {name:?}. The scenarios are: {}", known.join(", "));
    }
    all.retain(|it| names.is_empty() || names.contains(&it.name));
    let first = from.checked_rem(all.len()).context("the file has no scenario")?;
    all.rotate_left(first);
    Ok(all)
}
