//! The witness checker accepts every correct history and detects each kind of corruption.

use proptest::prelude::*;
use quorate_core::error::Error;
use quorate_core::request::*;
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::{History, Observation, Op, OpId, Response, Status};
use quorate_jepsen::witness::{Author, Failure, Rule, Violation, check};

use crate::support::{BUSY, Shape, World, history};

/// Nothing is ambiguous: every answer arrived, and no lease expires.
const CLEAR: Shape = Shape { unknown_percent: 0, leases: false, compaction: false, ..BUSY };

const OBSERVED: Shape = Shape { unique_values: true, observed_percent: 100, unknown_percent: 20, ..BUSY };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn correct_histories_pass(seed: u64, clients in 1..12_u64, unknown_percent in 0..12_u64) {
        for shape in [Shape { clients, unknown_percent, ..BUSY }, Shape { clients, ..OBSERVED }] {
            let world = history(seed, shape);
            match check(&world.history) {
                // Which operation made a revision may be ambiguous, the number of revisions is not.
                Ok(witness) => prop_assert!(witness.kv.revision() <= world.model.revision()),
                // Among many unknown outcomes of equal values the search may be given up, but never decided wrongly.
                Err(Failure::Undecided(_)) if shape.observed_percent < 100 => {}
                Err(failure) => prop_assert!(false, "{failure}"),
            }
        }
    }

    #[test]
    fn a_correct_history_stays_correct_without_some_answers(seed: u64, percent in 1..40_u64) {
        let mut world = history(seed, OBSERVED);
        let mut forgetful = world.history.clone();
        for (id, _) in world.history.clone().operations() {
            if world.percent(percent) && world.history.get(id).completed.is_some() {
                forgetful = forgetful.with_status(id, Status::Pending);
            }
        }
        match check(&forgetful) {
            Ok(_) => {}
            Err(Failure::Undecided(_)) => prop_assert!(percent > 20),
            Err(failure) => prop_assert!(false, "{failure}"),
        }
    }
}

/// The first key-value in an answer.
fn first_kv(response: &mut Response) -> Option<&mut KeyValue> {
    fn in_txn(txn: &mut TxnResult) -> Option<&mut KeyValue> {
        txn.responses.iter_mut().find_map(|response| match response {
            ResponseOp::Range(range) => range.kvs.first_mut(),
            ResponseOp::Put(put) => put.prev_kv.as_mut(),
            ResponseOp::DeleteRange(delete) => delete.prev_kvs.first_mut(),
            ResponseOp::Txn(txn) => in_txn(txn),
        })
    }
    match response {
        Response::Range(range) => range.kvs.first_mut(),
        Response::Put(put) => put.prev_kv.as_mut(),
        Response::DeleteRange(delete) => delete.prev_kvs.first_mut(),
        Response::Txn(txn) => in_txn(txn),
        Response::Compact(_) | Response::LeaseGrant(..) | Response::LeaseRevoke(_) | Response::Restore(_) => None,
    }
}

