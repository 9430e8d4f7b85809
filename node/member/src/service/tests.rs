//! Tests which calls a member answers, and from which state.

use std::sync::{Arc, Mutex};

use quorate_core::auth::{Allows, AuthCommand, AuthRevision, Author, Permission, Sessions};
use quorate_core::command::{Command, Origin, Outcome};
use quorate_core::entry::{Configuration, Entry, Payload, RecoveryState};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, OperationResult, Proposal};
use quorate_core::replica::io::{Request, Response};
use quorate_core::request::{Alarm, AlarmKind, PutRequest};
use quorate_core::rows::MemRows;
use quorate_core::store::Store;
use quorate_core::{Blob, BootId, ClusterId, Incarnation, LeaseId, NodeId, Term};

use super::authenticate::AuthenticateCall;
use super::call::{Call, MethodCall};
use super::io::{Event, Next, Step};
use super::kv::RangeStream;
use super::*;

const OWN: NodeId = NodeId(1);

struct TestMember {
    settings: Settings,
    status: MemberStatus,
    store: Store,
    rows: MemRows,
}

impl TestMember {
    fn new() -> Self {
        let settings = Settings {
            responder: Responder { cluster: ClusterId(7), member: OWN },
            limits: Limits::default(),
            quota_bytes: None,
            election_timeout: Duration::from_secs(1),
            initial_cluster: vec![],
            strict_reconfig_check: true,
            learners_max: 1,
            wall_clock: WallClock::default(),
        };
        let raft = raft::Status {
            term: Term(1),
            role: raft::Role::Leader,
            leader: Some(OWN),
            recovery_state: RecoveryState::Normal,
            commit: LogIndex(0),
            last: LogIndex(0),
            config: Configuration::default(),
        };
        let status = MemberStatus { raft, applied: LogIndex(0), disk_bytes: 0, is_diverged: false };
        let rows = MemRows::default();
        let mut member = Self { settings, status, store: Store::load(OWN, &rows).unwrap(), rows };
        for n in 0..30 {
            let put = PutRequest::new(Blob::copy(format!("k{n:02}").as_bytes()), "v");
            member.apply(Command::Put(put));
        }
        member
    }

    fn apply(&mut self, command: Command) {
        let index = self.store.applied().0.next();
        let origin = Origin { member: OWN, boot_id: BootId(1), sequence: index.0 };
        let payload = Payload::Command(codec::encode(&Proposal::new(origin.into(), command, Author::Member)));
        let batch = self.store.execute(&[Entry { term: Term(1), index, payload }], &self.rows);
        assert!(batch.applied.results[0].1.is_ok(), "{:?}", batch.applied.results);
        self.rows.write(&batch.writes);
    }

    fn published(&self) -> Arc<Published<MemRows>> {
        let sessions = Arc::new(Mutex::new(Sessions::new(Duration::from_secs(300), LogIndex(0))));
        let (view, rows, applied) = (self.store.view(), self.rows.clone(), self.store.applied().0);
        Arc::new(Published { view, rows, applied, hash: 0, sessions })
    }

    fn with_state<T>(&self, read: impl FnOnce(&ServerState<'_>) -> T) -> T {
        read(&ServerState::new(&self.settings, &self.status, &self.published()))
    }

    /// The next step of an anonymous call.
    fn step(&self, call: &mut impl Call, event: Event) -> Result<Step, Status> {
        self.with_state(|state| call.advance(event, state, &|| Ok(Author::Nobody)))
    }

    fn first_step<M: Method>(&self, request: M) -> Result<Step, Status> {
        self.step(&mut MethodCall::new(request, true), Event::Received)
    }

    fn reply<C: Call>(&self, call: C) -> Result<C::Reply, Status> {
        self.with_state(|state| call.reply(state, &|| Ok(Author::Nobody)))
    }

    /// Authentication is on; the author is `root`.
    fn secure(&mut self) -> Author {
        let password = Some("hash".to_owned());
        let (name, role) = ("root".to_owned(), "root".to_owned());
        self.apply(Command::Auth(AuthCommand::UserAdd { name: name.clone(), password, no_password: false }));
        self.apply(Command::Auth(AuthCommand::RoleAdd(role.clone())));
        self.apply(Command::Auth(AuthCommand::UserGrantRole { name, role }));
        self.apply(Command::Auth(AuthCommand::Enable));
        self.author("root")
    }

    /// One more user, who may read every key.
    fn reader(&mut self) -> Author {
        let (name, role, password) = ("reader".to_owned(), "r".to_owned(), Some("hash".to_owned()));
        self.apply(Command::Auth(AuthCommand::UserAdd { name: name.clone(), password, no_password: false }));
        self.apply(Command::Auth(AuthCommand::RoleAdd(role.clone())));
        let permission = Permission { allows: Allows::Read, key: "k".into(), range_end: "l".into() };
        let permission = Some(permission);
        self.apply(Command::Auth(AuthCommand::RoleGrantPermission { role: role.clone(), permission }));
        self.apply(Command::Auth(AuthCommand::UserGrantRole { name, role }));
        self.author("reader")
    }

    fn author(&self, name: &str) -> Author {
        let revision: AuthRevision = self.store.view().auth().revision();
        Author::User { name: name.to_owned(), revision }
    }
}

fn all(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), range_end: "l".into(), serializable, ..Default::default() }
}

