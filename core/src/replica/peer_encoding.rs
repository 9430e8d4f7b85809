//! The encoding of a [`PeerMessage`]: its tag, and then its fields in the order of the table below.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::PeerMessage;
use crate::blob::Source;

/// The first number of a long tag.
const LONG: u32 = 128;

/// Identifies the variant of an encoded message.
#[derive(Clone, Copy, Debug)]
enum Tag {
    /// This number alone.
    Short(u32),
    /// [`LONG`], followed by this number.
    Long(u32),
}

impl Encode for Tag {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match *self {
            Self::Short(number) => number.encode(encoder),
            Self::Long(number) => (LONG, number).encode(encoder),
        }
    }
}

impl<Context> Decode<Context> for Tag {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(match u32::decode(decoder)? {
            LONG => Self::Long(u32::decode(decoder)?),
            number => Self::Short(number),
        })
    }
}

/// Implements both directions from one table of tags and variants.
macro_rules! layout {
    ($($form:ident($number:literal) => $variant:ident $(($inner:ident))? $({ $($field:ident),* })?,)*) => {
        impl Encode for PeerMessage {
            fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
                match self {$(
                    Self::$variant $(($inner))? $({ $($field),* })? => {
                        Tag::$form($number).encode(encoder)?;
                        $($inner.encode(encoder)?;)?
                        $($($field.encode(encoder)?;)*)?
                    }
                )*}
                Ok(())
            }
        }

        impl Decode<Source> for PeerMessage {
            fn decode<D: Decoder<Context = Source>>(decoder: &mut D) -> Result<Self, DecodeError> {
                match Tag::decode(decoder)? {
                    $(Tag::$form($number) => {
                        $(let $inner = Decode::decode(decoder)?;)?
                        $($(let $field = Decode::decode(decoder)?;)*)?
                        Ok(Self::$variant $(($inner))? $({ $($field),* })?)
                    })*
                    tag => Err(DecodeError::OtherString(alloc::format!("no peer message has the tag {tag:?}"))),
                }
            }
        }
    };
}

layout! {
    Short(0) => Raft(message),
    Short(1) => Forward { commands, hops },
    Short(2) => ReadIndex { read, boot_id },
    Short(3) => ReadIndexReply { read, boot_id, index },
    Short(4) => LeaderRequest { request_id, boot_id, request },
    Short(5) => LeaderReply { request_id, boot_id, reply },
    Short(6) => Hashes { incarnation, hashes, wants_reply },
    Short(7) => Snapshot(chunk),
    Short(8) => SnapshotAck { snapshot, sequence, installed },
    Short(9) => Removed,
    Short(10) => FollowersReadIndex { read, boot_id, term, incarnation },
    Long(0) => WantLevel(level),
    Long(1) => SnapshotWindow { snapshot, bytes },
    Long(2) => SpaceReport(report),
    Long(3) => SpaceVerdict(verdict),
    Long(4) => Offer { offer, read },
    Long(5) => SnapshotSaving(bytes),
    // Long(6) is retired.
    Long(7) => Index(message),
    Long(8) => Poll(message),
    Long(9) => Priority(message),
    Long(10) => Choked { streak },
    Long(11) => Throughput { bytes_per_second },
    Long(12) => RebuildForRoom { alarm, is_withdrawn },
    Long(13) => CallsFail,
    Long(14) => History(message),
    Long(15) => AreYouWell,
    Long(16) => Well { applied },
}

impl PeerMessage {
    /// Returns whether `frame` is a [`Self::LeaderRequest`] or a [`Self::LeaderReply`]. The transport keeps these apart
    /// from large frames, so that leases are renewed even if entries are stuck.
    #[must_use]
    pub fn is_for_leases(frame: &[u8]) -> bool {
        // The first byte is the version of the encoding.
        matches!(frame.get(1), Some(4 | 5))
    }
}
