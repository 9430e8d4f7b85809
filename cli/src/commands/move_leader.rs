//! `move-leader`. Only the leader accepts the call, so the command has to find it first.

use std::time::Duration;

use quorate_api::etcdserverpb::{MemberListRequest, MoveLeaderRequest, StatusRequest, StatusResponse};
use quorate_doctor::setup::Setup;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cause::setup;
use crate::client::{Client, Refusal};
use crate::failure::{Failure, Result};
use crate::line::Context;
use crate::members::member_name;
use crate::print::LeaderMoved;
use crate::tool::Tool;
use crate::{escape, web};

/// The time for comparing the priorities, after the transfer has succeeded.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(2);

/// `move-leader`. Under the name etcdctl, the leader must be among the endpoints.
pub(super) async fn move_leader(context: &Context) -> Result<()> {
    let target = context.only_argument("move-leader command needs 1 argument")?;
    let (client, target_id) = member_name::resolve(context, target, Failure::bad_args).await?;
    let (leader, from) = find_leader(&client, context.program.tool == Tool::Quoratectl).await?;
    let response = leader.move_leader(MoveLeaderRequest { target_id }).await?;
    context.printer.show(&LeaderMoved { from, to: target_id, response })?;
    if context.program.tool == Tool::Quoratectl
        && let Ok(Some(name)) = timeout(ADVICE_TIMEOUT, higher_priority(leader.silent(), from, target_id)).await
    {
        let name = escape::name(&name);
        eprintln!("Warning: {name} has a higher --leader-priority, so it may soon take the leadership back.");
    }
    Ok(())
}

/// Returns the name of the `former` leader, to which `client` is connected, if it has a higher priority than `target`.
async fn higher_priority(client: Client, former: u64, target: u64) -> Option<String> {
    let config = client.config();
    let former_priority = setup::fetch(config, config.endpoints.first()?).await.leader_priority;
    if former_priority == 0 {
        return None;
    }
    let members = client.discover(MemberListRequest { linearizable: false }).await.ok()?;
    let find = |id: u64| members.iter().find(|member| member.id == id);
    let page = web::get(config, client.urls_of(find(target)?).first()?, "/setup").await.ok()?;
    let is_higher = former_priority > Setup::parse(&page.text).leader_priority;
    find(former).filter(|_| is_higher).map(|member| member.name.clone())
}

/// Returns a client for the leader, and the leader's ID. With `follows`, it also tries the leader's advertised URLs.
async fn find_leader(client: &Client, follows: bool) -> Result<(Client, u64)> {
    let endpoints = &client.config().endpoints;
    let (mut searches, mut failure) = (JoinSet::new(), None);
    for endpoint in endpoints {
        searches.spawn(search_from(client.at(endpoint), follows));
    }
    while let Some(found) = searches.join_next().await {
        match found.map_err(|error| Failure::error(error.to_string()))? {
            Ok(Some(leader)) => return Ok(leader),
            Ok(None) => {}
            // This matters only if no other endpoint leads to the leader.
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.unwrap_or_else(|| Failure::bad_args(format!("no leader endpoint given at [{}]", endpoints.join(" ")))))
}

/// Returns the leader if it is at the endpoint of `one`, or, with `follows`, if that member knows it.
async fn search_from(one: Client, follows: bool) -> Result<Option<(Client, u64)>> {
    let status = one.status(StatusRequest {}).await?;
    let Some((cluster, own)) = identity(&status) else { return Ok(None) };
    let id = status.leader;
    if own == id {
        return Ok(Some((one, id)));
    }
    if !follows || id == 0 {
        return Ok(None);
    }
    let one = one.silent();
    let members = one.discover(MemberListRequest { linearizable: false }).await?;
    let Some(leader) = members.into_iter().find(|member| member.id == id) else { return Ok(None) };
    let mut attempts = JoinSet::new();
    for url in &one.urls_of(&leader) {
        let other = one.at(url);
        attempts.spawn(async move { other.status(StatusRequest {}).await.map(|status| (identity(&status), other)) });
    }
    let mut refusal = None;
    while let Some(attempt) = attempts.join_next().await {
        match attempt {
            // From this machine, an advertised URL such as localhost:2379 may lead to another member.
            Ok(Ok((found, other))) if found == Some((cluster, id)) => return Ok(Some((other, id))),
            Ok(Err(status)) => refusal = refusal.or(Refusal::of(&status)),
            _ => {}
        }
    }
    let urls = one.urls_of(&leader).join(",");
    let problem = match refusal {
        Some(refusal) => format!("advertises {urls}, but {refusal}"),
        None => format!("does not respond at {urls}"),
    };
    Err(Failure::bad_args(format!("the leader {} {problem}: add its address to --endpoints", leader.name)))
}

/// Returns the cluster ID and the member ID of the member that has sent `status`.
fn identity(status: &StatusResponse) -> Option<(u64, u64)> {
    status.header.as_ref().map(|header| (header.cluster_id, header.member_id))
}
