//! Finds the members behind a list of endpoints and collects their state, for `doctor`, `status`,
//! `migrate status` and `upgrade finalize`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_api::etcdserverpb::{self as pb, MemberListRequest, StatusRequest};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::cause::{Cause, awaited_members, probe};
use crate::client::Client;
use crate::doctor::{Answer, Cluster, Examined, Member, quantile};
use crate::failure::{Failure, Result};
use crate::migration::report::{DIVERGED, HALTED, Report, STALEMATE};
use crate::{expiry, web};

/// The number of status calls that measure a member's response time.
const ASKED: usize = 3;
/// How long a member may take to apply the entries that other members had already committed.
const CATCH_UP: Duration = Duration::from_secs(2);
/// The [`Cause::kind`] of a learner that has refused a login.
const LEARNER: &str = "learner";

/// The record of each member, by cluster ID and member ID.
pub(super) type Records = BTreeMap<(u64, u64), pb::Member>;

/// An endpoint, and its member ID and state.
type Examination = (String, std::result::Result<(u64, Answer), Cause>);

/// Examines the given endpoints, and then the remaining members of their clusters. Alarms are not listed.
pub(super) async fn examine_all(client: &Arc<Client>) -> Result<(Examined, Records)> {
    let mut given = examine_each(client, client.config().endpoints.clone()).await;
    if !given.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|(_, answer)| !answer.status.is_learner)) {
        // Only a serving voter lists the members. But any member that follows etcd names the others in its report.
        let running = given.iter().filter(|(_, answer)| answer.as_ref().err().is_none_or(is_running));
        let reports = Report::fetch_all(client.config(), running.map(|(endpoint, _)| endpoint.clone())).await;
        let urls = reports.into_values().next().map(|report| report.client_urls).unwrap_or_default();
        given.extend(examine_each(client, urls).await.into_iter().filter(|(_, answer)| answer.is_ok()));
    }
    let (mut clusters, mut examined) = (BTreeMap::<u64, Vec<(u64, Answer)>>::new(), Examined::default());
    for (endpoint, answer) in given {
        match answer {
            Ok((id, answer)) => {
                let cluster = answer.status.header.as_ref().map_or(0, |header| header.cluster_id);
                clusters.entry(cluster).or_default().push((id, answer));
            }
            Err(why) => examined.unreachable.push((endpoint, why)),
        }
    }
    // A learner is examined again as a member of its cluster.
    examined.unreachable.retain(|(_, cause)| cause.kind != LEARNER || clusters.is_empty());
    examined.unreachable.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut records = Records::new();
    for (id, answers) in clusters {
        let cluster = examine_cluster(client, id, answers, &mut examined.unreachable, &mut records).await?;
        examined.clusters.push(cluster);
    }
    Ok((examined, records))
}

/// Returns the examined cluster. Fails unless there is exactly one.
pub(super) fn only_cluster(Examined { mut clusters, unreachable, .. }: Examined) -> Result<Cluster> {
    if clusters.len() > 1 {
        let text = format!("the endpoints belong to {} clusters: pass only those of one cluster", clusters.len());
        return Err(Failure::error(text));
    }
    let causes = unreachable.iter().map(|(endpoint, cause)| format!("{endpoint} {cause}"));
    clusters.pop().ok_or_else(|| Failure::error(causes.collect::<Vec<_>>().join("; ")))
}

/// Returns whether an unusable endpoint may be a Quorate member that still serves its report.
fn is_running(cause: &Cause) -> bool {
    matches!(cause.kind, "starting" | HALTED | DIVERGED | STALEMATE | LEARNER)
}

/// Fetches the reports of the members that run Quorate, and returns them by member ID.
pub(super) async fn reports(client: &Client, cluster: &Cluster, records: &Records) -> BTreeMap<u64, Report> {
    let url = |member: &Member| match &member.answer {
        Ok(answer) => answer.quorate.as_ref().map(|_| answer.endpoint.clone()),
        Err(cause) if is_running(cause) => records.get(&(cluster.id, member.id))?.client_ur_ls.first().cloned(),
        Err(_) => None,
    };
    Report::fetch_all(client.config(), cluster.members.iter().filter_map(url)).await
}

async fn examine_each(client: &Arc<Client>, endpoints: Vec<String>) -> Vec<Examination> {
    let mut examinations = JoinSet::new();
    for endpoint in endpoints {
        let client = client.clone();
        examinations.spawn(async move { (endpoint.clone(), examine(&client, &endpoint).await) });
    }
    examinations.join_all().await
}

