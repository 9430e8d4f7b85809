//! Asks a running cluster for its membership and for this member's ID. (etcd: `--initial-cluster-state`)

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_api::quorate::peer::v1 as pb;
use quorate_api::quorate::peer::v1::peer_client::PeerClient;
use quorate_core::request::Member;
use quorate_core::{ClusterId, NodeId};
use quorate_etcd::initial_cluster::InitialMember;
use quorate_member::boot::is_sound_quorum;
use quorate_member::peer::inquiry;
use quorate_member::url::Url;
use quorate_tls::Connector;

use super::dial::{chain, open_channel};
use super::names::{NEW_MEMBER_TIMEOUT, Resolved};
use super::{ANSWER_TIMEOUT, in_time};

/// The metadata in the reply to `Members` that holds the logical size of the store. Older builds do not send it.
const STORE_BYTES: &str = "quorate-store-bytes";

/// The membership that a running cluster reports to a starting member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// This member's ID, which it was given when it was added.
    pub member: NodeId,
    /// The IDs and peer URLs of the other members.
    pub others: Vec<(NodeId, Vec<Url>)>,
    /// The voters, including this member unless it is a learner.
    pub voters: Vec<NodeId>,
    /// The voters of each active configuration, or `None` if the responding member does not know them.
    pub active_configs: Option<Vec<Vec<NodeId>>>,
}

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
    #[error("the peer does not know the active configurations, or its version is too old to report them")]
    NoActiveConfigs,
    #[error("error validating peerURLs {cluster}: {why}")]
    Mismatch { cluster: String, why: String },
}

/// Asks the other members of `--initial-cluster` in turn, until one reports a membership that matches `initial`.
///
/// # Errors
/// Returns etcd's error message if no member answers or no answer matches `initial`.
pub async fn join(initial: &[InitialMember], name: &str, connector: &Connector) -> Result<Joined, String> {
    ask_all(initial, name, connector, |cluster| async move { match_up(&cluster, initial, name).await })
        .await
        .map_err(|error| error.to_string())
}

/// Asks the other members in turn for the active configurations, for a member that already knows its own ID.
///
/// # Errors
/// Fails if no member of this cluster answers with its active configurations.
pub async fn active_configs(
    initial: &[InitialMember],
    name: &str,
    (cluster, member): (ClusterId, NodeId),
    connector: &Connector,
) -> Result<Joined, String> {
    ask_all(initial, name, connector, |theirs| async move {
        if theirs.cluster_id != cluster.0 {
            return Err(JoinError::OtherCluster { theirs: theirs.cluster_id, ours: cluster.0 });
        }
        if theirs.active_configs.is_empty() {
            return Err(JoinError::NoActiveConfigs);
        }
        let others = theirs.members.iter().filter(|other| other.id != member.0);
        let others = others.map(|other| {
            let urls = other.peer_urls.iter().filter_map(|url| url.parse().ok()).collect();
            (NodeId(other.id), urls)
        });
        Ok(Joined {
            cluster,
            member,
            others: others.collect(),
            voters: inquiry::voters(&theirs),
            active_configs: inquiry::active_configs(&theirs),
        })
    })
    .await
    .map_err(|error| error.to_string())
}

/// Returns whether the other members that answer with an intact log form a majority of each active configuration.
pub(crate) async fn has_quorum_of_others(joined: &Joined, connector: &Connector) -> bool {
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
    joined.active_configs.as_ref().is_some_and(|configs| is_sound_quorum(configs, &sound))
}

/// Returns whether those of `members` that answer within `timeout` count `own` as a voter, and form a quorum without it.
pub(crate) async fn has_quorum_without(
    own: NodeId,
    members: &[Member],
    connector: &Connector,
    timeout: Duration,
) -> bool {
    let others = members.iter().filter(|member| member.id != own);
    let urls = others.flat_map(|member| member.peer_urls.iter().map(|url| (member.id, url)));
    let answers = urls.map(|(id, url)| async move {
        let url: Url = url.parse().ok()?;
        let answer = tokio::time::timeout(timeout, ask(&url, Some(inquiry::NO_INCARNATION), connector)).await;
        let configs = inquiry::active_configs(&answer.ok()?.ok()?)?;
        configs.iter().any(|voters| voters.contains(&own)).then_some((id, configs))
    });
    let (running, reports): (Vec<_>, Vec<_>) = join_all(answers).await.into_iter().flatten().unzip();
    reports.iter().any(|configs| is_sound_quorum(configs, &running))
}

