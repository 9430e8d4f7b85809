//! The interface of the v3 API's calls in release 0.1.0.

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::{AuthRevision, Author};
use quorate_core::error::Error;
use quorate_core::replica::{Request, Response};
use quorate_core::{Revision, released};

use super::authorization::{Authorization, Authorizer};
use super::call::Token;
use super::range_stream::RangeStream;
use super::{Settings, io};
use crate::status::Status;

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Step for io::Step {
        Request(request: Request = request.into()),
        HashPassword,
        Authenticate { user: String, hash: String, revision: AuthRevision },
        AwaitCompaction(revision: Revision),
        Defragment,
        Reply,
    }
}

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Event for io::Event {
        Received,
        Answered(answer: Result<Response, Status> = answer.map(Into::into)),
        Hashed(hash: String),
        Authenticated(token: Token),
        Done,
    }
}

released! {
    #[derive(Debug)]
    enum Next for io::Next {
        Request(request: Request = request.into()),
        HashPassword,
        Done(answer: Option<Response> = answer.map(Into::into)),
    }
}

impl Authorization {
    /// Returns the first step.
    pub fn start(&mut self, authorizer: &Authorizer<'_, impl Fn() -> Result<Author, Error>>) -> Next {
        self.begin(authorizer).into()
    }

    /// Handles an answer from consensus. Returns the next step, or the rejection.
    pub fn answered(
        &mut self,
        answer: Result<Response, Status>,
        authorizer: &Authorizer<'_, impl Fn() -> Result<Author, Error>>,
    ) -> Result<Next, Status> {
        self.resume(answer.map(Into::into), authorizer).map(Into::into)
    }
}

impl RangeStream {
    /// Calls [`RangeStream::begin`] with the types of release 0.1.0.
    pub fn start(request: pb::RangeRequest, settings: &Settings) -> Result<(Option<Request>, Self), Status> {
        Self::begin(request, settings).map(|(request, stream)| (request.map(Into::into), stream))
    }
}
