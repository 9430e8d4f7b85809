//! Puts that start at a fixed rate, whether or not earlier ones have ended, or as soon as one of a few clients is free.

use std::collections::BTreeMap;

use crate::devices::time::{MILLI, Nanos, SECOND};

/// The time between two puts.
const INTERVAL: Nanos = 200 * MILLI;
/// The time after which a client gives up.
pub(super) const TIMEOUT: Nanos = 3 * SECOND;
/// The number of clients that the rate needs if every put times out.
pub(super) const CLIENTS: usize = (TIMEOUT / INTERVAL) as usize + 2;
/// Followers refuse values of this size for a while after one has timed out.
pub(super) const VALUE_BYTES: usize = 17_000;
/// The bytes per second that the clients write with such values.
pub(super) const LOAD: u64 = VALUE_BYTES as u64 * SECOND / INTERVAL;
/// The clients of a bulk load outwait the request timeout.
const BULK_TIMEOUT: Nanos = 8 * SECOND;

/// The clients, which are numbered from 0, and their results.
#[derive(Default)]
pub(super) struct Flood {
    /// The size of each value, or `None` while no puts start.
    pub(super) value_bytes: Option<usize>,
    /// For a bulk load, the number of puts that are kept in flight.
    pub(super) in_flight: Option<usize>,
    /// If this is set, each client of a bulk load pauses for this long after every put.
    pub(super) think_time: Option<Nanos>,
    pub(super) failures: u64,
    next: Nanos,
    /// The time until which each client is busy.
    busy: BTreeMap<usize, Nanos>,
}

impl Flood {
    pub(super) fn timeout(&self) -> Nanos {
        if self.in_flight.is_some() { BULK_TIMEOUT } else { TIMEOUT }
    }

    /// Returns the most puts that can fail within `span`.
    pub(super) fn failures_max(&self, span: Nanos) -> u64 {
        self.in_flight.map_or(span / INTERVAL, |clients| clients as u64 * span / (BULK_TIMEOUT / 2))
    }

    /// Returns the client and the size of the put that starts now, if any.
    pub(super) fn begin(&mut self, now: Nanos) -> Option<(usize, usize)> {
        let value_bytes = self.value_bytes.filter(|_| now >= self.next)?;
        let is_free = |client: &usize| self.busy.get(client).is_none_or(|until| now >= *until);
        let client = (0..self.in_flight.unwrap_or(CLIENTS)).find(is_free)?;
        self.busy.insert(client, Nanos::MAX);
        self.next = if self.in_flight.is_some() { now } else { now + INTERVAL };
        Some((client, value_bytes))
    }

    /// Records the end of a put. A client of a bulk load pauses after a refusal, which would otherwise count many times.
    pub(super) fn end(&mut self, now: Nanos, client: usize, has_succeeded: bool) {
        let pauses = !has_succeeded && self.in_flight.is_some();
        self.busy.insert(client, now + self.think_time.unwrap_or(if pauses { BULK_TIMEOUT / 2 } else { 0 }));
        self.failures += u64::from(!has_succeeded);
    }
}
