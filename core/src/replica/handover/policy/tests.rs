use super::*;
use crate::replica::priority::Offer;

const SECOND: Duration = Duration::from_secs(1);

fn at(seconds: u32) -> Instant {
    Instant(0) + seconds * SECOND
}

fn policy() -> Policy {
    Policy::new(NodeId(1), SECOND)
}

/// Returns the facts of a healthy leader with the followers 2 to 4. Member 4 would win a tie.
fn healthy(seconds: u32) -> Facts {
    let candidate = |id| Candidate {
        id: NodeId(id),
        is_damaged: false,
        lacks_room: false,
        is_overloaded: false,
        offer: None,
        applied: LogIndex(0),
        succession: Reverse(SECOND),
        matched: LogIndex(0),
    };
    Facts { now: at(seconds), is_settled: true, candidates: (2..=4).map(candidate).collect(), ..Facts::default() }
}

fn choked(seconds: u32, throughput: u64) -> Facts {
    let mut facts = Facts { is_busy: true, is_choked: true, throughput: Some(throughput), ..healthy(seconds) };
    facts.candidates.iter_mut().for_each(|it| it.is_overloaded = true);
    facts
}

fn decide(policy: &mut Policy, facts: &Facts) -> Option<(u64, HandoverReason)> {
    policy.decide(facts).map(|it| (it.to.0, it.reason))
}

#[test]
fn attempts_rotate_through_the_voters_with_growing_pauses() {
    let mut policy = policy();
    let slow = |seconds| Facts { log_lag: 5 * SECOND, ..healthy(seconds) };
    let attempts = (0..50).filter_map(|seconds| Some((seconds, decide(&mut policy, &slow(seconds))?.0)));
    assert_eq!(Vec::from_iter(attempts), [(0, 4), (2, 3), (6, 2), (14, 4), (30, 3), (46, 2)]);
}

#[test]
fn a_diverged_member_that_is_elected_again_tries_another_intact_voter() {
    let mut policy = policy();
    let targets = (1..=3).map(|term| {
        let mut facts = Facts { is_diverged: true, term: Term(term.into()), ..healthy(term) };
        facts.candidates[1].is_damaged = true;
        decide(&mut policy, &facts).unwrap().0
    });
    assert_eq!(Vec::from_iter(targets), [4, 2, 4]);
}

#[test]
fn a_leader_counts_as_choked_for_the_time_of_a_trial() {
    let mut policy = policy();
    decide(&mut policy, &healthy(0));
    assert!(!policy.was_choked(at(0)));
    decide(&mut policy, &choked(1, 1_000));
    decide(&mut policy, &healthy(2));
    assert!(policy.was_choked(at(2)));
    assert!(!policy.was_choked(at(1) + policy.trial()));
}

#[test]
fn a_successor_hands_back_only_if_it_is_clearly_slower() {
    for (throughput, expected) in [(749, Some((2, HandoverReason::FasterLink))), (750, None)] {
        let mut policy = policy();
        policy.hear(at(0), Term(0), NodeId(2), News::Choked { streak: 1 });
        policy.hear(at(0), Term(0), NodeId(2), News::Throughput(1_000));
        let busy = |seconds, term| Facts { is_choked: false, term: Term(term), ..choked(seconds, throughput) };
        assert_eq!(decide(&mut policy.clone(), &busy(5, 1)), expected, "on trial");
        assert_eq!(decide(&mut policy.clone(), &busy(5, 2)), None, "after a move-leader");
        assert_eq!(decide(&mut policy.clone(), &busy(30, 1)), None, "after the trial");
        assert_eq!(decide(&mut policy, &choked(30, throughput)), expected);
    }
}

#[test]
fn a_successor_that_commits_nothing_hands_back_only_if_it_must_be_slower() {
    for (throughput_max, expected) in [(700, Some((2, HandoverReason::FasterLink))), (2_000, None)] {
        let mut policy = policy();
        policy.hear(at(0), Term(0), NodeId(2), News::Choked { streak: 1 });
        policy.hear(at(0), Term(0), NodeId(2), News::Throughput(1_000));
        let facts = Facts { throughput: None, throughput_max: Some(throughput_max), ..choked(12, 0) };
        assert_eq!(decide(&mut policy, &facts), expected);
    }
}

#[test]
fn the_next_experiment_waits_and_avoids_the_voters_that_were_slower() {
    let mut policy = policy();
    policy.hear(at(0), Term(0), NodeId(4), News::Choked { streak: 2 });
    policy.hear(at(0), Term(0), NodeId(4), News::Throughput(300));
    assert_eq!(decide(&mut policy, &healthy(100)), None);
    assert_eq!(decide(&mut policy, &choked(599, 1_000)), None);
    let news = [News::Choked { streak: 3 }, News::Throughput(1_000)].into();
    assert_eq!(
        policy.decide(&choked(600, 1_000)),
        Some(Decision { to: NodeId(3), reason: HandoverReason::SlowLink, news })
    );

    (2..=3).for_each(|id| policy.hear(at(610), Term(0), NodeId(id), News::Throughput(300)));
    assert_eq!(decide(&mut policy, &choked(5_000, 1_000)), None);
}

#[test]
fn an_experiment_that_has_helped_does_not_delay_the_next_one() {
    for (choked_at, expected) in [(29, false), (31, true)] {
        let mut policy = policy();
        // Release 0.3.0 announces no throughput.
        policy.hear(at(0), Term(0), NodeId(2), News::Choked { streak: 1 });
        let facts = |seconds| if seconds < choked_at { healthy(seconds) } else { choked(seconds, 1_000) };
        assert_eq!((1..300).any(|seconds| policy.decide(&facts(seconds)).is_some()), expected);
    }
}

#[test]
fn a_busy_leader_does_not_yield_to_a_priority_that_is_known_to_be_slower() {
    let mut policy = policy();
    policy.hear(at(0), Term(0), NodeId(2), News::Throughput(300));
    let mut facts = Facts { throughput: Some(1_000), ..healthy(60) };
    facts.candidates[0].offer = Some(Offer { priority: 1, fit_for: 60 * SECOND, is_fresh: true });
    assert_eq!(decide(&mut policy, &facts), None);
    facts.throughput = None;
    assert_eq!(decide(&mut policy, &facts), Some((2, HandoverReason::Priority)));
}

#[test]
fn a_leader_does_not_yield_to_a_priority_that_could_not_carry_the_writes() {
    let mut policy = policy();
    policy.hear(at(0), Term(0), NodeId(2), News::Throughput(300));
    for (workload, expected) in [(301, None), (300, Some((2, HandoverReason::Priority)))] {
        let mut facts = Facts { workload, ..healthy(60) };
        facts.candidates[0].offer = Some(Offer { priority: 1, fit_for: 60 * SECOND, is_fresh: true });
        assert_eq!(decide(&mut policy, &facts), expected);
    }
}

#[test]
fn a_leader_remembers_its_own_experiment_once_a_successor_has_led() {
    for (leader, expected) in [(1, Some((3, HandoverReason::SlowLink))), (4, None)] {
        let mut policy = policy();
        assert_eq!(decide(&mut policy, &choked(0, 1_000)), Some((4, HandoverReason::SlowLink)));
        policy.observe(at(1), Some(NodeId(leader)), at(1));
        assert_eq!(decide(&mut policy, &Facts { term: Term(2), ..choked(10, 1_000) }), expected);
    }
}
