//! `doctor`: collects the state of every member and prints the findings of [`crate::doctor`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_api::etcdserverpb::{self as pb, AlarmRequest, MemberListRequest, StatusRequest};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;

use crate::cause::{Cause, probe};
use crate::client::Client;
use crate::commands::{Context, client_of};
use crate::doctor::{Answer, Cluster, Examined, Finding, Member, Trouble, diagnose, quantile};
use crate::download::verify;
use crate::escape::report;
use crate::failure::{Failure, Result, status_text};
use crate::flags::Flag;
use crate::go;
use crate::json::{self, Object};
use crate::print::{Show, Style, Text, alarm_name};
use crate::progress::Progress;
use crate::table::Table;
use crate::web;

pub(super) const FLAGS: &[Flag] = &[
    Flag::string(
        "backups",
        "",
        "directory that must contain a recent, valid backup, such as one from snapshot save --every",
    ),
    Flag::string("max-backup-age", "24h", "maximum age of the latest backup in --backups, such as 36h or 7d"),
];

/// The number of status calls that measure a member's response time.
const ASKED: usize = 3;
/// How long a member may take to apply the entries that other members had already committed.
const CATCH_UP: Duration = Duration::from_secs(2);

/// `doctor`.
pub(super) async fn doctor(context: &Context) -> Result<()> {
    context.no_arguments("doctor does not accept arguments")?;
    let max_age = age(context.args.string("max-backup-age")).map_err(|error| {
        let value = context.args.string("max-backup-age");
        context.misuse(&format!("invalid argument {value:?} for \"--max-backup-age\" flag: {error}"))
    })?;
    let client = Arc::new(client_of(context.config()?)?.silent());
    let progress = Progress::endless("checking the members");
    let mut examined = examine_all(&client).await?;
    for cluster in &mut examined.clusters {
        catch_up(&client, cluster).await;
    }
    let folder = context.args.string("backups");
    if !folder.is_empty() {
        progress.say("verifying the latest backup");
        examined.backups = backup_trouble(folder.as_ref(), max_age);
    }
    drop(progress);
    let members = examined.clusters.iter().map(|cluster| cluster.members.len()).sum();
    let report = Diagnosis { members, findings: diagnose(&examined) };
    context.printer.show(&report)?;
    if report.findings.is_empty() { Ok(()) } else { Err(Failure::silent(1)) }
}

