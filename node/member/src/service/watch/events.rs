//! Encodes `mvccpb.Event`s, and the messages that carry them, from borrowed data.
//!
//! prost's message types own their keys and values. Building them would change reference counts that all watchers of an
//! event contend for, which costs more than the encoding itself.

use std::iter::Take;
use std::vec::IntoIter;

use bytes::{Buf as _, Bytes};
use prost::encoding::{WireType, encoded_len_varint};
use quorate_api::mvccpb::event::EventType;
use quorate_core::knob::Knob;
use quorate_core::request::KeyValue;
use quorate_core::watch::Delivered;
use quorate_core::{Revision, Term, WatchId};

use crate::wire::Responder;

/// A large message is encoded in parts of about this size.
const PART_BYTES: usize = 64 << 10;

// Field numbers of `WatchResponse` and `ResponseHeader`.
const HEADER: u8 = 1;
const WATCH_ID: u8 = 2;
const EVENTS: u8 = 11;
const CLUSTER_ID: u8 = 1;
const MEMBER_ID: u8 = 2;
const REVISION: u8 = 3;
const RAFT_TERM: u8 = 4;

/// The encoded fields that all `WatchResponse`s with events for one watcher have in common.
pub(super) struct Envelope {
    bytes: Vec<u8>,
    /// The offset in `bytes` at which the header's revision belongs.
    revision_at: usize,
    /// The offset in `bytes` at which the header ends.
    header_end: usize,
}

impl Envelope {
    pub(super) fn new(responder: Responder, term: Term, watch: WatchId) -> Self {
        let mut bytes = Vec::with_capacity(4 * number_length(u64::MAX));
        append_number(CLUSTER_ID, responder.cluster.0, &mut bytes);
        append_number(MEMBER_ID, responder.member.0, &mut bytes);
        let revision_at = bytes.len();
        append_number(RAFT_TERM, term.0, &mut bytes);
        let header_end = bytes.len();
        append_number(WATCH_ID, watch.0.cast_unsigned(), &mut bytes);
        Self { bytes, revision_at, header_end }
    }

    /// Returns the number of bytes of a `WatchResponse`.
    pub(super) fn length(&self, revision: Revision, events: &[Delivered]) -> usize {
        let events: usize = events.iter().map(|event| delimited_length(event_length(event))).sum();
        delimited_length(self.header_length(revision)) + self.bytes.len() - self.header_end + events
    }

    /// Appends the fields of a `WatchResponse` that precede its events.
    pub(super) fn append(&self, revision: Revision, buffer: &mut Vec<u8>) {
        append_length(HEADER, self.header_length(revision), buffer);
        buffer.extend_from_slice(&self.bytes[..self.revision_at]);
        append_number(REVISION, revision.0.cast_unsigned(), buffer);
        buffer.extend_from_slice(&self.bytes[self.revision_at..]);
    }

    fn header_length(&self, revision: Revision) -> usize {
        self.header_end + number_length(revision.0.cast_unsigned())
    }
}

/// Appends the next `events` of a `WatchResponse`, until they have [`PART_BYTES`]. Each event is freed once it is encoded, so
/// a large response is in memory only once.
pub(super) fn append_part(events: &mut Take<&mut IntoIter<Delivered>>, buffer: &mut Vec<u8>) {
    let end = buffer.len() + Knob::EventPartBytes.or(PART_BYTES);
    while buffer.len() < end
        && let Some(event) = events.next()
    {
        append_length(EVENTS, event_length(&event), buffer);
        append_event(&event, buffer);
    }
}

/// Encodes each event. The results are slices of one allocation.
pub(super) fn encode(events: &[Delivered]) -> Vec<Bytes> {
    let lengths: Vec<usize> = events.iter().map(event_length).collect();
    let mut buffer = Vec::with_capacity(lengths.iter().sum());
    events.iter().for_each(|event| append_event(event, &mut buffer));
    let mut buffer = Bytes::from(buffer);
    lengths.into_iter().map(|length| buffer.copy_to_bytes(length)).collect()
}

fn event_length(Delivered { event, prev_kv }: &Delivered) -> usize {
    let previous = prev_kv.as_deref().map_or(0, |kv| delimited_length(pair_length(kv)));
    number_length(event_type(event.deleted)) + delimited_length(pair_length(&event.kv)) + previous
}

