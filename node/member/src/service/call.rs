//! Unary calls from the request to the reply: state machines without I/O, driven by the server and by the simulator.
//!
//! [`Call::advance`] returns the next action that a call needs. The caller performs it and reports the result as an
//! [`io::Event`].
//!
//! A [`MethodCall`] checks the quota, the request and the caller. If the method requires it, the call then sends a
//! request to consensus and waits for the disk. Finally it builds the reply from the state published at that time. The
//! other kind of call is [`Authenticate`](super::authenticate).

use prost::Message as _;
use quorate_core::auth::Author;
use quorate_core::compaction_record;
use quorate_core::error::Error;
use quorate_core::operation::{Operation, OperationResult};
use quorate_core::quota::Group;
use quorate_core::replica::io::{Request, Response};
use quorate_core::store::{Allowance, Need, Shortfall};

use super::authorization::{Authorization, Authorizer};
use super::io::{self, Next};
use super::{
    Access, Method, ServerState, admit_without_index, check_not_diverged, check_restored, reply_size, waits_for_index,
};
use crate::status::Status;

/// A unary call.
pub trait Call {
    /// The reply message.
    type Reply;

    /// Handles `event` and returns the next step. `state` is the member's state after the event, and `author`
    /// identifies the caller in that state.
    ///
    /// # Errors
    /// The status that ends the call.
    fn advance(
        &mut self,
        event: io::Event,
        state: &ServerState<'_>,
        author: &dyn Fn() -> Result<Author, Error>,
    ) -> Result<io::Step, Status>;

    /// The password in the request, if it has one.
    fn password(&self) -> &str;

    /// Whether [`Call::reply`] may take long enough to disturb other work on its thread.
    fn is_long(&self) -> bool;

    /// Builds the reply after [`io::Step::Reply`]. `state` and `author` must be those of the last step.
    ///
    /// # Errors
    /// etcd's status for a request that cannot be answered.
    ///
    /// # Panics
    /// If the last step was not [`io::Step::Reply`].
    fn reply(self, state: &ServerState<'_>, author: &dyn Fn() -> Result<Author, Error>) -> Result<Self::Reply, Status>;

    /// Builds the reply as [`Call::reply`] does, unless it needs more than `allowance`. The call can then be tried again
    /// with a new allowance, on the same or a newer state.
    ///
    /// Afterwards, [`Allowance::used`] is the size of the reply. It may exceed the allowance if the reply is that of a
    /// write, which the applier has already built, or if it has a small, fixed size.
    ///
    /// # Errors
    /// See [`Call::reply`].
    fn try_reply(
        self,
        state: &ServerState<'_>,
        author: &dyn Fn() -> Result<Author, Error>,
        allowance: &mut Allowance,
    ) -> Result<Attempt<Self::Reply, Self>, Status>
    where
        Self: Sized,
    {
        if self.is_long() && !allowance.block() {
            return Ok(Attempt::Short(Shortfall::WouldBlock, self));
        }
        self.reply(state, author).map(Attempt::Built)
    }
}

/// The result of [`Call::try_reply`].
#[derive(Debug)]
pub enum Attempt<R, C> {
    /// The reply.
    Built(R),
    /// The reason why the reply was not built, and the call for another attempt.
    Short(Shortfall, C),
}

/// A new token. (etcd: --auth-token)
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token {
    /// A signed token.
    Signed(String),
    /// The random part of a simple token. Its session must be opened on every member.
    Session(String),
}

/// A call of a [`Method`].
pub struct MethodCall<M: Method> {
    /// The request; empty once it is checked.
    request: M,
    /// The caller sent neither a token nor a certificate.
    is_anonymous: bool,
    /// Whether a learner serves this request.
    is_for_learners: bool,
    /// The rest of the call, once the request is checked.
    checked: Option<Checked<M>>,
}

struct Checked<M: Method> {
    /// What [`Method::finish`] needs of the request. An error is the reply, whatever consensus answers.
    context: Result<M::Context, Status>,
    /// A copy of a write that the prefix quotas must check again if it is [delayed](io::Event::Delayed).
    limited: Option<M>,
    /// The call waits for its [`Request::TryReadIndex`]. The authorization begins after that.
    is_trying: bool,
    authorization: Authorization,
    /// Consensus' answer, if it was sent a request.
    answer: Option<Response>,
}

impl<M: Method> MethodCall<M> {
    /// Starts a call for `request`. `is_anonymous` means that the caller sent neither a token nor a certificate.
    #[must_use]
    pub fn new(request: M, is_anonymous: bool) -> Self {
        Self { is_for_learners: request.is_for_learners(), request, is_anonymous, checked: None }
    }

    /// Lets a learner serve the call, whatever its method, if `learner_serves_all` is set.
    #[must_use]
    pub fn with_learner_serving_all(self, learner_serves_all: bool) -> Self {
        Self { is_for_learners: self.is_for_learners || learner_serves_all, ..self }
    }

