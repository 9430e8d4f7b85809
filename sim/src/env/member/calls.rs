//! Clients' unary calls inside a member, driven as `quorate_server::grpc` drives them.

use bytes::Bytes;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::replica::io::{Request, Response};
use quorate_core::{Instant, RequestId, Revision, Term, replica};
use quorate_member::rpc::Rpc;
use quorate_member::service::authorization::{certificate_author, session_author};
use quorate_member::service::call;
use quorate_member::service::io::{Event, Step};
use quorate_member::status::Status;

use super::budget::{Replied, Waiter};
use super::{Actions, CallId, Process};
use crate::devices::trace::Digest;
use crate::plan::call::{AnyCall, decoder};
use crate::plan::workload::Token;
use crate::plan::workload::credentials::{ROOT, ROOT_CERTIFICATE};

/// A call under way.
pub(super) struct ActiveCall {
    pub(super) id: CallId,
    token: Option<Token>,
    call: Box<dyn AnyCall>,
}

/// A call that continues in its own task.
pub(crate) struct ResumedCall {
    id: CallId,
    token: Option<Token>,
    next: Next,
}

/// The point at which a call resumes.
enum Next {
    /// Consensus' answer to this request.
    Answer(Box<dyn AnyCall>, RequestId, Result<Response, Error>),
    /// A step without consensus.
    Step(Box<dyn AnyCall>, Step),
    /// A wait for memory.
    Share(Box<Waiter>),
}

/// How far a call has come.
#[allow(clippy::large_enum_variant, reason = "the caller takes the value apart at once")]
pub(crate) enum CallProgress {
    /// It has ended.
    Answered(Result<Bytes, Status>),
    /// It waits for consensus, or for a physical compaction.
    Waiting,
    /// It has sent a part of its reply, and resumes once the client has read that part. A call that waits for memory
    /// resumes in the same way.
    Streaming(ResumedCall),
}

/// The calls that wait for a physical compaction.
#[derive(Default)]
pub(super) struct CompactionWaiters {
    /// Every row below this revision is gone.
    compacted: Option<Revision>,
    waiting: Vec<(Revision, ActiveCall)>,
}

impl CompactionWaiters {
    pub(super) fn calls(&self) -> impl Iterator<Item = &ActiveCall> {
        self.waiting.iter().map(|(_, call)| call)
    }

    /// Every row below `compacted` is gone. Returns the calls that waited for no more than that.
    pub(super) fn release(&mut self, compacted: Revision) -> impl Iterator<Item = ResumedCall> {
        self.compacted = Some(compacted);
        let done = self.waiting.extract_if(.., move |(revision, _)| *revision <= compacted);
        done.map(|(revision, call)| ResumedCall::at(call, Step::AwaitCompaction(revision)))
    }
}

impl ResumedCall {
    /// Returns the token that the call was sent with.
    pub(crate) fn token(&self) -> Option<Token> {
        self.token.clone()
    }

    /// A call that consensus has answered.
    pub(super) fn answered(call: ActiveCall, id: RequestId, answer: Result<Response, Error>) -> Self {
        Self { id: call.id, token: call.token, next: Next::Answer(call.call, id, answer) }
    }

    /// A call that continues with `step`.
    fn at(call: ActiveCall, step: Step) -> Self {
        Self { id: call.id, token: call.token, next: Next::Step(call.call, step) }
    }

    /// Returns the request that consensus has answered, if any, and the response.
    pub(crate) fn response(&self) -> Option<(RequestId, &Result<Response, Error>)> {
        let Next::Answer(_, id, answer) = &self.next else { return None };
        Some((*id, answer))
    }

    /// Whether consensus has confirmed that a read is linearizable.
    #[must_use]
    pub(crate) fn may_read(&self) -> bool {
        matches!(self.next, Next::Answer(_, _, Ok(Response::Readable)))
    }

    /// Whether a call that is [streaming](CallProgress::Streaming) has sent a chunk, instead of waiting for memory.
    pub(crate) fn has_sent_chunk(&self) -> bool {
        matches!(self.next, Next::Step(_, Step::Reply))
    }

    /// Returns the term in which the reply was built, if the call has a reply that is waiting for memory.
    pub(crate) fn built_in(&self) -> Option<Term> {
        if let Next::Share(waiter) = &self.next { waiter.built_in() } else { None }
    }

    /// Which call.
    #[must_use]
    pub(crate) fn call(&self) -> CallId {
        self.id
    }
}

impl Process {
    /// Begins the call for a client's request.
    pub(crate) fn begin_call(
        &mut self,
        now: Instant,
        id: CallId,
        rpc: Rpc,
        token: Option<Token>,
        request: Bytes,
        actions: &mut Actions,
    ) {
        let begun = decoder(rpc)(request, token.is_none()).and_then(|call| {
            let mut call = ActiveCall { id, token, call };
            let step = self.step(now, &mut call, Event::Received)?;
            Ok((call, step))
        });
        match begun {
            Ok((call, Step::Request(request))) => self.wait(call, request),
            Ok((call, step)) => actions.resumed_calls.push(ResumedCall::at(call, step)),
            Err(status) => actions.answers.push((id, Err(status))),
        }
    }

