use quorate_core::Blob;
use quorate_core::request::{DeleteRangeRequest, KeyRange, PutRequest, RangeRequest};

use super::*;

/// A history that is written down entry by entry, a microsecond apart.
#[derive(Default)]
struct Script {
    entries: Vec<Event>,
    operations: u32,
    /// After how many entries it is checked, and truncated.
    checks: Vec<usize>,
}

impl Script {
    fn invoke(&mut self, client: u64, op: &Op) {
        self.entries.push(Event::Invoke { client, path: wire::path(op).to_owned(), request: wire::encode(op) });
        self.operations += 1;
    }

    fn call(&mut self, op: &Op, reply: impl prost::Message) {
        let operation = self.operations;
        self.invoke(1, op);
        self.entries.push(Event::Answer { operation, reply: reply.encode_to_vec().into() });
    }

    fn check(&mut self) {
        self.checks.push(self.entries.len());
    }

    fn put(&mut self, value: &str, revision: i64) {
        let put = PutRequest::new("a", Blob::copy(value.as_bytes()));
        self.call(&Op::Put(put), pb::PutResponse { header: header(revision), prev_kv: None });
    }

    fn delete(&mut self, revision: i64) {
        let delete = DeleteRangeRequest { range: key(), prev_kv: false };
        let reply = pb::DeleteRangeResponse { header: header(revision), deleted: 1, prev_kvs: Vec::new() };
        self.call(&Op::DeleteRange(delete), reply);
    }

    /// A watcher that is created at one revision, and has received `events` at another.
    fn watch(&mut self, from: i64, (created, received): (i64, i64), events: Vec<mvccpb::Event>) {
        let create = pb::WatchCreateRequest { key: "a".into(), start_revision: from, ..Default::default() };
        self.entries.push(Event::Watch { watcher: 0, request: create.encode_to_vec().into() });
        let created = pb::WatchResponse { header: header(created), created: true, ..Default::default() };
        let response = pb::WatchResponse { header: header(received), events, ..Default::default() };
        for response in [created, response] {
            self.entries.push(Event::Notify { watcher: 0, response: response.encode_to_vec().into() });
        }
    }

    /// The anomaly's text, or nothing.
    fn judge(self) -> String {
        self.judge_keeping(REVISIONS_KEPT).0
    }

    /// The same, and how many reads and watchers were too old.
    fn judge_keeping(self, revisions_kept: usize) -> (String, u64) {
        let mut verdict = Verdict { revisions_kept, ..Verdict::default() };
        for (event, number) in self.entries.into_iter().zip(1..) {
            let anomaly = verdict.add(&Entry { at: number as u64 * 1000, event }).expect("a well-formed entry");
            assert_eq!(anomaly, None, "too early");
            if self.checks.contains(&number) {
                assert_eq!(verdict.check(false), None, "too early");
            }
        }
        (verdict.finish().map_or_else(String::new, |anomaly| anomaly.text), verdict.too_old)
    }
}

fn key() -> KeyRange {
    KeyRange::Key(Blob::from("a"))
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

fn kv(value: &str, created: i64, modified: i64) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: "a".into(),
        value: value.to_owned().into(),
        create_revision: created,
        mod_revision: modified,
        version: modified - created + 1,
        lease: 0,
    }
}

#[test]
fn a_read_that_misses_an_acknowledged_put_is_an_anomaly() {
    for (found, is_right) in [("2", true), ("1", false)] {
        let mut script = Script::default();
        script.put("1", 2);
        script.put("2", 3);
        let kvs = vec![kv(found, 2, if is_right { 3 } else { 2 })];
        let reply = pb::RangeResponse { header: header(3), kvs, more: false, count: 1 };
        script.call(&Op::Range(RangeRequest::new(key())), reply);
        assert_eq!(script.judge().is_empty(), is_right, "{found}");
    }
}

#[test]
fn a_watcher_that_misses_the_delete_where_it_begins_shows_an_anomaly() {
    let event = |kv, r#type| mvccpb::Event { r#type, kv: Some(kv), prev_kv: None };
    let deleted = event(mvccpb::KeyValue { key: "a".into(), mod_revision: 3, ..Default::default() }, 1);
    let put = event(kv("2", 4, 4), 0);
    for (events, expected) in [(vec![deleted, put.clone()], ""), (vec![put], "expected the delete at 3")] {
        let mut script = Script::default();
        script.put("1", 2);
        script.delete(3);
        script.put("2", 4);
        script.watch(3, (4, 4), events);
        let anomaly = script.judge();
        assert!(anomaly.contains(expected) && anomaly.is_empty() == expected.is_empty(), "{anomaly}");
    }
}

