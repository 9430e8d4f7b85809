//! Finds the members behind a list of endpoints and collects their state, for `doctor` and `status`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_api::etcdserverpb::{self as pb, MemberListRequest, StatusRequest};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;

use crate::cause::{Cause, awaited_members, probe};
use crate::client::Client;
use crate::doctor::{Answer, Cluster, Examined, Member, quantile};
use crate::failure::{Failure, Result};
use crate::web;

/// The number of status calls that measure a member's response time.
const ASKED: usize = 3;

/// The first client URL of each member that has published one, by cluster ID and member ID.
pub(super) type ClientUrls = BTreeMap<(u64, u64), String>;

/// Examines the given endpoints, and then the remaining members of their clusters. Alarms are not listed.
pub(super) async fn examine_all(client: &Arc<Client>) -> Result<(Examined, ClientUrls)> {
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
    let mut urls = ClientUrls::new();
    for (id, answers) in clusters {
        let cluster = examine_cluster(client, id, answers, &mut examined.unreachable, &mut urls).await?;
        examined.clusters.push(cluster);
    }
    Ok((examined, urls))
}

/// Examines the members of cluster `id` that are not in `answers`, and removes their endpoints from `unreachable`.
/// Adds the client URLs of all its members to `urls`.
async fn examine_cluster(
    client: &Arc<Client>,
    id: u64,
    mut answers: Vec<(u64, Answer)>,
    unreachable: &mut Vec<(String, Cause)>,
    urls: &mut ClientUrls,
) -> Result<Cluster> {
    answers.sort_by(|(_, a), (_, b)| a.endpoint.cmp(&b.endpoint));
    let endpoints = answers.iter().map(|(_, answer)| answer.endpoint.clone()).collect();
    let mut cluster = Cluster { id, endpoints, ..Cluster::default() };
    let one = client.only(&cluster.endpoints[0]).map_err(Failure::bad_connection)?.silent();
    let mut others = JoinSet::new();
    for member in one.member_list(MemberListRequest { linearizable: false }).await?.members {
        urls.extend(member.client_ur_ls.first().map(|url| ((id, member.id), url.clone())));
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
    probe(client.config(), endpoint).await?;
    let refused = |status: Status| Cause::of_status(&status);
    let one = client.only(endpoint).map_err(|error| Cause::unknown(&error))?.silent();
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
