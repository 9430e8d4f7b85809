//! Tests that entries of etcd's log have the same effect as in the version that wrote them.

mod following;
mod proposals;

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::bytes::encode as encode_field;
use quorate_api::authpb;
use quorate_api::etcdserverpb::{self as pb, request_op::Request as Op};
use quorate_core::LeaseId;
use quorate_core::auth::Allows;
use quorate_core::entry::HardState;
use quorate_core::request::MemberChange;
use quorate_core::rows::MemRows;
use quorate_core::store::{Store, View};

use super::*;

const ALL: [&str; 4] = ["3.4.0", "3.5.0", "3.6.0", "3.7.0"];

/// The committed log of member 1, whose database is empty.
struct Log {
    entries: Vec<RawEntry>,
    /// The author of the next requests, and the auth revision at which it was authenticated.
    author: (&'static str, u8),
    replay: Replay,
}

fn field(tag: u32, content: Vec<u8>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_field(tag, &content, &mut bytes);
    bytes
}

impl Log {
    fn new(version: &str) -> Self {
        let mut log = Self { entries: Vec::new(), author: ("", 0), replay: Replay::default() };
        log.member(0, 1, r#""peerURLs":["http://1"]"#).request(1300, field(1, version.into()));
        log
    }

    fn push(&mut self, kind: i32, data: Vec<u8>) -> &mut Self {
        self.entries.push(RawEntry { kind, term: 1, index: self.entries.len() as u64 + 1, data: data.into() });
        self
    }

    /// Appends a change of the membership of etcd's type `kind`.
    fn member(&mut self, kind: u8, id: u8, json: &str) -> &mut Self {
        self.push(1, [vec![16, kind, 24, id], field(4, format!(r#"{{"id":{id},{json}}}"#).into())].concat())
    }

    fn learner(&mut self, id: u8) -> &mut Self {
        self.member(3, id, &format!(r#""peerURLs":["http://{id}"],"isLearner":true"#))
    }

    fn request(&mut self, tag: u32, request: Vec<u8>) -> &mut Self {
        let header = [field(2, self.author.0.into()), vec![24, self.author.1]].concat();
        self.push(0, [field(100, header), field(tag, request)].concat())
    }

    fn txn(&mut self, ops: Vec<Op>) -> &mut Self {
        self.request(6, txn(ops).encode_to_vec())
    }

    fn grant(&mut self, perm_type: i32, key: impl Into<Bytes>, end: &'static str) -> &mut Self {
        let perm = Some(authpb::Permission { perm_type, key: key.into(), range_end: end.into() });
        self.request(1203, pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm }.encode_to_vec())
    }

    /// Adds root and `u`, who has the role `r`, and enables authentication at auth revision 6.
    fn enable_auth(&mut self) -> &mut Self {
        self.request(1200, field(1, "r".into()));
        for (name, role) in [("root", "root"), ("u", "r")] {
            self.request(1100, [field(1, name.into()), field(2, "secret".into())].concat());
            self.request(1104, [field(1, name.into()), field(2, role.into())].concat());
        }
        self.request(1000, Vec::new())
    }

    fn convert(&self, applied: u64) -> Result<Conversion, Unsupported> {
        let (applied, last) = (LogIndex(applied), LogIndex(self.entries.len() as u64));
        let is_read = |entry: &&RawEntry| entry.index > applied.0 || request::is_about_cluster(entry);
        let log = WrittenLog {
            cluster: ClusterId(9),
            member: NodeId(1),
            hard_state: HardState { term: Term(1), vote: None, commit: last },
            snapshot: Default::default(),
            last,
            applied_term: Some(Term(1)),
            entries: self.entries.iter().filter(is_read).cloned().collect(),
            torn_at: None,
        };
        let database =
            DatabaseInfo { applied, term: None, storage_version: String::new(), members: Members::default() };
        let hash = |password: &str, _| format!("$2a${password}");
        convert(&database, log, Default::default(), self.replay.clone(), &hash).map(|(conversion, _)| conversion)
    }

    /// The state after a store has applied the whole log.
    fn state(&self) -> View {
        let mut rows = MemRows::default();
        let mut store = Store::load(NodeId(1), &rows).unwrap();
        let batch = store.execute(&self.convert(0).unwrap().log.entries, &rows);
        rows.write(&batch.writes);
        let store = Store::load(NodeId(1), &rows).unwrap();
        store.check_deep(&rows);
        store.view()
    }

    /// The learners, which must not depend on how much of the log the database contains.
    fn learners(&self) -> Vec<u64> {
        let listed: Vec<_> = self.state().members().iter().filter(|it| it.is_learner).map(|it| it.id.0).collect();
        for applied in 0..=self.entries.len() as u64 {
            let config = self.convert(applied).unwrap().log.config;
            assert_eq!(config.learners.keys().map(|id| id.0).collect::<Vec<_>>(), listed, "after entry {applied}");
        }
        listed
    }

    fn permissions(&self) -> Vec<Allows> {
        self.state().auth().role("r").unwrap().iter().map(|permission| permission.allows).collect()
    }
}

fn txn(ops: Vec<Op>) -> pb::TxnRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn put() -> Op {
    Op::RequestPut(pb::PutRequest { key: "k".into(), ..Default::default() })
}

fn nested(levels: usize) -> Op {
    (0..levels).fold(put(), |op, _| Op::RequestTxn(txn(vec![op])))
}

#[test]
fn the_limit_of_learners_is_that_of_the_version() {
    for (version, with_flag) in ALL.into_iter().zip([&[2][..], &[2], &[2, 3], &[2, 3]]) {
        let mut log = Log::new(version);
        log.learner(2).learner(3).learner(4);
        assert_eq!(log.learners(), [2], "{version}");
        log.replay.learners_max = 2;
        assert_eq!(log.learners(), with_flag, "{version} with --max-learners=2");
    }
}

#[test]
fn a_refused_learner_does_not_block_a_later_member_with_its_url() {
    let mut log = Log::new("3.4.0");
    log.learner(2).learner(3).member(0, 4, r#""peerURLs":["http://3"]"#);
    assert_eq!(log.convert(0).unwrap().log.config.voters.keys().map(|id| id.0).collect::<Vec<_>>(), [1, 4]);
}

#[test]
fn a_learner_that_has_started_is_kept_whatever_the_flag_says() {
    let mut log = Log::new("3.6.0");
    log.learner(2).learner(3).request(1301, vec![8, 3]);
    assert_eq!(log.learners(), [2, 3]);
}

#[test]
fn an_updated_learner_gets_no_vote() {
    for (version, expected) in [("3.4.0", &[2, 3][..]), ("3.5.0", &[2])] {
        let mut log = Log::new(version);
        log.learner(2).member(2, 2, r#""peerURLs":["http://new"]"#).learner(3);
        assert_eq!(log.learners(), expected, "{version}");
    }
}

#[test]
fn a_learner_that_the_database_lists_as_a_voter_gets_no_vote() {
    let member = |id| parse_member(format!(r#"{{"id":{id}}}"#).as_bytes()).unwrap();
    let learners = parse_learners(br#"{"voters":[1],"learners":[2],"auto_leave":false}"#).unwrap();
    let mut roster = Roster::new(Members::new([member(1), member(2)], []), &learners, 1, BTreeSet::new());
    assert_eq!(roster.members().target().voters, [NodeId(1)].into());
    roster.confirm(&Command::Members(MemberChange::Promote { id: NodeId(2), strict: false }));
    assert_eq!(roster.members().target().voters, [NodeId(1), NodeId(2)].into(), "the log shows its promotion");
}

#[test]
fn a_txn_may_write_a_key_twice() {
    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
    let mut log = Log::new("3.7.0");
    log.txn(vec![put(), Op::RequestDeleteRange(delete.clone())]);
    assert_eq!((log.state().revision().0, log.state().keys()), (2, 0));
    log.txn(vec![put()]).txn(vec![Op::RequestDeleteRange(delete), put()]);
    assert_eq!((log.state().revision().0, log.state().keys()), (4, 1));
}

#[test]
fn a_txn_may_be_nested_as_deeply_as_etcd_allows_by_default() {
    assert_eq!(Log::new("3.7.0").txn(vec![nested(127)]).state().keys(), 1);
    let mut log = Log::new("3.7.0");
    let refusal = log.txn(vec![nested(128)]).convert(0).unwrap_err().0;
    assert!(refusal.starts_with("entry 3 of etcd's log: a txn is nested more than 128 levels deep; start etcd"));
    assert!(log.convert(3).is_ok(), "an entry that the database contains is not decoded");
}

#[test]
fn a_range_at_a_future_revision_stops_a_txn_only_since_3_7() {
    let range = pb::RangeRequest { key: "k".into(), revision: 9, sort_order: 7, ..Default::default() };
    let keys = |version| Log::new(version).txn(vec![put(), Op::RequestRange(range.clone())]).state().keys();
    assert_eq!(ALL.map(keys), [1, 1, 1, 0]);
}

#[test]
fn nested_puts_escape_permissions_and_the_quota_only_in_3_4() {
    for (version, expected) in ALL.into_iter().zip([1, 0, 0, 0]) {
        let mut denied = Log::new(version);
        denied.enable_auth().author = ("u", 6);
        let mut full = Log::new(version);
        full.request(10, pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 }.encode_to_vec());
        for mut log in [denied, full] {
            assert_eq!(log.txn(vec![put()]).state().keys(), 0, "{version}");
            assert_eq!(log.txn(vec![nested(1)]).state().keys(), expected, "{version}");
        }
    }
}

#[test]
fn a_range_that_etcd_lists_twice_allows_what_either_permission_does() {
    let mut log = Log::new("3.7.0");
    log.request(1200, field(1, "r".into())).grant(0, "a", "").grant(0, "a", "b").grant(1, "a", "b").grant(1, "a", "");
    assert_eq!(log.permissions(), [Allows::Write, Allows::ReadWrite]);
    // Now the two are first in etcd's list, and a grant replaces only the first of them.
    log.request(1204, [field(1, "r".into()), field(2, "a".into())].concat()).grant(1, "a", "b");
    assert_eq!(log.permissions(), [Allows::Write]);
}

#[test]
fn only_root_changes_a_role() {
    let mut log = Log::new("3.7.0");
    log.enable_auth().author = ("u", 6);
    log.grant(2, "a", "").grant(2, "a", "b").author = ("root", 6);
    assert_eq!(log.grant(0, "a", "b").permissions(), [Allows::Read]);
}

#[test]
fn a_permission_without_a_key_is_granted_only_by_3_4() {
    let count = |version| Log::new(version).request(1200, field(1, "r".into())).grant(0, "", "\0").permissions().len();
    assert_eq!(ALL.map(count), [1, 0, 0, 0]);
}

#[test]
fn a_role_may_grow_beyond_the_limit_for_new_grants() {
    let mut log = Log::new("3.7.0");
    log.request(1200, field(1, "r".into()));
    (1..=5).for_each(|n| _ = log.grant(0, vec![n; 1 << 20], ""));
    assert_eq!(log.permissions().len(), 5);
}

#[test]
fn an_empty_password_replaces_the_old_one() {
    for (version, expected) in [("3.4.0", Some("$2x$")), ("3.5.0", None)] {
        let mut log = Log::new(version);
        log.enable_auth().author = ("root", 6);
        let state = log.request(1103, field(1, "u".into())).state();
        assert_eq!((state.auth().user("u").unwrap().password.as_deref(), state.auth().revision().0), (expected, 7));
    }
}

#[test]
fn a_short_ttl_is_raised() {
    let state = Log::new("3.7.0").request(8, pb::LeaseGrantRequest { id: 5, ttl: -1 }.encode_to_vec()).state();
    assert_eq!(state.lease(LeaseId(5)).unwrap().0.lease.ttl, Ttl(2));
}

#[test]
fn a_lease_is_revoked_by_root_with_an_old_auth_revision_and_by_anybody_if_it_has_no_keys() {
    let mut log = Log::new("3.7.0");
    for id in [5, 6] {
        log.request(8, pb::LeaseGrantRequest { id, ttl: 60 }.encode_to_vec());
    }
    log.request(4, pb::PutRequest { key: "k".into(), lease: 5, ..Default::default() }.encode_to_vec()).enable_auth();
    log.request(9, vec![8, 5]).request(9, vec![8, 6]);
    assert_eq!(log.state().lease_ids(), [LeaseId(5)]);
    log.author = ("root", 5);
    assert_eq!(log.request(9, vec![8, 5]).state().lease_ids(), []);
}