/// Changes one field of one answer; `None` if the answer has no such field.
fn corrupt(world: &World, id: OpId, way: &str) -> Option<Status> {
    let operation = world.history.get(id);
    let mut response = operation.response()?.clone();
    match (way, &mut response) {
        ("value", response) => {
            let kv = first_kv(response)?;
            kv.value = Blob::from("never written");
        }
        ("lease", response) => first_kv(response)?.lease = Some(LeaseId(99)),
        ("version", response) => first_kv(response)?.version += 1,
        ("create revision", response) => first_kv(response)?.create_revision.0 -= 1,
        ("mod revision", response) => first_kv(response)?.mod_revision.0 += 1,
        ("key", response) => first_kv(response)?.key = Blob::from("zzz"),
        ("count", Response::Range(range)) => range.count += 1,
        ("more", Response::Range(range)) => range.more = !range.more,
        ("order", Response::Range(range)) if range.kvs.len() > 1 => range.kvs.swap(0, 1),
        ("lost key", Response::Range(range)) => drop(range.kvs.pop()?),
        ("deleted", Response::DeleteRange(delete)) => delete.deleted += 1,
        ("undeleted", Response::DeleteRange(delete)) if delete.deleted > 0 => delete.deleted = 0,
        ("previous", Response::Put(put)) => drop(put.prev_kv.take()?),
        ("succeeded", Response::Txn(txn)) => txn.succeeded = !txn.succeeded,
        ("inner revision", Response::Txn(txn)) => match txn.responses.first_mut()? {
            ResponseOp::Range(RangeResult { revision, .. })
            | ResponseOp::Put(PutResult { revision, .. })
            | ResponseOp::DeleteRange(DeleteRangeResult { revision, .. }) => revision.0 += 1,
            ResponseOp::Txn(_) => return None,
        },
        ("write revision", Response::Put(put)) => put.revision.0 -= 1,
        ("future revision", Response::Put(put)) => put.revision.0 += 1000,
        ("failed write took effect", Response::Put(_)) => return Some(Status::Failed),
        ("lost write", Response::Range(range)) => {
            // The state of before the last write that touched these keys, at the same revision.
            let newest = range.kvs.iter().map(|kv| kv.mod_revision.0).max()?;
            let Op::Range(request) = &operation.op else { return None };
            if request.revision.is_some() {
                return None;
            }
            let lost = world.model.kv().range(request, Revision(newest - 1));
            *range = RangeResult { revision: range.revision, ..lost };
        }
        ("stale read", Response::Range(range)) => {
            let Op::Range(request) = &operation.op else { return None };
            // Revisions that were told before the read was asked for.
            let told = world.history.operations().filter(|(_, other)| {
                other.completed.is_some_and(|completed| completed.index < operation.invoked.index)
            });
            let told = told.filter_map(|(_, other)| Some(other.response()?.revision())).max()?;
            if request.serializable || request.revision.is_some() || told <= Revision(1) {
                return None;
            }
            *range = world.model.kv().range(request, Revision(told.0 - 1));
        }
        ("refused: future", Response::Range(_)) => {
            let Op::Range(request) = &operation.op else { return None };
            return request.revision.is_none().then_some(Status::Refused(Error::FutureRevision));
        }
        ("refused: compacted", Response::Range(_)) => {
            return Some(Status::Refused(Error::Compacted { oldest: Revision(5) }));
        }
        ("refused: not found", Response::Put(_)) => return Some(Status::Refused(Error::KeyNotFound)),
        _ => return None,
    }
    Some(Status::Returned(response))
}

#[test]
fn corrupted_answers_are_noticed() {
    let ways = [
        "value",
        "lease",
        "version",
        "create revision",
        "mod revision",
        "key",
        "count",
        "more",
        "order",
        "lost key",
        "deleted",
        "undeleted",
        "previous",
        "succeeded",
        "inner revision",
        "write revision",
        "future revision",
        "failed write took effect",
        "lost write",
        "stale read",
        "refused: future",
        "refused: compacted",
        "refused: not found",
    ];
    let mut tried = vec![0; ways.len()];
    for seed in 0..200 {
        let mut world = history(seed, CLEAR);
        assert!(check(&world.history).is_ok());
        for (way, tried) in ways.iter().zip(&mut tried).filter(|(_, tried)| **tried < 25) {
            let id = OpId(world.below(300) as u32);
            let Some(end) = corrupt(&world, id, way) else { continue };
            *tried += 1;
            let corrupted = world.history.with_status(id, end);
            let verdict = check(&corrupted);
            assert!(matches!(verdict, Err(Failure::Violated(_))), "{way}, seed {seed}: {}", corrupted.line(id));
        }
    }
    for (way, tried) in ways.iter().zip(tried) {
        assert!(tried >= 5, "{way} was tried {tried} times");
    }
}