fn range_stream(member: &TestMember) -> RangeStream {
    RangeStream::begin(all(true), &member.settings).unwrap().1
}

#[test]
fn a_diverged_member_answers_nothing_but_its_status() {
    let mut member = TestMember::new();
    let mut read = MethodCall::new(all(true), true);
    assert_eq!(member.step(&mut read, Event::Received), Ok(Step::Reply));
    let mut renewal = MethodCall::new(pb::LeaseKeepAliveRequest { id: 1 }, true);
    assert_eq!(member.step(&mut renewal, Event::Received), Ok(Step::Request(Request::KeepAlive(LeaseId(1)))));
    let mut under_way = range_stream(&member);
    assert!(member.with_state(|state| under_way.next(&Author::Nobody, state)).unwrap().is_some());
    member.status.is_diverged = true;

    let stopped = Status::from(Error::Stopped);
    for serializable in [false, true] {
        assert_eq!(member.first_step(all(serializable)), Err(stopped.clone()));
    }
    assert_eq!(member.first_step(pb::LeaseKeepAliveRequest { id: 1 }), Err(stopped.clone()));
    assert_eq!(member.reply(read).err(), Some(stopped.clone()), "a call from before");
    let renewed = Event::Answered(Ok(Response::KeptAlive(None)));
    assert_eq!(member.step(&mut renewal, renewed), Ok(Step::Reply));
    assert_eq!(member.reply(renewal).err(), Some(stopped.clone()), "a renewal from before");
    for mut stream in [under_way, range_stream(&member)] {
        assert_eq!(member.with_state(|state| stream.next(&Author::Nobody, state)).err(), Some(stopped.clone()));
    }
    let snapshot = check_snapshot(&Author::Nobody, &member.published(), &member.status);
    assert_eq!(snapshot.err(), Some(Error::Stopped));
    let mut authenticate = AuthenticateCall::new(pb::AuthenticateRequest::default());
    assert_eq!(member.step(&mut authenticate, Event::Received), Err(stopped));

    let mut status = MethodCall::new(pb::StatusRequest {}, true);
    assert_eq!(member.step(&mut status, Event::Received), Ok(Step::Reply));
    member.reply(status).unwrap();
}

/// Regression: `etcdctl endpoint status` divides by the size, and failed on a new cluster.
#[test]
fn an_empty_store_has_a_size() {
    let status = TestMember::new().with_state(|state| pb::StatusRequest::finish((), None, state)).unwrap();
    assert!(status.db_size >= status.db_size_in_use && status.db_size_in_use > 0, "{status:?}");
}

#[test]
fn a_stream_is_authorized_by_the_state_that_it_reads() {
    let mut member = TestMember::new();
    let root = member.secure();
    let reader = member.reader();
    let mut early = range_stream(&member);
    let first = member.with_state(|state| early.next(&reader, state)).unwrap().unwrap().range_response.unwrap();
    assert_eq!(first.kvs.len(), 10);
    let mut late = range_stream(&member);
    assert!(check_snapshot(&root, &member.published(), &member.status).is_ok());
    assert_eq!(check_snapshot(&reader, &member.published(), &member.status).err(), Some(Error::PermissionDenied));

    let revoke = AuthCommand::UserRevokeRole { name: "reader".to_owned(), role: "r".to_owned() };
    member.apply(Command::Auth(revoke));
    // The server looks the author up in the state that is read.
    let now = member.author("reader");
    let refused = member.with_state(|state| late.next(&now, state));
    assert_eq!(refused.err(), Some(Error::PermissionDenied.into()), "revoked before the first read");
    let rest = member.with_state(|state| early.next(&reader, state));
    assert_eq!(rest.err(), Some(Error::PermissionDenied.into()), "revoked during the stream");
    let anonymous = check_snapshot(&Author::Nobody, &member.published(), &member.status);
    assert_eq!(anonymous.err(), Some(Error::UserEmpty));
}

