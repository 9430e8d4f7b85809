//! `endpoint health`, `status`, `hashkv` and `metrics`, and `defrag`: one call to each endpoint.

use quorate_api::etcdserverpb::{
    AlarmRequest, DefragmentRequest, HashKvRequest, MemberListRequest, RangeRequest, StatusRequest,
};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::client::Client;
use crate::escape;
use crate::failure::{Failure, Kind, Result, status_text};
use crate::flags::Flag;
use crate::go;
use crate::line::Context;
use crate::print::{Hashes, Health, HealthList, Statuses, alarm_name, write_stdout};
use crate::tool::Tool;
use crate::web;

pub(super) const CLUSTER: Flag = Flag::bool("cluster", "use the endpoints of all members in the cluster");
pub(super) const CLUSTER_FLAGS: &[Flag] = &[CLUSTER];
pub(super) const HASH_FLAGS: &[Flag] =
    &[CLUSTER, Flag::int("rev", "0", "highest revision to hash (0 means the latest)")];

/// `endpoint health`. Checks all endpoints concurrently, and lists them in the order in which they respond.
pub(super) async fn health(context: &Context) -> Result<()> {
    // Do not log in yet, because an endpoint that rejects the user must be reported as unhealthy.
    let client = Client::create(context.config()?)?;
    let mut checks = JoinSet::new();
    let (endpoints, has_all) = endpoints(context, &client).await?;
    for endpoint in endpoints {
        let one = client.at(&endpoint);
        checks.spawn(async move {
            let start = Instant::now();
            let error = unhealthy(&one).await;
            Health { endpoint, took: go::format_duration(start.elapsed()), error }
        });
    }
    let mut list = HealthList(Vec::new());
    while let Some(check) = checks.join_next().await {
        list.0.push(check.map_err(|e| Failure::error(e.to_string()))?);
    }
    if context.printer.format == crate::print::Format::Simple {
        list.0.iter().filter_map(Health::error_line).for_each(|line| eprintln!("{line}"));
    }
    context.printer.show(&list)?;
    match has_all && list.0.iter().all(|h| h.error.is_none()) {
        true => Ok(()),
        false => Err(Failure::error("unhealthy cluster").because(Status::unavailable("an endpoint is unhealthy"))),
    }
}

/// Returns why the endpoint is unhealthy: a linearizable read fails, or an alarm is active.
async fn unhealthy(client: &Client) -> Option<String> {
    let read = RangeRequest { key: "health".into(), ..Default::default() };
    match client.range(read).await {
        // "Permission denied" also proves that a quorum responded.
        Err(status) if status.code() != Code::PermissionDenied => return Some(status_text(&status)),
        _ => {}
    }
    match client.alarm(AlarmRequest::default()).await {
        Ok(response) => {
            let names: String = response.alarms.iter().map(|a| format!("{} ", alarm_name(a.alarm()))).collect();
            (!names.is_empty()).then(|| format!("Active Alarm(s): {names}"))
        }
        // A server that does not implement alarms has no active alarm.
        Err(status) if status.code() == Code::Unimplemented => None,
        Err(_) => Some("Unable to fetch the alarm list".to_owned()),
    }
}

/// `endpoint status`.
pub(super) async fn status(context: &Context) -> Result<()> {
    let (found, failure) =
        each(context, "status", |client| async move { client.status(StatusRequest {}).await }).await?;
    context.printer.show(&Statuses(found))?;
    if failure.is_some() { Err(Failure::silent(1)) } else { Ok(()) }
}

/// `endpoint hashkv`.
pub(super) async fn hash(context: &Context) -> Result<()> {
    let revision = context.args.int("rev");
    let call = |client: Client| async move { client.hash_kv(HashKvRequest { revision }).await };
    let (found, failure) = each(context, "hash", call).await?;
    context.printer.show(&Hashes(found))?;
    failure.map_or(Ok(()), Err)
}

