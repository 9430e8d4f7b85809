//! Tests of the v2 API.

use super::Body::{OnStore, Plain};
use super::Test;

mod history;
mod requests;
mod users;
mod waits;

pub(super) const TESTS: &[Test] = tests! {
    /// Requests for users, roles and keys agree with a model, for passwords, certificates and guests.
    "exercise/v2-users" => OnStore(users::exercise),
    /// Data from etcd expires by the wall clock, and converting it equals replaying etcd's log.
    "exercise/v2-history" => OnStore(history::exercise),
    /// Escapes, invalid parameters, routes and size limits get etcd's replies.
    "exercise/v2-requests" => OnStore(requests::exercise),
    /// An event wakes exactly the watches that it concerns, and a key expires on time despite lost and repeated ticks.
    "exercise/v2-waits" => Plain(waits::exercise),
};
