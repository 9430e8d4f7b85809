//! `move-leader`. Only the leader accepts the call, so the command has to find it first.

use quorate_api::etcdserverpb::{MemberListRequest, MoveLeaderRequest, StatusRequest, StatusResponse};
use tokio::task::JoinSet;

use crate::client::Client;
use crate::commands::{Context, Tool, member_name};
use crate::failure::{Failure, Result};
use crate::print::LeaderMoved;

/// `move-leader`. Under the name etcdctl, the leader must be among the endpoints.
pub(super) async fn move_leader(context: &Context) -> Result<()> {
    let target = context.only_argument("move-leader command needs 1 argument")?;
    let (client, target_id) = member_name::resolve(context, target, Failure::bad_args).await?;
    let (leader, from) = find_leader(&client, context.program.tool == Tool::Quoratectl).await?;
    let response = leader.move_leader(MoveLeaderRequest { target_id }).await?;
    context.printer.show(&LeaderMoved { from, to: target_id, response })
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
    let members = one.member_list(MemberListRequest { linearizable: false }).await?.members;
    let Some(leader) = members.into_iter().find(|member| member.id == id) else { return Ok(None) };
    let mut attempts = JoinSet::new();
    for url in &leader.client_ur_ls {
        let other = one.at(url);
        attempts.spawn(async move { other.status(StatusRequest {}).await.map(|status| (identity(&status), other)) });
    }
    while let Some(attempt) = attempts.join_next().await {
        // From this machine, an advertised URL such as localhost:2379 may lead to another server.
        if let Ok(Ok((found, other))) = attempt
            && found == Some((cluster, id))
        {
            return Ok(Some((other, id)));
        }
    }
    let (name, urls) = (leader.name, leader.client_ur_ls.join(","));
    Err(Failure::bad_args(format!("the leader {name} does not respond at {urls}: add its address to --endpoints")))
}

/// Returns the cluster ID and the member ID of the member that has sent `status`.
fn identity(status: &StatusResponse) -> Option<(u64, u64)> {
    status.header.as_ref().map(|header| (header.cluster_id, header.member_id))
}