/// Pending operations and expiries explain much, but not everything.
#[test]
fn corrupted_values_are_noticed_among_unknown_outcomes() {
    let mut tried = 0;
    for seed in 0..100 {
        let mut world = history(seed, Shape { unknown_percent: 15, ..BUSY });
        for _ in 0..20 {
            let id = OpId(world.below(300) as u32);
            let Some(end) = corrupt(&world, id, "value") else { continue };
            tried += 1;
            let verdict = check(&world.history.with_status(id, end));
            assert!(matches!(verdict, Err(Failure::Violated(_))), "seed {seed}: {id:?}: {verdict:?}");
            break;
        }
    }
    assert!(tried > 50);
}

/// A history of one client, recorded step by step.
struct Script(History, u64);

impl Script {
    fn did(&mut self, op: Op, response: Response) -> OpId {
        self.1 += 2;
        let id = self.0.invoke(1, self.1, op);
        self.0.complete(id, self.1 + 1, response);
        id
    }

    fn put(&mut self, key: &'static str, lease: Option<i64>, revision: i64) -> OpId {
        self.did(Op::Put(put(key, lease)), Response::Put(PutResult { revision: Revision(revision), prev_kv: None }))
    }

    fn grant(&mut self, id: i64, revision: i64) -> OpId {
        let lease = Lease { id: LeaseId(id), ttl: Ttl(9) };
        let op = Op::LeaseGrant { id: Some(lease.id), ttl: lease.ttl };
        self.did(op, Response::LeaseGrant(lease, Revision(revision)))
    }

    /// Asks for a lease with any ID, without an answer.
    fn asks_for_any_lease(&mut self) {
        self.1 += 2;
        self.0.invoke(2, self.1, Op::LeaseGrant { id: None, ttl: Ttl(9) });
    }

    fn violation(&self) -> Violation {
        match check(&self.0) {
            Err(Failure::Violated(violation)) => violation,
            other => panic!("{other:?}"),
        }
    }
}

fn put(key: &'static str, lease: Option<i64>) -> PutRequest {
    let lease = lease.map(LeaseId);
    PutRequest { lease, ..PutRequest::new(key, "v") }
}

#[test]
fn a_lease_is_used_only_while_it_exists() {
    let mut script = Script(History::new(), 0);
    let early = script.put("a", Some(7), 2);
    assert_eq!((script.violation().rule, script.violation().operations), (Rule::Lease, vec![early]));

    let mut script = Script(History::new(), 0);
    script.grant(7, 1);
    script.put("a", Some(7), 2);
    script.did(Op::LeaseRevoke(LeaseId(7)), Response::LeaseRevoke(Revision(3)));
    assert!(check(&script.0).is_ok());
    let mut again = Script(script.0.clone(), script.1);
    again.grant(7, 3);
    again.put("a", Some(7), 4);
    assert!(check(&again.0).is_ok());
    let late = script.put("a", Some(7), 4);
    assert_eq!((script.violation().rule, script.violation().operations), (Rule::Lease, vec![late]));
}

/// The grant was not answered: the client found the lease in a list.
#[test]
fn a_lease_may_come_from_a_pending_grant() {
    let mut script = Script(History::new(), 0);
    script.put("a", None, 2);
    script.asks_for_any_lease();
    script.put("b", Some(7), 3);
    script.did(Op::LeaseRevoke(LeaseId(7)), Response::LeaseRevoke(Revision(4)));
    script.did(Op::LeaseRevoke(LeaseId(8)), Response::LeaseRevoke(Revision(4)));
    assert!(check(&script.0).is_ok());
    let late = script.put("b", Some(7), 5);
    assert_eq!((script.violation().rule, script.violation().operations), (Rule::Lease, vec![late]), "it is over");

    let mut script = Script(History::new(), 0);
    let early = script.put("a", Some(7), 2);
    script.asks_for_any_lease();
    assert_eq!((script.violation().rule, script.violation().operations), (Rule::Lease, vec![early]));
}

