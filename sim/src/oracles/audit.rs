//! `audit`: checks authorization, the quota, and responses that the sequential model does not cover.
//! - A request succeeds only if the users and roles allowed it at some point during the call. It is denied only if they
//!   did not allow it at some point.
//! - No event is delivered to a caller who has lost the permission to read it, or whose password has changed. No other
//!   caller's watch ends, even if its token has expired.
//! - A write succeeds only if the prefix quotas allowed it at some point during the call.
//! - A login fails only if the password is wrong, and a session does not expire while it is in use.
//! - Responses and errors about users, roles, alarms and leases agree with the log.
//! - A put fails with "database space exceeded" exactly if the NOSPACE alarm was active or the member's state exceeded
//!   the quota. That state must not be stale. On a small disk, `space.rs` decides about the other refusals.
//! - Members compute the same hash for the same history.

mod streams;
mod window;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::request::{AlarmKind, KeyRange, RequestOp};
use quorate_core::{Instant, LogIndex};
use quorate_jepsen::auth::Access;
use quorate_jepsen::history::Op;
use quorate_member::status::Status;
use window::Window;

use super::evidence::Clue;
use super::reference::{Reference, Session};
use super::{Class, Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::env::member::{CallId, WatchDecision, WatchDelivery, WatchRevocation};
pub(crate) use crate::env::totals::AuditCounters as Counters;
use crate::plan::wire::{self, is_prefix_refusal};
use crate::plan::workload::Token;
use crate::plan::workload::background_task::BackgroundTask;
use crate::plan::workload::client::ClientRequest;
use crate::plan::workload::credentials::{ROOT, ROOT_CERTIFICATE};

/// A call that was not answered yet.
#[derive(Clone, Debug)]
struct Call {
    sent: Nanos,
    request: ClientRequest,
    token: Option<Token>,
    arrival: Option<Arrival>,
    /// When it arrived, its session had been idle on that member for longer than the session TTL.
    is_session_expired: bool,
    /// How often its member had lost all sessions when it arrived.
    session_losses: u64,
    /// The disk of its member may have lacked space for it.
    is_disk_short: bool,
    /// The last entry that its member had applied at the latest chunk, if the reply has several.
    streamed_at: Option<LogIndex>,
}

/// The state of the member at which a request arrives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    /// The last entry that any member knows to be committed.
    pub committed: LogIndex,
    /// The last entry that the member has applied.
    pub applied: LogIndex,
    /// Logical bytes of the member's state.
    pub bytes: u64,
    /// The time by the member's clock.
    pub time: Instant,
}

/// Tracks unanswered calls, sessions and hashes.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// There is a [`Reference`] to compare with.
    is_on: bool,
    quota: Option<u64>,
    session_ttl: Duration,
    /// When each session was last used or opened on a member, by the member's clock. Only sessions that the member's
    /// state has.
    last_use: BTreeMap<(usize, Token), Instant>,
    /// A session was certainly used on a member at this time or later, since the member last lost its sessions.
    proven_use: BTreeMap<(usize, Token), Instant>,
    /// How often each member has lost all sessions, by a start or a snapshot.
    session_losses: BTreeMap<usize, u64>,
    /// How many sessions each member has opened since it started.
    opened: BTreeMap<usize, usize>,
    calls: BTreeMap<(usize, u64), Call>,
    /// The hash for a revision and a compacted revision, and the first member that computed it.
    hashes: BTreeMap<(i64, i64), (u32, usize)>,
    /// Counters of the checked requests.
    pub counters: Counters,
}

/// Checks that the client of a watch stream may read the events that a member sends to it.
///
/// # Errors
/// The client has lost its access.
pub(crate) fn check_delivery(reference: &Reference, member: usize, delivery: &WatchDelivery) -> Verdict {
    let WatchDelivery { token, keys, applied } = delivery;
    let (user, monitor) = (owner_of_stream(reference, token.as_ref(), *applied), reference.monitor(*applied));
    match keys.iter().find(|key| monitor.authorize(user, Access::Read(&KeyRange::Key((*key).clone()))).is_err()) {
        Some(key) => Err(Oracle::Audit.violation(format!(
            "{member} sent an event of {key:?} to {token:?}, which has lost its access by entry {applied}",
            member = Name(member)
        ))),
        None => Ok(()),
    }
}