/// Regression: it was refused if users or roles changed while the backend was defragmented, which may take minutes.
#[test]
fn a_defragmentation_that_is_done_is_not_refused() {
    let mut member = TestMember::new();
    member.secure();
    member.reader();
    let (name, role) = ("reader".to_owned(), "root".to_owned());
    member.apply(Command::Auth(AuthCommand::UserGrantRole { name: name.clone(), role: role.clone() }));
    let operator = member.author(&name);
    let author = || Ok(operator.clone());
    let mut call = MethodCall::new(pb::DefragmentRequest {}, false);
    assert_eq!(member.with_state(|state| call.advance(Event::Received, state, &author)), Ok(Step::Defragment));
    member.apply(Command::Auth(AuthCommand::UserRevokeRole { name, role }));
    assert_eq!(member.with_state(|state| call.advance(Event::Done, state, &author)), Ok(Step::Reply));
    member.with_state(|state| call.reply(state, &author)).unwrap();
    let mut late = MethodCall::new(pb::DefragmentRequest {}, false);
    let refused = member.with_state(|state| late.advance(Event::Received, state, &author));
    assert_eq!(refused, Ok(Step::Request(Request::ReadIndex)), "the next one is");
}

#[test]
fn a_learner_answers_what_needs_no_quorum() {
    let mut member = TestMember::new();
    member.status.raft.config.learners.insert(OWN, Incarnation(1));
    let refused = Err(Status::from(Error::NotSupportedForLearner));
    assert_eq!(member.first_step(all(true)), Ok(Step::Reply));
    assert_eq!(member.first_step(all(false)), refused);
    assert_eq!(member.first_step(pb::RangeRequest::default()), refused, "before the request is checked");
    assert_eq!(member.first_step(pb::TxnRequest::default()), refused);
    assert_eq!(member.first_step(pb::StatusRequest {}), Ok(Step::Reply));
    assert_eq!(member.first_step(pb::LeaseKeepAliveRequest { id: 1 }), refused);
}

#[test]
fn a_put_beyond_the_quota_is_refused_once_the_alarm_is_raised() {
    let mut member = TestMember::new();
    member.settings.quota_bytes = Some(1);
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let mut call = MethodCall::new(put.clone(), true);
    assert_eq!(
        member.step(&mut call, Event::Received),
        Ok(Step::Request(Request::ReadIndex)),
        "the member may be behind"
    );
    let alarm = Alarm { kind: AlarmKind::NoSpace, member: OWN };
    let raise = Request::CommandBy(Author::Member, Command::RaiseAlarm(alarm).into());
    assert_eq!(member.step(&mut call, Event::Answered(Ok(Response::Readable))), Ok(Step::Request(raise)));
    let raised = Event::Answered(Ok(Response::Outcome(OperationResult::V3(Outcome::Alarms(vec![alarm])))));
    assert_eq!(member.step(&mut call, raised), Ok(Step::Reply));
    assert_eq!(member.reply(call).err(), Some(Error::NoSpace.into()));

    let mut call = MethodCall::new(put, true);
    member.step(&mut call, Event::Received).unwrap();
    member.settings.quota_bytes = None; // Compacted meanwhile.
    let next = member.step(&mut call, Event::Answered(Ok(Response::Readable)));
    assert!(matches!(next, Ok(Step::Request(Request::Command(Operation::V3(Command::Put(_)))))), "{next:?}");
}

#[test]
fn changing_the_alarm_none_is_answered_as_of_now() {
    let member = TestMember::new();
    for action in [pb::alarm_request::AlarmAction::Activate, pb::alarm_request::AlarmAction::Deactivate] {
        let request = pb::AlarmRequest { action: action.into(), ..Default::default() };
        let (sent, task) = member.with_state(|state| request.begin(state)).unwrap();
        assert_eq!(sent, Some(Request::ReadIndex), "{action:?}");
        assert!(matches!(pb::AlarmRequest::access(&task), Access::State(Need::Root)), "{action:?}");
    }
}

#[test]
fn an_unknown_downgrade_action_is_refused_without_a_proposal() {
    let member = TestMember::new();
    let request = pb::DowngradeRequest { action: 99, version: DOWNGRADE_VERSION.into() };
    let mut call = MethodCall::new(request, true);
    assert_eq!(member.step(&mut call, Event::Received), Ok(Step::Reply));
    assert_eq!(member.reply(call).err(), Some(Status::new(crate::status::Code::Unknown, "etcdserver: unknown method")));
}

