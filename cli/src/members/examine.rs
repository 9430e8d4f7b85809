//! Finds the members behind a list of endpoints and collects their state, for `doctor`, `status`,
//! `migrate status` and `upgrade finalize`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, join_all, select_ok};
use quorate_api::etcdserverpb::{self as pb, MemberListRequest, StatusRequest};
use quorate_api::quorate::upgrade::v1::LevelsRequest;
use quorate_core::error::Error;
use quorate_doctor::cause::Problem;
pub(crate) use quorate_doctor::cluster::Records;
use quorate_doctor::kind::{self, STALLED};
use quorate_member::client::backoff;
use quorate_member::status::Reason;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

use crate::cause::{Cause, DISK_SPACE, MEMORY, of_failed_call, probe, setup, why_no_reply};
use crate::client::{Client, Refusal, may_pass};
use crate::doctor::{Answer, Cluster, Examined, Member};
use crate::failure::{Failure, Result};
use crate::migration::report::{DIVERGED, HALTED, Report, STALEMATE, fetch_report, fetch_reports};
use crate::{expiry, web};

/// The number of status calls that measure a member's response time.
const ASKED: usize = 3;
/// How long a member may take to apply the entries that other members had already committed.
const CATCH_UP: Duration = Duration::from_secs(2);
/// How long the given endpoints may take before the other members are examined at the same time.
const HEAD_START: Duration = Duration::from_millis(200);
/// The [`Cause::kind`] of a learner that has refused a login.
const LEARNER: &str = "learner";

/// The member ID and the state of an endpoint.
type Examination = std::result::Result<(u64, Answer), Cause>;
type Pending = Shared<BoxFuture<'static, Examination>>;

/// Examines each endpoint only once, so that a hung member costs one timeout. The key is the URL, and whether the client
/// logs in.
#[derive(Default)]
struct Examinations(Mutex<BTreeMap<(String, bool), Pending>>);

impl Examinations {
    fn of(&self, client: &Arc<Client>, endpoint: &str) -> Pending {
        let config = client.config();
        let scheme = if config.is_secure { "https" } else { "http" };
        let url = if endpoint.contains("://") { endpoint.to_owned() } else { format!("{scheme}://{endpoint}") };
        let (client, endpoint) = (Arc::clone(client), endpoint.to_owned());
        let start = || {
            let task = tokio::spawn(async move { examine(&client, &endpoint).await });
            task.map(|ended| ended.expect("no examination panics")).boxed().shared()
        };
        self.0.lock().expect("no holder panics").entry((url, config.user.is_some())).or_insert_with(start).clone()
    }

    async fn of_each(&self, client: &Arc<Client>, endpoints: &[String]) -> Vec<(String, Examination)> {
        let results = join_all(endpoints.iter().map(|endpoint| self.of(client, endpoint))).await;
        endpoints.iter().cloned().zip(results).collect()
    }

    /// Starts to examine the members that the given endpoints list, without waiting for the slowest endpoint.
    async fn look_ahead(&self, client: &Arc<Client>) {
        tokio::time::sleep(HEAD_START).await;
        let ask = |endpoint| async move {
            let (own, _) = self.of(client, endpoint).await.ok()?;
            for (member, client) in list_members(client, endpoint).await.ok()?.iter().filter(|(it, _)| it.id != own) {
                client.urls_of(member).iter().for_each(|url| drop(self.of(client, url)));
            }
            Some(())
        };
        let asked: Vec<_> = client.config().endpoints.iter().map(|endpoint| ask(endpoint.as_str())).collect();
        join_all(asked).await;
    }

    /// Returns the first answer of `member` at one of its client URLs.
    async fn of_member(
        &self,
        client: &Arc<Client>,
        cluster: u64,
        member: &pb::Member,
    ) -> std::result::Result<Answer, Cause> {
        let silent = |problem: String, advice: &str| Cause { kind: kind::SILENT, problem, advice: advice.to_owned() };
        if member.client_ur_ls.is_empty() {
            return Err(Cause::of_missing_urls());
        }
        let check = |examination: Examination| {
            let (id, answer) = examination?;
            let url = &answer.endpoint;
            if cluster_of(&answer) != cluster {
                return Err(not_used(url, Refusal::OtherCluster(cluster_of(&answer))));
            }
            if id != member.id {
                let problem = format!("advertises {url}, but member {id:x} responds at that URL");
                return Err(silent(problem, "correct the member's --advertise-client-urls"));
            }
            Ok(answer)
        };
        Ok(select_ok(client.urls_of(member).iter().map(|url| self.of(client, url).map(check))).await?.0)
    }
}

