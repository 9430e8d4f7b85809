//! Puts that start at a fixed rate, whether or not earlier ones have ended.

use std::collections::BTreeSet;

use crate::devices::time::{MILLI, Nanos, SECOND};

/// The time between two puts.
pub(super) const INTERVAL: Nanos = 200 * MILLI;
/// The time after which a client gives up.
pub(super) const TIMEOUT: Nanos = 3 * SECOND;
/// The number of clients that the rate needs if every put times out.
pub(super) const CLIENTS: usize = (TIMEOUT / INTERVAL) as usize + 2;

/// The clients, which are numbered from 0, and their results.
#[derive(Default)]
pub(super) struct Flood {
    /// The size of each value, or `None` while no puts start.
    pub(super) value_bytes: Option<usize>,
    pub(super) failures: u64,
    next: Nanos,
    busy: BTreeSet<usize>,
}

impl Flood {
    /// Returns the client and the size of the put that starts now, if any.
    pub(super) fn begin(&mut self, now: Nanos) -> Option<(usize, usize)> {
        let value_bytes = self.value_bytes.filter(|_| now >= self.next)?;
        let client = (0..CLIENTS).find(|client| !self.busy.contains(client))?;
        self.busy.insert(client);
        self.next = now + INTERVAL;
        Some((client, value_bytes))
    }

    pub(super) fn end(&mut self, client: usize, has_succeeded: bool) {
        self.busy.remove(&client);
        self.failures += u64::from(!has_succeeded);
    }
}
