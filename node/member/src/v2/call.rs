//! One request from its arrival to its reply: authentication, the quota, consensus.

use std::mem;

use quorate_core::error::Error;
use quorate_core::operation::OperationResult;
use quorate_core::replica;
use quorate_core::replica::io::Response;
use quorate_core::v2::{self, AuthChange, Watch};

use super::access::{self, Client};
use super::io::{Event, Step};
use super::reply::Failure;
use super::route::{Need, Operation, Route};
use super::summary::{self, Summary};
use super::{Credentials, Reply, Request, keys, users};
use crate::service::{ServerState, check_not_diverged, write_reply_too_large};
use crate::status::Status;
use crate::wire::Limits;

/// The purpose of the step that the call waits for.
#[derive(Clone, Debug)]
enum Awaited {
    /// The read index of a linearizable read.
    Read,
    /// The comparison of the password by which the client would prove this identity.
    Password(Client),
    /// A read index, because the member's state may be older than the deletions that made room.
    Quota,
    /// The NOSPACE alarm.
    Alarm,
    /// The operation's own request.
    Result,
}

/// A request of the v2 API. As in etcd, only the member that receives it checks the client's permissions.
#[derive(Clone, Debug)]
pub struct Call {
    route: Route,
    credentials: Credentials,
    wall_clock: i64,
    awaited: Awaited,
}

impl Call {
    /// Parses `request`. The work is linear in its size.
    #[must_use]
    pub fn new(request: Request, limits: &Limits) -> Self {
        let (route, Request { credentials, wall_clock, .. }) = (Route::of(&request, limits), request);
        Self { route, credentials, wall_clock, awaited: Awaited::Result }
    }

