//! The decisions of `kubernetes start` and `kubernetes scale`, as functions without I/O.
//!
//! A cluster begins with pod 0 as its only member, and grows from there. `scale` then writes a [`Record`], which
//! outlives every pod and volume. Once the record exists, no pod creates a cluster.
//!
//! A missing record does not prove that there is no cluster, because it may have been deleted. Pod 0 therefore also
//! needs the permission of `scale`, which can see the other pods' volumes. See [`Bootstrap`].

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_core::{ClusterId, NodeId};

/// A pod's number in its StatefulSet, starting at 0.
pub(super) type Ordinal = u32;

/// The largest supported number of members.
pub(super) const PODS_MAX: u32 = 7;

/// The cluster's member list, as confirmed by a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Membership {
    pub(super) cluster: ClusterId,
    pub(super) members: Vec<Member>,
}

/// An entry of the member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: NodeId,
    /// The pod with this member's peer URL, or `None` if the member is not part of the StatefulSet.
    pub(super) pod: Option<Ordinal>,
    pub(super) is_learner: bool,
}

impl Membership {
    fn of_pod(&self, pod: Ordinal) -> Option<&Member> {
        self.members.iter().find(|member| member.pod == Some(pod))
    }
}

/// The facts about the cluster that are kept in a ConfigMap, because they are needed while there is no quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) cluster: ClusterId,
    /// A number of pods that includes the pod of every voter.
    pub(super) pods: u32,
}

/// Whether this installation of the chart may create a cluster. `scale` keeps this state in a second ConfigMap, which
/// is created and deleted with the release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bootstrap {
    /// `scale` has not looked for an earlier cluster yet.
    Undecided,
    /// There is no sign of an earlier cluster.
    New,
    Existing,
}

impl Bootstrap {
    /// The ConfigMap's key for this state.
    pub(super) const KEY: &str = "state";

    /// Parses the ConfigMap's value, which is empty if the key is absent.
    pub(super) fn parse(text: &str) -> Option<Bootstrap> {
        [Self::Undecided, Self::New, Self::Existing].into_iter().find(|state| state.text() == text.trim())
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Undecided => "",
            Self::New => "new",
            Self::Existing => "existing",
        }
    }
}

/// The state of the release's objects in Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Release {
    /// The StatefulSet's number of pods.
    pub(super) pods: u32,
    pub(super) record: Option<Record>,
    /// `None` if the ConfigMap has been deleted.
    pub(super) bootstrap: Option<Bootstrap>,
    /// The last pod after pod 0 that has a PersistentVolumeClaim. It matters only while there is no record.
    pub(super) last_claim: Option<Ordinal>,
}

/// The contents of a pod's volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Volume {
    /// The volume has never held a member's data.
    Empty,
    /// The volume has no write-ahead log, but it has other files of a member.
    Remnants,
    /// The volume has a log whose owner cannot be read. The server decides whether it can recover.
    Unreadable,
    /// The volume has this member's log. `is_founder` is whether the cluster was created on this volume.
    Data { cluster: ClusterId, member: NodeId, is_founder: bool },
}

/// The result of asking the other pods for the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Others {
    /// No other pod accepts connections.
    Silent,
    /// Another pod runs a server, but no member list was returned.
    NoAnswer,
    Answer(Membership),
}

/// How a pod starts its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// Create a cluster with this pod as its only member, or finish creating it.
    Create,
    /// Start on the volume's data without a member list. The other members may need this one for a quorum.
    Resume,
    /// Start as the member that the list has for this pod.
    Join,
    /// Move the data of a removed member aside, and then join.
    Replace,
    Wait(StartBlocker),
}

/// Why a pod does not start its server yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartBlocker {
    /// The member list has no entry for this pod.
    NotAdded,
    /// See [`Bootstrap::Undecided`].
    Undecided,
    /// The volume has no usable data, and there is a cluster that does not answer.
    NoQuorum,
    /// The volume belongs to another cluster.
    OtherCluster { found: ClusterId, expected: ClusterId },
    /// The volume belongs to a current member with another peer URL.
    OtherMember(NodeId),
}

/// Decides how `pod` starts. `recorded` is the cluster in the [`Record`], if there is a record.
pub(super) fn how_to_start(
    pod: Ordinal,
    volume: Volume,
    recorded: Option<ClusterId>,
    bootstrap: Bootstrap,
    others: &Others,
) -> Start {
    let list = match others {
        Others::Answer(list) if recorded.is_none_or(|cluster| cluster == list.cluster) => Some(list),
        _ => None,
    };
    if let (Volume::Data { cluster: found, .. }, Some(expected)) = (volume, recorded.or(list.map(|list| list.cluster)))
        && found != expected
    {
        return Start::Wait(StartBlocker::OtherCluster { found, expected });
    }
    let Some(list) = list else {
        let may_be_new = recorded.is_none() && *others == Others::Silent;
        return match (volume, bootstrap) {
            (Volume::Empty, Bootstrap::New) | (Volume::Data { is_founder: true, .. }, _) if may_be_new && pod == 0 => {
                Start::Create
            }
            (Volume::Empty, Bootstrap::New) if may_be_new => Start::Wait(StartBlocker::NotAdded),
            (Volume::Empty, Bootstrap::Undecided) if may_be_new => Start::Wait(StartBlocker::Undecided),
            (Volume::Empty | Volume::Remnants, _) => Start::Wait(StartBlocker::NoQuorum),
            (Volume::Data { .. } | Volume::Unreadable, _) => Start::Resume,
        };
    };
    match (volume, list.of_pod(pod)) {
        (_, None) => Start::Wait(StartBlocker::NotAdded),
        (Volume::Empty | Volume::Remnants | Volume::Unreadable, Some(_)) => Start::Join,
        (Volume::Data { member, .. }, Some(own)) if member == own.id => Start::Join,
        (Volume::Data { member, .. }, Some(_)) if list.members.iter().any(|other| other.id == member) => {
            Start::Wait(StartBlocker::OtherMember(member))
        }
        // A member gets a log only after it was added, so a member that is missing from the list has been removed.
        (Volume::Data { .. }, Some(_)) => Start::Replace,
    }
}

