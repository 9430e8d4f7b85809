//! The checkers treat a restore as one atomic operation that cancels watchers.

use std::assert_matches;

use proptest::prelude::*;
use quorate_core::error::Error;
use quorate_core::request::*;
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::{Backup, History, Op, OpId, Response, Status};
use quorate_jepsen::watch;
use quorate_jepsen::witness::{Failure, Rule, check};

use crate::support::{BUSY, Shape, history};

pub(crate) const RESTORING: Shape =
    Shape { restore_percent: 3, unique_values: true, observed_percent: 100, unknown_percent: 10, ..BUSY };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn correct_histories_with_restores_pass(seed: u64) {
        let world = history(seed, RESTORING);
        let witness = check(&world.history).map_err(|failure| TestCaseError::fail(failure.to_string()))?;
        prop_assert_eq!(witness.kv.revision(), world.model.revision());
        prop_assert_eq!(witness.kv.range(&everything(), witness.kv.revision()).kvs, world.state().keys);

        let unobserved = history(seed, Shape { restore_percent: 3, ..BUSY });
        let result = check(&unobserved.history).map(drop);
        prop_assert!(!matches!(result, Err(Failure::Violated(_))), "{result:?}");
    }
}

const RESTORED: Revision = Revision(1 << 40);
const LEASE: Lease = Lease { id: LeaseId(7), ttl: Ttl(5) };

fn everything() -> RangeRequest {
    RangeRequest::new(KeyRange::From(Blob::copy(&[0])))
}

fn kv(key: &str, revision: Revision) -> KeyValue {
    let (key, value) = (Blob::copy(key.as_bytes()), "value".into());
    KeyValue { key, create_revision: revision, mod_revision: revision, version: 1, value, lease: None }
}

/// The key of the backup. It comes from another store, whose revision 2 has made another change.
fn restored_key() -> KeyValue {
    kv("restored", Revision(2))
}

fn put(key: &str, lease: Option<LeaseId>, revision: Revision) -> (Op, Response) {
    let KeyValue { key, value, .. } = kv(key, revision);
    let request = PutRequest { lease, ..PutRequest::new(key, value) };
    (Op::Put(request), Response::Put(PutResult { revision, prev_kv: None }))
}

fn read(request: RangeRequest, revision: Revision, kvs: Vec<KeyValue>) -> (Op, Response) {
    (Op::Range(request), Response::Range(RangeResult { revision, count: kvs.len() as i64, kvs, more: false }))
}

/// Returns a history with a lease, a put, a restore at `revision` and the `later` operations.
fn restored(revision: Revision, later: impl IntoIterator<Item = (Op, Response)>) -> History {
    let backup = Backup { keys: vec![restored_key()], leases: vec![Lease { id: LeaseId(8), ..LEASE }] };
    let earlier = [
        (Op::LeaseGrant { id: None, ttl: LEASE.ttl }, Response::LeaseGrant(LEASE, Revision(1))),
        put("old", None, Revision(2)),
        (Op::Restore(backup.into()), Response::Restore(revision)),
    ];
    let mut history = History::new();
    for (op, response) in earlier.into_iter().chain(later) {
        let id = history.invoke(1, 0, op);
        history.complete(id, 0, response);
    }
    history
}

fn broken_rule(history: &History) -> Option<Rule> {
    check(history).err().map(|failure| match failure {
        Failure::Violated(violation) => violation.rule,
        undecided => panic!("{undecided}"),
    })
}

#[test]
fn a_restore_replaces_all_keys_and_leases() {
    let after = |later| broken_rule(&restored(RESTORED, [later]));
    let old = || kv("old", Revision(2));
    assert_eq!(after(read(everything(), RESTORED, vec![restored_key()])), None);
    assert_eq!(after(read(everything(), RESTORED, vec![old(), restored_key()])), Some(Rule::Answer));
    assert_eq!(after(read(everything(), RESTORED, vec![])), Some(Rule::Answer));
    assert_eq!(after(read(everything(), Revision(2), vec![old()])), Some(Rule::RealTime));
    assert_eq!(after(put("new", Some(LeaseId(8)), RESTORED.next())), None);
    assert_eq!(after(put("new", Some(LEASE.id), RESTORED.next())), Some(Rule::Lease));
    assert_eq!(after((Op::LeaseRevoke(LEASE.id), Response::LeaseRevoke(RESTORED))), Some(Rule::Lease));
}

#[test]
fn a_restore_skips_a_revision_and_compacts_the_history() {
    assert_eq!(broken_rule(&restored(Revision(2), [])), Some(Rule::RealTime));
    assert_eq!(broken_rule(&restored(Revision(3), [])), Some(Rule::Answer));
    assert_eq!(broken_rule(&restored(Revision(4), [])), None);

    let past = RangeRequest { revision: Some(Revision(2)), ..everything() };
    let history = restored(RESTORED, [read(past, RESTORED, vec![kv("old", Revision(2))])]);
    assert_eq!(broken_rule(&history), Some(Rule::Answer));
    assert_eq!(
        broken_rule(&history.with_status(OpId(3), Status::Refused(Error::Compacted { oldest: RESTORED }))),
        None
    );
}

#[test]
fn a_pending_restore_leaves_its_effects_undecided() {
    let history = restored(RESTORED, [read(everything(), RESTORED, vec![restored_key()])]);
    assert_matches!(check(&history.with_status(OpId(2), Status::Pending)), Err(Failure::Undecided(_)));
    assert_eq!(broken_rule(&history.with_status(OpId(2), Status::Failed)), Some(Rule::Unexplained));
}

#[test]
fn a_restore_cancels_the_watchers_that_wait_for_an_earlier_revision() {
    let last = RESTORED.next();
    let store = check(&restored(RESTORED, [put("new", None, last)])).unwrap().kv;
    let passes = |start, then: Option<&watch::Response>| {
        let request = watch::Request {
            range: everything().range,
            start: Some(start),
            prev_kv: false,
            no_put: false,
            no_delete: false,
        };
        let created = watch::Response { revision: Revision(2), created: true, ..Default::default() };
        let responses = Vec::from_iter([created].into_iter().chain(then.cloned()));
        watch::check(&store, RESTORED, &request, &responses, Some(RESTORED)).is_ok()
    };
    let canceled = watch::Response { canceled: true, compact_revision: Some(RESTORED), ..Default::default() };
    let progress = watch::Response { revision: RESTORED, ..Default::default() };
    let event = watch::Event { kv: kv("new", last), delete: false, prev_kv: None };
    let events = watch::Response { revision: last, events: vec![event], ..Default::default() };
    for (then, cancels) in [(Some(&canceled), true), (Some(&progress), false), (Some(&events), false), (None, false)] {
        assert_eq!(passes(Revision(3), then), cancels, "{then:?}");
        assert_eq!(passes(RESTORED, then), !cancels, "{then:?}");
    }
}