/// Why the value of `--max-backup-age` is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
enum AgeError {
    /// Go's message for a value without days.
    #[error("{0}")]
    Duration(String),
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

/// Examines the given endpoints, and then the remaining members of their clusters.
async fn examine_all(client: &Arc<Client>) -> Result<Examined> {
    let mut given = JoinSet::new();
    for endpoint in client.config().endpoints.clone() {
        let client = client.clone();
        given.spawn(async move { (endpoint.clone(), examine(&client, &endpoint).await) });
    }
    let (mut clusters, mut examined) = (BTreeMap::<u64, Vec<(u64, Answer)>>::new(), Examined::default());
    for (endpoint, answer) in given.join_all().await {
        match answer {
            Ok((id, answer)) => {
                let cluster = answer.status.header.as_ref().map_or(0, |header| header.cluster_id);
                clusters.entry(cluster).or_default().push((id, answer));
            }
            Err(why) => examined.unreachable.push((endpoint, why)),
        }
    }
    examined.unreachable.sort_by(|(a, _), (b, _)| a.cmp(b));
    for (id, answers) in clusters {
        let cluster = examine_cluster(client, id, answers, &mut examined.unreachable).await?;
        examined.clusters.push(cluster);
    }
    Ok(examined)
}

/// Examines the members of cluster `id` that are not in `answers`, and removes their endpoints from `unreachable`.
async fn examine_cluster(
    client: &Arc<Client>,
    id: u64,
    mut answers: Vec<(u64, Answer)>,
    unreachable: &mut Vec<(String, Cause)>,
) -> Result<Cluster> {
    answers.sort_by(|(_, a), (_, b)| a.endpoint.cmp(&b.endpoint));
    let endpoints = answers.iter().map(|(_, answer)| answer.endpoint.clone()).collect();
    let mut cluster = Cluster { id, endpoints, ..Cluster::default() };
    let one = client.only(&cluster.endpoints[0]).map_err(Failure::bad_connection)?.silent();
    // Alarms cannot be listed without a leader, and a missing leader is the more urgent finding.
    if answers.iter().any(|(_, answer)| answer.status.leader != 0) {
        match one.alarm(AlarmRequest::default()).await {
            Ok(response) => {
                let alarms = response.alarms.iter().map(|a| (a.member_id, alarm_name(a.alarm()).to_owned()));
                cluster.alarms.extend(alarms);
            }
            Err(status) => report!("Could not list the alarms: {}", status_text(&status)),
        }
    }
    let mut others = JoinSet::new();
    for member in one.member_list(MemberListRequest { linearizable: false }).await?.members {
        match answers.iter().position(|(id, _)| *id == member.id) {
            Some(at) => cluster.members.push(describe(&member, Ok(answers.swap_remove(at).1))),
            None => {
                let is_its = |endpoint: &str| member.client_ur_ls.iter().any(|url| is_same(url, endpoint));
                unreachable.retain(|(endpoint, _)| !is_its(endpoint));
                let client = client.clone();
                others.spawn(async move { describe(&member, examine_any(&client, &member).await) });
            }
        }
    }
    cluster.members.extend(others.join_all().await);
    cluster.members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    Ok(cluster)
}

fn describe(member: &pb::Member, answer: std::result::Result<Answer, Cause>) -> Member {
    Member { id: member.id, name: member.name.clone(), is_learner: member.is_learner, answer }
}

fn is_same(url: &str, endpoint: &str) -> bool {
    let host = |text: &str| text.split_once("://").map_or(text, |(_, host)| host).trim_end_matches('/').to_owned();
    host(url) == host(endpoint)
}

async fn examine_any(client: &Client, member: &pb::Member) -> std::result::Result<Answer, Cause> {
    let wrong = |problem: String| Cause {
        kind: "unreachable",
        problem,
        advice: "correct the member's --advertise-client-urls".to_owned(),
    };
    let mut last = wrong("has not published any client URLs".to_owned());
    for url in &member.client_ur_ls {
        match examine(client, url).await {
            Ok((id, answer)) if id == member.id => return Ok(answer),
            Ok((id, _)) => last = wrong(format!("advertises {url}, but member {id:x} responds at that URL")),
            Err(why) => last = why,
        }
    }
    Err(last)
}

/// Examines one endpoint. Returns its member ID and its state.
async fn examine(client: &Client, endpoint: &str) -> std::result::Result<(u64, Answer), Cause> {
    // Probe first, because a call would retry until its timeout.
    probe(client.config(), endpoint).await?;
    let refused = |status: Status| Cause::of_status(&status);
    let one = client.only(endpoint).map_err(|error| Cause::unknown(&error))?.silent();
    let mut answer = Answer { endpoint: endpoint.to_owned(), took: Duration::MAX, ..Answer::default() };
    // The first call is not timed, because it opens the connection.
    answer.status = one.status(StatusRequest {}).await.map_err(refused)?;
    for _ in 0..ASKED {
        let asked = Instant::now();
        one.status(StatusRequest {}).await.map_err(refused)?;
        answer.took = answer.took.min(asked.elapsed());
    }
    // If metrics are served on another port, the clock and disk checks are skipped.
    let asked = SystemTime::now();
    if let Ok(page) = web::fetch(one.config(), endpoint, "/metrics").await {
        answer.clock = page.date.map(|date| (seconds_from(SystemTime::now(), date), seconds_from(asked, date) + 1.0));
        answer.sync_seconds = quantile(&page.text, "etcd_disk_wal_fsync_duration_seconds", 0.99);
        if answer.status.db_size_quota == 0 {
            answer.status.db_size_quota = page.metric("etcd_server_quota_backend_bytes").unwrap_or(0.0) as i64;
        }
    }
    if let Ok(page) = web::fetch(one.config(), endpoint, "/version").await {
        let version = page.text.split_once("\"quorate\":\"").and_then(|(_, rest)| rest.split('"').next());
        answer.quorate = version.map(str::to_owned);
    }
    if let Ok((uri, connector)) = one.config().target(endpoint)
        && let Ok(Some(expiry)) = connector.certificate_expiry(uri).await
    {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |now| now.as_secs());
        answer.certificate_days = Some((expiry - i64::try_from(now).unwrap_or(i64::MAX)).div_euclid(86_400));
    }
    Ok((answer.status.header.as_ref().map_or(0, |header| header.member_id), answer))
}