/// `endpoint metrics`. Prints each endpoint's `/metrics` page.
pub(super) async fn metrics(context: &Context) -> Result<()> {
    let client = context.client()?;
    let (endpoints, has_all) = endpoints(context, &client).await?;
    let mut failed = !has_all;
    for endpoint in &endpoints {
        match web::get(client.config(), endpoint, "/metrics").await {
            Ok(page) => {
                let heading = if endpoints.len() > 1 { format!("# endpoint {endpoint}\n") } else { String::new() };
                let text = heading + &page.text;
                write_stdout(text.as_bytes())?;
            }
            Err(why) => {
                eprintln!("Failed to get the metrics of endpoint {endpoint} ({why})");
                failed = true;
            }
        }
    }
    if failed { Err(Failure::silent(1)) } else { Ok(()) }
}

/// Calls each endpoint in turn. Returns the responses, and the error of the last call that failed.
async fn each<T, F>(
    context: &Context,
    what: &str,
    call: impl Fn(Client) -> F,
) -> Result<(Vec<(String, T)>, Option<Failure>)>
where
    F: Future<Output = std::result::Result<T, Status>>,
{
    let client = context.client()?;
    let (endpoints, has_all) = endpoints(context, &client).await?;
    let (mut found, mut failure) = (Vec::new(), (!has_all).then(|| Failure::error("a member has not started")));
    for endpoint in endpoints {
        match call(client.at(&endpoint)).await {
            Ok(answer) => found.push((endpoint, answer)),
            Err(status) => {
                let why = status_text(&status);
                eprintln!("Failed to get the {what} of endpoint {endpoint} ({why})");
                failure = Some(Failure::of_call(Kind::Error, status));
            }
        }
    }
    Ok((found, failure))
}

/// `defrag`.
pub(super) async fn defrag(context: &Context) -> Result<()> {
    let client = context.client()?;
    let (endpoints, has_all) = endpoints(context, &client).await?;
    let mut failed = !has_all;
    for endpoint in endpoints {
        let start = Instant::now();
        let result = client.at(&endpoint).defragment(DefragmentRequest {}).await;
        let took = go::format_duration(start.elapsed());
        match result {
            Ok(_) => {
                let line = format!(
                    "Finished defragmenting etcd member[{}]. took {took}\n",
                    escape::on_stdout(endpoint.as_str())
                );
                write_stdout(line.as_bytes())?;
            }
            Err(status) => {
                let why = status_text(&status);
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({why})");
                failed = true;
            }
        }
    }
    if failed { Err(Failure::silent(1)) } else { Ok(()) }
}

/// The endpoints given or, with `--cluster`, those of all members. Also returns false if it has reported a member without
/// an endpoint, which etcdctl omits silently.
async fn endpoints(context: &Context, client: &Client) -> Result<(Vec<String>, bool)> {
    if !context.args.bool("cluster") {
        return Ok((client.config().endpoints.clone(), true));
    }
    let members = client.discover(MemberListRequest { linearizable: true }).await;
    let members = members.map_err(|s| {
        Failure::error(format!("failed to fetch endpoints from etcd cluster member list: {}", status_text(&s)))
            .because(s)
    })?;
    let urls = Vec::from_iter(members.iter().flat_map(|member| client.urls_of(member)));
    for skipped in members.iter().flat_map(|member| &member.client_ur_ls).filter(|url| !urls.contains(url)) {
        eprintln!("Warning: skipping {skipped}, because the credentials would be sent to it without TLS.");
    }
    let unstarted =
        members.iter().filter(|member| member.client_ur_ls.is_empty() && context.program.tool == Tool::Quoratectl);
    let unstarted = Vec::from_iter(unstarted.map(|member| member.id));
    unstarted.iter().for_each(|id| eprintln!("Member {id:x} has no endpoint, because it has not started yet."));
    Ok((urls, unstarted.is_empty()))
}
