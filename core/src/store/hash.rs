//! The running state hash. The hash after an entry covers that entry's effects and the previous hash, so members that
//! applied entries in the same way have the same hash.
//!
//! The hash covers logical effects: records with their metadata and values, leases, members, users and roles, alarms,
//! v2 data, the floor, the branches that txns took, the values that compares read, and errors. It does not depend on batching,
//! clocks, sizes on disk or physical compaction.

use alloc::vec::Vec;
use core::num::NonZeroU64;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::View;
use crate::error::Error;
use crate::format::codec;

/// The hash of a state. It converts to and from the number that members store and compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateHash {
    /// The state is empty, or all of it comes from the etcd cluster that is being migrated.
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
    #[doc(hidden)]
    pub fn state_hash(&self) -> StateHash {
        self.state_hash
    }
}

/// Collects the effects of the current entry as bytes.
#[derive(Debug, Default)]
pub(super) struct StateHasher(Vec<u8>);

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
}

impl StateHasher {
    pub(super) fn effect(&mut self, effect: Effect) -> &mut Self {
        self.0.push(effect as u8);
        self
    }

    pub(super) fn u64(&mut self, number: u64) -> &mut Self {
        self.0.extend_from_slice(&number.to_le_bytes());
        self
    }

    pub(super) fn i64(&mut self, number: i64) -> &mut Self {
        self.u64(number.cast_unsigned())
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.u64(bytes.len() as u64).0.extend_from_slice(bytes);
        self
    }

    pub(super) fn encoded<T: bincode::Encode>(&mut self, value: &T) -> &mut Self {
        codec::encode_into(value, &mut self.0);
        self
    }

    pub(super) fn refused(&mut self, error: &Error) {
        self.effect(Effect::Refused).encoded(error);
    }

    /// Returns the state hash after the current entry, given the `hash` before it, and resets the hasher for the next
    /// entry.
    pub(super) fn finish(&mut self, hash: u64) -> u64 {
        let next = xxh3_64_with_seed(&self.0, hash);
        self.0.clear();
        next
    }
}

/// Returns the digest that represents a value in the state hash and in records.
pub(super) fn digest(value: &[u8]) -> u64 {
    xxh3_64(value)
}
