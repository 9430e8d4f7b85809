//! Checking and truncating a history incrementally gives the same verdict as checking it all at once.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_core::error::Error;
use quorate_core::request::*;
use quorate_core::rng::Rng;
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::{Event, History, Observation, Op, OpId, Operation, Response, Status};
use quorate_jepsen::witness::{Checker, Failure, Rule, Watermarks, Witness, check};

use crate::support::{BUSY, Shape, history};

/// Every change is observed at once.
const OBSERVED: Shape =
    Shape { operations: 1_500, unique_values: true, observed_percent: 100, unknown_percent: 10, ..BUSY };
/// No answer mentions a revision that is so much older than the newest.
const WINDOW: usize = 300;

/// The result of checking a history piece by piece.
struct Piecewise {
    verdict: Result<Witness, Failure>,
    /// How often it was truncated.
    checkpoints: usize,
    /// The most operations that were left after that.
    retained_max: usize,
}

/// Records `whole` once more, with a checkpoint after about one in `interval` events.
fn piecewise(whole: &History, seed: u64, interval: u64) -> Piecewise {
    let (mut rng, mut checker, mut history) = (Rng::new(seed), Checker::default(), History::new());
    let mut last: BTreeMap<u64, OpId> = BTreeMap::new();
    let mut result = Piecewise { verdict: checker.check(&history), checkpoints: 0, retained_max: 0 };
    let is_pending_restore = |it: &Operation| matches!(it.op, Op::Restore(_)) && it.status == Status::Pending;
    let mut now = 0;
    for turn in whole.events() {
        match *turn {
            Event::Invoke(id) => {
                let operation = whole.get(id);
                // A client that continues does not wait for the previous answer any more.
                if let Some(before) = last.insert(operation.client, id)
                    && whole.get(before).status == Status::Pending
                {
                    history.unknown(before);
                }
                now = operation.invoked.time;
                assert_eq!(history.invoke(operation.client, now, operation.op.clone()), id);
            }
            Event::Complete(id) => {
                let operation = whole.get(id);
                now = operation.completed.map_or(now, |completed| completed.time);
                match operation.status.clone() {
                    Status::Pending => {}
                    Status::Returned(response) => history.complete(id, now, response),
                    Status::Refused(error) => history.refuse(id, now, error),
                    Status::Failed => history.fail(id, now),
                }
            }
            Event::Observe(number) => history.observe(now, whole.observations()[number as usize].clone()),
        }
        if rng.below(interval) == 0 {
            match checker.check(&history) {
                Ok(witness) => {
                    let mut revisions = witness.kv.revisions(Revision(1)..=witness.kv.revision());
                    let oldest = revisions.nth_back(WINDOW).unwrap_or(Revision(1));
                    if checker.checkpoint(
                        &mut history,
                        witness,
                        &Watermarks { oldest_revision: oldest, ..Watermarks::NONE },
                    ) {
                        result.checkpoints += 1;
                        result.retained_max = result.retained_max.max(history.operations().count());
                    }
                }
                Err(Failure::Undecided(_)) if history.operations().any(|(_, it)| is_pending_restore(it)) => {}
                failure => {
                    result.verdict = failure;
                    return result;
                }
            }
        }
    }
    result.verdict = checker.check(&history);
    result
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    #[ignore = "slow: checks many long histories"]
    fn correct_histories_pass(seed: u64, clients in 1..10_u64, interval in 20..400_u64) {
        let whole = history(seed, Shape { clients, ..OBSERVED }).history;
        let result = piecewise(&whole, seed, interval);
        if let Err(failure) = &result.verdict {
            prop_assert!(false, "{failure}");
        }
        // Those of unknown outcome that never happened stay, a twentieth of all.
        prop_assert!(result.checkpoints == 0 || result.retained_max < 500, "{} retained", result.retained_max);
    }

    #[test]
    fn correct_histories_with_restores_pass(seed: u64, interval in 20..200_u64) {
        let result = piecewise(&history(seed, crate::restore::RESTORING).history, seed, interval);
        prop_assert!(result.verdict.is_ok(), "{}", result.verdict.unwrap_err());
    }

    /// One answer is another one's: if the whole history shows it, so do its pieces.
    #[test]
    fn wrong_answers_are_seen(seed: u64, victim in 0..1_500_u32, interval in 20..400_u64) {
        let whole = history(seed, Shape { unknown_percent: 0, leases: false, ..OBSERVED }).history;
        let ends = whole.operations().filter(|(_, other)| other.client % 2 == 0).map(|(_, other)| other.status.clone());
        let Status::Returned(other) = ends.skip(victim as usize / 3).find(|end| matches!(end, Status::Returned(_)))
            .expect("most are answered") else { unreachable!("just looked for") };
        let whole = whole.with_status(OpId(victim), Status::Returned(other));
        prop_assume!(whole.get(OpId(victim)).completed.is_some());
        let (expected, result) = (check(&whole), piecewise(&whole, seed, interval));
        prop_assert_eq!(expected.is_ok(), result.verdict.is_ok(), "{:?}", expected.map(|_| ()));
    }
}

fn put(key: &'static str, lease: Option<i64>) -> Op {
    Op::Put(PutRequest { lease: lease.map(LeaseId), ..PutRequest::new(key, "v") })
}

/// One client, with a checkpoint after every operation.
#[derive(Default)]
struct Script {
    history: History,
    checker: Checker,
    now: u64,
}

