//! Type-erased calls. The code that drives a call is compiled once, instead of once per method.

use bytes::Bytes;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::store::Allowance;
use quorate_member::service::ServerState;
use quorate_member::service::call::{Attempt, Call};
use quorate_member::service::io::{Event, Step};
use quorate_member::status::Status;

use super::message::Reply;
use super::status::unreadable;

/// Resolves the caller's identity.
type AuthorLookup<'a> = dyn Fn() -> Result<Author, Error> + 'a;

type AnyAttempt = Attempt<Box<dyn Reply>, Box<dyn AnyCall>>;

/// A [`Call`] whose reply may be of any type.
pub(super) trait AnyCall: Send {
    /// See [`Call::advance`].
    fn advance(&mut self, event: Event, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<Step, Status>;

    /// See [`Call::password`].
    fn password(&self) -> &str;

    /// See [`Call::is_long`].
    fn is_long(&self) -> bool;

    /// See [`Call::try_reply`].
    fn try_reply(
        self: Box<Self>,
        state: &ServerState<'_>,
        author: &AuthorLookup<'_>,
        allowance: &mut Allowance,
    ) -> Result<AnyAttempt, Status>;
}

impl<C: Call<Reply: prost::Message + 'static> + Send + 'static> AnyCall for C {
    fn advance(&mut self, event: Event, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<Step, Status> {
        Call::advance(self, event, state, author)
    }

    fn password(&self) -> &str {
        Call::password(self)
    }

    fn is_long(&self) -> bool {
        Call::is_long(self)
    }

    fn try_reply(
        self: Box<Self>,
        state: &ServerState<'_>,
        author: &AuthorLookup<'_>,
        allowance: &mut Allowance,
    ) -> Result<AnyAttempt, Status> {
        Ok(match Call::try_reply(*self, state, author, allowance)? {
            Attempt::Built(reply) => Attempt::Built(Box::new(reply)),
            Attempt::Short(shortfall, call) => Attempt::Short(shortfall, Box::new(call)),
        })
    }
}

/// Decodes a request message.
pub(crate) fn decode<M: prost::Message + Default>(request: Bytes) -> Result<M, Status> {
    M::decode(request).map_err(|error| unreadable(&error.to_string()))
}
