//! Finds a voter that is much closer to a quorum than the leader is.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, Member};
use crate::setup::Setup;

/// A better leader has at most this share of the current leader's round trip.
const SHARE_MAX: f64 = 0.5;
/// A better leader also saves this many milliseconds. Smaller differences occur between busy machines in one zone.
const SAVING_MS_MIN: f64 = 10.0;

/// Returns advice if the leader of `cluster` is badly placed. `setups` has the report of each member that responds.
pub(crate) fn note(cluster: &Cluster, setups: &BTreeMap<u64, &Setup>) -> Option<String> {
    let voters = Vec::from_iter(cluster.members.iter().filter(|member| !member.is_learner));
    let measured = voters.iter().filter_map(|voter| {
        let setup = setups.get(&voter.id)?;
        Some(Candidate { member: voter, priority: setup.leader_priority, ms: round_trip_to_quorum(setup, &voters)? })
    });
    let (leader_id, _) = cluster.leader()?;
    let leader = measured.clone().find(|it| it.member.id == leader_id)?;
    let closer = measured.filter(|it| it.ms <= leader.ms * SHARE_MAX && it.ms <= leader.ms - SAVING_MS_MIN);
    let best = closer.min_by(|a, b| b.priority.cmp(&a.priority).then(a.ms.total_cmp(&b.ms)))?;
    let name = best.member.label();
    let advice = if best.priority > leader.priority {
        "It has a higher --leader-priority, and takes over once it has been healthy for a while and no upgrade is pending"
    } else {
        "Unless your clients are near the current leader, give that member a higher --leader-priority"
    };
    Some(format!(
        "The leader {} needs {:.0} ms to reach a quorum, but {name} would need {:.0} ms. {advice}.",
        leader.member.label(),
        leader.ms,
        best.ms
    ))
}

struct Candidate<'a> {
    member: &'a Member,
    priority: u64,
    /// The round trip to its nearest quorum.
    ms: f64,
}

/// Returns the milliseconds in which a member hears from enough other voters, or `None` if it reaches too few.
fn round_trip_to_quorum(setup: &Setup, voters: &[&Member]) -> Option<f64> {
    let connected =
        setup.peers.iter().filter(|peer| peer.failure.is_none() && voters.iter().any(|it| it.id == peer.id));
    let mut times = Vec::from_iter(connected.filter_map(|peer| peer.round_trip_ms));
    times.sort_by(f64::total_cmp);
    times.get((voters.len() / 2).checked_sub(1)?).copied()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::Answer;

    /// Returns the note for members at these points on a line, of which the first leads and the second has `priority`.
    fn note_for(points: &[f64], priority: u64) -> Option<String> {
        let mut answer = Answer::default();
        answer.status.leader = 1;
        let mut cluster = Cluster::default();
        let mut setups = Vec::new();
        for (id, own) in (1..).zip(points) {
            cluster.members.push(Member { id, name: format!("m{id}"), is_learner: false, answer: Ok(answer.clone()) });
            let others = (1_u64..).zip(points).filter(|(other, _)| *other != id);
            let peers = others.map(|(other, at)| json!({ "id": other.to_string(), "round_trip_ms": (own - at).abs() }));
            let page = json!({ "peers": Vec::from_iter(peers), "leader_priority": if id == 2 { priority } else { 0 } });
            setups.push(Setup::parse(&page.to_string()));
        }
        note(&cluster, &(1..).zip(&setups).collect())
    }

    #[test]
    fn a_far_leader_is_compared_with_the_nearest_voter_or_the_favourite() {
        let regions = [170.0, 0.0, 2.0, 30.0, 31.0];
        let text = note_for(&regions, 0).unwrap();
        assert!(
            text.starts_with("The leader m1 needs 140 ms to reach a quorum, but m3 would need 28 ms. Unless"),
            "{text}"
        );
        let text = note_for(&regions, 1).unwrap();
        assert!(text.contains("but m2 would need 30 ms. It has a higher"), "{text}");
    }

    #[test]
    fn small_differences_need_no_advice() {
        for points in [&[0.0][..], &[8.0, 0.0, 0.1], &[0.0, 1.0, 30.0, 31.0, 170.0], &[100.0, 0.0, 40.0]] {
            assert_eq!(note_for(points, 0), None, "{points:?}");
        }
    }
}