/// Examines the given endpoints, and the remaining members of their clusters.
pub(crate) async fn examine_all(client: &Arc<Client>) -> (Examined, Records) {
    let examinations = Examinations::default();
    let mut given = tokio::select! {
        given = examinations.of_each(client, &client.config().endpoints) => given,
        never = examinations.look_ahead(client).then(|()| std::future::pending()) => never,
    };
    if !given.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|(_, answer)| !answer.status.is_learner)) {
        // Only a serving voter lists the members. But any member that follows etcd names the others in its report.
        let running = given.iter().filter(|(_, answer)| answer.as_ref().err().is_none_or(is_running));
        let reports = fetch_reports(client.config(), running.map(|(endpoint, _)| endpoint.clone())).await;
        client.allow_members(reports.values().flat_map(|report| report.programs.keys().copied()));
        let mut urls = reports.into_values().next().map(|report| report.client_urls).unwrap_or_default();
        let aside = given.iter().find(|(_, answer)| {
            answer.as_ref().is_err_and(|cause| matches!(cause.kind, DISK_SPACE | MEMORY | STALLED))
        });
        if let Some((endpoint, _)) = aside.filter(|_| urls.is_empty()) {
            let setup = setup::fetch(client.config(), endpoint).await;
            client.allow_members(setup.peers.iter().map(|peer| peer.id));
            urls = setup.client_urls;
        }
        given.extend(examinations.of_each(client, &urls).await.into_iter().filter(|(_, answer)| answer.is_ok()));
    }
    let (mut clusters, mut examined) = (BTreeMap::<u64, Vec<(u64, Answer)>>::new(), Examined::default());
    for (endpoint, answer) in given {
        match answer {
            Ok((id, answer)) => clusters.entry(cluster_of(&answer)).or_default().push((id, answer)),
            Err(why) => examined.unreachable.push((endpoint, why)),
        }
    }
    // A learner is examined again as a member of its cluster.
    examined.unreachable.retain(|(_, cause)| cause.kind != LEARNER || clusters.is_empty());
    examined.unreachable.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut records = Records::new();
    for (id, answers) in clusters {
        let endpoints: Vec<String> = answers.iter().map(|(_, answer)| answer.endpoint.clone()).collect();
        match examine_cluster(client, &examinations, id, answers, &mut examined.unreachable, &mut records).await {
            Ok(cluster) => examined.clusters.push(cluster),
            Err(status) => examined.unreachable.extend(endpoints.into_iter().map(|it| (it, refused(&status)))),
        }
    }
    (examined, records)
}

/// Examines the only cluster behind the given endpoints. Until its leader responds, or the command timeout has passed, this
/// starts further examinations.
pub(crate) async fn examine_after_election(client: &Arc<Client>) -> Result<(Cluster, Records)> {
    let deadline = Instant::now() + client.config().command_timeout.unwrap_or(client.config().dial_timeout);
    let mut failures = 0;
    loop {
        // A silent member delays an examination, so the other answers may be as old as its start.
        let is_last = Instant::now() >= deadline;
        let (examined, records) = examine_all(client).await;
        let cluster = only_cluster(examined)?;
        let leader = cluster.leader().map(|(id, _)| id);
        if is_last || cluster.members.iter().any(|member| Some(member.id) == leader && member.answer.is_ok()) {
            return Ok((cluster, records));
        }
        tokio::time::sleep(backoff(failures)).await;
        failures += 1;
    }
}

/// Returns the examined cluster. Fails unless there is exactly one.
pub(crate) fn only_cluster(Examined { mut clusters, unreachable, .. }: Examined) -> Result<Cluster> {
    if clusters.len() > 1 {
        return Err(several_clusters(clusters.len()));
    }
    let causes = unreachable.iter().map(|(endpoint, cause)| format!("{endpoint} {cause}"));
    clusters.pop().ok_or_else(|| Failure::error(causes.collect::<Vec<_>>().join("; ")))
}