/// A history in which `a` is put at each revision from 2 to `newest`, with that revision as its value.
fn puts(newest: i64) -> Script {
    let mut script = Script::default();
    (2..=newest).for_each(|revision| script.put(&revision.to_string(), revision));
    script.check();
    script
}

/// What `a` is at `revision` of [`puts`].
fn version(revision: i64) -> mvccpb::KeyValue {
    kv(&revision.to_string(), 2, revision)
}

fn found(header_revision: i64, kv: mvccpb::KeyValue) -> pb::RangeResponse {
    pb::RangeResponse { header: header(header_revision), kvs: vec![kv], more: false, count: 1 }
}

/// A serializable read of a member that is at `revision`, and a read that names it, with their headers' revisions.
fn reads_of(revision: i64, newest: i64) -> [(Op, i64); 2] {
    let serializable = RangeRequest { serializable: true, ..RangeRequest::new(key()) };
    let named = RangeRequest { revision: Some(Revision(revision)), ..RangeRequest::new(key()) };
    [(Op::Range(serializable), revision), (Op::Range(named), newest)]
}

/// Regression: a new member answered from 15,000 revisions back, and was compared with what was left of that revision.
#[test]
fn a_read_far_in_the_past_is_judged() {
    for (read, header_revision) in reads_of(5, 16_000) {
        for (value, is_right) in [("5", true), ("6", false)] {
            let mut script = puts(16_000);
            script.call(&read, found(header_revision, kv(value, 2, 5)));
            let (anomaly, too_old) = script.judge_keeping(REVISIONS_KEPT);
            assert_eq!((anomaly.is_empty(), too_old), (is_right, 0), "{read:?}: {anomaly}");
        }
    }
}

#[test]
fn a_read_of_a_discarded_revision_is_counted_and_no_anomaly() {
    for (revision, too_old) in [(5, 1), (39, 1), (40, 0)] {
        for (read, header_revision) in reads_of(revision, 50) {
            let mut script = puts(50);
            script.call(&read, found(header_revision, version(revision)));
            assert_eq!(script.judge_keeping(10), (String::new(), too_old), "{read:?}");
        }
    }
}

#[test]
fn a_linearizable_read_that_finds_a_discarded_revision_is_an_anomaly() {
    let mut script = puts(50);
    script.call(&Op::Range(RangeRequest::new(key())), found(5, version(5)));
    let (anomaly, too_old) = script.judge_keeping(10);
    assert!(anomaly.starts_with("RealTime") && too_old == 0, "{anomaly}");
}

#[test]
fn a_revision_is_kept_while_a_read_of_it_is_judged_again() {
    for (read, header_revision) in reads_of(42, 50) {
        let mut script = puts(50);
        // The history is not truncated after a call that waits for its answer.
        script.invoke(2, &Op::Range(RangeRequest::new(key())));
        script.call(&read, found(header_revision, version(42)));
        (51..=90).for_each(|revision| script.put(&revision.to_string(), revision));
        script.check();
        assert_eq!(script.judge_keeping(10), (String::new(), 0), "{read:?}");
    }
}

#[test]
fn a_watcher_that_begins_at_a_discarded_revision_is_counted_and_no_anomaly() {
    let event = |revision| mvccpb::Event { r#type: 0, kv: Some(version(revision)), prev_kv: None };
    for (first, too_old) in [(5, 1), (39, 1), (40, 0)] {
        // It names the revision, or its member is just before that one.
        for (from, created) in [(first, 50), (0, first - 1)] {
            let mut script = puts(50);
            script.watch(from, (created, 50), (first..=50).map(event).collect());
            assert_eq!(script.judge_keeping(10), (String::new(), too_old), "from {from}, created at {created}");
        }
    }
}

#[test]
fn a_watcher_must_not_pass_a_restore() {
    let judge = |response: pb::WatchResponse| {
        let mut script = Script::default();
        script.put("old", 2);
        let restore = Op::Restore(quorate_jepsen::history::Backup::default().into());
        script.call(
            &restore,
            quorate_api::quorate::restore::v1::RestoreResponse { revision: 1 << 40, ..Default::default() },
        );
        script.check();
        let create = pb::WatchCreateRequest { key: "a".into(), start_revision: 3, ..Default::default() };
        script.entries.push(Event::Watch { watcher: 0, request: create.encode_to_vec().into() });
        for response in [pb::WatchResponse { header: header(1 << 40), created: true, ..Default::default() }, response] {
            script.entries.push(Event::Notify { watcher: 0, response: response.encode_to_vec().into() });
        }
        script.judge()
    };
    assert_eq!(judge(pb::WatchResponse { canceled: true, compact_revision: 1 << 40, ..Default::default() }), "");
    let progress = pb::WatchResponse { header: header(1 << 40), ..Default::default() };
    assert!(judge(progress).contains("not canceled by the restore"));
}