    /// Checks the request, and then the caller.
    fn check(
        &mut self,
        state: &ServerState<'_>,
        author: &dyn Fn() -> Result<Author, Error>,
    ) -> Result<io::Step, Status> {
        let is_limited = !state.view.quotas().all().is_empty() && self.request.cost() > 0;
        let limited = is_limited.then(|| self.request.clone());
        let (consensus_request, context) = match check_request(std::mem::take(&mut self.request), state) {
            Ok(checked) => checked,
            Err(status) => {
                // etcd checks the size last, after it has identified the caller.
                if status == Error::RequestTooLarge.into() {
                    author()?;
                }
                return Err(status);
            }
        };
        let needs_hash = context.as_ref().is_ok_and(|context| M::password(context).is_some());
        let is_trying =
            consensus_request.is_none() && context.as_ref().is_ok_and(|it| M::tries_read_index(it, state.view));
        let authorization = Authorization::new(consensus_request, self.is_anonymous, needs_hash);
        let checked = self.checked.insert(Checked { context, limited, is_trying, authorization, answer: None });
        if is_trying {
            return Ok(io::Step::Request(Request::TryReadIndex));
        }
        let authorizer = Authorizer { access: access::<M>(&checked.context), view: state.view, author };
        let next = checked.authorization.begin(&authorizer);
        Ok(checked.follow(next))
    }

    fn admit(&self, state: &ServerState<'_>, author: &dyn Fn() -> Result<Author, Error>) -> Result<(), Error> {
        if M::IS_SERVED_BY_ANY_MEMBER {
            Ok(())
        } else if waits_for_index(M::PATH, state.view, author) {
            Err(Error::Stopped)
        } else {
            admit_without_index(self.is_for_learners, state)?;
            if M::IS_SERVED_BEFORE_RESTORE { Ok(()) } else { check_restored(state.view) }
        }
    }

    /// Handles an event that precedes the check of the request. A write is refused only after a read index has
    /// confirmed that it exceeds a quota.
    fn start(
        &mut self,
        event: io::Event,
        state: &ServerState<'_>,
        author: &dyn Fn() -> Result<Author, Error>,
    ) -> Result<io::Step, Status> {
        if let io::Event::Answered(Err(status)) = event {
            return Err(status);
        }
        match self.admit(state, author) {
            // This member may be behind. No call may be refused after the restore has returned.
            Err(Error::PausedForRestore) if matches!(event, io::Event::Received) => {
                return Ok(io::Step::Request(Request::ReadIndex));
            }
            admitted => admitted?,
        }
        match (event, self.request.overrun(state.view)) {
            // This member may be behind, and history may have been compacted since. Without a read index, a member that
            // has just started would raise an alarm that stops all writes.
            (io::Event::Received, overrun) if overrun.is_some() || state.is_beyond_quota(self.request.cost()) => {
                Ok(io::Step::Request(Request::ReadIndex))
            }
            (io::Event::Answered(_), Some(overrun)) if overrun.may_fit_soon => {
                Ok(io::Step::AwaitCompaction(state.view.compacted()))
            }
            // This precedes the store's quota, so that a write that a rule forbids cannot raise the alarm.
            (_, Some(overrun)) => {
                // The refusal names other keys, so invalid and unauthorized requests get their usual errors.
                let (request, context) = std::mem::take(&mut self.request).begin(state)?;
                Authorizer { access: M::access(&context), view: state.view, author }.authorize(request.as_ref())?;
                Err(overrun.status)
            }
            (_, None) => self.check(state, author),
        }
    }

    fn context(&self) -> Option<&M::Context> {
        self.checked.as_ref()?.context.as_ref().ok()
    }
}

impl<M: Method> Call for MethodCall<M> {
    type Reply = M::Reply;

    fn advance(
        &mut self,
        event: io::Event,
        state: &ServerState<'_>,
        author: &dyn Fn() -> Result<Author, Error>,
    ) -> Result<io::Step, Status> {
        let Some(checked) = &mut self.checked else { return self.start(event, state, author) };
        let next = match event {
            io::Event::Delayed(request) => match checked.limited.take_if(|it| it.overrun(state.view).is_some()) {
                Some(write) => {
                    (self.request, self.checked) = (write, None);
                    return self.start(io::Event::Received, state, author);
                }
                None => Next::Request(*request),
            },
            io::Event::Answered(_) if checked.is_trying => {
                checked.is_trying = false;
                checked.authorization.begin(&Authorizer {
                    access: access::<M>(&checked.context),
                    view: state.view,
                    author,
                })
            }
            io::Event::Answered(answer) => {
                let authorizer = Authorizer { access: access::<M>(&checked.context), view: state.view, author };
                let next = checked.authorization.resume(answer, &authorizer);
                next.map_err(|status| checked.context.as_ref().err().cloned().unwrap_or(status))?
            }
            io::Event::Hashed(hash) => checked.authorization.hashed(hash),
            io::Event::Received | io::Event::Authenticated(_) | io::Event::Done => return Ok(io::Step::Reply),
        };
        Ok(checked.follow(next))
    }