#[test]
fn a_revoke_deletes_all_keys_of_the_lease() {
    let mut script = Script(History::new(), 0);
    script.grant(7, 1);
    script.put("a", Some(7), 2);
    let revoke = script.did(Op::LeaseRevoke(LeaseId(7)), Response::LeaseRevoke(Revision(2)));
    assert_eq!((script.violation().rule, script.violation().operations), (Rule::Lease, vec![revoke]));
}

#[test]
fn a_lease_that_is_alive_is_not_missing() {
    let mut script = Script(History::new(), 0);
    script.grant(7, 1);
    let refused = script.0.invoke(1, 10, Op::Put(put("b", Some(7))));
    script.0.refuse(refused, 11, Error::LeaseNotFound);
    script.1 = 12;
    assert!(check(&script.0).is_ok(), "it may have run out");
    script.put("a", Some(7), 2);
    assert_eq!((script.violation().rule, script.violation().operations), (Rule::Refusal, vec![refused]));
}

#[test]
fn an_expiry_makes_a_revision_only_if_the_lease_has_keys() {
    let mut script = Script(History::new(), 0);
    script.grant(7, 1);
    script.put("a", Some(7), 2);
    script.put("b", None, 4);
    assert!(check(&script.0).is_ok());
    script.put("c", None, 6);
    assert_eq!(script.violation().rule, Rule::Unexplained);
}

#[test]
fn compacted_revisions_cannot_be_read() {
    let mut script = Script(History::new(), 0);
    script.put("a", None, 2);
    script.put("b", None, 3);
    let first = script.did(Op::Compact(Revision(3)), Response::Compact(Revision(3)));
    assert!(check(&script.0).is_ok());

    let mut twice = Script(script.0.clone(), script.1);
    let second = twice.did(Op::Compact(Revision(2)), Response::Compact(Revision(3)));
    assert_eq!((twice.violation().rule, twice.violation().operations), (Rule::Compaction, vec![first, second]));

    let mut request = RangeRequest::new(KeyRange::Key(Blob::from("b")));
    request.revision = Some(Revision(2));
    let empty = RangeResult { revision: Revision(3), kvs: Vec::new(), more: false, count: 0 };
    let read = script.did(Op::Range(request), Response::Range(empty));
    assert_eq!((script.violation().rule, script.violation().operations), (Rule::Compaction, vec![read]));
}

#[test]
fn only_serializable_reads_may_be_refused_a_known_revision() {
    for serializable in [true, false] {
        let mut script = Script(History::new(), 0);
        script.put("a", None, 2);
        script.put("a", None, 3);
        let mut range = RangeRequest::new(KeyRange::Key(Blob::from("a")));
        (range.revision, range.serializable) = (Some(Revision(3)), serializable);
        let txn = TxnRequest { success: vec![RequestOp::Range(range)], ..TxnRequest::default() };
        let refused = script.0.invoke(1, 10, Op::Txn(txn));
        script.0.refuse(refused, 11, Error::FutureRevision);
        assert_eq!(check(&script.0).is_ok(), serializable);
    }
}

#[test]
fn a_change_count_rules_out_writes_that_change_more_or_less() {
    for (changes, right) in [(1, true), (0, false), (2, false)] {
        let mut script = Script(History::new(), 0);
        script.put("a", None, 2);
        script.0.observe(10, Observation::ChangeCount { revision: Revision(2), changes });
        assert_eq!(check(&script.0).is_ok(), right, "{changes}");
    }
    // Two deletes may have made revision 4; the smaller one has.
    let mut script = Script(History::new(), 0);
    script.put("a", None, 2);
    script.put("b", None, 3);
    let delete = |range| Op::DeleteRange(DeleteRangeRequest { range, prev_kv: false });
    script.0.invoke(1, 10, delete(KeyRange::From(Blob::from("a"))));
    let only = script.0.invoke(2, 11, delete(KeyRange::Key(Blob::from("a"))));
    script.0.observe(12, Observation::Delete { key: Blob::from("a"), revision: Revision(4) });
    script.0.observe(13, Observation::ChangeCount { revision: Revision(4), changes: 1 });
    assert_eq!(check(&script.0).unwrap().authors[2], Author::Op(only));
}