/// Checks that the client of a watch stream that a member has ended has really lost its access.
pub(crate) fn check_revocation(reference: &Reference, member: usize, revocation: &WatchRevocation) -> Verdict {
    let WatchRevocation { token, ranges, applied, .. } = revocation;
    let Some(user) = owner_of_stream(reference, token.as_ref(), *applied) else { return Ok(()) };
    if ranges.iter().any(|range| reference.monitor(*applied).authorize(Some(user), Access::Read(range)).is_err()) {
        return Ok(());
    }
    let text = format!("{} ends a watch of {user}, who may still read {ranges:?} after entry {applied}", Name(member));
    Err(Oracle::Audit.violation(text))
}

/// Returns the user who has opened a stream with `token`, unless that user has another password after entry `at`.
fn owner_of_stream<'a>(reference: &'a Reference, token: Option<&Token>, at: LogIndex) -> Option<&'a str> {
    let has_password = |it: &&Session| reference.password_hash(&it.user, at).is_some_and(|hash| it.had_hash(hash));
    match &**token? {
        ROOT_CERTIFICATE => Some(ROOT),
        token => reference.session(token).filter(has_password).map(|session| session.user.as_str()),
    }
}

/// Checks that a change of the membership has succeeded, or was denied, by a state since entry `since`.
pub(crate) fn check_member_change(
    reference: &Reference,
    (token, since): (Option<&Token>, LogIndex),
    is_allowed: bool,
) -> Verdict {
    let user = token.and_then(|token| match &**token {
        ROOT_CERTIFICATE => Some(ROOT),
        token => reference.session(token).map(|session| session.user.as_str()),
    });
    let agrees = |at| reference.monitor(at).authorize(user, Access::Root).is_ok() == is_allowed;
    if reference.states(since, reference.last_committed()).any(agrees) {
        return Ok(());
    }
    let verb = if is_allowed { "allowed" } else { "denied" };
    let text = format!("a change of the membership by {user:?} was {verb}, unlike in every state since entry {since}");
    Err(Oracle::Audit.violation(text))
}

impl Audit {
    /// For members with this quota and session TTL. Checks nothing unless `is_on`.
    #[must_use]
    pub(crate) fn new(is_on: bool, quota: Option<u64>, session_ttl: Duration) -> Self {
        Self { is_on, quota, session_ttl, ..Self::default() }
    }

    /// Forgets the calls that were sent before this time: they will not be answered any more.
    pub(crate) fn prune(&mut self, before: Nanos) {
        self.calls.retain(|_, call| call.sent >= before);
    }

    /// A member has published the state after `applied`. The TTL of the sessions that it has opened by that begins.
    pub(crate) fn observe_published(&mut self, reference: &Reference, member: usize, applied: LogIndex, time: Instant) {
        let known = self.opened.entry(member).or_default();
        for token in reference.tokens(*known, applied) {
            self.last_use.insert((member, Token::from(token)), time);
            *known += 1;
        }
    }

    /// A member has started. It accepts no earlier token, except those whose sessions it opens again when it applies
    /// the log.
    pub(crate) fn observe_start(&mut self, member: usize) {
        self.last_use.retain(|(other, _), _| *other != member);
        self.opened.remove(&member);
        self.observe_restore(member);
    }

    /// A member has replaced its state, and with it ended all its sessions.
    pub(crate) fn observe_restore(&mut self, member: usize) {
        self.proven_use.retain(|(other, _), _| *other != member);
        *self.session_losses.entry(member).or_default() += 1;
    }