/// The state of a cluster that has a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    pub(super) list: Membership,
    /// The members that have caught up and serve clients. A voter is included only if its vote counts.
    pub(super) healthy: BTreeSet<NodeId>,
    pub(super) leader: Option<NodeId>,
    /// Whether the leader's Raft configuration still contains a member that has left the list. The quorum may need
    /// that member until the configuration has changed too.
    pub(super) is_removing: bool,
}

/// The next step towards the wanted number of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Set the StatefulSet's number of pods.
    SetPods(u32),
    WriteRecord(Record),
    WriteBootstrap(Bootstrap),
    /// Add a learner for this pod.
    Add(Ordinal),
    Promote(Member),
    /// Transfer leadership to this member.
    MoveLeader(Member),
    Remove(Member),
    Wait(ScaleBlocker),
    /// The cluster has the wanted members, and all of them are healthy.
    Done,
}

/// Why no step is safe now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScaleBlocker {
    NoQuorum,
    /// The cluster that answered is not the one in the record.
    OtherCluster {
        found: ClusterId,
        expected: ClusterId,
    },
    /// This member is not part of the StatefulSet, so an operator or another tool is changing the membership.
    UnknownMember(NodeId),
    /// See [`Cluster::is_removing`].
    Removal,
    /// The member in this pod is to stay in the cluster, and is not healthy.
    Unhealthy(Ordinal),
}

/// Returns the next step towards a cluster whose voters are the pods `0..wanted`.
///
/// The set of voters changes only while all members that are to stay are healthy. So a new pod that cannot start never
/// gets a vote, and the members that remain after a removal always form a quorum.
pub(super) fn next_step(wanted: u32, release: Release, cluster: Option<&Cluster>) -> Step {
    let Release { pods, record, bootstrap, last_claim } = release;
    let pods_claimed = last_claim.map_or(0, |pod| pod + 1);
    match bootstrap {
        Some(Bootstrap::Undecided | Bootstrap::New) if record.is_some() => {
            return Step::WriteBootstrap(Bootstrap::Existing);
        }
        Some(Bootstrap::Undecided) if last_claim.is_some() => return Step::WriteBootstrap(Bootstrap::Existing),
        Some(Bootstrap::Undecided) => return Step::WriteBootstrap(Bootstrap::New),
        _ => {}
    }
    // More pods are always safe, because a pod without a member only waits. They may also restore the quorum, for
    // example after the StatefulSet was created again with its default of one pod.
    let pods_min = match record {
        Some(record) => wanted.max(record.pods),
        // The other pods get their claims only once the cluster exists, so that a claim is evidence of a cluster.
        None if bootstrap == Some(Bootstrap::New) => 1,
        None => wanted.max(pods_claimed),
    };
    if pods < pods_min {
        return Step::SetPods(pods_min);
    }
    let Some(Cluster { list, healthy, leader, is_removing }) = cluster else {
        return Step::Wait(ScaleBlocker::NoQuorum);
    };
    let record_of = |pods| Step::WriteRecord(Record { cluster: list.cluster, pods });
    let pods_used = list.members.iter().filter_map(|member| member.pod).max().map_or(1, |pod| pod + 1);
    let record = match record {
        Some(Record { cluster: expected, .. }) if expected != list.cluster => {
            return Step::Wait(ScaleBlocker::OtherCluster { found: list.cluster, expected });
        }
        Some(record) if record.pods >= pods_used => record,
        Some(_) => return record_of(pods_used),
        // A member that is being removed has left the list, but may still vote.
        None => return record_of(pods_used.max(pods_claimed)),
    };
    if let Some(unknown) = list.members.iter().find(|member| member.pod.is_none()) {
        return Step::Wait(ScaleBlocker::UnknownMember(unknown.id));
    }
    let Some(leader) = *leader else { return Step::Wait(ScaleBlocker::NoQuorum) };
    if *is_removing {
        return Step::Wait(ScaleBlocker::Removal);
    }

    let (staying, leaving): (Vec<Member>, Vec<Member>) = list.members.iter().partition(|it| it.pod < Some(wanted));
    if let Some(learner) = leaving.iter().find(|member| member.is_learner) {
        return Step::Remove(*learner);
    }
    // Learners are added one after another, so that the leader sends one snapshot at a time.
    for pod in 0..wanted {
        match list.of_pod(pod) {
            None => return Step::Add(pod),
            Some(member) if !healthy.contains(&member.id) => return Step::Wait(ScaleBlocker::Unhealthy(pod)),
            Some(_) => {}
        }
    }
    if let Some(learner) = staying.iter().find(|member| member.is_learner) {
        return Step::Promote(*learner);
    }
    if leaving.iter().any(|member| member.id == leader) {
        return Step::MoveLeader(staying[0]);
    }
    // Unhealthy voters leave first. Otherwise they could become half of the remaining voters.
    if let Some(voter) = leaving.iter().min_by_key(|member| (healthy.contains(&member.id), Reverse(member.pod))) {
        return Step::Remove(*voter);
    }
    if record.pods > wanted {
        return record_of(wanted);
    }
    if pods > wanted { Step::SetPods(wanted) } else { Step::Done }
}
