//! Tests that the store decides the entries of a running etcd as etcd does.

use std::time::Duration;

use quorate_core::auth::{AuthCommand, AuthRevision, Author, Sessions};
use quorate_core::command::{Origin, Outcome};
use quorate_core::error::Error;
use quorate_core::operation::OperationResult;
use quorate_core::store::StateHash;
use quorate_core::store::io::Batch;
use quorate_core::{BootId, Instant};

use super::*;
use crate::peer::{Version, proposal};

pub(super) const VERSIONS: [Version; 3] = [Version::new(3, 5, 37), Version::new(3, 6, 18), Version::new(3, 7, 5)];
const V3_7: Version = VERSIONS[2];

/// The boot ID of the Quorate process that proposes commands.
pub(super) const BOOT_ID: BootId = BootId(77);

pub(super) fn rules(version: Version) -> Rules {
    Rules { version, learners_max: 2, ttl_min: Ttl(2) }
}

/// Applies `entries` to the empty store of the proposing process.
pub(super) fn applied(entries: &[Entry]) -> (View, MemRows, Batch) {
    let mut rows = MemRows::default();
    let mut store = Store::load(NodeId(1), &rows).unwrap();
    store.answer_only(BOOT_ID);
    let batch = store.execute(entries, &rows);
    rows.write(&batch.writes);
    store.check_deep(&rows);
    (store.view(), rows, batch)
}

impl Log {
    pub(super) fn of(version: Version) -> Self {
        Self::new(&Version { patch: 0, ..version }.to_string())
    }

    /// Returns the origin of member 1's proposal that is to become the next entry.
    pub(super) fn next_origin(&self) -> Origin {
        Origin { member: NodeId(1), boot_id: BOOT_ID, sequence: self.entries.len() as u64 + 100 }
    }

    pub(super) fn propose(&mut self, author: Author, command: Command, version: Version) -> &mut Self {
        let data = proposal::encode_command(self.next_origin(), &command, &author, version).unwrap();
        self.push(0, data.into())
    }

    /// Has the effect of [`Log::enable_auth`], but replicates hashes as etcd 3.5 and later do.
    pub(super) fn enable_auth_with_hashes(&mut self) -> &mut Self {
        self.request(1200, field(1, "r".into()));
        for (name, role) in [("root", "root"), ("u", "r")] {
            self.request(1100, [field(1, name.into()), field(4, "aGFzaA==".into())].concat());
            self.request(1104, [field(1, name.into()), field(2, role.into())].concat());
        }
        self.request(1000, Vec::new())
    }

    pub(super) fn translated(&self, version: Version) -> Vec<Entry> {
        self.entries.iter().map(|raw| translate(raw, &rules(version)).unwrap()).collect()
    }

    fn followed(&self, version: Version) -> View {
        applied(&self.translated(version)).0
    }

    fn login(&mut self, user: &str, secret: &str) -> &mut Self {
        self.request(1012, [field(1, user.into()), field(3, secret.into())].concat())
    }

    /// Returns why the last entry cannot be translated.
    fn refusal(&self, version: Version) -> String {
        translate(self.entries.last().unwrap(), &rules(version)).unwrap_err().0
    }
}

fn sessions(entries: &[Entry]) -> Sessions {
    let mut sessions = Sessions::new(Duration::from_secs(300), LogIndex(0));
    sessions.apply(Instant(0), &applied(entries).2.sessions);
    sessions
}

#[test]
fn entries_of_etcd_get_no_reply_and_leave_the_state_hash_at_zero() {
    let (view, _, batch) = applied(&Log::of(V3_7).push(0, Vec::new()).txn(vec![put()]).translated(V3_7));
    assert_eq!((view.keys(), batch.applied.hash, batch.applied.results), (1, StateHash::NotStarted, vec![]));
}

#[test]
fn a_token_ends_in_the_index_of_the_previous_entry() {
    let mut log = Log::of(V3_7);
    log.enable_auth_with_hashes().login("u", "abc").login("root", "def");
    assert_eq!(log.entries.len(), 10);
    for entries in [log.translated(V3_7), log.convert(0).unwrap().log.entries] {
        let mut sessions = sessions(&entries);
        let users = ["abc.8", "def.9", "abc.9", "abc.7", "def.10", "def.8"].map(|it| sessions.user(Instant(0), it));
        assert_eq!(users, [Some("u".into()), Some("root".into()), None, None, None, None]);
    }
}

#[test]
fn a_login_opens_no_session_without_a_secret_a_password_or_authentication() {
    let mut log = Log::of(V3_7);
    log.request(1100, [field(1, "tls".into()), field(3, vec![8, 1])].concat());
    log.request(1100, [field(1, "early".into()), field(4, "aGFzaA==".into())].concat()).login("early", "abc");
    log.enable_auth_with_hashes().login("root", "").login("unknown", "abc").login("tls", "abc");
    assert!(sessions(&log.translated(V3_7)).is_empty());
    assert!(sessions(&log.convert(0).unwrap().log.entries).is_empty());
}