/// The failure of a command that needs one cluster, but has found this many.
pub(crate) fn several_clusters(count: usize) -> Failure {
    Failure::error(format!("the endpoints belong to {count} clusters: pass only those of one cluster"))
}

/// Returns whether an unusable endpoint may be a Quorate member that still serves its report.
fn is_running(cause: &Cause) -> bool {
    matches!(
        cause.kind,
        kind::STARTING | kind::LOST_QUORUM | DISK_SPACE | MEMORY | STALLED | HALTED | DIVERGED | STALEMATE | LEARNER
    )
}

/// Fetches the reports of the members that run Quorate, and returns them by member ID.
pub(crate) async fn reports(client: &Client, cluster: &Cluster, records: &Records) -> BTreeMap<u64, Report> {
    let url = |member: &Member| match &member.answer {
        Ok(answer) => answer.quorate.as_ref().map(|_| answer.endpoint.clone()),
        Err(cause) if is_running(cause) => records.get(&(cluster.id, member.id))?.client_ur_ls.first().cloned(),
        Err(_) => None,
    };
    fetch_reports(client.config(), cluster.members.iter().filter_map(url)).await
}

fn cluster_of(answer: &Answer) -> u64 {
    answer.status.header.as_ref().map_or(0, |header| header.cluster_id)
}

/// Returns the members that `endpoint` lists, each with the client that can examine it.
async fn list_members(
    client: &Arc<Client>,
    endpoint: &str,
) -> std::result::Result<Vec<(pb::Member, Arc<Client>)>, Status> {
    let one = client.at(endpoint).silent();
    let members = one.discover(MemberListRequest { linearizable: false }).await?;
    let for_learners = Arc::new(one.with_current_token());
    let with_client = |member: pb::Member| {
        let client = Arc::clone(if member.is_learner { &for_learners } else { client });
        (member, client)
    };
    Ok(members.into_iter().map(with_client).collect())
}

