//! Tests of the watch hub, and of the messages of a watch stream.

use super::Body::OnStore;
use super::Test;

mod boundaries;
mod hub;
mod messages;

pub(super) const TESTS: &[Test] = tests! {
    /// Each watcher gets every event once and in order, despite full streams, refused memory and compactions. A cache gets follow-ups.
    "exercise/watch-hub" => OnStore(hub::exercise),
    /// Messages have etcd's boundaries, headers and order, for synced watchers and during a catch-up.
    "exercise/watch-boundaries" => OnStore(boundaries::exercise),
    /// Waiting replies are joined, and large ones are split, without changing their events.
    "exercise/limits" => OnStore(messages::exercise),
};
