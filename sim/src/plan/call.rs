//! Client calls. Each passes an encoded protobuf request to the member's real handlers, and returns an encoded response
//! or an error status.

use bytes::Bytes;
use prost::Message as _;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::store::Allowance;
use quorate_member::rpc::{Handler, Rpc};
use quorate_member::service::authenticate::AuthenticateCall;
use quorate_member::service::call::{Attempt, Call, MethodCall};
use quorate_member::service::{Method, ServerState, io};
use quorate_member::status::{Code, Status};

mod streamed_range;

use streamed_range::StreamedRange;

/// The reason why a call returned no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallError {
    /// The member returned an error status.
    Status(Status),
    /// The connection was refused, so the member never received the request.
    Refused,
    /// The connection broke. The member may or may not have received the request.
    Broken,
}

/// The result of a call.
pub(crate) type Answer = Result<Bytes, CallError>;

/// A [`Call`] with an encoded reply.
pub(crate) trait AnyCall {
    /// See [`Call::advance`].
    ///
    /// # Errors
    /// The status that ends the call.
    fn advance(
        &mut self,
        event: io::Event,
        state: &ServerState<'_>,
        author: &AuthorLookup<'_>,
    ) -> Result<io::Step, Status>;

    /// See [`Call::password`].
    fn password(&self) -> &str;

    /// Reads the next part of a reply that is streamed. Returns whether more follows, later.
    ///
    /// # Errors
    /// The status that ends the call.
    fn read_part(&mut self, _state: &ServerState<'_>, _author: &AuthorLookup<'_>) -> Result<bool, Status> {
        Ok(false)
    }

    /// See [`Call::reply`].
    ///
    /// # Errors
    /// The status to answer.
    fn reply(self: Box<Self>, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<Bytes, Status>;

    /// See [`Call::try_reply`]. By default, the reply needs no allowance.
    ///
    /// # Errors
    /// The status to answer.
    fn try_reply(
        self: Box<Self>,
        state: &ServerState<'_>,
        author: &AuthorLookup<'_>,
        _allowance: &mut Allowance,
    ) -> Result<Attempt<Bytes, Box<dyn AnyCall>>, Status> {
        self.reply(state, author).map(Attempt::Built)
    }
}

/// Looks up the caller's identity.
pub(crate) type AuthorLookup<'a> = dyn Fn() -> Result<Author, Error> + 'a;

impl<C: Call<Reply: prost::Message> + 'static> AnyCall for C {
    fn advance(
        &mut self,
        event: io::Event,
        state: &ServerState<'_>,
        author: &AuthorLookup<'_>,
    ) -> Result<io::Step, Status> {
        Call::advance(self, event, state, author)
    }

    fn password(&self) -> &str {
        Call::password(self)
    }

    fn reply(self: Box<Self>, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<Bytes, Status> {
        Ok(Call::reply(*self, state, author)?.encode_to_vec().into())
    }

    fn try_reply(
        self: Box<Self>,
        state: &ServerState<'_>,
        author: &AuthorLookup<'_>,
        allowance: &mut Allowance,
    ) -> Result<Attempt<Bytes, Box<dyn AnyCall>>, Status> {
        Ok(match Call::try_reply(*self, state, author, allowance)? {
            Attempt::Built(reply) => Attempt::Built(reply.encode_to_vec().into()),
            Attempt::Short(shortfall, call) => Attempt::Short(shortfall, Box::new(call)),
        })
    }
}

/// Decodes a request into a call. The second argument is true if the client sent no token.
type Decode = fn(Bytes, bool) -> Result<Box<dyn AnyCall>, Status>;

struct Decoder(Decode);

impl Handler for Decoder {
    fn of<M: Method>() -> Self {
        Self(|request, is_anonymous| Ok(Box::new(MethodCall::new(decode::<M>(request)?, is_anonymous))))
    }
}

/// Returns the decoder for the requests of `rpc`.
///
/// # Panics
/// If only the server has a handler for `rpc`.
pub(crate) fn decoder(rpc: Rpc) -> Decode {
    match rpc {
        Rpc::RangeStream => |request, _| Ok(Box::new(StreamedRange::new(decode(request)?))),
        Rpc::Authenticate => |request, _| Ok(Box::new(AuthenticateCall::new(decode(request)?))),
        _ => rpc.handler::<Decoder>().unwrap_or_else(|| panic!("{rpc:?} is not simulated as a call")).0,
    }
}

/// Decodes a request.
///
/// # Errors
/// Returns gRPC's status for a malformed message.
pub(crate) fn decode<M: prost::Message + Default>(request: Bytes) -> Result<M, Status> {
    M::decode(request).map_err(|error| Status::new(Code::Internal, error.to_string()))
}
