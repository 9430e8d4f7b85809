//! The running state hash. The hash after an entry covers that entry's effects and the previous hash, so members that
//! applied entries in the same way have the same hash.
//!
//! The hash covers logical effects: records with their metadata and values, leases, members, users and roles, alarms,
//! v2 data, the floor, the branches that txns took, the values that compares read, and errors. It does not depend on batching,
//! clocks, sizes on disk or physical compaction.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::num::NonZeroU64;

use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

use super::View;
use crate::error::Error;
use crate::format::codec;

/// The hash of a state. It converts to and from the number that members store and compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateHash {
    /// The state is empty, or all of it comes from the etcd cluster that is being migrated. etcd's entries are not hashed,
    /// because the members' converted databases may end at different entries.
    NotStarted,
    /// The state includes an entry of a Quorate leader, or was restored from a backup.
    Running(NonZeroU64),
}

impl StateHash {
    /// Returns whether the hash is running. In a cluster that etcd founded, the state then includes the switch.
    #[must_use]
    pub fn has_started(self) -> bool {
        self != Self::NotStarted
    }
}

impl View {
    /// Returns the hash of this state.
    #[must_use]
    pub fn state_hash(&self) -> StateHash {
        self.state_hash
    }
}

/// Hashes the effects of the current entry.
#[derive(Default)]
pub(super) struct StateHasher {
    /// The state hash before the entry.
    seed: u64,
    /// The hash of the bytes before `pending`. Most entries have few effects, which are faster to hash in one call.
    stream: Option<Box<Xxh3>>,
    pending: Vec<u8>,
}

/// The effects of an entry are hashed in pieces of about this size. The size does not affect the result.
const PENDING_BYTES_MAX: usize = 1024;

/// The tag that precedes each effect's bytes, so that different effects have different encodings.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum Effect {
    Entry = 1,
    Duplicate,
    Refused,
    Put,
    Delete,
    Branch,
    Read,
    Floor,
    LeaseGranted,
    LeaseRevoked,
    LeaseCheckpointed,
    Member,
    FeatureLevel,
    AlarmRaised,
    AlarmCleared,
    Downgrade,
    Auth,
    MemberRemoved,
    V2,
    Archive,
    Quota,
    Restore,
    Bump,
    Overrides,
}

impl StateHasher {
    /// Sets the state hash before the next entry. By default, it is the last result of [`StateHasher::finish`], or 0.
    pub(super) fn after(&mut self, hash: u64) -> &mut Self {
        self.seed = hash;
        self
    }

    pub(super) fn effect(&mut self, effect: Effect) -> &mut Self {
        self.pending.push(effect as u8);
        self
    }

    pub(super) fn u64(&mut self, number: u64) -> &mut Self {
        if self.pending.len() > PENDING_BYTES_MAX {
            self.stream.get_or_insert_with(|| Box::new(Xxh3::with_seed(self.seed))).update(&self.pending);
            self.pending.clear();
        }
        self.pending.extend_from_slice(&number.to_le_bytes());
        self
    }

    pub(super) fn i64(&mut self, number: i64) -> &mut Self {
        self.u64(number.cast_unsigned())
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.u64(bytes.len() as u64).pending.extend_from_slice(bytes);
        self
    }

    pub(super) fn encoded<T: bincode::Encode>(&mut self, value: &T) -> &mut Self {
        codec::encode_into(value, &mut self.pending);
        self
    }

    pub(super) fn refused(&mut self, error: &Error) {
        self.effect(Effect::Refused).encoded(error);
    }

    /// Returns the state hash after the current entry, and resets the hasher for the next entry.
    pub(super) fn finish(&mut self) -> u64 {
        self.seed = match self.stream.take() {
            Some(mut stream) => {
                stream.update(&self.pending);
                stream.digest()
            }
            None => xxh3_64_with_seed(&self.pending, self.seed),
        };
        self.pending.clear();
        self.seed
    }
}

/// Returns the digest that represents a value in the state hash and in records.
pub(super) fn digest(value: &[u8]) -> u64 {
    xxh3_64(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashing_in_pieces_equals_hashing_at_once() {
        let mut hasher = StateHasher::default();
        for (count, seed) in (0..600).flat_map(|count| [(count, 0), (count, u64::MAX - count)]) {
            hasher.after(seed);
            (0..count).for_each(|number| _ = hasher.u64(number).effect(Effect::Entry));
            let bytes: Vec<u8> = (0..count).flat_map(|number| number.to_le_bytes().into_iter().chain([1])).collect();
            assert_eq!(hasher.finish(), xxh3_64_with_seed(&bytes, seed), "{count} numbers");
        }
    }
}
