//! Finds the voters that have lost their data, for the log and the diagnosis of a member without a leader.
//!
//! Such a voter does not vote until a leader has readmitted it. If the other voters are no majority, there can be no leader
//! again, although all members may be running and connected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::quorate::peer::v1::MembersResponse;
use quorate_core::NodeId;
use quorate_core::entry::{RESTORED_LOG_START, RecoveryState};
use quorate_core::raft::Status;
use quorate_member::boot::is_sound_quorum;
use quorate_member::peer::inquiry;
use tokio::time::timeout;

use super::Directory;
use super::join::ask;
use crate::grpc::DataLoss;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The voters of each active configuration according to one member, or `None` if that member has no intact log.
type Configs = Option<Vec<Vec<NodeId>>>;

impl DataLoss {
    /// Asks the connected members about their logs. `status` is this member's own.
    pub(crate) async fn find(directory: &Directory, status: &Status) -> Self {
        // Before the first election, a member without a log has lost nothing.
        let has_history = match status.recovery_state {
            RecoveryState::Bootstrapping => false,
            RecoveryState::Recovering => true,
            RecoveryState::Normal => status.last > RESTORED_LOG_START.0,
        };
        if !has_history {
            return Self::default();
        }
        let sets = [&status.config.voters, &status.config.outgoing].into_iter().filter(|set| !set.is_empty());
        let own_configs: Vec<Vec<NodeId>> = sets.map(|set| set.keys().copied().collect()).collect();
        let own_id = directory.identity().member;
        let has_log = status.recovery_state == RecoveryState::Normal;
        let unreachable = directory.unreachable();
        let others = own_configs.concat().into_iter().filter(|id| *id != own_id && !unreachable.contains(id));
        let asked = BTreeSet::from_iter(others).into_iter().map(|id| async move {
            let answer = timeout(ANSWER_TIMEOUT, ask_member(directory, id)).await.ok()??;
            let configs = inquiry::active_configs(&answer);
            // A member that was restored offline has a state, but reports no log until its cluster has formed.
            let may_be_restored = !has_log && configs.is_none() && !answer.members.is_empty();
            (!may_be_restored).then_some((id, configs))
        });
        let mut answers = BTreeMap::from_iter(join_all(asked).await.into_iter().flatten());
        answers.insert(own_id, has_log.then(|| own_configs.clone()));
        Self::of(&answers, own_configs)
    }

    /// Judges the `answers`. The `fallback` configurations count only if no member has a log, because they may be outdated.
    fn of(answers: &BTreeMap<NodeId, Configs>, fallback: Vec<Vec<NodeId>>) -> Self {
        let mut views = Vec::from_iter(answers.values().flatten().cloned());
        if views.is_empty() {
            views.push(fallback);
        }
        let all = BTreeSet::from_iter(views.iter().flatten().flatten().copied());
        let (voters, remaining): (Vec<_>, Vec<_>) = all.into_iter().partition(|id| answers.get(id) == Some(&None));
        let is_quorum_lost = views.iter().all(|configs| !is_sound_quorum(configs, &remaining));
        Self { voters, is_quorum_lost }
    }
}

/// Returns the answer of member `id`, if it responds.
async fn ask_member(directory: &Directory, id: NodeId) -> Option<MembersResponse> {
    for url in directory.urls_of(id) {
        if let Ok(answer) = ask(&url, Some(inquiry::NO_INCARNATION), directory.connector()).await
            && answer.cluster_id == directory.identity().cluster.0
        {
            return Some(answer);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(count: u64) -> Vec<Vec<NodeId>> {
        vec![(1..=count).map(NodeId).collect()]
    }

    /// Judges members that have a log with `count` voters (`+`), have no log (`-`), or are silent (`?`).
    fn judge(count: u64, members: &str) -> (Vec<u64>, bool) {
        let answers = (1..).map(NodeId).zip(members.chars()).filter(|(_, state)| *state != '?');
        let answers = answers.map(|(id, state)| (id, (state == '+').then(|| voters(count)))).collect();
        let loss = DataLoss::of(&answers, voters(3));
        (loss.voters.iter().map(|id| id.0).collect(), loss.is_quorum_lost)
    }

    #[test]
    fn the_quorum_is_lost_only_if_the_silent_voters_could_not_complete_it() {
        assert_eq!(judge(3, "+??"), (vec![], false));
        assert_eq!(judge(3, "+-?"), (vec![2], false));
        assert_eq!(judge(3, "+--"), (vec![2, 3], true));
        assert_eq!(judge(3, "?--"), (vec![2, 3], true));
        assert_eq!(judge(2, "+-"), (vec![2], true));
    }

    #[test]
    fn only_the_voters_in_an_intact_log_count() {
        assert_eq!(judge(5, "+--??"), (vec![2, 3], false), "the cluster has grown");
        assert_eq!(judge(3, "+-?-"), (vec![2], false), "member 4 is a learner");
    }
}
