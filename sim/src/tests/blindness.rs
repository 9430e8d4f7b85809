//! A mutant in an oracle makes the oracle miss a bug that it otherwise detects, and that no other oracle detects.
//! The `rules` oracle is switched off, because it detects the causes of most of these bugs.

use quorate_mutant_switch::{Mutant, plant, plant_in_checker};

use super::in_own_process;
use crate::Scheduler::Queue;
use crate::components::explore::{Scenario, explore};
use crate::devices::time::SECOND;
use crate::oracles::rules::ignore_rules;
use crate::plan::swarm::Setup;

/// How many seeds are tried, from the one that once showed it.
const SEEDS_MAX: u64 = 400;

/// A mutant in an oracle, a mutant that this oracle notices, the duration of runs in seconds, and a seed in which no
/// other oracle notices it.
const CASES: [(Mutant, Mutant, u64, u64); 18] = [
    (Mutant::AcceptTwoLeaders, Mutant::GiveUpOwnVote, 10, 0),
    (Mutant::AcceptIncompleteLeaderLog, Mutant::VoteForStaleLog, 10, 6),
    (Mutant::AcceptWrongMatchIndex, Mutant::AckBeforeDurable, 10, 8),
    (Mutant::AcceptMinorityCommit, Mutant::CountOwnUnsyncedEntries, 10, 0),
    (Mutant::AcceptLeaderWithoutQuorum, Mutant::SkipCheckQuorum, 10, 0),
    (Mutant::AcceptEarlyExpiry, Mutant::KeepOldLeaseExpiry, 10, 11),
    (Mutant::AcceptAnyRemainingTtl, Mutant::FreezeRemainingTtl, 10, 0),
    (Mutant::AcceptAnyLeaseKeys, Mutant::OmitLastLeaseKey, 10, 0),
    (Mutant::AcceptEndlessLease, Mutant::IgnoreLeaseCheckpoints, 10, 7),
    (Mutant::IgnoreWatchEvents, Mutant::SplitRevisionEvents, 10, 0),
    (Mutant::AcceptAnyNoSpaceAlarm, Mutant::RaiseNoSpaceWhileBehind, 20, 36),
    (Mutant::AcceptAnyAnswer, Mutant::KeepIdleSessions, 10, 6),
    (Mutant::AcceptAnyDenial, Mutant::SkipAuthRetry, 10, 6),
    (Mutant::AcceptHashMismatch, Mutant::HashCompactedRevisions, 20, 25),
    (Mutant::AcceptAnyResult, Mutant::IgnoreNestedPutsInAlarm, 10, 13),
    (Mutant::AcceptAnyAutoCompaction, Mutant::AutoCompactEverything, 10, 10),
    (Mutant::AcceptAnyPublishedState, Mutant::CommitAppliedIndexFirst, 10, 14),
    (Mutant::FindOldestForNewest, Mutant::VoteForStaleLog, 10, 6),
];

/// The oracle that reports a violation.
fn noticed_by(seed: u64, seconds: u64) -> Option<&'static str> {
    let report = Queue.run(Setup::draw(seed, Some(seconds * SECOND)), false);
    report.violation.map(|(violation, _)| violation.oracle)
}

#[test]
fn the_linearizability_checker_notices_a_read_that_misses_an_early_commit() {
    in_own_process("blindness::the_linearizability_checker_notices_a_read_that_misses_an_early_commit", || {
        const FIRST: u64 = 22;
        ignore_rules();
        plant(Some(Mutant::ReadIgnoresEarlyCommit));
        let is_noticed = (FIRST..FIRST + SEEDS_MAX).any(|seed| noticed_by(seed, 10) == Some("history"));
        plant(None);
        assert!(is_noticed);
    });
}

#[test]
fn clients_notice_each_broken_condition_of_polls() {
    in_own_process("blindness::clients_notice_each_broken_condition_of_polls", || {
        for (bug, name) in [
            (Mutant::PollCountsEarlierAnswers, "late-ballots"),
            (Mutant::PollCountsFormerProcess, "former-ballots"),
            (Mutant::ClaimBeforeOwnTerm, "early-claim"),
            (Mutant::ClaimDuringOffer, "shrunk-claim"),
            (Mutant::ClaimDuringChange, "joint-claim"),
            (Mutant::PollCountsLaterTerm, "five-deposed"),
            (Mutant::PollCountsLostDisk, "wiped-ballot"),
            (Mutant::PollWithoutQuorum, "five-deposed"),
        ] {
            let scenario = Scenario::prepared().into_iter().find(|it| it.name == name).unwrap();
            plant(Some(bug));
            let failure = explore(&scenario, 0, (0, 1)).failure;
            plant(None);
            assert!(failure.is_some_and(|(violation, _)| violation.text.contains("answers Readable")), "{bug:?}");
        }
    });
}

#[test]
fn a_blind_oracle_misses_a_bug_that_it_notices_otherwise() {
    in_own_process("blindness::a_blind_oracle_misses_a_bug_that_it_notices_otherwise", || {
        ignore_rules();
        let mut unnoticed = Vec::new();
        for (blindness, bug, seconds, first) in CASES {
            let is_missed = |seed: &u64| {
                plant(Some(bug));
                let oracle = noticed_by(*seed, seconds);
                plant_in_checker(Some(blindness));
                let missed = oracle.filter(|_| noticed_by(*seed, seconds).is_none());
                plant_in_checker(None);
                plant(None);
                missed.map(|oracle| (*seed, oracle))
            };
            match (first..first + SEEDS_MAX).find_map(|seed| is_missed(&seed)) {
                Some((seed, oracle)) => {
                    println!("{} {:<55} {} in seed {seed}: {oracle}", blindness.id(), blindness.text(), bug.id());
                }
                None => unnoticed.push(blindness.id()),
            }
        }
        assert!(unnoticed.is_empty(), "no seed shows what {unnoticed:?} hide");
    });
}
