//! Converts between types and the reserved numbers that represent some of their variants in released formats.
//!
//! These bytes cannot change, because members of older releases read them. Do not add to them: give new information its
//! own tag or message, and a feature level.

use core::num::NonZeroU64;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::command::Origin;
use crate::operation::Provenance;
use crate::replica::ChunkAck;
use crate::store::StateHash;
use crate::{BootId, LogIndex, NodeId};

// A `Provenance` is stored as an `Origin`, with this member and these boot IDs for the entries of etcd's log.
const ETCD: NodeId = NodeId(0);
const CONVERTED: BootId = BootId(0);
const FOLLOWED: BootId = BootId(u64::MAX);

impl From<Origin> for Provenance {
    fn from(origin: Origin) -> Self {
        match (origin.member, origin.boot_id) {
            (ETCD, CONVERTED) => Self::Converted(LogIndex(origin.sequence)),
            (ETCD, FOLLOWED) => Self::Followed(LogIndex(origin.sequence)),
            (ETCD, boot_id) => Self::ViaEtcd { boot_id, sequence: origin.sequence },
            _ => Self::Quorate(origin),
        }
    }
}

impl From<Provenance> for Origin {
    fn from(provenance: Provenance) -> Self {
        let (boot_id, sequence) = match provenance {
            Provenance::Quorate(origin) => return origin,
            Provenance::ViaEtcd { boot_id, sequence } => (boot_id, sequence),
            Provenance::Followed(index) => (FOLLOWED, index.0),
            Provenance::Converted(index) => (CONVERTED, index.0),
        };
        Self { member: ETCD, boot_id, sequence }
    }
}

impl Encode for Provenance {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        Origin::from(*self).encode(encoder)
    }
}

impl<C> Decode<C> for Provenance {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Origin::decode(decoder).map(Self::from)
    }
}

bincode::impl_borrow_decode!(Provenance);

impl From<u64> for StateHash {
    fn from(stored: u64) -> Self {
        NonZeroU64::new(stored).map_or(Self::NotStarted, Self::Running)
    }
}

impl From<StateHash> for u64 {
    fn from(hash: StateHash) -> Self {
        match hash {
            StateHash::NotStarted => 0,
            StateHash::Running(hash) => hash.get(),
        }
    }
}

/// The sequence number of [`ChunkAck::StartOver`]. No chunk has this number.
const START_OVER: u64 = u64::MAX;

impl From<u64> for ChunkAck {
    fn from(sequence: u64) -> Self {
        if sequence == START_OVER { Self::StartOver } else { Self::Stored(sequence) }
    }
}

impl From<ChunkAck> for u64 {
    fn from(ack: ChunkAck) -> Self {
        match ack {
            ChunkAck::Stored(sequence) => sequence,
            ChunkAck::StartOver => START_OVER,
        }
    }
}
