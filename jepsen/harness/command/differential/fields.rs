//! Shows that every request field has the same effect on etcd and on Quorate.
//!
//! A [`Probe`] repeats one request with many subsets of its fields, and both servers must agree on each of them. A field
//! has an *effect* if leaving it out changes etcd's answers, so a server that ignores the field cannot pass.

mod goals;
mod probe;
mod probes;
mod step;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow};
use serde_json::Value;

use self::goals::Goal;
use self::probe::{Group, Probe};
use self::step::Step;
use crate::differential::cluster::Setup;
use crate::differential::op::Outcome;
use crate::differential::session::Session;
use crate::differential::{justified, report};

/// Runs all probes. Returns whether the servers agreed, and the probes reached every goal.
pub(crate) async fn check(setup: &Setup) -> anyhow::Result<bool> {
    let groups = probes::all();
    let results = futures_util::future::try_join_all(groups.iter().map(|group| run_group(setup, group))).await?;
    let Some(reached) = results.into_iter().collect::<Option<Vec<_>>>() else { return Ok(false) };
    let reached: BTreeSet<Goal> = reached.into_iter().flatten().chain(goals::sent_by(&groups)).collect();
    // An older etcd lacks some of the methods and fields.
    let is_current = setup.etcd_minor()? >= justified::CURRENT;
    let problems = if is_current { goals::problems(goals::all(), &reached) } else { Vec::new() };
    problems.iter().for_each(|problem| println!("FAILED: {problem}"));
    let effects = reached.iter().filter(|goal| matches!(goal, Goal::Effect(_))).count();
    println!("{effects} request fields and enum values have the same effect on both servers");
    Ok(problems.is_empty())
}

/// Returns the effects that the group has shown, or `None` after a difference.
async fn run_group(setup: &Setup, group: &Group) -> anyhow::Result<Option<BTreeSet<Goal>>> {
    let setup = Setup { members: group.members, ..setup.clone() };
    for attempt in 1..=group.attempts {
        let mut session = Session::start(&setup, group.options).await?;
        let mut reached = BTreeSet::new();
        let run = async {
            for probe in &group.probes {
                run_probe(&mut session, probe, &mut reached).await?;
            }
            anyhow::Ok(())
        };
        let Err(error) = run.await else { return Ok(Some(reached)) };
        let verdict = if attempt == group.attempts { "FAILED" } else { "repeating on new clusters" };
        println!("{verdict}: {error:#}{}", session.end().unwrap_or_default());
    }
    Ok(None)
}

async fn run_probe(session: &mut Session, probe: &Probe, reached: &mut BTreeSet<Goal>) -> anyhow::Result<()> {
    run_steps(session, &probe.given).await?;
    for family in probe.families() {
        let mut seen = BTreeMap::new();
        for (fields, request) in &family.variants {
            seen.insert(fields, observe(session, probe, request).await?);
        }
        for (fields, with) in &seen {
            for field in *fields {
                let mut others = (*fields).clone();
                others.remove(field);
                let label = family.labels[field].clone();
                let goal = if with.is_refused { Goal::Refusal(label) } else { Goal::Effect(label) };
                let differs = seen.get(&others).is_some_and(|without| without != with);
                // The repetition shows that the field causes the change, and not the state that earlier variants left.
                if differs
                    && !reached.contains(&goal)
                    && observe(session, probe, &family.variants[*fields]).await? == *with
                {
                    reached.insert(goal);
                }
            }
        }
    }
    Ok(())
}

/// etcd's answers to a request and to the steps after it.
#[derive(PartialEq)]
struct Observation {
    is_refused: bool,
    answers: String,
}

async fn observe(session: &mut Session, probe: &Probe, request: &Value) -> anyhow::Result<Observation> {
    let run = async {
        run_steps(session, &probe.before).await?;
        let base = session.revision;
        let mut outcomes = run_steps(session, &[probe.step(request)]).await?;
        outcomes.extend(run_steps(session, &probe.after).await?);
        anyhow::Ok(Observation {
            is_refused: outcomes[0].is_refusal(),
            answers: rebased(&format!("{outcomes:?}"), base),
        })
    };
    run.await.with_context(|| format!("probe {} {request}", probe.subject.method.name()))
}

async fn run_steps(session: &mut Session, steps: &[Step]) -> anyhow::Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for step in steps {
        let op = step.op(session.revision);
        outcomes.push(session.step(&op).await.map_err(|difference| anyhow!(report::difference(&op, &difference)))?);
    }
    Ok(outcomes)
}

/// Makes the revisions in printed answers relative to `base`, because each variant starts at a later revision.
fn rebased(answers: &str, base: i64) -> String {
    let mut is_revision = false;
    let rebase = |word: &str| {
        let revision = word.trim_end_matches(',').parse::<i64>().ok().filter(|number| is_revision && *number > 0);
        is_revision = word.ends_with("revision:") || word == "rev:";
        revision.map_or_else(|| word.to_owned(), |revision| format!("@{}", revision - base))
    };
    answers.split(' ').map(rebase).collect::<Vec<_>>().join(" ")
}
