//! Replies, and the two forms of errors.

use quorate_core::v2::KeyError;
use serde::Serialize;

use super::{ListingBody, WatchBody, json};
use crate::service::ServerState;

const JSON: &str = "application/json";

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The status code.
    pub status: u16,
    /// The headers, with lower-case names.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Body,
}

/// The body of a [`Reply`].
#[derive(Clone, Debug)]
pub enum Body {
    /// The whole body.
    Text(String),
    /// The nodes that a read has found.
    Listing(Box<ListingBody>),
    /// The events of a watch. The headers must be sent before the first event.
    Watch(WatchBody),
}

/// The error of a request for keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Failure {
    #[serde(rename = "errorCode")]
    code: u16,
    message: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    cause: String,
    index: u64,
}

impl Failure {
    /// Returns the error with this code of etcd. It has no index, because it does not depend on the keys.
    pub(super) fn new(code: u16, cause: impl Into<String>) -> Self {
        let message = match code {
            100 => "Key not found",
            101 => "Compare failed",
            102 => "Not a file",
            104 => "Not a directory",
            105 => "Key already exists",
            107 => "Root is read only",
            108 => "Directory not empty",
            110 => "The request requires user authentication",
            201 => "PrevValue is Required in POST form",
            202 => "The given TTL in POST form is not a number",
            203 => "The given index in POST form is not a number",
            209 => "Invalid field",
            210 => "Invalid POST form",
            211 => "Value provided on refresh",
            212 => "A TTL must be provided on refresh",
            401 => "The event in requested index is outdated and cleared",
            _ => "Raft Internal Error",
        };
        Self { code, message, cause: cause.into(), index: 0 }
    }

    /// Returns the form of `error` in a state with this index.
    pub(super) fn of(error: &KeyError, index: u64) -> Self {
        Self { index, ..Self::new(error.code(), error.cause()) }
    }

    pub(super) fn line(&self) -> String {
        json::encode(self) + "\n"
    }
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Self {
        let status = match failure.code {
            100 => 404,
            101 | 105 => 412,
            102 | 108 => 403,
            110 => 401,
            300 => 500,
            _ => 400,
        };
        Self::typed(status, JSON, Body::Text(failure.line())).with("x-etcd-index", failure.index)
    }
}

impl Reply {
    /// Returns a reply without headers or a body.
    pub(super) fn empty(status: u16) -> Self {
        Self { status, headers: Vec::new(), body: Body::Text(String::new()) }
    }

    fn typed(status: u16, content_type: &str, body: Body) -> Self {
        Self { body, ..Self::empty(status) }.with("content-type", content_type)
    }

    /// Returns a reply with this text, which is JSON.
    #[must_use]
    pub fn json(status: u16, text: String) -> Self {
        Self::typed(status, JSON, Body::Text(text))
    }

    /// Returns a reply with `value` as one line of JSON.
    pub(super) fn line(status: u16, value: &impl Serialize) -> Self {
        Self::json(status, json::encode(value) + "\n")
    }

    pub(super) fn text(status: u16, text: impl Into<String>) -> Self {
        Self::typed(status, "text/plain; charset=utf-8", Body::Text(text.into()))
    }

    /// Returns the error of a request that is not for keys.
    #[must_use]
    pub fn error(status: u16, message: &str) -> Self {
        Self::json(status, format!(r#"{{"message":{}}}"#, json::encode(&message)))
    }

    /// Returns the error of a request for keys that the member cannot serve, for the reason in `cause`.
    #[must_use]
    pub fn unavailable(cause: &str) -> Self {
        Failure::new(300, cause).into()
    }

    pub(super) fn method_not_allowed() -> Self {
        Self::text(405, "Method Not Allowed\n").with("x-content-type-options", "nosniff")
    }

    /// Returns a successful reply about keys, in a state with this v2 index.
    pub(super) fn of_keys(status: u16, body: Body, index: u64, state: &ServerState<'_>) -> Self {
        let reply = Self::typed(status, JSON, body).with("x-etcd-index", index);
        reply.with("x-raft-index", state.status.applied).with("x-raft-term", state.view.term())
    }

    pub(super) fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    /// Returns the value of a header. `name` must be in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(it, _)| *it == name).map(|(_, value)| value.as_str())
    }
}