    /// A member has checked a token. That does not start the TTL of a session that the member has not opened yet.
    pub(crate) fn observe_token_use(&mut self, member: usize, token: Token, time: Instant) {
        if let Some(last_use) = self.last_use.get_mut(&(member, token)) {
            *last_use = time;
        }
    }

    /// A client sends a request.
    pub(crate) fn observe_request(
        &mut self,
        now: Nanos,
        client: usize,
        call: u64,
        request: &ClientRequest,
        token: Option<&Token>,
    ) {
        if self.is_on {
            let (request, token) = (request.clone(), token.cloned());
            let call_state = Call {
                sent: now,
                request,
                token,
                arrival: None,
                is_session_expired: false,
                session_losses: 0,
                is_disk_short: false,
                streamed_at: None,
            };
            self.calls.insert((client, call), call_state);
        }
    }

    /// The request has arrived at a member.
    pub(crate) fn observe_arrival(&mut self, client: usize, call: u64, member: usize, arrival: Arrival) {
        let Some(call) = self.calls.get_mut(&(client, call)) else { return };
        call.arrival = Some(arrival);
        call.session_losses = *self.session_losses.entry(member).or_default();
        if let Some(token) = &call.token
            && let Some(last_use) = self.last_use.get_mut(&(member, Token::clone(token)))
        {
            call.is_session_expired = arrival.time.since(*last_use) >= self.session_ttl;
            *last_use = arrival.time;
        }
    }

    /// Notes that the member's disk may have lacked space for an unanswered call.
    pub(crate) fn observe_short_disk(&mut self, client: usize, call: u64) {
        self.calls.entry((client, call)).and_modify(|call| call.is_disk_short = true);
    }

    /// The bytes that an unanswered call may add, as the quota counts them.
    #[must_use]
    pub(crate) fn quota_cost(&self, client: usize, call: u64) -> u64 {
        match self.calls.get(&(client, call)).map(|call| &call.request) {
            Some(ClientRequest::Op(_, op)) => cost(op),
            _ => 0,
        }
    }

    /// Checks an answer from `member`, which has applied all entries up to `applied`. `time` is the member's own clock.
    ///
    /// # Errors
    /// The answer is wrong.
    pub(crate) fn check_answer(
        &mut self,
        reference: &Reference,
        (client, number): (usize, u64),
        (member, applied, time): (usize, LogIndex, Instant),
        answer: &Result<Bytes, Status>,
    ) -> Verdict {
        let Some(call) = self.calls.remove(&(client, number)) else { return Ok(()) };
        let Some(arrival) = call.arrival else { return Ok(()) };
        let window = Window { reference, call: &call, arrival, applied };
        let verdict = if let Some(since) = call.streamed_at {
            window.check_stream_end(since, answer)
        } else {
            let verdict = match answer {
                Ok(bytes) => window.check_answer(bytes).and_then(|()| self.check_hash(&call, member, bytes)),
                Err(status) => window.check_denial(status),
            };
            verdict.and_then(|()| self.check_session(&window, member, time, answer))
        };
        // Whether a refusal was justified depends on the simulator's model of the quota and the disks.
        let class = if verdict.is_ok() { Class::Suspicion } else { Class::Contradiction };
        verdict.and_then(|()| self.check_space(&window, answer)).map_err(|what| {
            let Arrival { committed, applied: local, .. } = arrival;
            let text = format!(
                "{member} gave a wrong answer: {what}\n  it answered {} to {:?} of {:?}\n  when that arrived, {committed} was committed and \
                 {local} applied there; when it was answered, {applied}",
                answer.as_ref().map_or_else(|status| status.message.clone(), |_| "with success".into()),
                call.request,
                call.token.as_ref().map(|token| window.reference.session(token).map(|session| &session.user)), member = Name(member));
            let clues = [Clue::Member(member), Clue::Call(CallId { client, call: number })];
            if what == window::STALE {
                Oracle::Reads.violation(text).involving(clues).involving([Clue::Entry(committed)])
            } else {
                Oracle::Audit.violation(text).with_class(class).involving(clues)
            }
        })?;
        self.count(reference, &call, applied, answer);
        Ok(())
    }

