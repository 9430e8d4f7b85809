//! `doctor`: collects the state of every member and prints the findings of [`crate::doctor`].

mod archive;
mod certificates;
mod syncs;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_doctor::checkup::{Checkup, Outcome};
use serde::Serialize;

use crate::client::{Client, Config};
use crate::commands::backup::cluster_of;
use crate::commands::context_update::Difference;
use crate::commands::upgrade::pending;
use crate::commands::{context_update, usage};
use crate::doctor::{Cluster, Finding, Trouble};
use crate::download::{check_file, is_doubtful};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{List, object};
use crate::line::Context;
use crate::members::examine::{Records, catch_up, examine_all, reports};
use crate::members::flags::fetch_flags;
use crate::members::setup::fetch_setups;
use crate::migration::report::{Comparison, Phase, Report};
use crate::print::{Show, Style, Text};
use crate::progress::Progress;
use crate::table::{Table, wrap};
use crate::terminal::{Colour, is_read_on};
use crate::{escape, expiry, go};

pub(super) const FLAGS: &[Flag] = &[
    Flag::string(
        "backups",
        "",
        "directory that must contain a recent, valid backup, such as one from snapshot save --every",
    ),
    Flag::string("max-backup-age", "24h", "maximum age of the latest backup in --backups, such as 36h or 7d"),
];

/// The width of the output on a terminal.
const COLUMNS: usize = 80;

/// `doctor`.
pub(super) async fn doctor(context: &Context) -> Result<()> {
    context.no_arguments("doctor does not accept arguments")?;
    let max_age = age(context.args.string("max-backup-age")).map_err(|error| {
        let value = context.args.string("max-backup-age");
        context.misuse(&format!("invalid argument {value:?} for \"--max-backup-age\" flag: {error}"))
    })?;
    if context.args.is_given("max-backup-age") && context.args.string("backups").is_empty() {
        return Err(Failure::bad_args("--max-backup-age needs the directory of the backups: add --backups DIR"));
    }
    if context.args.is_given("backups") && context.args.string("backups").is_empty() {
        return Err(Failure::bad_args("--backups is empty, so no backup would be checked"));
    }
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let progress = Progress::endless("checking the members");
    let (mut examined, records) = examine_all(&client).await;
    let program = context.invocation();
    // These checks run together, so that members which hang now cost only one more timeout.
    let mut caught_up = examined.clusters.clone();
    let (_, notes, setups, certificates, archives, flags, later_pages) = tokio::join!(
        join_all(caught_up.iter_mut().map(|cluster| catch_up(&client, cluster))),
        join_all(examined.clusters.iter().map(|cluster| notes(&client, cluster, &records, &program))),
        fetch_setups(client.config(), &examined),
        certificates::collect(client.config(), &examined, &records),
        archive::collect(&client, &examined),
        fetch_flags(&client, &examined.clusters),
        syncs::collect(client.config(), &examined),
    );
    examined.clusters = caught_up;
    later_pages.add_to(&mut examined);
    let own_certificates = client.config().connector.certificates().await.to_vec();
    let folder = context.args.string("backups");
    if !folder.is_empty() {
        progress.say("verifying the latest backup");
        examined.backups = backup_trouble(folder.as_ref(), &examined.clusters, max_age);
    }
    drop(progress);
    let members = examined.clusters.iter().map(|cluster| cluster.members.len()).sum();
    let difference = context_update::difference(context, client.config(), &examined, &records);
    let checkup =
        Checkup { examined, records, setups, flags, certificates, own_certificates, archives, now: expiry::now() };
    let Outcome { mut findings, notes: mut of_checks, is_complete } = checkup.run();
    match difference {
        Some(Difference::Stale(finding)) => findings.push(finding),
        Some(Difference::Partial(note)) => of_checks.push(note),
        None => {}
    }
    let report = Diagnosis {
        members,
        findings,
        is_complete,
        notes: [notes.concat(), of_checks, plain_notes(client.config())].concat(),
    };
    context.printer.show(&report)?;
    if report.findings.is_empty() { Ok(()) } else { Err(Failure::silent(1)) }
}

