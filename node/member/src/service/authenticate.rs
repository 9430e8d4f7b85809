//! `Authenticate`: exchanges a password for a token. (etcd: service Auth)
//!
//! The password is compared with the hash in a state that a read index has confirmed. The session is then opened on
//! every member through the log. If users or roles have changed in between, the call starts again, because the password
//! may have changed too.

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::{AuthCommand, AuthRevision, Author, Sessions};
use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;
use quorate_core::operation::OperationResult::V3;
use quorate_core::replica::io::{Request, Response};

use super::authorization::ATTEMPTS_MAX;
use super::call::{Call, Token};
use super::io::{Event, Step};
use super::{ServerState, admit, mismatch};
use crate::status::Status;

/// The gRPC path of `Authenticate`. It is not a [`Method`](super::Method), because it compares a password halfway
/// through.
pub(crate) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// The state of one `Authenticate` call.
pub struct AuthenticateCall {
    request: pb::AuthenticateRequest,
    /// The random part of the token while its session is being opened.
    secret: Option<String>,
    /// The token, once it is valid.
    token: String,
    /// The auth revision at which the password's hash was looked up.
    revision: AuthRevision,
    attempts: usize,
    /// Whether a learner serves this call.
    is_for_learners: bool,
}

impl AuthenticateCall {
    /// Starts a call for `request`.
    #[must_use]
    pub fn new(request: pb::AuthenticateRequest) -> Self {
        Self {
            request,
            secret: None,
            token: String::new(),
            revision: AuthRevision(0),
            attempts: 0,
            is_for_learners: false,
        }
    }

    /// Lets a learner serve the call if `learner_serves_all` is set.
    #[must_use]
    pub fn with_learner_serving_all(self, learner_serves_all: bool) -> Self {
        Self { is_for_learners: learner_serves_all, ..self }
    }

    /// Looks up the hash of the password in a state that a read index has confirmed.
    fn look_up_hash(&mut self, state: &ServerState<'_>) -> Result<Step, Error> {
        admit(self.is_for_learners, state)?;
        let auth = state.view.auth();
        if !auth.is_enabled() {
            return Err(Error::AuthNotEnabled);
        }
        let user = auth.user(&self.request.name).ok_or(Error::AuthFailed)?;
        // A user who comes from etcd may have no hash, because the password was changed to an empty one.
        let refusal = if user.no_password { Error::NoPasswordUser } else { Error::AuthFailed };
        let hash = user.password.clone().ok_or(refusal)?;
        self.revision = auth.revision();
        Ok(Step::Authenticate { user: self.request.name.clone(), hash, revision: self.revision })
    }

    /// Opens a session on every member. The command is refused with [`Error::AuthOldRevision`] if users or roles have
    /// changed since the hash was looked up.
    fn open_session(&mut self, secret: String) -> Step {
        self.attempts += 1;
        self.secret = Some(secret.clone());
        let (name, revision) = (self.request.name.clone(), self.revision);
        Step::Request(Request::Command(Command::Auth(AuthCommand::OpenSession { name, revision, secret }).into()))
    }

    fn session_opened(&mut self, secret: &str, answer: Result<Response, Status>) -> Result<Step, Status> {
        match answer {
            Ok(Response::Outcome(V3(Outcome::SessionOpened(index)))) => {
                self.token = Sessions::token(secret, index);
                Ok(Step::Reply)
            }
            Ok(other) => mismatch(Some(&other)),
            Err(status) if status == Error::AuthOldRevision.into() && self.attempts < ATTEMPTS_MAX => {
                Ok(Step::Request(Request::ReadIndex))
            }
            Err(status) => Err(status),
        }
    }
}

impl Call for AuthenticateCall {
    type Reply = pb::AuthenticateResponse;

    fn advance(
        &mut self,
        event: Event,
        state: &ServerState<'_>,
        _: &dyn Fn() -> Result<Author, Error>,
    ) -> Result<Step, Status> {
        match event {
            Event::Answered(answer) => match self.secret.take() {
                Some(secret) => self.session_opened(&secret, answer),
                None => {
                    answer?;
                    Ok(self.look_up_hash(state)?)
                }
            },
            Event::Authenticated(Token::Session(secret)) => Ok(self.open_session(secret)),
            // If users or roles have changed since the hash was looked up, the token is outdated already.
            Event::Authenticated(Token::Signed(token)) => {
                self.token = token;
                Ok(Step::Reply)
            }
            Event::Delayed(request) => Ok(Step::Request(*request)),
            Event::Received | Event::Hashed(_) | Event::Done => {
                admit(self.is_for_learners, state)?;
                Ok(Step::Request(Request::ReadIndex))
            }
        }
    }

    fn password(&self) -> &str {
        &self.request.password
    }

    fn is_long(&self) -> bool {
        false
    }

    fn reply(
        self,
        state: &ServerState<'_>,
        _: &dyn Fn() -> Result<Author, Error>,
    ) -> Result<pb::AuthenticateResponse, Status> {
        Ok(pb::AuthenticateResponse { header: Some(state.header_now()), token: self.token })
    }
}