    /// Returns whether the request reads keys, and is not a watch.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self.route.operation, Operation::Keys(keys::Operation::Read { .. }))
    }

    /// Returns the parts of the request that may be logged.
    #[must_use]
    pub fn summary(&self) -> Summary {
        summary::of(&self.route.operation)
    }

    /// Returns the identity that the client claims.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Handles `event`, and returns the next step. `state` is the member's state after the event.
    pub fn advance(&mut self, event: Event, state: &ServerState<'_>) -> Step {
        match self.next_step(event, state).unwrap_or_else(|status| Step::Reply(self.failed(&status))) {
            Step::Reply(reply) if self.route.names_cluster => {
                Step::Reply(reply.with("x-etcd-cluster-id", format!("{:x}", state.settings.responder.cluster.0)))
            }
            step => step,
        }
    }

    /// Returns the reply for a member that cannot serve the call, for the reason in `status`.
    #[must_use]
    pub fn failed(&self, status: &Status) -> Reply {
        match self.route.operation {
            Operation::Keys(_) => Reply::unavailable(&status.message),
            _ => Reply::error(500, &status.message),
        }
    }

    fn next_step(&mut self, event: Event, state: &ServerState<'_>) -> Result<Step, Status> {
        match (event, mem::replace(&mut self.awaited, Awaited::Result)) {
            // This member may be behind. No call may be refused after the restore has returned.
            (Event::Received, _) if state.view.restore().is_paused() => {
                Ok(self.ask(replica::io::Request::ReadIndex, Awaited::Read))
            }
            (Event::Received, _) => match self.route.operation {
                Operation::Keys(keys::Operation::Read { is_linearizable: true, .. }) => {
                    Ok(self.ask(replica::io::Request::ReadIndex, Awaited::Read))
                }
                _ => self.authenticate(state),
            },
            (Event::Answered(answer), Awaited::Read) => answer.and_then(|_| self.authenticate(state)),
            (Event::PasswordChecked(true), Awaited::Password(client)) => self.authorize(client, state),
            (Event::PasswordChecked(_), _) => Ok(self.deny(state)),
            (Event::Hashed(hash), _) => {
                if let Operation::ChangeUsers(AuthChange::PutUser { password, .. }) = &mut self.route.operation {
                    *password = Some(hash?);
                }
                self.propose(false, state)
            }
            (Event::Answered(answer), Awaited::Quota) => answer.and_then(|_| self.propose(true, state)),
            (Event::Answered(_), Awaited::Alarm) => Err(Error::NoSpace.into()),
            (Event::Answered(answer), _) => self.finish(answer, state).map(Step::Reply),
        }
    }

    fn ask(&mut self, request: replica::io::Request, awaited: Awaited) -> Step {
        self.awaited = awaited;
        Step::Request(request)
    }

    fn authenticate(&mut self, state: &ServerState<'_>) -> Result<Step, Status> {
        match &self.credentials {
            Credentials::Certificate(name) => self.authorize(Client::Certificate(name.clone()), state),
            Credentials::None => self.authorize(Client::Guest, state),
            _ if !access::is_protected(state.view) || matches!(self.route.need, Need::Nothing) => {
                self.start(Client::Guest, state)
            }
            Credentials::Basic(name, password) if !password.is_empty() => {
                let Some(user) = access::user(name, state.view) else { return Ok(self.deny(state)) };
                let step = Step::CheckPassword { password: password.clone(), hash: user.password.clone() };
                self.awaited = Awaited::Password(Client::Password { name: name.clone(), hash: user.password });
                Ok(step)
            }
            Credentials::Basic(..) | Credentials::Malformed => Ok(self.deny(state)),
        }
    }

    fn authorize(&mut self, client: Client, state: &ServerState<'_>) -> Result<Step, Status> {
        if client.is_allowed(&self.route.need, state.view) { self.start(client, state) } else { Ok(self.deny(state)) }
    }

    fn deny(&mut self, state: &ServerState<'_>) -> Step {
        let text = access::denial(state.view);
        self.route.names_cluster = matches!(self.route.need, Need::Keys(_));
        Step::Reply(if self.route.names_cluster { Failure::new(110, text).into() } else { Reply::error(401, text) })
    }

    /// Begins the operation of an authorized client.
    fn start(&mut self, client: Client, state: &ServerState<'_>) -> Result<Step, Status> {
        check_not_diverged(state.status)?;
        crate::service::check_restored(state.view)?;
        Ok(Step::Reply(match &mut self.route.operation {
            Operation::Refuse(reply) => reply.clone(),
            Operation::Report(report) => return Ok(Step::Report(*report)),
            Operation::Members(query) => query.reply(state),
            Operation::Users(query) => query.reply(state.view.v2().auth()),
            Operation::Keys(keys::Operation::Read { path, is_recursive, .. }) => {
                keys::read(path, *is_recursive, self.wall_clock, state)
            }
            Operation::Keys(keys::Operation::Watch { path, is_recursive, from, is_stream }) => {
                let watch = Watch::new(state.view.v2(), path.clone(), *is_recursive, *from);
                keys::watch(watch, *is_stream, (client, self.route.need.clone()), state)
            }
            Operation::ChangeMembers(change) => return change.prepare(state).map(Step::Request),
            Operation::ChangeUsers(AuthChange::PutUser { password: Some(password), .. }) => {
                return Ok(Step::HashPassword(mem::take(password)));
            }
            Operation::ChangeUsers(_) | Operation::Keys(keys::Operation::Write { .. }) => {
                return self.propose(false, state);
            }
        }))
    }

    /// Proposes the operation's command, unless it exceeds the quota. `is_current` says that a read index has confirmed
    /// `state`.
    fn propose(&mut self, is_current: bool, state: &ServerState<'_>) -> Result<Step, Status> {
        let command = match &self.route.operation {
            Operation::ChangeUsers(change) => v2::Command::Auth(change.clone()),
            Operation::Keys(keys::Operation::Write { write, .. }) => v2::Command::Write(write.clone()),
            other => unreachable!("{other:?} has no command"),
        };
        if !state.is_beyond_v2_quota(command.cost()) {
            return Ok(Step::Request(replica::io::Request::Command(command.into())));
        }
        if !is_current {
            return Ok(self.ask(replica::io::Request::ReadIndex, Awaited::Quota));
        }
        let alarm = state.no_space_alarm().filter(|_| !state.protects_v3_space());
        Ok(self.ask(alarm.ok_or(Error::NoSpace)?, Awaited::Alarm))
    }

    /// Returns the reply for the answer to the operation's own request.
    fn finish(&self, answer: Result<Response, Status>, state: &ServerState<'_>) -> Result<Reply, Status> {
        if let Operation::ChangeMembers(change) = &self.route.operation {
            return Ok(change.reply(answer.map(drop), state));
        }
        let Response::Outcome(result) = answer? else { unreachable!("a command has an outcome") };
        let OperationResult::V2(reply) = result else { return Err(write_reply_too_large()) };
        match (*reply, &self.route.operation) {
            (v2::Reply::Auth(result), _) => Ok(users::changed(result)),
            (v2::Reply::Written(result, index), Operation::Keys(keys::Operation::Write { hides_nodes, .. })) => {
                Ok(keys::written((result, index), *hides_nodes, self.wall_clock, state))
            }
            (reply, _) => unreachable!("consensus answered another request: {reply:?}"),
        }
    }
}