    /// Resumes a call on the latest published state.
    pub(crate) fn finish(&mut self, now: Instant, resumed: ResumedCall) -> CallProgress {
        let ResumedCall { id, token, next } = resumed;
        let (mut call, mut step) = match next {
            Next::Answer(call, _, answer) => {
                let mut call = ActiveCall { id, token, call };
                let step = self.step(now, &mut call, Event::Answered(answer.map_err(Status::from)));
                (call, step)
            }
            Next::Step(call, step) => (ActiveCall { id, token, call }, Ok(step)),
            Next::Share(waiter) => return progress(id, self.resume_waiter(now, token.as_ref(), waiter), token),
        };
        loop {
            match step {
                Ok(Step::Request(request)) => {
                    self.wait(call, request);
                    return CallProgress::Waiting;
                }
                Ok(Step::Defragment) => self.defragment(),
                Ok(Step::AwaitCompaction(revision)) if self.compaction_waiters.compacted < Some(revision) => {
                    self.compaction_waiters.waiting.push((revision, call));
                    return CallProgress::Waiting;
                }
                Ok(Step::AwaitCompaction(_)) => {}
                Ok(Step::Reply) => {
                    let part = call.call.read_part(&self.server_state(), &|| self.author(call.token.as_ref(), now));
                    return match part {
                        Ok(true) => CallProgress::Streaming(ResumedCall::at(call, Step::Reply)),
                        Ok(false) => {
                            progress(id, self.reply(now, id.client, call.token.as_ref(), call.call), call.token)
                        }
                        Err(status) => CallProgress::Answered(Err(status)),
                    };
                }
                Ok(Step::HashPassword | Step::Authenticate { .. }) => unreachable!("done at once"),
                Err(status) => return CallProgress::Answered(Err(status)),
            }
            step = self.step(now, &mut call, Event::Done);
        }
    }

    /// The next step that is not about a password: hashing one takes no time here.
    fn step(&mut self, now: Instant, call: &mut ActiveCall, mut event: Event) -> Result<Step, Status> {
        loop {
            let author = || self.author(call.token.as_ref(), now);
            event = match call.call.advance(event, &self.server_state(), &author)? {
                Step::HashPassword => Event::Hashed(hash_password(call.call.password())),
                Step::Authenticate { hash, .. } if hash == hash_password(call.call.password()) => {
                    Event::Authenticated(call::Token::Session(format!("s{:016x}", self.secrets.next_u64())))
                }
                Step::Authenticate { .. } => return Err(Error::AuthFailed.into()),
                step => return Ok(step),
            };
        }
    }

    /// The last request that was brought to the driver.
    #[must_use]
    pub(crate) fn last_request(&self) -> RequestId {
        RequestId(self.requests)
    }

    /// How many requests the driver has not answered yet, including its own for the NOSPACE alarm.
    #[must_use]
    pub(crate) fn requests_waiting(&self) -> usize {
        let brought = usize::try_from(self.requests - self.responses).expect("they fit in memory");
        brought + usize::from(self.driver.is_clearing_alarm())
    }

    fn wait(&mut self, call: ActiveCall, request: Request) {
        let is_command = matches!(request, Request::Command(_) | Request::CommandBy(..));
        let id = self.submit(request);
        self.commands.extend(is_command.then_some(id));
        self.calls.insert(id, call);
    }

    /// Ends `call` without an answer if it waits for a command. Returns whether it did.
    pub(crate) fn cancel(&mut self, call: CallId) -> bool {
        let is_of_call = |id: &&RequestId| self.calls.get(id).is_some_and(|it| it.id == call);
        let Some(&id) = self.commands.iter().find(is_of_call) else { return false };
        self.calls.remove(&id);
        self.events.push(quorate_member::driver::io::Event::Input(replica::io::Input::Abandoned(id)));
        true
    }

    /// The owner of `token`.
    pub(super) fn author(&self, token: Option<&Token>, now: Instant) -> Result<Author, Error> {
        match token.map(|token| &**token) {
            None => Ok(Author::Nobody),
            Some(ROOT_CERTIFICATE) => Ok(certificate_author(ROOT, self.published.view.auth())),
            Some(token) => session_author(token, &self.published, now),
        }
    }
}

fn progress(id: CallId, replied: Replied, token: Option<Token>) -> CallProgress {
    match replied {
        Replied::Answer(answer) => CallProgress::Answered(answer),
        Replied::Wait(waiter) => CallProgress::Streaming(ResumedCall { id, token, next: Next::Share(waiter) }),
    }
}

/// Stands for bcrypt, which is slow on purpose. `quorate_server::auth` has tests of that.
#[must_use]
pub(crate) fn hash_password(password: &str) -> String {
    let mut digest = Digest::default();
    digest.bytes(password.as_bytes());
    format!("simulated${:016x}", digest.get())
}