    fn password(&self) -> &str {
        self.context().and_then(M::password).unwrap_or_default()
    }

    fn is_long(&self) -> bool {
        self.context().is_some_and(M::is_long)
    }

    fn reply(self, state: &ServerState<'_>, author: &dyn Fn() -> Result<Author, Error>) -> Result<M::Reply, Status> {
        let checked = self.checked.expect("a request is checked before it is answered");
        checked.admit_reply(state, author)?;
        M::finish(checked.context?, checked.answer, state)
    }

    fn try_reply(
        self,
        state: &ServerState<'_>,
        author: &dyn Fn() -> Result<Author, Error>,
        allowance: &mut Allowance,
    ) -> Result<Attempt<M::Reply, Self>, Status> {
        let checked = self.checked.as_ref().expect("a request is checked before it is answered");
        if let Some(reply) = M::reply_within(checked.admit_reply(state, author)?, state, allowance)? {
            return Ok(Attempt::Built(reply));
        }
        let applied_bytes = match &checked.answer {
            Some(Response::Outcome(OperationResult::V3(outcome))) => reply_size::of_outcome(outcome, allowance),
            _ => 0,
        };
        if let Some(shortfall) = allowance.shortfall() {
            return Ok(Attempt::Short(shortfall, self));
        }
        let Checked { context, answer, .. } = self.checked.expect("it was just borrowed");
        let reply = M::finish(context?, answer, state)?;
        allowance.take(applied_bytes);
        if allowance.used() == 0 {
            allowance.take(reply.encoded_len() as u64);
        }
        Ok(Attempt::Built(reply))
    }
}

impl<M: Method> Checked<M> {
    /// Checks [`Access::State`] against the same state that the reply is built from. Returns the reply's context.
    fn admit_reply(
        &self,
        state: &ServerState<'_>,
        author: &dyn Fn() -> Result<Author, Error>,
    ) -> Result<&M::Context, Status> {
        let context = self.context.as_ref().map_err(Status::clone)?;
        let lacks_index = waits_for_index(M::PATH, state.view, author);
        let author = if let Access::State(_) = M::access(context) { author()? } else { Author::Nobody };
        if !M::IS_SERVED_BY_ANY_MEMBER {
            check_not_diverged(state.status)?;
            // The reply to a command comes from the applier.
            if !matches!(M::access(context), Access::Command) && lacks_index {
                return Err(Error::Stopped.into());
            }
        }
        if let Access::State(need) = M::access(context) {
            state.view.authorize_call(&author, &need)?;
        }
        Ok(context)
    }

    fn follow(&mut self, next: Next) -> io::Step {
        match next {
            Next::Request(request) => io::Step::Request(request),
            Next::HashPassword => io::Step::HashPassword,
            Next::Done(answer) => {
                self.answer = answer;
                self.context.as_ref().map_or(io::Step::Reply, |context| M::before_reply(context))
            }
        }
    }
}

/// The permission that the caller needs. An invalid request needs none.
fn access<M: Method>(context: &Result<M::Context, Status>) -> Access<'_> {
    context.as_ref().map_or(Access::State(Need::Nothing), M::access)
}

/// Checks the request. Returns the request for consensus and the context for the reply.
///
/// A request that exceeds the quota is rejected after the NOSPACE alarm has been raised. (etcd: quotaKVServer)
#[allow(clippy::type_complexity)]
fn check_request<M: Method>(
    request: M,
    state: &ServerState<'_>,
) -> Result<(Option<Request>, Result<M::Context, Status>), Status> {
    if !state.is_beyond_quota(request.cost()) {
        let (consensus_request, context) = request.begin(state)?;
        return Ok((consensus_request, Ok(context)));
    }
    if let Ok((Some(Request::Command(operation)), context)) = request.begin(state)
        && has_room_for_record(&operation, state)
    {
        return Ok((Some(Request::Command(operation)), Ok(context)));
    }
    Ok((state.no_space_alarm(), Err(Error::NoSpace.into())))
}

/// Returns whether `operation` begins a compaction by Kubernetes, and fits in the room that a full quota leaves for that.
fn has_room_for_record(operation: &Operation, state: &ServerState<'_>) -> bool {
    /// Clients can invent any number of namespaces, so the records in those share one part in this many of the quota.
    const SHARED_PART: u64 = 16;
    let Some(key) = state.view.compaction_record(operation) else { return false };
    let quota_bytes = state.quota_bytes().unwrap_or(u64::MAX);
    let excess_bytes = state.view.v3_quota_bytes().saturating_sub(quota_bytes);
    let has_shared_room = excess_bytes < compaction_record::ROOM_BYTES + quota_bytes / SHARED_PART;
    (key == compaction_record::KEY.as_bytes() || has_shared_room)
        && state.view.size_of(Group::Key(key)).bytes < compaction_record::ROOM_BYTES
}