async fn ask_all<F: Future<Output = Result<Joined, JoinError>>>(
    initial: &[InitialMember],
    name: &str,
    connector: &Connector,
    check: impl Fn(pb::MembersResponse) -> F,
) -> Result<Joined, JoinError> {
    let mut mismatch = None;
    for url in initial.iter().filter(|member| member.name != name).flat_map(|member| &member.peer_urls) {
        match ask(url, None, connector).await {
            Ok(cluster) => match check(cluster).await {
                Ok(joined) => return Ok(joined),
                Err(error) => mismatch = Some(error), // This member may lag behind the next one.
            },
            Err(error) => {
                tracing::warn!(url = url.to_string(), error = error.to_string(), "failed to get cluster response")
            }
        }
    }
    Err(mismatch.unwrap_or(JoinError::NoAnswer))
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

async fn ask(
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
/// Returns etcd's error message if they do not match `initial`.
pub(crate) async fn match_records(
    cluster: ClusterId,
    members: &[Member],
    initial: &[InitialMember],
    name: &str,
) -> Result<Joined, JoinError> {
    let members = members.iter().map(inquiry::record).collect();
    let cluster = pb::MembersResponse { cluster_id: cluster.0, members, ..pb::MembersResponse::default() };
    match_up(&cluster, initial, name).await
}

/// Matches members one to one by their peer URLs. A host name matches the addresses that it resolves to.
/// (etcd: ValidateClusterAndAssignIDs)
async fn match_up(cluster: &pb::MembersResponse, initial: &[InitialMember], name: &str) -> Result<Joined, JoinError> {
    let refused = |why: &str| JoinError::Mismatch { cluster: describe(cluster), why: why.to_owned() };
    let initial = split_unnamed(initial, cluster);
    if cluster.members.len() != initial.len() {
        return Err(refused("member count is unequal"));
    }
    let ours: Vec<Url> = initial.iter().flat_map(|member| member.peer_urls.clone()).collect();
    let theirs: Vec<Url> =
        cluster.members.iter().flat_map(|member| &member.peer_urls).flat_map(|url| url.parse()).collect();
    let addresses = Resolved::differences(&ours, &theirs, NEW_MEMBER_TIMEOUT).await;
    let (mut member, mut others) = (None, Vec::new());
    let mut unmatched: Vec<&InitialMember> = initial.iter().collect();
    for theirs in &cluster.members {
        let urls: Option<Vec<Url>> = theirs.peer_urls.iter().map(|url| url.parse().ok()).collect();
        let Some(urls) = urls.map(sorted) else { return Err(refused("a peer URL is malformed")) };
        // Exact matches come first: they need no DNS, and several names may resolve to the same address.
        let exact = unmatched.iter().position(|ours| ours.peer_urls == urls);
        let resolved = || unmatched.iter().position(|ours| addresses.are_equal(&ours.peer_urls, &urls));
        let Some(ours) = exact.or_else(resolved).map(|index| unmatched.swap_remove(index)) else {
            let why = format!("PeerURLs: no match found for existing member ({:x}, {:?})", theirs.id, theirs.peer_urls);
            return Err(refused(&why));
        };
        if ours.name == name {
            member = Some(NodeId(theirs.id));
        } else {
            others.push((NodeId(theirs.id), urls));
        }
    }
    let member = member.ok_or_else(|| refused("this member is not among them"))?;
    let (voters, active_configs) = (inquiry::voters(cluster), inquiry::active_configs(cluster));
    Ok(Joined { cluster: ClusterId(cluster.cluster_id), member, others, voters, active_configs })
}

/// Divides the URLs without a name among the members of `cluster` that have them, because `--initial-cluster` does not show
/// which of them belong together.
fn split_unnamed(initial: &[InitialMember], cluster: &pb::MembersResponse) -> Vec<InitialMember> {
    let (unnamed, mut members): (Vec<_>, Vec<_>) = initial.iter().cloned().partition(|member| member.name.is_empty());
    for mut rest in unnamed {
        for theirs in &cluster.members {
            let urls: Vec<Url> = theirs.peer_urls.iter().flat_map(|url| url.parse()).collect();
            let peer_urls = rest.peer_urls.extract_if(.., |url| urls.contains(url)).collect();
            members.push(InitialMember { id: NodeId(theirs.id), name: String::new(), peer_urls });
        }
        members.push(rest);
    }
    members.retain(|member| !member.peer_urls.is_empty());
    members
}

fn sorted(mut urls: Vec<Url>) -> Vec<Url> {
    urls.sort();
    urls
}

/// Formats a cluster as etcd does.
fn describe(cluster: &pb::MembersResponse) -> String {
    let list = |texts: &[String]| texts.join(" ");
    let member = |member: &pb::Member| {
        let (peers, clients) = (list(&member.peer_urls), list(&member.client_urls));
        let (id, name, learner) = (member.id, &member.name, member.is_learner);
        format!(
            "&{{ID:{id:x} RaftAttributes:{{PeerURLs:[{peers}] IsLearner:{learner}}} \
             Attributes:{{Name:{name} ClientURLs:[{clients}]}}}}"
        )
    };
    let members: Vec<String> = cluster.members.iter().map(member).collect();
    format!("{{ClusterID:{:x} Members:[{}] RemovedMemberIDs:[]}}", cluster.cluster_id, members.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::main(flavor = "current_thread")]
    async fn match_up(
        cluster: &pb::MembersResponse,
        initial: &[InitialMember],
        name: &str,
    ) -> Result<Joined, JoinError> {
        super::match_up(cluster, initial, name).await
    }

    fn initial(names: &[&str]) -> Vec<InitialMember> {
        let member = |name: &&str| InitialMember {
            id: NodeId(0),
            name: (*name).to_owned(),
            peer_urls: vec![format!("http://{name}:2380").parse().unwrap()],
        };
        names.iter().map(member).collect()
    }

    fn cluster(names: &[&str]) -> pb::MembersResponse {
        let member = |(n, name): (usize, &&str)| pb::Member {
            id: n as u64 + 7,
            peer_urls: vec![format!("http://{name}:2380")],
            ..pb::Member::default()
        };
        let members = names.iter().enumerate().map(member).collect();
        pb::MembersResponse { cluster_id: 0xc1, members, ..pb::MembersResponse::default() }
    }

    #[test]
    fn a_member_is_whom_the_cluster_says_has_its_urls() {
        let mut theirs = cluster(&["a", "b"]);
        theirs.members[1].is_learner = true;
        let joined = match_up(&theirs, &initial(&["b", "a"]), "b").unwrap();
        assert_eq!(joined.active_configs, None, "an older build does not say");
        theirs.active_configs = vec![pb::Voters { ids: vec![7] }];
        let joined = match_up(&theirs, &initial(&["b", "a"]), "b").unwrap();
        assert_eq!(joined.active_configs, Some(vec![vec![NodeId(7)]]));
        assert_eq!((joined.cluster, joined.member, joined.voters), (ClusterId(0xc1), NodeId(8), vec![NodeId(7)]));
        assert_eq!(joined.others, [(NodeId(7), vec!["http://a:2380".parse().unwrap()])]);
    }

    #[test]
    fn a_host_name_matches_its_address_in_both_directions() {
        for (theirs, ours) in [("127.0.0.1", "localhost"), ("localhost", "127.0.0.1")] {
            let (theirs, ours) = (cluster(&["127.0.0.2", theirs]), initial(&[ours, "127.0.0.2"]));
            assert_eq!(match_up(&theirs, &ours, "127.0.0.2").unwrap().member, NodeId(7));
            assert_eq!(match_up(&theirs, &ours, &ours[0].name).unwrap().member, NodeId(8));
        }
        let twice = match_up(&cluster(&["127.0.0.1", "localhost"]), &initial(&["127.0.0.1", "127.0.0.2"]), "127.0.0.1");
        assert!(twice.unwrap_err().to_string().contains("no match found"), "one entry stands for one member");
    }

    #[test]
    fn another_membership_than_told_is_refused() {
        let of =
            |theirs: &[&str], ours: &[&str]| match_up(&cluster(theirs), &initial(ours), "b").unwrap_err().to_string();
        let unequal = of(&["a"], &["a", "b"]);
        assert_eq!(
            unequal,
            "error validating peerURLs {ClusterID:c1 Members:[&{ID:7 RaftAttributes:{PeerURLs:[http://a:2380] \
             IsLearner:false} Attributes:{Name: ClientURLs:[]}}] RemovedMemberIDs:[]}: member count is unequal"
        );
        let other = of(&["a", "127.0.0.3"], &["a", "127.0.0.2"]);
        assert!(
            other.ends_with("PeerURLs: no match found for existing member (8, [\"http://127.0.0.3:2380\"])"),
            "{other}"
        );
        assert!(of(&["a", "c"], &["a", "c"]).ends_with("this member is not among them"));
    }
}