/// Examines the members of cluster `id` that are not in `answers`, and removes their endpoints from `unreachable`.
/// Adds the records of all its members to `records`.
async fn examine_cluster(
    client: &Arc<Client>,
    id: u64,
    mut answers: Vec<(u64, Answer)>,
    unreachable: &mut Vec<(String, Cause)>,
    records: &mut Records,
) -> Result<Cluster> {
    answers.sort_by(|(_, a), (_, b)| a.endpoint.cmp(&b.endpoint));
    let endpoints = answers.iter().map(|(_, answer)| answer.endpoint.clone()).collect();
    let mut cluster = Cluster { id, endpoints, ..Cluster::default() };
    let voter = answers.iter().map(|(_, answer)| answer).find(|answer| !answer.status.is_learner);
    let endpoint = voter.map_or(&cluster.endpoints[0], |answer| &answer.endpoint);
    let one = client.at(endpoint).silent();
    let list = one.member_list(MemberListRequest { linearizable: false }).await?;
    let for_learners = Arc::new(one.with_current_token());
    let mut others = JoinSet::new();
    for member in list.members {
        records.insert((id, member.id), member.clone());
        match answers.iter().position(|(id, _)| *id == member.id) {
            Some(at) => cluster.members.push(describe(&member, Ok(answers.swap_remove(at).1))),
            None => {
                let is_its = |endpoint: &str| member.client_ur_ls.iter().any(|url| is_same(url, endpoint));
                unreachable.retain(|(endpoint, _)| !is_its(endpoint));
                let client = Arc::clone(if member.is_learner { &for_learners } else { client });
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
    let silent = |problem: String, advice: &str| Cause { kind: "silent", problem, advice: advice.to_owned() };
    let mut last = silent(
        "has not published any client URLs".to_owned(),
        "start the member; if it is running, its log shows what it is waiting for",
    );
    for url in &member.client_ur_ls {
        match examine(client, url).await {
            Ok((id, answer)) if id == member.id => return Ok(answer),
            Ok((id, _)) => {
                let problem = format!("advertises {url}, but member {id:x} responds at that URL");
                last = silent(problem, "correct the member's --advertise-client-urls");
            }
            Err(why) => last = why,
        }
    }
    Err(last)
}

/// Examines one endpoint. Returns its member ID and its state.
async fn examine(client: &Client, endpoint: &str) -> std::result::Result<(u64, Answer), Cause> {
    // Probe first, because a call would retry until its timeout.
    // A member that halts while it starts fails the probe, but serves its report.
    let report = timeout(client.config().dial_timeout, Report::fetch(client.config(), endpoint));
    let (probed, report) = tokio::join!(probe(client.config(), endpoint), report);
    if let Some(cause) = report.ok().flatten().and_then(|report| report.refusal()) {
        return Err(cause);
    }
    probed?;
    let refused = |status: Status| match status.message().ends_with("rpc not supported for learner") {
        true => Cause {
            kind: LEARNER,
            problem: "is a learner, which refuses logins".to_owned(),
            advice: "add the endpoint of a voter".to_owned(),
        },
        false => Cause::of_status(&status),
    };
    let one = client.at(endpoint).silent();
    let mut answer = Answer { endpoint: endpoint.to_owned(), took: Duration::MAX, ..Answer::default() };
    // The first call is not timed, because it opens the connection.
    answer.status = one.status(StatusRequest {}).await.map_err(refused)?;
    // Older versions answer while they wait for the initial members, and list even the running ones without client URLs.
    if answer.status.leader == 0
        && let Some(cause) = awaited_members(one.config(), endpoint).await
    {
        return Err(cause);
    }
    for _ in 0..ASKED {
        let asked = Instant::now();
        one.status(StatusRequest {}).await.map_err(refused)?;
        answer.took = answer.took.min(asked.elapsed());
    }
    // If metrics are served on another port, the clock and disk checks are skipped.
    let asked = SystemTime::now();
    if let Ok(page) = web::get(one.config(), endpoint, "/metrics").await {
        answer.clock = page.date.map(|date| (seconds_from(SystemTime::now(), date), seconds_from(asked, date) + 1.0));
        answer.sync_seconds = quantile(&page.text, "etcd_disk_wal_fsync_duration_seconds", 0.99);
        if answer.status.db_size_quota == 0 {
            answer.status.db_size_quota = page.metric("etcd_server_quota_backend_bytes").unwrap_or(0.0) as i64;
        }
    }
    if let Ok(page) = web::get(one.config(), endpoint, "/version").await {
        let version = page.text.split_once("\"quorate\":\"").and_then(|(_, rest)| rest.split('"').next());
        answer.quorate = version.map(str::to_owned);
    }
    if let Ok((uri, connector)) = one.config().target(endpoint)
        && let limit = one.config().command_timeout.unwrap_or(one.config().dial_timeout)
        && let Ok(Ok(Some(not_after))) = timeout(limit, connector.certificate_expiry(uri)).await
    {
        answer.certificate_days = Some((not_after - expiry::now()).div_euclid(expiry::DAY));
    }
    Ok((answer.status.header.as_ref().map_or(0, |header| header.member_id), answer))
}

/// Returns a client with a token from a voter, if a learner of `cluster` would otherwise be asked for a login.
pub(super) async fn client_for_learners(client: &Arc<Client>, cluster: &Cluster) -> Arc<Client> {
    if client.config().user.is_some()
        && cluster.answers().any(|answer| answer.status.is_learner)
        && let Some(voter) = cluster.answers().find(|answer| !answer.status.is_learner)
        && let one = client.at(&voter.endpoint)
        && one.connect().await.is_ok()
    {
        return Arc::new(one.with_current_token());
    }
    Arc::clone(client)
}

/// Polls lagging members for up to [`CATCH_UP`], and records whether they reached the highest index that any member
/// reported.
pub(super) async fn catch_up(client: &Arc<Client>, cluster: &mut Cluster) {
    let latest = cluster.answers().map(|answer| answer.status.raft_index).max().unwrap_or(0);
    let deadline = Instant::now() + CATCH_UP;
    let mut behind = JoinSet::new();
    let for_learners = client_for_learners(client, cluster).await;
    for (at, member) in cluster.members.iter().enumerate() {
        let Ok(answer) = &member.answer else { continue };
        let client = Arc::clone(if member.is_learner { &for_learners } else { client });
        let mut status = answer.status.clone();
        let endpoint = answer.endpoint.clone();
        behind.spawn(async move {
            while status.raft_applied_index < latest && Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(50)).await;
                if let Ok(newer) = client.at(&endpoint).silent().status(StatusRequest {}).await {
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

/// How many seconds `to` is after `from`; negative if it is before.
fn seconds_from(from: SystemTime, to: SystemTime) -> f64 {
    match to.duration_since(from) {
        Ok(after) => after.as_secs_f64(),
        Err(before) => -before.duration().as_secs_f64(),
    }
}