#[test]
fn the_order_of_changes_tells_apart_writes_that_delete_the_same_keys() {
    for (keys, author) in [(["a", "b"], 0), (["b", "a"], 1)] {
        let mut script = Script(History::new(), 0);
        script.put("a", None, 2);
        script.put("b", None, 3);
        let delete = |range| DeleteRangeRequest { range, prev_kv: false };
        let success = ["b", "a"].map(|key| RequestOp::DeleteRange(delete(KeyRange::Key(key.into())))).into();
        let pending = [
            script.0.invoke(1, 10, Op::DeleteRange(delete(KeyRange::From("a".into())))),
            script.0.invoke(2, 11, Op::Txn(TxnRequest { success, ..TxnRequest::default() })),
        ];
        script.0.observe(12, Observation::ChangeOrder { revision: Revision(4), keys: keys.map(Blob::from).into() });
        assert_eq!(check(&script.0).unwrap().authors[2], Author::Op(pending[author]));
    }
}

#[test]
fn later_reads_tell_which_pending_write_made_a_revision() {
    let mut script = Script(History::new(), 0);
    for value in ["x", "y", "z"] {
        script.0.invoke(2, 0, Op::Put(PutRequest { value: Blob::from(value), ..put("a", None) }));
    }
    script.0.invoke(
        2,
        0,
        Op::DeleteRange(DeleteRangeRequest { range: KeyRange::From(Blob::from("a")), prev_kv: false }),
    );
    // Revisions 2, 3 and 4 were made by three of the four; only "y", a delete and another put leave version 1 created
    // at 4.
    script.put("b", None, 5);
    let range = Op::Range(RangeRequest::new(KeyRange::Key(Blob::from("a"))));
    let kv = |version, create| KeyValue {
        key: Blob::from("a"),
        create_revision: Revision(create),
        mod_revision: Revision(4),
        version,
        value: Blob::from("z"),
        lease: None,
    };
    let told = |kv| Response::Range(RangeResult { revision: Revision(5), kvs: vec![kv], more: false, count: 1 });
    for (version, create, right) in [(1, 4, true), (3, 2, true), (2, 2, false), (2, 3, false)] {
        let mut script = Script(script.0.clone(), script.1);
        script.did(range.clone(), told(kv(version, create)));
        assert_eq!(check(&script.0).is_ok(), right, "version {version}, created at {create}");
    }
}

/// A pending delete may be the reason.
#[test]
fn a_refusal_at_the_end_may_have_a_reason_that_nobody_has_seen() {
    let mut script = Script(History::new(), 0);
    script.put("a", None, 2);
    let delete = DeleteRangeRequest { range: KeyRange::Key(Blob::from("a")), prev_kv: false };
    script.0.invoke(2, 5, Op::DeleteRange(delete));
    let touch = PutRequest { ignore_value: true, value: Blob::EMPTY, ..put("a", None) };
    let refused = script.0.invoke(3, 6, Op::Put(touch));
    script.0.refuse(refused, 7, Error::KeyNotFound);
    script.1 = 8;
    assert!(check(&script.0).is_ok());
    // Nobody was told until here; but now it is known that the next revision was made later, and by somebody else.
    let mut later = Script(script.0.clone(), script.1);
    later.put("b", None, 3);
    assert_eq!(later.violation().operations, vec![refused]);
    // As it was, with one revision more.
    script.put("b", None, 4);
    assert!(check(&script.0).is_ok());
}
