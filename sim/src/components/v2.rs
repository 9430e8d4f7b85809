//! Tests of the v2 API.

use super::Body::OnStore;
use super::Test;

mod history;
mod requests;
mod users;
mod waits;

pub(super) const TESTS: &[Test] = tests! {
    /// Sends requests for v2 users, roles and keys with all kinds of credentials, and compares every reply with a model
    /// that
    "exercise/v2-users" => OnStore(users::exercise),
    /// v2 data that comes from etcd and expires by the wall clock, and watches that fall behind the event history.
    "exercise/v2-history" => OnStore(history::exercise),
    /// The HTTP form of the v2 API: escapes, invalid parameters, routes and size limits.
    "exercise/v2-requests" => OnStore(requests::exercise),
    /// The times at which a member proposes v2 ticks, and the events that wake waiting v2 watches.
    "exercise/v2-waits" => OnStore(waits::exercise),
};