#[test]
fn a_call_that_lacks_the_command_it_announces_requires_the_root_role() {
    use super::authorization::{Authorization, Authorizer};

    let mut member = TestMember::new();
    member.secure();
    let reader = member.reader();
    let (root, view) = (member.author("root"), member.store.view());
    let authorize = |author: &Author| {
        let authorizer = Authorizer { access: Access::Command, view: &view, author: || Ok(author.clone()) };
        let mut authorization = Authorization::of_stream_request();
        match authorization.begin(&authorizer) {
            Next::Request(Request::ReadIndex) => authorization.resume(Ok(Response::Readable), &authorizer),
            next => Ok(next),
        }
    };
    assert!(matches!(authorize(&root), Ok(Next::Done(None))));
    assert_eq!(authorize(&reader).err(), Some(Error::PermissionDenied.into()));
}

#[test]
fn the_subject_of_a_slow_request_is_its_first_key() {
    use pb::request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};

    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let put = pb::PutRequest { key: "k".into(), value: "abc".into(), ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    assert!([range.subject(), put.subject(), delete.subject()].iter().all(|subject| subject.key == "k"));
    assert_eq!(put.subject().value_bytes, Some(3));
    assert!(pb::StatusRequest {}.subject().key.is_empty());
    let nested = RequestTxn(pb::TxnRequest::default());
    for (operation, key) in [(RequestRange(range), "k"), (RequestPut(put), "k"), (RequestDeleteRange(delete), "k")]
        .into_iter()
        .chain([(nested, "")])
    {
        let txn = pb::TxnRequest { failure: vec![pb::RequestOp { request: Some(operation) }], ..Default::default() };
        assert_eq!((txn.subject().key, txn.subject().txn), (key.into(), Some([0, 0, 1])));
    }
}

#[test]
fn lists_and_hashes_are_long_calls() {
    fn is_long<M: Method>(request: M) -> bool {
        let mut call = MethodCall::new(request, true);
        TestMember::new().step(&mut call, Event::Received).unwrap();
        call.is_long()
    }
    assert!(is_long(all(true)) && is_long(pb::HashRequest {}) && is_long(pb::HashKvRequest::default()));
    assert!(is_long(usage::SUMMARY) && !is_long(pb::StatusRequest {}));
    assert!(is_long(quorate_api::quorate::quota::v1::ListQuotasRequest {}));
    assert!(!AuthenticateCall::new(pb::AuthenticateRequest::default()).is_long());
}

#[test]
fn status_lists_all_alarms_but_the_exclusion_of_another_member_is_not_an_own_alarm() {
    let mut member = TestMember::new();
    member.apply(Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member: NodeId(0) }));
    member.apply(Command::RaiseAlarm(Alarm { kind: AlarmKind::Excluded(Incarnation(1)), member: NodeId(2) }));
    let own: Vec<_> = member.with_state(|state| maintenance::own_alarms(state).collect());
    assert_eq!(own, [pb::AlarmType::Nospace]);
    let mut call = MethodCall::new(pb::StatusRequest {}, true);
    assert_eq!(member.step(&mut call, Event::Received), Ok(Step::Reply));
    let mut errors = member.reply(call).unwrap().errors;
    errors.sort();
    assert_eq!(errors, ["alarm:NOSPACE", "memberID:2 alarm:CORRUPT"]);
}

#[test]
fn a_range_stream_halves_its_chunks_while_they_are_too_large() {
    let mut member = TestMember::new();
    member.settings.limits.request_bytes_max = 1;
    let mut stream = range_stream(&member);
    assert!(matches!(stream.access(), Access::State(Need::Read(_))));
    let chunks = std::iter::from_fn(|| member.with_state(|state| stream.next(&Author::Nobody, state)).unwrap());
    let sizes: Vec<usize> = chunks.map(|chunk| chunk.range_response.unwrap().kvs.len()).collect();
    assert_eq!((&sizes[..4], sizes.iter().sum::<usize>()), (&[10, 5, 2, 1][..], 30));
}

mod allowance;
mod disk;

#[test]
fn a_read_is_never_answered_from_a_state_without_its_index() {
    let member = TestMember::new();
    let view = member.store.view().without_index();
    let unloaded = ServerState { settings: &member.settings, status: &member.status, view: &view, rows: &member.rows };
    let anonymous = || Ok(Author::Nobody);
    let late = MethodCall::new(all(true), true).advance(Event::Received, &unloaded, &anonymous);
    assert_eq!(late, Err(Error::Stopped.into()));

    let mut admitted = MethodCall::new(all(true), true);
    assert_eq!(member.step(&mut admitted, Event::Received), Ok(Step::Reply));
    assert_eq!(admitted.reply(&unloaded, &anonymous), Err(Error::Stopped.into()));
}