/// Why the value of `--max-backup-age` is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
enum AgeError {
    /// Go's message for a value without days.
    #[error("{0}")]
    Duration(go::DurationError),
    #[error("expected a duration such as 1d, 36h or 90m")]
    Days,
}

/// Parses a duration that may start with a number of days, such as `7d`, `1d12h` or `36h`.
fn age(text: &str) -> std::result::Result<Duration, AgeError> {
    const DAY: Duration = Duration::from_secs(86_400);
    let Some((days, rest)) = text.split_once('d') else { return go::parse_duration(text).map_err(AgeError::Duration) };
    let days = days.parse().ok().and_then(|days| DAY.checked_mul(days));
    let rest = if rest.is_empty() { Ok(Duration::ZERO) } else { go::parse_duration(rest) };
    let age = days.zip(rest.ok()).and_then(|(days, rest)| days.checked_add(rest));
    age.ok_or(AgeError::Days)
}

/// Describes the largest keys of a full store, a migration and a pending upgrade.
async fn notes(client: &Arc<Client>, cluster: &Cluster, records: &Records, program: &str) -> Vec<String> {
    let (usage, reports, step) = tokio::join!(
        usage::notes(client, cluster, program),
        reports(client, cluster, records),
        pending(client, cluster)
    );
    [usage, move_notes(cluster, &reports, program), step.map(|step| step.note(program)).unwrap_or_default()].concat()
}

/// Names the endpoints whose scheme turns off this client's certificate flags.
fn plain_notes(config: &Config) -> Vec<String> {
    let plain = config.endpoints.iter().filter(|endpoint| config.is_secure && endpoint.starts_with("http://"));
    plain
        .map(|endpoint| format!("The certificate flags have no effect on {endpoint}, which is not an https:// URL."))
        .collect()
}

/// Describes a migration from etcd that is in progress. That needs no action, because a canary may run for weeks.
fn move_notes(cluster: &Cluster, reports: &BTreeMap<u64, Report>, program: &str) -> Vec<String> {
    if reports.is_empty() || reports.values().any(|report| report.phase != Phase::Following) {
        return Vec::new();
    }
    let comparisons = cluster.members.iter().filter(|member| member.answer.is_ok()).filter_map(|member| {
        let result = match reports.get(&member.id)?.comparison {
            Comparison::Unknown => "has not compared its state with etcd's yet".to_owned(),
            Comparison::Equal(revision) => format!("had the same state as etcd at revision {revision}"),
            Comparison::Different(_) => return None, // That is a finding.
        };
        Some(format!("{} runs Quorate, and {result}.", member.label()))
    });
    let first = format!("A move from etcd is in progress. Run \"{program} migrate status\" for the next step.");
    [first].into_iter().chain(comparisons).collect()
}

/// Checks whether the latest backup in `folder` is missing, too old, doubtful or damaged. Several clusters may share a
/// folder, so files whose names have the ID of another cluster do not count.
fn backup_trouble(folder: &Path, clusters: &[Cluster], max_age: Duration) -> Option<Trouble> {
    let trouble = |problem: String, advice: &str| Some(Trouble { problem, advice: advice.to_owned() });
    let check_schedule = "make sure that snapshot save --every is running";
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) => {
            let problem = format!("cannot read {}: {}", folder.display(), go::system_error(&error));
            return trouble(problem, "check the path in --backups");
        }
    };
    let snapshots = entries.flatten().filter(|entry| entry.path().extension().is_some_and(|it| it == "db"));
    let is_foreign = |id: u64| !clusters.is_empty() && clusters.iter().all(|cluster| cluster.id != id);
    let snapshots = snapshots.filter(|entry| !entry.file_name().to_str().and_then(cluster_of).is_some_and(is_foreign));
    let latest = snapshots.filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()))).max();
    let Some((taken, path)) = latest else {
        return trouble(format!("no backup of this cluster found in {}", folder.display()), check_schedule);
    };
    let name = path.file_name().unwrap_or_default().display();
    let age = taken.elapsed().unwrap_or_default();
    if age > max_age {
        let age = match age.as_secs() / 86_400 {
            0 | 1 => go::format_duration(Duration::from_secs(age.as_secs())),
            days => format!("{days} days"),
        };
        return trouble(format!("the latest backup, {name}, is {age} old"), check_schedule);
    }
    if is_doubtful(&path) == Some(true) {
        let problem = format!("the latest backup, {name}, was saved during a CORRUPT alarm, so it may have wrong data");
        return trouble(problem, "keep the backups from before the alarm, and take a new one after the repair");
    }
    let why = check_file(&path).err()?;
    trouble(format!("the latest backup, {name}, is invalid: {why}"), "run snapshot save now to take a new backup")
}