impl Script {
    fn did(&mut self, op: Op, end: Result<Response, Error>) -> OpId {
        self.now += 2;
        let id = self.history.invoke(1, self.now, op);
        self.history.answer(id, self.now + 1, end);
        id
    }

    fn checkpoint(&mut self) {
        let witness = self.checker.check(&self.history).unwrap();
        let oldest = witness.kv.revision();
        assert!(self.checker.checkpoint(
            &mut self.history,
            witness,
            &Watermarks { oldest_revision: oldest, ..Watermarks::NONE }
        ));
        assert_eq!(self.history.operations().filter(|(_, operation)| operation.status != Status::Pending).count(), 0);
    }

    fn completed(mut self, op: Op, end: Result<Response, Error>) -> Self {
        self.did(op, end);
        self.checkpoint();
        self
    }

    fn put(self, key: &'static str, lease: Option<i64>, revision: i64) -> Self {
        self.completed(put(key, lease), Ok(Response::Put(PutResult { revision: Revision(revision), prev_kv: None })))
    }

    fn grant(self, revision: i64) -> Self {
        let lease = Lease { id: LeaseId(7), ttl: Ttl(9) };
        let op = Op::LeaseGrant { id: Some(lease.id), ttl: lease.ttl };
        self.completed(op, Ok(Response::LeaseGrant(lease, Revision(revision))))
    }

    fn rule(&self) -> Option<Rule> {
        match self.checker.check(&self.history) {
            Ok(_) => None,
            Err(Failure::Violated(violation)) => Some(violation.rule),
            Err(undecided) => panic!("{undecided}"),
        }
    }
}

#[test]
fn truncated_answers_still_order_later_ones() {
    let put_at = |revision| Ok(Response::Put(PutResult { revision: Revision(revision), prev_kv: None }));

    let mut script = Script::default().put("a", None, 2).put("b", None, 3);
    script.did(put("c", None), put_at(3));
    assert_eq!(script.rule(), Some(Rule::RealTime));

    let compact = |at, revision| (Op::Compact(Revision(at)), Ok(Response::Compact(Revision(revision))));
    let (op, end) = compact(3, 3);
    let mut script = Script::default().put("a", None, 2).put("b", None, 3).completed(op, end);
    let (op, end) = compact(2, 3);
    script.did(op, end);
    assert_eq!(script.rule(), Some(Rule::Compaction));
}

#[test]
fn truncated_lease_operations_still_count() {
    let put_at = |revision| Ok(Response::Put(PutResult { revision: Revision(revision), prev_kv: None }));

    let mut script = Script::default().grant(1).put("a", Some(7), 2);
    script.did(put("b", Some(7)), put_at(3));
    assert_eq!(script.rule(), None);

    let revoke = || (Op::LeaseRevoke(LeaseId(7)), Ok(Response::LeaseRevoke(Revision(3))));
    let (op, end) = revoke();
    let mut script = Script::default().grant(1).put("a", Some(7), 2).completed(op, end);
    script.did(put("b", Some(7)), put_at(4));
    assert_eq!(script.rule(), Some(Rule::Lease));

    let mut script = Script::default().grant(1).completed(put("b", Some(7)), Err(Error::LeaseNotFound));
    assert_eq!(script.rule(), None, "it may have run out");
    script.did(put("a", Some(7)), put_at(2));
    assert_eq!(script.rule(), Some(Rule::Refusal));
}

#[test]
fn a_pending_operation_may_take_effect_after_checkpoints_but_only_once() {
    let mut script = Script::default();
    let id = script.history.invoke(2, 0, put("late", None));
    script.history.unknown(id);
    let mut script = script.put("a", None, 2).put("b", None, 3);
    assert_eq!(script.history.operations().count(), 1, "the open one is kept");
    script.did(put("c", None), Ok(Response::Put(PutResult { revision: Revision(5), prev_kv: None })));
    assert_eq!(script.rule(), None, "it made revision 4");
    script.checkpoint();
    assert_eq!(script.history.operations().count(), 0);
    script.did(put("d", None), Ok(Response::Put(PutResult { revision: Revision(7), prev_kv: None })));
    assert_eq!(script.rule(), Some(Rule::Unexplained));
}

#[test]
fn lost_operations_are_truncated_unless_they_took_effect() {
    let mut script = Script::default();
    for key in ["lost", "late"] {
        let id = script.history.invoke(2, 0, put(key, None));
        script.history.unknown(id);
    }
    let mut script = script.put("a", None, 2);
    script.did(put("b", None), Ok(Response::Put(PutResult { revision: Revision(4), prev_kv: None })));
    let late = KeyValue {
        key: Blob::from("late"),
        create_revision: Revision(3),
        mod_revision: Revision(3),
        version: 1,
        value: Blob::from("v"),
        lease: None,
    };
    script.history.observe(script.now + 1, Observation::Put(late));
    let witness = script.checker.check(&script.history).unwrap();
    let watermarks =
        Watermarks { oldest_revision: witness.kv.revision(), is_lost: &|it| it.invoked.time < 1, ..Watermarks::NONE };
    assert!(script.checker.checkpoint(&mut script.history, witness, &watermarks));
    assert_eq!(script.history.operations().count(), 0);
    script.did(put("c", None), Ok(Response::Put(PutResult { revision: Revision(6), prev_kv: None })));
    assert_eq!(script.rule(), Some(Rule::Unexplained));
}