/// How many seconds `to` is after `from`; negative if it is before.
fn seconds_from(from: SystemTime, to: SystemTime) -> f64 {
    match to.duration_since(from) {
        Ok(after) => after.as_secs_f64(),
        Err(before) => -before.duration().as_secs_f64(),
    }
}

/// Polls lagging members for up to [`CATCH_UP`], and records whether they reached the highest index that any member
/// reported.
async fn catch_up(client: &Arc<Client>, cluster: &mut Cluster) {
    let answers = || cluster.members.iter().filter_map(|member| member.answer.as_ref().ok());
    let latest = answers().map(|answer| answer.status.raft_index).max().unwrap_or(0);
    let deadline = Instant::now() + CATCH_UP;
    let mut behind = JoinSet::new();
    for (at, member) in cluster.members.iter().enumerate() {
        let Ok(answer) = &member.answer else { continue };
        let (client, mut status) = (client.clone(), answer.status.clone());
        let endpoint = answer.endpoint.clone();
        behind.spawn(async move {
            while status.raft_applied_index < latest && Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(50)).await;
                if let Ok(one) = client.only(&endpoint)
                    && let Ok(newer) = one.silent().status(StatusRequest {}).await
                {
                    status.raft_applied_index = newer.raft_applied_index;
                }
            }
            (at, status.raft_applied_index)
        });
    }
    for (at, applied) in behind.join_all().await {
        if let Ok(answer) = &mut cluster.members[at].answer {
            answer.status.raft_applied_index = applied;
            answer.has_caught_up = applied >= latest;
        }
    }
}

/// Checks whether the latest backup in `folder` is missing, too old or damaged.
fn backup_trouble(folder: &Path, max_age: Duration) -> Option<Trouble> {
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
    let latest = snapshots.filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()))).max();
    let Some((taken, path)) = latest else {
        return trouble(format!("no backup found in {}", folder.display()), check_schedule);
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
    let why = verify(&path).err()?;
    trouble(format!("the latest backup, {name}, is invalid: {why}"), "run snapshot save now to take a new backup")
}

/// The output of `doctor`.
struct Diagnosis {
    members: usize,
    findings: Vec<Finding>,
}

impl Show for Diagnosis {
    fn simple(&self, style: Style, out: &mut Text) {
        match self.findings.len() {
            0 => out.line(format!("Nothing to act on. Members: {}.", self.members)),
            _ => out.verbatim(self.table(style).unwrap_or_default().trim_end()),
        }
    }

    fn json(&self, _style: Style) -> Option<String> {
        let findings = self.findings.iter().map(|finding| {
            Object::new()
                .raw("subject", json::string(&finding.subject))
                .raw("kind", json::string(finding.kind))
                .raw("problem", json::string(&finding.problem))
                .raw("advice", json::string(&finding.advice))
                .build()
        });
        let object = Object::new().raw("healthy", self.findings.is_empty()).raw("members", self.members);
        Some(object.raw("findings", json::list(findings)).build())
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
    fn ages_may_be_days() {
        let hours = |text| age(text).map(|age| age.as_secs_f64() / 3600.0);
        assert_eq!([hours("1d"), hours("1d12h"), hours("90m")], [Ok(24.0), Ok(36.0), Ok(1.5)]);
        for wrong in ["", "d", "1", "-1d", "1dd", "1d2", "999999999999999999d"] {
            assert!(hours(wrong).is_err(), "{wrong}");
        }
    }
}