/// Appends the fields of an `mvccpb.Event`.
fn append_event(Delivered { event, prev_kv }: &Delivered, buffer: &mut Vec<u8>) {
    append_number(1, event_type(event.deleted), buffer);
    append_pair(2, &event.kv, buffer);
    if let Some(kv) = prev_kv {
        append_pair(3, kv, buffer);
    }
}

fn event_type(is_deleted: bool) -> u64 {
    (if is_deleted { EventType::Delete } else { EventType::Put }) as u64
}

fn pair_numbers(kv: &KeyValue) -> [u64; 4] {
    [kv.create_revision.0, kv.mod_revision.0, kv.version, kv.lease.map_or(0, |lease| lease.0)].map(i64::cast_unsigned)
}

fn pair_length(kv: &KeyValue) -> usize {
    let bytes_length = |bytes: &[u8]| if bytes.is_empty() { 0 } else { delimited_length(bytes.len()) };
    bytes_length(&kv.key) + bytes_length(&kv.value) + pair_numbers(kv).into_iter().map(number_length).sum::<usize>()
}

/// Appends a field that holds an `mvccpb.KeyValue`.
fn append_pair(tag: u8, kv: &KeyValue, buffer: &mut Vec<u8>) {
    let [created, modified, version, lease] = pair_numbers(kv);
    append_length(tag, pair_length(kv), buffer);
    append_bytes(1, &kv.key, buffer);
    append_number(2, created, buffer);
    append_number(3, modified, buffer);
    append_number(4, version, buffer);
    append_bytes(5, &kv.value, buffer);
    append_number(6, lease, buffer);
}

// All field numbers are below 16, so each field's key takes one byte.

#[inline]
fn number_length(number: u64) -> usize {
    if number == 0 { 0 } else { 1 + encoded_len_varint(number) }
}

#[inline]
fn delimited_length(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

#[inline]
fn append_bytes(tag: u8, bytes: &[u8], buffer: &mut Vec<u8>) {
    if !bytes.is_empty() {
        append_length(tag, bytes.len(), buffer);
        buffer.extend_from_slice(bytes);
    }
}

#[inline]
fn append_number(tag: u8, number: u64, buffer: &mut Vec<u8>) {
    if number != 0 {
        append_varint(tag, WireType::Varint, number, buffer);
    }
}

/// Begins a field that holds a message or a byte string of this `length`.
#[inline]
fn append_length(tag: u8, length: usize, buffer: &mut Vec<u8>) {
    append_varint(tag, WireType::LengthDelimited, length as u64, buffer);
}

#[inline]
fn append_varint(tag: u8, wire_type: WireType, mut number: u64, buffer: &mut Vec<u8>) {
    buffer.push(tag << 3 | wire_type as u8);
    while number >= 0x80 {
        buffer.push(number as u8 | 0x80);
        number >>= 7;
    }
    buffer.push(number as u8);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use prost::Message as _;
    use quorate_api::mvccpb;
    use quorate_core::LeaseId;
    use quorate_core::store::Event;

    use super::*;
    use crate::wire::response::key_value;

    fn pair() -> impl Strategy<Value = KeyValue> {
        let number = || prop_oneof![-1..2_i64, 120..130_i64, any::<i64>()];
        let bytes = || prop_oneof![0..2_usize, 100..200_usize].prop_flat_map(|n| prop::collection::vec(any::<u8>(), n));
        (bytes(), number(), number(), number(), bytes(), prop::option::of(number())).prop_map(
            |(key, created, modified, version, value, lease)| KeyValue {
                key: key.into(),
                create_revision: Revision(created),
                mod_revision: Revision(modified),
                version,
                value: value.into(),
                lease: lease.map(LeaseId),
            },
        )
    }

    proptest! {
        #[test]
        fn the_bytes_equal_those_of_prost(
            changes in prop::collection::vec((pair(), any::<bool>(), prop::option::of(pair())), 0..4),
        ) {
            let (mut events, mut expected) = (Vec::new(), Vec::new());
            for (kv, deleted, previous) in changes {
                let prev_kv = previous.clone().map(key_value);
                let message = mvccpb::Event { r#type: deleted.into(), kv: Some(key_value(kv.clone())), prev_kv };
                expected.push(message.encode_to_vec());
                let event = Event { kv, deleted, sub: 0, previous: None, previous_bytes: 0 };
                events.push(Delivered { event: Arc::new(event), prev_kv: previous.map(Arc::new) });
            }
            prop_assert_eq!(encode(&events), expected);
        }
    }
}
