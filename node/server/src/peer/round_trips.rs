//! Summarizes the round-trip times to a peer.

use std::time::Duration;

use serde_json::{Value, json};

/// A summary of the round-trip times to one peer, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RoundTrips {
    count: f64,
    last: f64,
    previous: Option<f64>,
    sum: f64,
    sum_of_squares: f64,
    minimum: f64,
    maximum: f64,
}

impl RoundTrips {
    pub(super) fn add(&mut self, time: Duration) {
        self.previous = (self.count > 0.0).then_some(self.last);
        self.last = time.as_secs_f64() * 1000.0;
        self.minimum = if self.count > 0.0 { self.minimum.min(self.last) } else { self.last };
        self.maximum = self.maximum.max(self.last);
        self.count += 1.0;
        self.sum += self.last;
        self.sum_of_squares += self.last.powi(2);
    }

    /// Returns the shorter of the last two times, so that one late reply does not count, but a new route does.
    pub(crate) fn distance(self) -> Option<f64> {
        self.previous.map(|previous| previous.min(self.last))
    }

    /// Returns the summary as etcd's statistics show it.
    pub(crate) fn to_json(self) -> Value {
        let average = self.sum / self.count.max(1.0);
        let variance = (self.sum_of_squares / self.count.max(1.0) - average.powi(2)).max(0.0);
        json!({
            "current": self.last,
            "average": average,
            "standardDeviation": variance.sqrt(),
            "minimum": self.minimum,
            "maximum": self.maximum,
        })
    }
}
