//! Connects to one particular member. An address does not identify it, because a load balancer may be behind that address.

use quorate_api::etcdserverpb::{MemberListRequest, StatusRequest};

use super::obstacle::{Attempted, Obstacle};
use crate::client::Client;
use crate::doctor::{Answer, Member};

/// This many calls in a row must reach the member, because some load balancers choose a member for each call.
const CHECKS: usize = 8;

/// Returns a client whose connection leads to `member`. It uses the endpoint of `answer` if that still leads there, and otherwise
/// a URL that only this member advertises.
pub(super) async fn connect(client: &Client, member: &Member, answer: &Answer) -> Attempted<Client> {
    let examined = client.at(&answer.endpoint);
    if reaches(&examined, member).await? {
        return Ok(examined);
    }
    let records = examined.discover(MemberListRequest { linearizable: false }).await;
    let records = records.map_err(|status| Obstacle::of_call(member, "list the members", &status))?;
    let is_own = |url: &String| records.iter().all(|it| it.id == member.id || !it.client_ur_ls.contains(url));
    let urls = records.iter().filter(|it| it.id == member.id).flat_map(|it| client.urls_of(it));
    for url in Vec::from_iter(urls.filter(is_own)) {
        let direct = client.at(&url);
        if reaches(&direct, member).await.unwrap_or(false) {
            return Ok(direct);
        }
    }
    Err(Obstacle::of_balancer(member, &answer.endpoint))
}

/// Returns whether the calls of `client` reach `member`.
pub(super) async fn reaches(client: &Client, member: &Member) -> Attempted<bool> {
    for _ in 0..CHECKS {
        let status = client.status(StatusRequest {}).await;
        let status = status.map_err(|status| Obstacle::of_call(member, "report its status", &status))?;
        if status.header.is_none_or(|header| header.member_id != member.id) {
            return Ok(false);
        }
    }
    Ok(true)
}