/// Examines the members of cluster `id` that are not in `answers`, and removes their endpoints from `unreachable`.
/// Adds the records of all its members to `records`.
async fn examine_cluster(
    client: &Arc<Client>,
    examinations: &Examinations,
    id: u64,
    mut answers: Vec<(u64, Answer)>,
    unreachable: &mut Vec<(String, Cause)>,
    records: &mut Records,
) -> std::result::Result<Cluster, Status> {
    answers.sort_by(|(_, a), (_, b)| a.endpoint.cmp(&b.endpoint));
    let endpoints = answers.iter().map(|(_, answer)| answer.endpoint.clone()).collect();
    let mut cluster = Cluster { id, endpoints, ..Cluster::default() };
    // A member that is cut off may have an outdated list.
    let voters = answers.iter().map(|(_, answer)| answer).filter(|answer| !answer.status.is_learner);
    let voter = voters.max_by_key(|answer| answer.status.raft_applied_index);
    let endpoint = voter.map_or(&cluster.endpoints[0], |answer| &answer.endpoint);
    let mut others = Vec::new();
    for (member, client) in list_members(client, endpoint).await? {
        records.insert((id, member.id), member.clone());
        match answers.iter().position(|(id, _)| *id == member.id) {
            Some(at) => cluster.members.push(describe(&member, Ok(answers.swap_remove(at).1))),
            None => {
                let is_its = |endpoint: &str| member.client_ur_ls.iter().any(|url| is_same(url, endpoint));
                unreachable.retain(|(endpoint, _)| !is_its(endpoint));
                others.push(async move { describe(&member, examinations.of_member(&client, id, &member).await) });
            }
        }
    }
    cluster.members.extend(join_all(others).await);
    cluster.alarms = cluster.reported_alarms();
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

/// Diagnoses a member whose advertised `url` the client refuses to use.
fn not_used(url: &str, refusal: Refusal) -> Cause {
    Cause {
        kind: kind::SILENT,
        problem: format!("advertises {url}, but {refusal}"),
        advice: refusal.advice().to_owned(),
    }
}

/// Diagnoses a failed call.
fn refused(status: &Status) -> Cause {
    match Reason::within(status.message()) == Error::NotSupportedForLearner {
        true => Cause {
            kind: LEARNER,
            problem: "is a learner, which refuses logins and does not list the members".to_owned(),
            advice: "add the endpoint of a voter".to_owned(),
        },
        false => of_failed_call(status),
    }
}

/// Examines one endpoint. Returns its member ID and its state.
async fn examine(client: &Client, endpoint: &str) -> Examination {
    // Probe first, because a call would retry until its timeout.
    // A member that halts while it starts fails the probe, but serves its report.
    let report = timeout(client.config().dial_timeout, fetch_report(client.config(), endpoint));
    let (probed, report) = tokio::join!(probe(client.config(), endpoint), report);
    if let Some(cause) = report.ok().flatten().and_then(|report| report.refusal()) {
        return Err(cause);
    }
    probed?;
    let one = client.at(endpoint).silent();
    let mut answer = Answer { endpoint: endpoint.to_owned(), took: Duration::MAX, ..Answer::default() };
    // The first call is not timed, because it opens the connection.
    answer.status = match one.status(StatusRequest {}).await {
        Err(status) if status.code() == Code::DeadlineExceeded && refused(&status).kind != LEARNER => {
            return Err(why_no_reply(client.config(), endpoint, &status).await);
        }
        Err(status) if refused(&status).kind == kind::NO_LEADER => {
            return Err(setup::fetch(client.config(), endpoint).await.explain(Problem::NoLeader));
        }
        Err(status) => return Err(Refusal::of(&status).map_or_else(|| refused(&status), |it| not_used(endpoint, it))),
        Ok(status) => status,
    };
    for _ in 0..ASKED {
        let asked = Instant::now();
        one.status(StatusRequest {}).await.map_err(|status| refused(&status))?;
        answer.took = answer.took.min(asked.elapsed());
    }
    // If metrics are served on another port, the clock and disk checks are skipped.
    let asked = SystemTime::now();
    let metrics = web::get(one.config(), endpoint, "/metrics").map(|page| (page, SystemTime::now()));
    let ((metrics, received), version) = tokio::join!(metrics, web::get(one.config(), endpoint, "/version"));
    if let Ok(page) = metrics {
        answer.clock = page.date.map(|date| (seconds_from(received, date), seconds_from(asked, date) + 1.0));
        answer.read_metrics(&page);
    }
    if let Ok(page) = version {
        answer.read_version(&page.text);
    }
    // With `--listen-client-http-urls`, this port has no `/version`.
    answer.has_quorate_api = answer.quorate.is_none() && has_quorate_api(&one).await.map_err(|it| refused(&it))?;
    if let Ok((uri, connector)) = one.config().target(endpoint)
        && let limit = one.config().command_timeout.unwrap_or(one.config().dial_timeout)
        && let Ok(Ok(Some(not_after))) = timeout(limit, connector.certificate_expiry(uri)).await
    {
        answer.certificate_days = Some(expiry::days_left(not_after, expiry::now()));
    }
    Ok((answer.status.header.as_ref().map_or(0, |header| header.member_id), answer))
}

/// Returns whether the member behind `one` has a gRPC service that etcd lacks.
async fn has_quorate_api(one: &Client) -> std::result::Result<bool, Status> {
    match one.levels(LevelsRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(false),
        Err(status) if may_pass(&status) => Err(status),
        // Only a server that has the service can deny access to it.
        _ => Ok(true),
    }
}

/// Returns a client with a token from a voter, if a learner of `cluster` would otherwise be asked for a login.
pub(crate) async fn client_for_learners(client: &Arc<Client>, cluster: &Cluster) -> Arc<Client> {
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
pub(crate) async fn catch_up(client: &Arc<Client>, cluster: &mut Cluster) {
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
                if let Ok(Ok(newer)) =
                    timeout_at(deadline, client.at(&endpoint).silent().status(StatusRequest {})).await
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

/// How many seconds `to` is after `from`; negative if it is before.
fn seconds_from(from: SystemTime, to: SystemTime) -> f64 {
    match to.duration_since(from) {
        Ok(after) => after.as_secs_f64(),
        Err(before) => -before.duration().as_secs_f64(),
    }
}