    /// Checks a member's decision to allow or deny a watch.
    ///
    /// # Errors
    /// The decision is wrong.
    pub(crate) fn check_watch(&mut self, reference: &Reference, member: usize, decision: &WatchDecision) -> Verdict {
        let WatchDecision { token, range, refused, applied } = decision;
        let monitor = reference.monitor(*applied);
        let session = token.as_ref().map(|token| reference.session(token).filter(|session| session.is_open(*applied)));
        let expected = match session {
            _ if !monitor.enabled => Ok(()),
            _ if token.as_deref() == Some(ROOT_CERTIFICATE) => monitor.authorize(Some(ROOT), Access::Read(range)),
            Some(None) => Err(Error::InvalidAuthToken),
            Some(Some(session)) => monitor.authorize(Some(&session.user), Access::Read(range)),
            None => monitor.authorize(None, Access::Read(range)),
        };
        let is_denied = refused.as_ref().is_some_and(|status| *status == Error::PermissionDenied.into());
        self.counters.watches_denied += u64::from(is_denied);
        let is_right = match refused {
            None => expected.is_ok(),
            Some(_) if is_denied => expected == Err(Error::PermissionDenied),
            Some(_) => true,
        };
        if is_right {
            return Ok(());
        }
        let user = session.flatten().map(|session| &session.user);
        let text = format!(
            "{member} answered {refused:?} to a watch of {user:?} on {range:?}: expected {expected:?}",
            member = Name(member)
        );
        Err(Oracle::Audit.violation(text))
    }

    fn count(&mut self, reference: &Reference, call: &Call, applied: LogIndex, answer: &Result<Bytes, Status>) {
        let counters = &mut self.counters;
        match (&call.request, answer) {
            (ClientRequest::Background(BackgroundTask::Login { .. }), Ok(_)) => counters.logins += 1,
            (ClientRequest::Background(BackgroundTask::Change(_)), Ok(_)) => counters.auth_changes += 1,
            (_, Ok(_)) if reference.monitor(applied).enabled => counters.requests_authorized += 1,
            (_, Err(status)) if *status == Error::PermissionDenied.into() => counters.requests_denied += 1,
            (_, Err(status)) if *status == Error::NoSpace.into() => counters.requests_without_space += 1,
            _ => {}
        }
    }

    fn check_hash(&mut self, call: &Call, member: usize, bytes: &Bytes) -> Result<(), String> {
        if !matches!(call.request, ClientRequest::Background(BackgroundTask::HashKv(_))) {
            return Ok(());
        }
        let reply: pb::HashKvResponse = wire::message(bytes.clone());
        let revisions = (reply.hash_revision, reply.compact_revision);
        let (hash, first) = *self.hashes.entry(revisions).or_insert((reply.hash, member));
        self.counters.hashes_compared += u64::from(first != member);
        if hash == reply.hash {
            Ok(())
        } else {
            Err(format!("its hash is {:08x}, {first}'s was {hash:08x}", reply.hash, first = Name(first)))
        }
    }

