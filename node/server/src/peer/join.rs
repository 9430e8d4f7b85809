//! Asks a running cluster for its membership and for this member's ID. (etcd: `--initial-cluster-state`)

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_api::quorate::peer::v1 as pb;
use quorate_api::quorate::peer::v1::peer_client::PeerClient;
use quorate_core::request::Member;
use quorate_core::{ClusterId, NodeId};
use quorate_member::peer::applicant::{Found, Joined, Mismatch, peer_urls};
use quorate_member::peer::flags::{StartFlags, Survey};
use quorate_member::peer::inquiry;
use quorate_member::url::Url;
use quorate_tls::Connector;
use tokio::time::{Instant, timeout_at};

use super::dial::{chain, open_channel};
use super::names::{NEW_MEMBER_TIMEOUT, Resolved};
use super::{ANSWER_TIMEOUT, in_time};

/// The metadata in the reply to `Members` that holds the logical size of the store.
const STORE_BYTES: &str = "quorate-store-bytes";
/// How long the other peers may take once one has answered. Their answers matter if that one lags.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member of a new cluster waits for a peer that runs already. A machine that is down delays the start by it.
const FIRST_START_TIMEOUT: Duration = Duration::from_secs(3);

/// Why the other members did not provide a usable answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("{}", chain(.0))]
    Connect(tonic::transport::Error),
    #[error("{}", .0.message())]
    Call(tonic::Status),
    #[error("cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs")]
    NoAnswer,
    #[error("the peer belongs to another cluster, {theirs:x} instead of {ours:x}")]
    OtherCluster { theirs: u64, ours: u64 },
    #[error("the peer is recovering itself, so it does not know the active configurations")]
    NoActiveConfigs,
    #[error("error validating peerURLs {urls}: {why}. The cluster has {members}")]
    Mismatch { urls: String, why: Mismatch, members: String },
}

/// Asks the peers in `--initial-cluster` which member of their cluster has this member's peer URLs.
///
/// # Errors
/// No peer answers, or the answers do not identify this member.
pub(crate) async fn join(flags: StartFlags<'_>, connector: &Connector) -> Result<Joined, String> {
    let (answers, failures) = ask_peers(flags, connector, None).await;
    failures.iter().for_each(|(url, error)| log_failure(url, error));
    identify(&answers, flags, NEW_MEMBER_TIMEOUT).await.map(Found::joined).map_err(|error| error.to_string())
}

/// Returns the running cluster that this member must join, although its flags describe a new cluster.
pub(crate) async fn running_cluster(flags: StartFlags<'_>, connector: &Connector) -> Option<Joined> {
    let (answers, _) = ask_peers(flags, connector, Some(Instant::now() + FIRST_START_TIMEOUT)).await;
    let found = identify(&answers, flags, FIRST_START_TIMEOUT).await.ok()?;
    flags.running_cluster(found)
}

/// Asks the other members in turn for the active configurations, for a member that already knows its own ID.
///
/// # Errors
/// Fails if no member of this cluster answers with its active configurations.
pub async fn active_configs(
    flags: StartFlags<'_>,
    (cluster, member): (ClusterId, NodeId),
    connector: &Connector,
) -> Result<Joined, String> {
    let mut error = JoinError::NoAnswer;
    for url in flags.other_urls() {
        match ask(url, None, connector).await {
            Ok(answer) if inquiry::is_sound(&answer, cluster) => return Ok(Joined::new(&answer, member)),
            Ok(answer) if answer.cluster_id == cluster.0 => error = JoinError::NoActiveConfigs,
            Ok(answer) => error = JoinError::OtherCluster { theirs: answer.cluster_id, ours: cluster.0 },
            Err(error) => log_failure(url, &error),
        }
    }
    Err(error.to_string())
}

/// Returns the other members that answer with an intact log.
pub(crate) async fn sound_members(joined: &Joined, connector: &Connector) -> Vec<NodeId> {
    let mut sound = Vec::new();
    for (id, urls) in &joined.others {
        for url in urls {
            let answer = ask(url, Some(inquiry::NO_INCARNATION), connector).await;
            if answer.is_ok_and(|it| inquiry::is_sound(&it, joined.cluster)) {
                sound.push(*id);
                break;
            }
        }
    }
    sound
}

