//! Checks that an answer is justified by at least one of the states that the member may have had during the call.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_api::quorate::quota::v1::ListQuotasResponse;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::request::{Alarm, AlarmKind, Lease, RequestOp, TxnRequest};
use quorate_core::{LeaseId, LogIndex, quota};
use quorate_jepsen::auth::{Access, Monitor};
use quorate_jepsen::history::Op;
use quorate_member::status::Status;

use super::super::reference::Reference;
use super::{Arrival, Call};
use crate::env::member::hash_password;
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::plan::workload::background_task::{BackgroundTask, alarmed, listed, wire_permission};
use crate::plan::workload::client::ClientRequest;
use crate::plan::workload::credentials::{ROOT, ROOT_CERTIFICATE};

/// The reason that a check gives for a stale read.
pub(super) const STALE: &str = "its state is older than the request";

/// The range of states from which a call may have been answered. Each check returns the reason why an answer is wrong,
/// and `audit.rs` adds the call's details to make a violation.
pub(super) struct Window<'a> {
    pub(super) reference: &'a Reference,
    pub(super) call: &'a Call,
    pub(super) arrival: Arrival,
    /// The last entry that the member had applied when it answered.
    pub(super) applied: LogIndex,
}

impl Window<'_> {
    /// Returns the oldest state that may answer a linearizable request. It includes every entry that was committed when
    /// the request arrived.
    pub(super) fn since(&self) -> u64 {
        self.arrival.committed.0.min(self.applied.0)
    }

    /// The states that the member may have had, from this one until it answered.
    pub(super) fn states(&self, from: u64) -> impl Iterator<Item = LogIndex> {
        self.reference.states(LogIndex(from), self.applied)
    }

    /// Whether the member cannot answer without looking up the caller's session.
    pub(super) fn needs_session(&self) -> bool {
        let is_auth_on = |at| self.reference.monitor(at).enabled;
        !is_open_to_all(&self.call.request) && self.states(self.arrival.applied.0).all(is_auth_on)
    }

    pub(super) fn check_answer(&self, bytes: &Bytes) -> Result<(), String> {
        let now = self.applied;
        if !self.reference.restores.has_data(now) && !is_served_without_data(&self.call.request) {
            return Err("the cluster awaits a restore".into());
        }
        let is_login = is_open_to_all(&self.call.request);
        if self.reference.restores.is_paused_throughout(self.arrival.applied, now)
            && !is_served_without_data(&self.call.request)
            && !is_login
        {
            return Err("the cluster is paused for a restore".into());
        }
        if self.call.is_session_expired && self.needs_session() {
            return Err("its session had expired".into());
        }
        match &self.call.request {
            ClientRequest::Op(_, op) => match command(op) {
                Some(command) => self.some_state_allows(&command).and_then(|()| self.check_quotas(op)),
                None => {
                    if !is_serializable(op) {
                        self.check_not_stale()?;
                    }
                    self.allows(now).map_err(|error| format!("it should have been denied: {error}"))
                }
            },
            // Authorized by the member's own state, before anything is done.
            ClientRequest::KeepAlive(_) | ClientRequest::Background(BackgroundTask::Defragment) => {
                self.any_from(self.arrival.applied.0.min(self.since()), |at| self.allows(at).is_ok())
            }
            ClientRequest::TimeToLive(_) => {
                self.allows(now).map_err(|error| format!("it should have been denied: {error}"))
            }
            ClientRequest::Background(BackgroundTask::Login { name, password }) => {
                self.check_login(name, password, bytes)
            }
            ClientRequest::Background(BackgroundTask::Change(command)) => {
                // The log must contain the command that the member derived from the request.
                let is_made = self.reference.has_auth_change(command, LogIndex(self.since()), now);
                let is_made = if is_made { Ok(()) } else { Err("the log has no such change".into()) };
                self.some_state_allows(&Command::Auth(command.clone())).and(is_made)
            }
            ClientRequest::Background(BackgroundTask::Quota(command)) => {
                let (scope, limit) = match command {
                    quota::Command::Set(rule) => (&rule.scope, Some(&rule.limit_bytes)),
                    quota::Command::Remove(scope) => (scope, None),
                };
                let is_made = self.states(self.since()).any(|at| self.reference.limits(at).get(scope) == limit);
                let is_made = if is_made { Ok(()) } else { Err("no state shows this change".into()) };
                self.any_from(self.arrival.applied.0.min(self.since()), |at| self.allows(at).is_ok()).and(is_made)
            }
            ClientRequest::Background(BackgroundTask::Override(command)) => {
                let is_made = self.states(self.since()).any(|at| self.reference.is_in_effect(*command, at));
                let is_made = if is_made { Ok(()) } else { Err("no state shows this change".into()) };
                self.any_from(self.arrival.applied.0.min(self.since()), |at| self.allows(at).is_ok()).and(is_made)
            }
            ClientRequest::Background(task) => {
                if let Some(command) = task.alarm_command() {
                    return self.some_state_allows(&command).and_then(|()| self.check_alarm_change(&command, bytes));
                }
                self.allows(now).map_err(|error| format!("it should have been denied: {error}"))?;
                self.check_read(task, bytes)
            }
        }
    }

    /// Checks a successful write against the prefix quotas. A member may admit it by the state that it has at the arrival.
    fn check_quotas(&self, op: &Op) -> Result<(), String> {
        let fits = |at| self.reference.fits_quotas(op, at, at) != Some(false);
        self.any_from(self.arrival.applied.0.min(self.since()), fits).map_err(|_| "it exceeds a prefix quota".into())
    }

    /// Checks that a write that a prefix quota has refused is too large. The member need not wait for the compactions
    /// that follow the request.
    pub(super) fn check_overrun(&self) -> Result<(), String> {
        let oldest = self.states(self.since()).next().unwrap_or(self.applied);
        match &self.call.request {
            ClientRequest::Op(_, op) if self.reference.fits_quotas(op, self.applied, oldest) != Some(true) => Ok(()),
            _ => Err("it fits the prefix quotas".into()),
        }
    }

    /// Checks that the reply names the alarm that was raised or cleared, and that some state since the request shows
    /// the change.
    fn check_alarm_change(&self, command: &Command, bytes: &Bytes) -> Result<(), String> {
        let (Command::RaiseAlarm(alarm) | Command::ClearAlarm(alarm)) = *command else { return Ok(()) };
        let is_raised = matches!(command, Command::RaiseAlarm(_));
        let was = |is_on: bool| self.states(self.since()).any(|at| self.reference.has_alarm(alarm, at) == is_on);
        let named = named_alarms(bytes);
        let is_named_rightly = if named.is_empty() { !is_raised } else { named == [alarm] && was(true) };
        if is_named_rightly && was(is_raised) {
            Ok(())
        } else {
            Err(format!("it names {named:?}, which differs from the log"))
        }
    }

    /// Checks an error that states a fact about alarms, users, roles or revisions. Errors of commands are checked by
    /// the reference store, and errors of key reads by the model.
    fn check_reason(&self, status: &Status) -> Result<(), String> {
        let says = |error: Error| *status == error.into();
        let (monitor, (newest, compacted)) =
            (self.reference.monitor(self.applied), self.reference.revisions(self.applied));
        let is_true = match &self.call.request {
            _ if says(Error::AwaitsRestore) => !self.reference.restores.has_data(self.arrival.applied),
            _ if says(Error::PausedForRestore) => {
                self.reference.restores.is_paused_within(LogIndex(self.since()), LogIndex(u64::MAX))
            }
            request if says(Error::Corrupt) => {
                matches!(request, ClientRequest::Op(_, op) if command(op).is_some())
                    && self.states(self.since()).any(|at| self.reference.is_alarmed(AlarmKind::Corrupt, at))
            }
            ClientRequest::Background(BackgroundTask::UserGet(name)) if says(Error::UserNotFound) => {
                !monitor.users.contains_key(name)
            }
            ClientRequest::Background(BackgroundTask::RoleGet(role)) if says(Error::RoleNotFound) => {
                !monitor.roles.contains_key(role)
            }
            ClientRequest::Background(BackgroundTask::HashKv(at)) if says(Error::FutureRevision) => *at > Some(newest),
            ClientRequest::Background(BackgroundTask::HashKv(at)) if says(Error::Compacted { oldest: compacted }) => {
                at.is_some_and(|at| at <= compacted)
            }
            _ => true,
        };
        if is_true { Ok(()) } else { Err("the log contradicts this reason".into()) }
    }

    /// Checks that the user had this password when the session was opened.
    fn check_login(&self, name: &str, password: &str, bytes: &Bytes) -> Result<(), String> {
        let reply: pb::AuthenticateResponse = wire::message(bytes.clone());
        let session = self.reference.session(&reply.token).ok_or("the log has no such session")?;
        if session.user != name {
            return Err(format!("the session belongs to {}", session.user));
        }
        if session.opened.0 <= self.since() || !session.had_hash(&hash_password(password)) {
            return Err(format!("the user had a different password when the session was opened by {}", session.opened));
        }
        Ok(())
    }

    /// Checks that the answering state includes every entry that was committed when the request arrived.
    fn check_not_stale(&self) -> Result<(), String> {
        if self.applied < self.arrival.committed {
            return Err(STALE.into());
        }
        Ok(())
    }

    /// Checks that authentication was disabled, or the password was wrong, in some state that is not older than the
    /// request.
    fn check_failed_login(&self, name: &str, password: &str, status: &Status) -> Result<(), String> {
        let hash = hash_password(password);
        let is_justified = if *status == Error::AuthFailed.into() {
            self.states(self.since()).any(|at| self.reference.password_hash(name, at) != Some(&hash))
        } else if *status == Error::AuthNotEnabled.into() {
            self.states(self.since()).any(|at| !self.reference.monitor(at).enabled)
        } else {
            return Ok(());
        };
        self.check_not_stale()?;
        if is_justified { Ok(()) } else { Err("authentication was enabled and the password was correct".into()) }
    }

    /// Checks that a response about users, roles, alarms or leases is correct and not stale.
    fn check_read(&self, task: &BackgroundTask, bytes: &Bytes) -> Result<(), String> {
        let monitor = self.reference.monitor(self.applied);
        let expect = |is_right: bool| if is_right { Ok(()) } else { Err(format!("the log implies {monitor:?}")) };
        // A list of leases is not linearizable. (etcd)
        let is_local = matches!(task, BackgroundTask::HashKv(_) | BackgroundTask::Defragment | BackgroundTask::Leases);
        if !is_local {
            self.check_not_stale()?;
        }
        match task {
            BackgroundTask::AuthStatus => {
                let reply: pb::AuthStatusResponse = wire::message(bytes.clone());
                expect((reply.enabled, reply.auth_revision) == (monitor.enabled, monitor.revision().0))
            }
            BackgroundTask::UserGet(name) => {
                let reply: pb::AuthUserGetResponse = wire::message(bytes.clone());
                expect(monitor.users.get(name).is_some_and(|(roles, _)| roles.iter().eq(reply.roles.iter())))
            }
            BackgroundTask::UserList => {
                let reply: pb::AuthUserListResponse = wire::message(bytes.clone());
                expect(monitor.users.keys().eq(reply.users.iter()))
            }
            BackgroundTask::RoleList => {
                let reply: pb::AuthRoleListResponse = wire::message(bytes.clone());
                expect(monitor.roles.keys().eq(reply.roles.iter()))
            }
            BackgroundTask::RoleGet(role) => {
                let reply: pb::AuthRoleGetResponse = wire::message(bytes.clone());
                let mut known: Vec<_> = monitor.roles.get(role).into_iter().flatten().map(wire_permission).collect();
                known.sort_by(|one, two| (&one.key, &one.range_end).cmp(&(&two.key, &two.range_end)));
                expect(role == "root" || known == reply.perm)
            }
            BackgroundTask::Alarms => {
                let alarms = self.reference.alarms_at(self.applied);
                // Clients see an exclusion as a CORRUPT alarm.
                let shown =
                    |it: &Alarm| if it.excluded().is_some() { Alarm { kind: AlarmKind::Corrupt, ..*it } } else { *it };
                let is_right = named_alarms(bytes).into_iter().eq(BTreeSet::from_iter(alarms.iter().map(shown)));
                if is_right { Ok(()) } else { Err(format!("the log implies {alarms:?}")) }
            }
            BackgroundTask::Quotas => {
                let reply: ListQuotasResponse = wire::message(bytes.clone());
                let listed = || reply.quotas.iter().map(|it| (&it.prefix[..], it.each, it.limit_bytes));
                // The list is a long read, so the member may have built it from an earlier state.
                let is_right = self.states(self.since()).any(|at| {
                    listed().eq(self.reference.limits(at).iter().map(|(it, limit)| (&it.prefix[..], it.each, *limit)))
                });
                if is_right {
                    Ok(())
                } else {
                    Err(format!("the log implies {:?}", self.reference.limits(self.applied)))
                }
            }
            BackgroundTask::Leases => {
                let leases = self.reference.leases(self.applied);
                let is_right = listed(bytes).into_iter().eq(leases.iter().copied());
                if is_right { Ok(()) } else { Err(format!("the log implies {leases:?}")) }
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_denial(&self, status: &Status) -> Result<(), String> {
        if *status == Error::AuthOldRevision.into() {
            let changes = |at: u64| self.reference.monitor(LogIndex(at)).changes;
            let changed = changes(self.applied.0) - changes(self.arrival.applied.0.min(self.since()));
            let text = || format!("users changed only {changed} times meanwhile: it should have been retried");
            return if changed >= RETRIES { Ok(()) } else { Err(text()) };
        }
        if let ClientRequest::Background(BackgroundTask::Login { name, password }) = &self.call.request {
            self.check_failed_login(name, password, status)?;
        }
        if wire::is_prefix_refusal(status) {
            // The refusal names other keys.
            self.allows(self.applied).map_err(|error| format!("it should have been denied: {error}"))?;
            return self.check_not_stale();
        }
        self.check_reason(status)?;
        let denials = [Error::PermissionDenied, Error::UserEmpty];
        let Some(error) = denials.into_iter().find(|error| *status == error.clone().into()) else { return Ok(()) };
        // A serializable read, or a request that the member answers by itself, may also be denied by an older state.
        let from = match &self.call.request {
            ClientRequest::Op(_, op) if command(op).is_some() || !is_serializable(op) => self.since(),
            ClientRequest::Background(BackgroundTask::Change(_)) => self.since(),
            ClientRequest::Background(task) if task.alarm_command().is_some() => self.since(),
            _ => self.arrival.applied.0.min(self.since()),
        };
        self.any_from(from, |at| self.allows(at) == Err(error.clone())).map_err(|_| "every state allowed it".into())
    }

    fn any_from(&self, from: u64, test: impl Fn(LogIndex) -> bool) -> Result<(), String> {
        let found = self.states(from).any(test);
        if found { Ok(()) } else { Err("no state allowed it".into()) }
    }

    /// A command is authorized by the state that it changes. For commands on keys, the token is also checked by that
    /// state; for others it may have been checked by the state that the member had when the request arrived. (etcd)
    fn some_state_allows(&self, command: &Command) -> Result<(), String> {
        let is_of_keys = match command {
            Command::Txn(txn) => !txn.is_void(),
            other => matches!(other, Command::Put(_) | Command::DeleteRange(_) | Command::LeaseRevoke(_)),
        };
        let old = self.arrival.applied.0.min(self.since());
        let is_token_valid = |at: LogIndex| match &self.call.token {
            None => true,
            Some(token) if is_of_keys => self.session_at(token, at),
            Some(token) => self.reference.states(LogIndex(old), at).any(|at| self.session_at(token, at)),
        };
        self.any_from(self.since(), |at| {
            let monitor = self.reference.monitor(at);
            !monitor.enabled || (is_token_valid(at) && self.permits(monitor, command, at).is_ok())
        })
    }

    /// Whether the state after `at` accepts `token`. A certificate needs no session.
    pub(super) fn session_at(&self, token: &Token, at: LogIndex) -> bool {
        **token == *ROOT_CERTIFICATE || self.reference.session(token).is_some_and(|session| session.is_open(at))
    }

    fn user(&self) -> Option<&str> {
        match self.call.token.as_deref()? {
            ROOT_CERTIFICATE => Some(ROOT),
            token => Some(&self.reference.session(token)?.user),
        }
    }

    fn permits(&self, monitor: &Monitor, command: &Command, at: LogIndex) -> Result<(), Error> {
        let author = match self.user() {
            Some(name) => Author::User { name: name.into(), revision: monitor.revision() },
            None => Author::Nobody,
        };
        monitor.check(&author, command, &|lease| self.reference.attached(lease, at).to_vec())
    }

    /// Whether the state after `at` allows the call and accepts its token.
    fn allows(&self, at: LogIndex) -> Result<(), Error> {
        let monitor = self.reference.monitor(at);
        if !monitor.enabled {
            return Ok(());
        }
        if let Some(token) = &self.call.token
            && !self.session_at(token, at)
        {
            return if is_open_to_all(&self.call.request) { Ok(()) } else { Err(Error::InvalidAuthToken) };
        }
        let keys = |lease: LeaseId| self.reference.attached(lease, at);
        let user = self.user();
        match &self.call.request {
            ClientRequest::Op(_, op) => match (command(op), op) {
                (Some(command), _) => self.permits(monitor, &command, at),
                (None, Op::Range(range)) => monitor.authorize(user, Access::Read(&range.range)),
                (None, Op::Txn(txn)) => monitor.authorize(user, Access::Txn(txn)),
                (None, other) => unreachable!("{other:?} is a command"),
            },
            ClientRequest::KeepAlive(lease) => monitor.authorize(user, Access::WriteKeys(keys(*lease))),
            ClientRequest::TimeToLive(lease) => monitor.authorize(user, Access::ReadKeys(keys(*lease))),
            ClientRequest::Background(task) => match task {
                BackgroundTask::Login { .. } | BackgroundTask::AuthStatus => Ok(()),
                BackgroundTask::Change(command) => self.permits(monitor, &Command::Auth(command.clone()), at),
                BackgroundTask::UserGet(name) => monitor.authorize(user, Access::User(name)),
                BackgroundTask::RoleGet(role) => monitor.authorize(user, Access::Role(role)),
                BackgroundTask::UserList
                | BackgroundTask::RoleList
                | BackgroundTask::HashKv(_)
                | BackgroundTask::Defragment
                | BackgroundTask::Quota(_)
                | BackgroundTask::Quotas
                | BackgroundTask::Override(_)
                | BackgroundTask::RaiseCorrupt(_)
                | BackgroundTask::ClearCorrupt(_)
                | BackgroundTask::Disarm(_) => monitor.authorize(user, Access::Root),
                BackgroundTask::Alarms => monitor.authorize(user, Access::AnyUser),
                BackgroundTask::Leases => monitor.authorize(user, Access::ReadKeys(&self.reference.all_attached(at))),
            },
        }
    }
}

/// The minimum number of times that a member retries a request when users or roles change.
const RETRIES: u64 = 9;

/// The alarms in a reply, in order.
fn named_alarms(bytes: &Bytes) -> Vec<Alarm> {
    let kinds = [(AlarmKind::NoSpace, pb::AlarmType::Nospace), (AlarmKind::Corrupt, pb::AlarmType::Corrupt)];
    let of_kind = |(kind, named)| alarmed(bytes, named).into_iter().map(move |member| Alarm { kind, member });
    let mut alarms: Vec<Alarm> = kinds.into_iter().flat_map(of_kind).collect();
    alarms.sort_unstable();
    alarms
}

/// Whether a cluster that awaits a restore serves the request.
fn is_served_without_data(request: &ClientRequest) -> bool {
    let ClientRequest::Background(task) = request else { return false };
    // A backup may need a higher quota.
    let is_setting = matches!(task, BackgroundTask::Override(_));
    is_setting || task.alarm_command().is_some() || matches!(task, BackgroundTask::Alarms | BackgroundTask::AuthStatus)
}

/// Whether the request needs no valid token.
fn is_open_to_all(request: &ClientRequest) -> bool {
    matches!(request, ClientRequest::Background(BackgroundTask::Login { .. }))
}

/// The command that an operation proposes; `None` if a member answers it without a proposal.
fn command(op: &Op) -> Option<Command> {
    Some(match op.clone() {
        Op::Range(_) => return None,
        Op::Txn(txn) if only_reads(&txn) => return None,
        Op::Txn(txn) => Command::Txn(txn),
        Op::Put(put) => Command::Put(put),
        Op::DeleteRange(delete) => Command::DeleteRange(delete),
        Op::Compact(revision) => Command::Compact { revision },
        Op::LeaseGrant { id, ttl } => Command::LeaseGrant(Lease { id: id.unwrap_or(LeaseId(1)), ttl }),
        Op::LeaseRevoke(id) => Command::LeaseRevoke(id),
        Op::Restore(_) => unreachable!("a restore takes several calls"),
    })
}

fn only_reads(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op, RequestOp::Range(_)))
}

fn is_serializable(op: &Op) -> bool {
    match op {
        Op::Range(range) => range.serializable,
        Op::Txn(txn) => {
            txn.success.iter().chain(&txn.failure).all(|op| matches!(op, RequestOp::Range(range) if range.serializable))
        }
        _ => false,
    }
}