    /// Checks that a session that is open in the log stays valid for its TTL after each call that used it.
    fn check_session(
        &mut self,
        window: &Window<'_>,
        member: usize,
        time: Instant,
        answer: &Result<Bytes, Status>,
    ) -> Result<(), String> {
        let Some(token) = &window.call.token else { return Ok(()) };
        let key = (member, Token::clone(token));
        if self.session_losses.get(&member) != Some(&window.call.session_losses) {
            return Ok(());
        }
        match answer {
            Ok(_) if window.needs_session() => {
                let used = self.proven_use.entry(key).or_insert(window.arrival.time);
                *used = window.arrival.time.max(*used);
            }
            Err(status) if *status == Error::InvalidAuthToken.into() && window.session_at(token, window.applied) => {
                let idle = self.proven_use.get(&key).map(|used| time.since(*used));
                if let Some(idle) = idle.filter(|idle| *idle < self.session_ttl) {
                    return Err(format!("its session was last used only {idle:?} ago"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_space(&self, window: &Window<'_>, answer: &Result<Bytes, Status>) -> Result<(), String> {
        if answer.as_ref().is_err_and(is_prefix_refusal) {
            return window.check_overrun();
        }
        let (Some(_), ClientRequest::Op(_, op)) = (self.quota, &window.call.request) else { return Ok(()) };
        let cost = cost(op);
        // A member that finds a request over the quota checks it again against an up-to-date state.
        let is_beyond = |(at, bytes): (LogIndex, u64)| cost > 0 && bytes + cost >= window.reference.quota_bytes(at);
        let was_beyond = is_beyond((window.arrival.applied, window.arrival.bytes));
        let quota = window.reference.quota_bytes(window.applied);
        let sizes = || window.reference.v3_sizes(LogIndex(window.since()), window.applied);
        match answer {
            Ok(_) if was_beyond && sizes().all(is_beyond) => {
                Err(format!("{} bytes and {cost} more exceed the quota of {quota}", window.arrival.bytes))
            }
            Err(status) if *status == Error::NoSpace.into() && !(was_beyond && sizes().any(is_beyond)) => {
                let mut states = window.states(window.since());
                let alarmed = states.any(|at| window.reference.is_alarmed(AlarmKind::NoSpace, at));
                if (alarmed || window.call.is_disk_short) && cost > 0 {
                    Ok(())
                } else {
                    Err("the request fit within the quota".into())
                }
            }
            _ => Ok(()),
        }
    }
}

/// The bytes that an operation may add, as the quota counts them. (etcd: quota.Cost)
pub(super) fn cost(op: &Op) -> u64 {
    fn branch(ops: &[RequestOp]) -> u64 {
        ops.iter().map(one).sum()
    }
    fn one(op: &RequestOp) -> u64 {
        match op {
            RequestOp::Put(put) => 256 + put.key.len() as u64 + put.value.len() as u64,
            RequestOp::Txn(txn) => branch(&txn.success).max(branch(&txn.failure)),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => 0,
        }
    }
    match op {
        Op::Put(put) => one(&RequestOp::Put(put.clone())),
        Op::Txn(txn) => one(&RequestOp::Txn(txn.clone())),
        Op::LeaseGrant { .. } => 64,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::auth::{AuthCommand, Author};
    use quorate_core::command::{Command, Origin};
    use quorate_core::entry::{Entry, Payload};
    use quorate_core::format::codec;
    use quorate_core::operation::Proposal;
    use quorate_core::request::PutRequest;
    use quorate_core::{BootId, NodeId, Term};
    use quorate_jepsen::auth::Monitor;
    use quorate_jepsen::history::OpId;

    use super::*;

    const TOKEN: &str = "s.4";

    /// Authentication is enabled by entry 3; entry 4 opens root's session.
    fn log() -> Reference {
        let (root, password) = (|| "root".to_string(), Some("hash".to_string()));
        let mut reference = Reference::new(None, false);
        let mut monitor = Monitor::default();
        let users = [
            AuthCommand::UserAdd { name: root(), password, no_password: false },
            AuthCommand::UserGrantRole { name: root(), role: root() },
            AuthCommand::Enable,
        ];
        users.iter().for_each(|command| monitor.change(command).unwrap());
        let login = AuthCommand::OpenSession { name: root(), revision: monitor.revision(), secret: "s".into() };
        for (index, command) in (1..).zip(users.into_iter().chain([login])) {
            let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index };
            let proposal = Proposal::new(origin.into(), Command::Auth(command), Author::Nobody);
            let payload = Payload::Command(codec::encode(&proposal));
            reference.check_commit(0, &[Entry { term: Term(1), index: LogIndex(index), payload }]).unwrap();
        }
        assert_eq!(reference.session(TOKEN).map(|session| session.opened), Some(LogIndex(4)));
        reference
    }

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    /// Root's put arrives at member 0, whose state is the one after `applied`.
    fn arrives(audit: &mut Audit, call: u64, applied: u64, time: Instant) {
        let put = PutRequest::new("a", "1");
        audit.observe_request(0, 0, call, &ClientRequest::Op(OpId(0), Op::Put(put)), Some(&Token::from(TOKEN)));
        audit.observe_arrival(
            0,
            call,
            0,
            Arrival { committed: LogIndex(4), applied: LogIndex(applied), bytes: 0, time },
        );
    }

    fn is_answered(audit: &mut Audit, reference: &Reference, call: u64) -> Verdict {
        audit.check_answer(reference, (0, call), (0, LogIndex(4), at(0)), &Ok(Bytes::new()))
    }

    #[test]
    fn a_session_that_was_idle_for_its_ttl_has_expired() {
        let (reference, mut audit) = (log(), Audit::new(true, None, Duration::from_secs(10)));
        audit.observe_published(&reference, 0, LogIndex(4), at(0));
        arrives(&mut audit, 1, 4, at(9));
        assert_eq!(is_answered(&mut audit, &reference, 1), Ok(()));
        arrives(&mut audit, 2, 4, at(18));
        assert_eq!(is_answered(&mut audit, &reference, 2), Ok(()), "used 9 s ago");
        arrives(&mut audit, 3, 4, at(28));
        assert!(is_answered(&mut audit, &reference, 3).is_err(), "used 10 s ago");
    }

    #[test]
    fn a_session_in_use_is_accepted_until_its_member_installs_a_snapshot() {
        let (reference, mut audit) = (log(), Audit::new(true, None, Duration::from_secs(10)));
        audit.observe_published(&reference, 0, LogIndex(4), at(0));
        arrives(&mut audit, 1, 4, at(9));
        assert_eq!(is_answered(&mut audit, &reference, 1), Ok(()));
        let may_refuse = |audit: &mut Audit, time| {
            arrives(audit, 2, 4, time);
            audit.check_answer(&reference, (0, 2), (0, LogIndex(4), time), &Err(Error::InvalidAuthToken.into())).is_ok()
        };
        assert!(!may_refuse(&mut audit, at(18)), "used 9 s ago");
        assert!(may_refuse(&mut audit, at(19)));
        audit.observe_restore(0);
        assert!(may_refuse(&mut audit, at(18)));
    }

    /// The request waits for a read index, and by then the member has opened the session.
    #[test]
    fn a_session_does_not_expire_before_its_member_has_opened_it() {
        let (reference, mut audit) = (log(), Audit::new(true, None, Duration::from_secs(10)));
        audit.observe_published(&reference, 0, LogIndex(3), at(0));
        arrives(&mut audit, 1, 3, at(1));
        audit.observe_token_use(0, Token::from(TOKEN), at(2));
        arrives(&mut audit, 2, 3, at(20));
        audit.observe_published(&reference, 0, LogIndex(4), at(30));
        assert_eq!(is_answered(&mut audit, &reference, 2), Ok(()));
        arrives(&mut audit, 3, 4, at(40));
        assert!(is_answered(&mut audit, &reference, 3).is_err(), "opened 10 s ago");
    }

    /// A member that lost its disk applies the whole log again.
    #[test]
    fn the_ttl_of_a_session_begins_again_when_its_member_opens_it_again() {
        let (reference, mut audit) = (log(), Audit::new(true, None, Duration::from_secs(10)));
        audit.observe_published(&reference, 0, LogIndex(4), at(0));
        audit.observe_start(0);
        audit.observe_published(&reference, 0, LogIndex(0), at(1));
        arrives(&mut audit, 1, 0, at(2));
        audit.observe_published(&reference, 0, LogIndex(4), at(5));
        arrives(&mut audit, 2, 4, at(14));
        assert_eq!(is_answered(&mut audit, &reference, 2), Ok(()));
        arrives(&mut audit, 3, 4, at(24));
        assert!(is_answered(&mut audit, &reference, 3).is_err(), "used 10 s ago");
    }
}