/// Asks the `members` other than `own` for their active configurations. Returns the answers that arrive within `timeout`.
pub(crate) async fn ask_others(
    own: NodeId,
    members: &[Member],
    connector: &Connector,
    timeout: Duration,
) -> Vec<(NodeId, pb::MembersResponse)> {
    let others = members.iter().filter(|member| member.id != own);
    let urls = others.flat_map(|member| member.peer_urls.iter().map(|url| (member.id, url)));
    let answers = urls.map(|(id, url)| async move {
        let url: Url = url.parse().ok()?;
        let answer = tokio::time::timeout(timeout, ask(&url, Some(inquiry::NO_INCARNATION), connector)).await;
        Some((id, answer.ok()?.ok()?))
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// Asks the peers in `--initial-cluster` in parallel, and also the members that their answers list. Returns the answers and
/// the failures that have arrived by `deadline`, or within [`LATE_ANSWER_TIMEOUT`] of the first answer.
async fn ask_peers(
    flags: StartFlags<'_>,
    connector: &Connector,
    mut deadline: Option<Instant>,
) -> (Vec<pb::MembersResponse>, Vec<(Url, JoinError)>) {
    let (mut answers, mut failures, mut pending) = (Vec::new(), Vec::new(), FuturesUnordered::new());
    let mut survey = Survey::new(flags);
    loop {
        for url in survey.take_urls() {
            pending.push(async move { ask(&url, None, connector).await.map_err(|error| (url.clone(), error)) });
        }
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, pending.next()).await.ok().flatten(),
            None => pending.next().await,
        };
        match next {
            Some(Ok(answer)) => {
                deadline.get_or_insert(Instant::now() + LATE_ANSWER_TIMEOUT);
                survey.answered(&answer);
                answers.push(answer);
            }
            Some(Err(failure)) => failures.push(failure),
            None => return (answers, failures),
        }
    }
}

fn log_failure(url: &Url, error: &JoinError) {
    tracing::warn!(url = url.to_string(), error = error.to_string(), "failed to get cluster response");
}

/// Asks the member at `url` whether the cluster has excluded `incarnation`.
///
/// # Errors
/// Fails if the member does not answer or belongs to a different cluster.
pub(super) async fn is_excluded(
    url: &Url,
    incarnation: &pb::MemberIncarnation,
    connector: &Connector,
) -> Result<bool, JoinError> {
    let answer = ask(url, Some(*incarnation), connector).await?;
    if answer.cluster_id != incarnation.cluster_id {
        return Err(JoinError::OtherCluster { theirs: answer.cluster_id, ours: incarnation.cluster_id });
    }
    Ok(answer.is_excluded)
}

/// Returns the reply to `Members` of a member whose store has this logical size.
pub(super) fn with_store_bytes(answer: pb::MembersResponse, bytes: u64) -> tonic::Response<pb::MembersResponse> {
    let mut response = tonic::Response::new(answer);
    response.metadata_mut().insert(STORE_BYTES, bytes.into());
    response
}

/// Returns the logical size of the store, if the first of the other members to answer reports it.
pub(crate) async fn store_bytes(joined: &Joined, connector: &Connector) -> Option<u64> {
    let urls = joined.others.iter().flat_map(|(_, urls)| urls);
    let mut answers: FuturesUnordered<_> = urls.map(|url| ask_with_metadata(url, None, connector)).collect();
    loop {
        if let Ok(answer) = answers.next().await? {
            return answer.metadata().get(STORE_BYTES)?.to_str().ok()?.parse().ok();
        }
    }
}

pub(super) async fn ask(
    url: &Url,
    incarnation: Option<pb::MemberIncarnation>,
    connector: &Connector,
) -> Result<pb::MembersResponse, JoinError> {
    ask_with_metadata(url, incarnation, connector).await.map(tonic::Response::into_inner)
}

async fn ask_with_metadata(
    url: &Url,
    incarnation: Option<pb::MemberIncarnation>,
    connector: &Connector,
) -> Result<tonic::Response<pb::MembersResponse>, JoinError> {
    // A member that joins asks only once, so it must allow for slow name servers.
    let connector = connector.clone().with_lookup_timeout(ANSWER_TIMEOUT.max(connector.dial_timeout()));
    let channel = open_channel(url, &connector).await.map_err(JoinError::Connect)?;
    let answer = in_time(PeerClient::new(channel).members(pb::MembersRequest { incarnation })).await;
    answer.map_err(JoinError::Call)
}

/// Finds this member among the `members` that an etcd reports, as [`join`] does.
///
/// # Errors
/// They do not identify this member.
pub(crate) async fn match_records(
    cluster: ClusterId,
    members: &[Member],
    flags: StartFlags<'_>,
) -> Result<Joined, JoinError> {
    let members = members.iter().map(inquiry::record).collect();
    let answer = pb::MembersResponse { cluster_id: cluster.0, members, ..pb::MembersResponse::default() };
    identify(&[answer], flags, NEW_MEMBER_TIMEOUT).await.map(Found::joined)
}

/// Finds this member's record in `answers`. A host name matches the addresses that it resolves to within `timeout`.
async fn identify<'a>(
    answers: &'a [pb::MembersResponse],
    flags: StartFlags<'_>,
    timeout: Duration,
) -> Result<Found<'a>, JoinError> {
    let first = answers.first().ok_or(JoinError::NoAnswer)?;
    let find = |addresses: &Resolved| flags.identify(answers, |own, theirs| addresses.are_equal(own, theirs));
    // Exact matches come first, because they need no DNS, and several names may resolve to the same address.
    let mut found = find(&Resolved::default());
    if found == Err(Mismatch::NotAMember) {
        let theirs: BTreeSet<Url> = answers.iter().flat_map(|answer| &answer.members).flat_map(peer_urls).collect();
        found = find(&Resolved::differences(flags.advertise_peer_urls, &Vec::from_iter(theirs), timeout).await);
    }
    found.map_err(|why| {
        let urls = Vec::from_iter(flags.advertise_peer_urls.iter().map(Url::to_string)).join(",");
        let members = first.members.iter().flat_map(|it| it.peer_urls.iter().map(|url| format!("{}={url}", it.name)));
        JoinError::Mismatch { urls, why, members: Vec::from_iter(members).join(",") }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::CommandLine;

    /// Returns the ID that the member `own` at `host` finds in a cluster with members at `hosts`, whose IDs start at 1.
    #[tokio::main(flavor = "current_thread")]
    async fn own_id(host: &str, initial_cluster: &str, hosts: &[&str]) -> Result<u64, String> {
        let args = [
            "--name=own".to_owned(),
            "--initial-cluster-state=existing".to_owned(),
            format!("--initial-advertise-peer-urls=http://{host}:2380"),
            format!("--initial-cluster={initial_cluster}"),
        ];
        let Ok(CommandLine::Serve(config)) = CommandLine::parse(&args, &[].into()) else { panic!("{args:?}") };
        let member = |(host, id)| Member {
            id: NodeId(id),
            name: if id == 1 { "first".to_owned() } else { String::new() },
            peer_urls: vec![format!("http://{host}:2380")],
            client_urls: Vec::new(),
            is_learner: false,
        };
        let members = Vec::from_iter(hosts.iter().zip(1..).map(member));
        let joined =
            match_records(ClusterId(0xc1), &members, config.start_flags()).await.map_err(|error| error.to_string())?;
        assert_eq!((joined.cluster, joined.others.len()), (ClusterId(0xc1), hosts.len() - 1));
        Ok(joined.member.0)
    }

    const PEER: &str = "peer=http://127.0.0.9:2380";

    #[test]
    fn only_the_advertised_urls_identify_a_member() {
        for list in [PEER, "own=http://127.0.0.3:2380", "former=http://127.0.0.2:2380"] {
            assert_eq!(own_id("127.0.0.2", list, &["127.0.0.1", "127.0.0.2", "127.0.0.3"]), Ok(2), "{list}");
        }
        assert_eq!(
            own_id("127.0.0.2", PEER, &["127.0.0.1"]).unwrap_err(),
            "error validating peerURLs http://127.0.0.2:2380: no member has these peer URLs. The cluster has \
             first=http://127.0.0.1:2380"
        );
    }

    #[test]
    fn a_host_name_matches_its_address_in_both_directions() {
        for (theirs, ours) in [("127.0.0.1", "localhost"), ("localhost", "127.0.0.1")] {
            assert_eq!(own_id(ours, PEER, &["127.0.0.2", theirs]), Ok(2));
            assert_eq!(own_id(ours, PEER, &[theirs, ours]), Ok(2), "an exact match comes first");
        }
    }

    #[test]
    fn a_member_gets_a_new_name_only_if_the_initial_cluster_has_it() {
        assert_eq!(own_id("127.0.0.1", "own=http://127.0.0.1:2380", &["127.0.0.1"]), Ok(1));
        let error = own_id("127.0.0.1", "first=http://127.0.0.1:2380", &["127.0.0.1"]).unwrap_err();
        assert!(error.contains("belong to the member \"first\""), "{error}");
    }
}
