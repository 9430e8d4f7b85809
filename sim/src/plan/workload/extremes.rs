//! Extreme requests: long keys, large values, extreme TTLs and physical compactions.
//!
//! In a fraction of the runs, a few of the generated operations are modified in one of these ways.

use quorate_core::request::{KeyRange, PutRequest, RequestOp};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Ttl};
use quorate_jepsen::history::Op;

use super::limits::{REQUEST_BYTES_LIMIT, REQUEST_BYTES_MAX};
use crate::devices::reseed::reseeded;
use crate::plan::swarm::{Setup, Stream, pick};
use crate::plan::wire;

/// Long keys, each as a filler byte and a length. The key of a row holds 65,520 bytes of a client's key, in which a zero
/// byte counts twice. Longer keys are stored in another way. (`core/src/store/rows.rs`)
const LONG_KEYS: [(u8, usize); 6] =
    [(b'x', 300), (b'x', 65_520), (b'x', 65_521), (0, 32_762), (0, 32_763), (0xff, 70_000)];

/// Changes operations into extreme ones.
#[derive(Clone, Debug)]
pub(crate) struct Extremes {
    rng: Rng,
    /// Whether [`Extremes::apply`] changes any operations in this run.
    pub has_large_requests: bool,
    has_physical_compactions: bool,
}

impl Extremes {
    /// An eighth of the runs have large requests, and a quarter have physical compactions.
    #[must_use]
    pub(crate) fn draw(setup: &Setup) -> Self {
        let mut rng = setup.stream(Stream::Extremes, 0);
        Self { has_large_requests: rng.chance(1, 8), has_physical_compactions: rng.chance(1, 4), rng }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Whether the compactions of this client are answered only once the rows are gone.
    #[must_use]
    pub(crate) fn compacts_physically(&self, client: usize) -> bool {
        self.has_physical_compactions && client % 4 == 2
    }

    /// Occasionally makes `op` extreme. Returns whether it did.
    pub(crate) fn apply(&mut self, op: &mut Op) -> bool {
        if !self.has_large_requests || !self.rng.chance(1, 100) {
            return false;
        }
        if self.rng.chance(1, 8) {
            return self.enlarge_value(op);
        }
        match op {
            Op::Range(range) => range.range = KeyRange::Key(self.long_key()),
            Op::DeleteRange(delete) => delete.range = KeyRange::Key(self.long_key()),
            // The first is too large, and the others are raised to the shortest TTL.
            Op::LeaseGrant { ttl, .. } => *ttl = pick(&mut self.rng, &[(1, Ttl(i64::MAX)), (1, Ttl(0)), (1, Ttl(-1))]),
            _ => match first_put(op) {
                Some(put) => put.key = self.long_key(),
                None => return false,
            },
        }
        true
    }

    /// One of few long keys, so that operations meet. All lie among the keys that clients share.
    fn long_key(&mut self) -> Blob {
        let (filler, len) = pick(&mut self.rng, &LONG_KEYS.map(|key| (1, key)));
        let mut key = b"k000".to_vec();
        key.resize(len, filler);
        Blob::from(key)
    }

    /// Pads the first value of `op`: beyond a small segment of the log, up to the limit for requests, or beyond that.
    fn enlarge_value(&mut self, op: &mut Op) -> bool {
        // The prefixes that hold the lengths of the value and of the messages around it grow by up to two bytes each.
        let sizes = [(4, 70_000), (1, REQUEST_BYTES_MAX - 16), (1, REQUEST_BYTES_LIMIT + 1)];
        let padding = pick(&mut self.rng, &sizes).saturating_sub(wire::encode(op).1.len());
        let Some(put) = first_put(op).filter(|put| !put.ignore_value) else { return false };
        let mut value = put.value.to_vec();
        value.resize(value.len() + padding, b'.');
        put.value = Blob::from(value);
        true
    }
}

/// The put that `op` is, or the first one in a branch of its txn.
fn first_put(op: &mut Op) -> Option<&mut PutRequest> {
    match op {
        Op::Put(put) => Some(put),
        Op::Txn(txn) => txn.success.iter_mut().chain(&mut txn.failure).find_map(|op| match op {
            RequestOp::Put(put) => Some(put),
            _ => None,
        }),
        _ => None,
    }
}
