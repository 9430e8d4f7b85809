//! Chooses one of several endpoints, for the commands that work on a single member.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_api::etcdserverpb::{MemberListRequest, RangeRequest, ResponseHeader, StatusRequest, StatusResponse};
use quorate_client::grpc::outcome;
use quorate_core::error::Error;
use quorate_member::client::Outcome;
use quorate_member::status::Reason;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::cause::tell_why_waiting;
use crate::client::Client;
use crate::doctor::own_errors;
use crate::members::examine::several_clusters;
use crate::{progress, web};

/// How long a member may take to confirm that it is current.
pub(crate) const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other members may take after the first member has been rated.
const GRACE: Duration = Duration::from_secs(3);

/// How suitable a member is. A later variant is better, and so is a higher applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    /// The member has refused to report its status. The command's own call will show the reason.
    Refusing,
    /// A CORRUPT alarm names the member.
    Damaged,
    /// The member has not confirmed with a quorum that it is current.
    Unconfirmed {
        applied_index: u64,
    },
    /// The member is current, but reports a problem such as a lack of disk space.
    Troubled,
    Healthy,
}

impl Fitness {
    fn of(status: &StatusResponse, is_current: bool) -> Self {
        let own = format!("memberID:{} ", status.header.as_ref().map_or(0, |header| header.member_id));
        if status.errors.iter().any(|error| error.contains(&own) && error.contains("alarm:CORRUPT")) {
            Self::Damaged
        } else if !is_current {
            Self::Unconfirmed { applied_index: status.raft_applied_index }
        } else if own_errors(status).next().is_some() {
            Self::Troubled
        } else {
            Self::Healthy
        }
    }
}

/// Returns a client for the most suitable endpoint of `client`. It needs no quorum, but waits until one member responds.
///
/// # Errors
/// The endpoints belong to several clusters. A member that has lost its disk may have formed an empty one.
pub(crate) async fn choose(client: &Client) -> crate::failure::Result<Client> {
    let rate = |one: Client| async move {
        let Ok(status) = one.status(StatusRequest {}).await else { return (Fitness::Refusing, None, one) };
        let fitness = Fitness::of(&status, current_header(&one, CONFIRMATION_TIMEOUT).await.is_ok());
        (fitness, status.header.map(|header| header.cluster_id), one)
    };
    let mut pending =
        FuturesUnordered::from_iter(client.config().endpoints.iter().map(|it| rate(client.at(it).silent())));
    let mut ratings = tokio::select! {
        first = pending.next() => Vec::from_iter(first),
        never = tell_why_waiting(client.config(), progress::note) => match never {},
    };
    // A member that is down never gets a rating.
    ratings.extend(pending.take_until(sleep(GRACE)).collect::<Vec<_>>().await);
    let clusters = BTreeSet::from_iter(ratings.iter().filter_map(|(_, cluster, _)| *cluster)).len();
    if clusters > 1 {
        return Err(several_clusters(clusters));
    }
    let (fitness, _, best) =
        ratings.into_iter().max_by_key(|(fitness, ..)| *fitness).expect("a client has an endpoint");
    if fitness == Fitness::Damaged {
        eprintln!("Warning: a CORRUPT alarm names the chosen member, but no other member has responded.");
    }
    Ok(best)
}

/// Makes a linearizable read at the only endpoint of `client`. Afterwards, the member has applied every write that was
/// acknowledged before the call.
pub(crate) async fn current_header(client: &Client, limit: Duration) -> Result<ResponseHeader, Status> {
    let read = async {
        match client.range(RangeRequest { key: "health".into(), count_only: true, ..RangeRequest::default() }).await {
            // A learner serves snapshots, but makes linearizable reads only for its health check.
            Err(status) if Reason::within(status.message()) == Error::NotSupportedForLearner => {
                let config = client.config();
                web::get(config, &config.endpoints[0], "/health?exclude=NOSPACE")
                    .await
                    .map_err(|error| Status::unavailable(error.to_string()))?;
                client.status(StatusRequest {}).await.map(|response| response.header)
            }
            // A member refuses for this reason only after a quorum has confirmed its state.
            Err(status) if outcome(&status) == Outcome::Paused => {
                client.status(StatusRequest {}).await.map(|response| response.header)
            }
            result => result.map(|response| response.header),
        }
    };
    let header = timeout(limit, read).await.map_err(|_| Status::deadline_exceeded("no response"))??;
    header.ok_or_else(|| Status::internal("the response has no header"))
}

/// Whether the member that `client` uses can confirm with a quorum that it is current. This needs no permission.
pub(crate) async fn is_current(client: &Client) -> bool {
    let limit = client.config().command_timeout.map_or(CONFIRMATION_TIMEOUT, |it| it.min(CONFIRMATION_TIMEOUT));
    matches!(timeout(limit, client.member_list(MemberListRequest { linearizable: true })).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intact_data_counts_most_then_recent_data_and_then_health() {
        let fitness = |error: &str, is_current, raft_applied_index| {
            let header = Some(ResponseHeader { member_id: 7, ..Default::default() });
            let status =
                StatusResponse { header, errors: vec![error.into()], raft_applied_index, ..Default::default() };
            Fitness::of(&status, is_current)
        };
        let ascending = [
            fitness("memberID:7 alarm:CORRUPT ", true, 9),
            fitness("etcdserver: no leader", false, 5),
            fitness("short of disk space", false, 6),
            fitness("short of disk space", true, 1),
            fitness("memberID:77 alarm:CORRUPT ", true, 1),
        ];
        assert!(ascending.is_sorted_by(|worse, better| worse < better), "{ascending:?}");
        assert_eq!(fitness("memberID:7 alarm:NOSPACE ", true, 1), Fitness::Healthy);
    }
}
