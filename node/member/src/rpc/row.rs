//! The properties of a gRPC method. A row begins with the kind of call, and then lists its differences from the default.

use crate::client::Kind;

/// The properties of a gRPC method.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Decides whether `quoratectl` and the proxy may repeat a call.
    pub kind: Kind,
    /// Which sides send a stream.
    pub shape: Shape,
    /// The paths under `/v3/` at which the JSON gateway serves the method.
    pub json_paths: &'static [&'static str],
    /// Whether the method has `grpc_server_*` series.
    pub is_measured: bool,
    /// The `type` label in `etcd_server_request_duration_seconds`, if the method appears there.
    pub timed_as: Option<&'static str>,
    /// The cached replies that the proxy drops after a call. For the KV service, it inspects the request instead.
    pub outdates: Option<Outdated>,
}

/// Which sides of a call send a stream of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// One request has one reply.
    Unary,
    /// One request has a stream of replies.
    ServerStream,
    /// Both sides send streams.
    BidiStream,
}

/// The state that a call may change, and on which the proxy's cache depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outdated {
    /// Any key.
    Keys,
    /// The permissions of any user.
    Permissions,
}

pub(super) const WRITE: Row =
    Row { kind: Kind::Write, shape: Shape::Unary, json_paths: &[], is_measured: true, timed_as: None, outdates: None };
pub(super) const READ: Row = Row { kind: Kind::Read, ..WRITE };
pub(super) const RENEWAL: Row = Row { kind: Kind::Renewal, ..WRITE };
pub(super) const STREAM: Row = Row { kind: Kind::Stream, ..WRITE };

impl Row {
    pub(super) const fn shape(self, shape: Shape) -> Self {
        Self { shape, ..self }
    }

    pub(super) const fn json(self, json_paths: &'static [&'static str]) -> Self {
        Self { json_paths, ..self }
    }

    pub(super) const fn unmeasured(self) -> Self {
        Self { is_measured: false, ..self }
    }

    pub(super) const fn timed(self, label: &'static str) -> Self {
        Self { timed_as: Some(label), ..self }
    }

    pub(super) const fn outdates(self, state: Outdated) -> Self {
        Self { outdates: Some(state), ..self }
    }
}