#[test]
fn a_login_through_quorate_needs_the_current_auth_revision() {
    let mut log = Log::of(V3_7);
    log.enable_auth_with_hashes();
    for (revision, secret) in [(5, "old"), (6, "new")] {
        let login =
            AuthCommand::OpenSession { name: "u".into(), revision: AuthRevision(revision), secret: secret.into() };
        log.propose(Author::Nobody, Command::Auth(login), V3_7);
    }
    let entries = log.translated(V3_7);
    let results: Vec<_> = applied(&entries).2.applied.results.into_iter().map(|(_, result)| result).collect();
    assert_eq!(results, [Err(Error::AuthOldRevision), Ok(OperationResult::V3(Outcome::SessionOpened(LogIndex(9))))]);
    let mut sessions = sessions(&entries);
    assert_eq!((sessions.len(), sessions.user(Instant(0), "new.9")), (1, Some("u".into())));
}

#[test]
fn only_root_changes_a_role_and_only_with_a_valid_permission() {
    let mut log = Log::of(V3_7);
    log.enable_auth_with_hashes().grant(2, "nobody", "").author = ("u", 6);
    log.grant(2, "user", "").author = ("root", 1);
    log.grant(2, "", "\0").grant(2, "z", "a").grant(0, "root", "");
    let granted = log.followed(V3_7).auth().role("r").unwrap();
    assert_eq!(granted.iter().map(|it| &it.key[..]).collect::<Vec<_>>(), [b"root"]);
}

#[test]
fn a_txn_needs_permission_and_is_stopped_by_an_alarm() {
    let mut log = Log::of(V3_7);
    log.enable_auth_with_hashes().author = ("u", 6);
    log.txn(vec![nested(1)]).author = ("root", 5);
    assert_eq!(log.txn(vec![put()]).followed(V3_7).revision().0, 1);
    log.author = ("root", 6);
    log.txn(vec![put()]).request(10, pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 }.encode_to_vec());
    assert_eq!(log.txn(vec![nested(1)]).followed(V3_7).revision().0, 2);
}

#[test]
fn root_revokes_a_lease_with_an_old_auth_revision_and_anybody_one_without_keys() {
    let mut log = Log::of(V3_7);
    for id in [5, 6] {
        log.request(8, pb::LeaseGrantRequest { id, ttl: 1 }.encode_to_vec());
    }
    log.request(4, pb::PutRequest { key: "k".into(), lease: 5, ..Default::default() }.encode_to_vec());
    log.enable_auth_with_hashes().author = ("u", 6);
    let state = log.request(9, vec![8, 5]).request(9, vec![8, 6]).followed(V3_7);
    assert_eq!((state.lease_ids(), state.lease(LeaseId(5)).unwrap().0.lease.ttl), (vec![LeaseId(5)], Ttl(2)));
    log.author = ("root", 5);
    assert_eq!(log.request(9, vec![8, 5]).followed(V3_7).lease_ids(), []);
}

#[test]
fn a_range_at_a_future_revision_stops_the_txn_of_an_etcd_only_since_3_7() {
    let range = Op::RequestRange(pb::RangeRequest { key: "k".into(), revision: 9, ..Default::default() });
    assert_eq!(VERSIONS.map(|it| Log::of(it).txn(vec![put(), range.clone()]).followed(it).keys()), [1, 1, 0]);
}

#[test]
fn the_changes_of_members_that_etcd_refuses_have_no_effect() {
    for (version, expected) in VERSIONS.into_iter().zip([&[1, 2][..], &[1, 2, 3], &[1, 2, 3]]) {
        let mut log = Log::of(version);
        log.member(0, 9, r#""peerURLs":["http://9"]"#).member(1, 9, r#""name":"""#).learner(2).learner(3).learner(4);
        let before = log.followed(version);
        assert_eq!(before.members().iter().map(|it| it.id.0).collect::<Vec<_>>(), expected, "{version}");

        // The ID is removed, the ID is taken, the URL is taken, the member is unknown, and the member is no learner.
        log.member(0, 9, r#""peerURLs":["http://new"]"#).member(0, 2, r#""peerURLs":["http://new"]"#);
        log.member(0, 5, r#""peerURLs":["http://1"]"#).member(2, 2, r#""peerURLs":["http://1"]"#);
        log.member(1, 5, r#""name":"""#).member(2, 5, r#""peerURLs":["http://new"]"#);
        log.member(0, 5, r#""isPromote":true"#).member(0, 1, r#""isPromote":true"#);
        assert_eq!(log.followed(version).members(), before.members(), "{version}");

        let promoted = log.member(0, 2, r#""isPromote":true"#).followed(version);
        assert_eq!(promoted.members().target().voters, [NodeId(1), NodeId(2)].into(), "{version}");
    }
}

#[test]
fn an_entry_that_cannot_be_applied_is_refused_with_advice_for_a_running_member() {
    let mut log = Log::of(V3_7);
    assert_eq!(
        log.txn(vec![nested(128)]).refusal(V3_7),
        "entry 3 from etcd's leader cannot be applied: a txn is nested more than 128 levels deep; restart this member \
         after the leader has dropped the entry from its log, so that it sends a snapshot instead"
    );
    let v2_put = [vec![8, 1], field(2, "PUT".into()), field(3, "/1/k".into())].concat();
    assert!(log.push(0, v2_put).refusal(V3_7).contains("remove the v2 keys, and restart this member"));
    let user = [field(1, "u".into()), field(2, "secret".into())].concat();
    assert!(log.request(1100, user).refusal(V3_7).contains("plaintext password"));
    assert!(log.request(5000, Vec::new()).refusal(V3_7).contains("does not know the request type"));
    assert!(log.push(2, Vec::new()).refusal(V3_7).contains("unknown entry type 2"));
    assert!(log.push(0, Vec::new()).refusal(Version::new(3, 8, 0)).starts_with("etcd runs 3.8.0"));
}
