//! Tests of the memory budget, and of the limits on requests and replies.

use super::Body::OnStore;
use super::Test;

mod admission;
mod charges;
mod limits;
mod pressure;

pub(super) const TESTS: &[Test] = tests! {
    /// The rules of the memory budget that need competing connections: fair lanes, evictions, the turns on worker
    /// threads,
    "exercise/budget" => OnStore(charges::exercise),
    /// The request handlers at their limits: the sizes of watch messages, long reads, and retries for outdated callers.
    "exercise/limits" => OnStore(limits::exercise),
    /// The checks before a call takes effect: the member's role and health, the request's size and form, and the quota.
    "exercise/admission" => OnStore(admission::exercise),
    /// The memory budget when its lanes are full: how replies and watch events wait, and which connections are evicted.
    "exercise/pressure" => OnStore(pressure::exercise),
};
