//! The calls of clients and of the operator, which both programs serve.

use quorate_core::LeaseId;
use quorate_core::Ttl;
use quorate_core::auth::{AuthCommand, Author};
use quorate_core::command::Outcome;
use quorate_core::request::MemberChange;
use quorate_core::store::View;
use quorate_jepsen::history::{Op, Response};

/// One call to one member.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// A number that is unique within the run.
    pub(crate) id: u64,
    /// The user that makes the call while authentication is enabled.
    pub(crate) user: &'static str,
    pub(crate) request: Request,
}

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// An operation that the history records.
    Op(Op),
    KeepAlive(LeaseId),
    Auth(AuthCommand),
    Members(MemberChange),
    /// A put of API version 2. Only etcd serves it.
    V2Put,
    /// The alarm that a Quorate member raises when it exceeds its quota. It is only made before the switch.
    OwnAlarm,
}

#[derive(Clone, Debug)]
pub(crate) enum Reply {
    Op(Response),
    KeptAlive(Option<Ttl>),
    Done,
}

impl Reply {
    pub(crate) fn of(outcome: Outcome) -> Self {
        Response::of(outcome).map_or(Self::Done, Self::Op)
    }
}

/// Returns the author of a call by `user` to a member with the state `view`.
pub(crate) fn author(view: &View, user: &str) -> Author {
    match view.auth() {
        auth if auth.is_enabled() => Author::User { name: user.into(), revision: auth.revision() },
        _ => Author::Nobody,
    }
}