/// The output of `doctor`.
struct Diagnosis {
    members: usize,
    findings: Vec<Finding>,
    /// Whether all checks could run.
    is_complete: bool,
    /// Facts that need no action.
    notes: Vec<String>,
}

impl Diagnosis {
    fn all_clear(&self) -> String {
        let verdict =
            if self.is_complete { "Nothing to act on" } else { "No problems found, but some checks were skipped" };
        format!("{verdict}. Members: {}.", self.members)
    }

    /// Returns each problem with its advice below it, and then the notes.
    fn for_terminal(&self) -> Vec<String> {
        let mut paragraphs = Vec::from_iter(self.findings.is_empty().then(|| vec![self.all_clear()]));
        for Finding { subject, problem, advice, .. } in &self.findings {
            let problem = fit("", &format!("{subject}: {problem}")).into_iter().map(|line| Colour::Red.on_stdout(line));
            paragraphs.push(problem.chain(fit("  Advice: ", advice)).collect());
        }
        if !self.notes.is_empty() {
            paragraphs.push(self.notes.iter().flat_map(|note| fit("", note)).collect());
        }
        paragraphs.join(&String::new())
    }
}

/// Escapes `text`, and wraps it to the right of `label`. A word that is too long is split, because it may be a path.
fn fit(label: &str, text: &str) -> Vec<String> {
    let (indent, mut lines) = (label.len(), Vec::new());
    for line in wrap(&escape::name(text), COLUMNS - indent) {
        for part in Vec::from_iter(line.chars()).chunks(COLUMNS - indent) {
            lines.push(format!("{:indent$}{}", if lines.is_empty() { label } else { "" }, String::from_iter(part)));
        }
    }
    lines
}

impl Show for Diagnosis {
    fn simple(&self, style: Style, out: &mut Text) {
        if is_read_on(&std::io::stdout()) {
            return self.for_terminal().iter().for_each(|line| out.styled(line));
        }
        match self.findings.len() {
            0 => out.line(self.all_clear()),
            _ => out.lines(self.table(style).unwrap_or_default().trim_end()),
        }
        self.notes.iter().for_each(|note| out.line(note));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let findings = self.findings.iter().map(|Finding { subject, kind, problem, advice, .. }| {
            object! { subject, kind, problem, advice }
        });
        Some(object! {
            healthy: self.findings.is_empty(),
            members: self.members,
            incomplete?: !self.is_complete,
            findings: List(findings),
            notes?: &self.notes,
        })
    }

    fn table(&self, _style: Style) -> Option<String> {
        let mut table = Table::new(&["WHO", "PROBLEM", "WHAT TO DO"]).left();
        for Finding { subject, problem, advice, .. } in &self.findings {
            table.row(vec![subject.clone(), problem.clone(), advice.clone()]);
        }
        Some(table.render())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_words_and_control_characters_fit_the_terminal() {
        let lines = fit("  Advice: ", &format!("check \x1b[2J {} now", "é".repeat(100)));
        let indent = " ".repeat(10);
        let rest = ["é".repeat(70), "é".repeat(30), "now".to_owned()].map(|line| format!("{indent}{line}"));
        assert_eq!((lines[0].as_str(), &lines[1..]), ("  Advice: check \\x1b[2J", &rest[..]));
    }

    #[test]
    fn ages_may_be_days() {
        let hours = |text| age(text).map(|age| age.as_secs_f64() / 3600.0);
        assert_eq!([hours("1d"), hours("1d12h"), hours("90m")], [Ok(24.0), Ok(36.0), Ok(1.5)]);
        for wrong in ["", "d", "1", "-1d", "1dd", "1d2", "999999999999999999d"] {
            assert!(hours(wrong).is_err(), "{wrong}");
        }
    }
}
