//! Encodes `mvccpb.Event`s from borrowed data.
//!
//! prost's message types own their keys and values. Building them would change reference counts that all watchers of an
//! event contend for, which costs more than the encoding itself.

use bytes::{Buf as _, Bytes};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use quorate_api::mvccpb::event::EventType;
use quorate_core::request::KeyValue;
use quorate_core::watch::Delivered;

/// Encodes each event. The results are slices of one allocation.
pub(super) fn encode(events: &[Delivered]) -> Vec<Bytes> {
    let lengths: Vec<usize> = events.iter().map(|event| message_length(event_fields(event))).collect();
    let mut buffer = Vec::with_capacity(lengths.iter().sum());
    events.iter().for_each(|event| append_message(event_fields(event), &mut buffer));
    let mut buffer = Bytes::from(buffer);
    lengths.into_iter().map(|length| buffer.copy_to_bytes(length)).collect()
}

/// A field's value. All field numbers are below 16, so each key takes one byte.
#[derive(Clone, Copy)]
enum Field<'a> {
    Number(i64),
    Bytes(&'a [u8]),
    Pair(Option<&'a KeyValue>),
}

/// Returns the fields of `mvccpb.Event`, in the order of their numbers.
fn event_fields(Delivered { event, prev_kv }: &Delivered) -> [Field<'_>; 3] {
    let kind = if event.deleted { EventType::Delete } else { EventType::Put };
    [Field::Number(kind as i64), Field::Pair(Some(&event.kv)), Field::Pair(prev_kv.as_deref())]
}

/// Returns the fields of `mvccpb.KeyValue`, in the order of their numbers.
fn pair_fields(kv: &KeyValue) -> [Field<'_>; 6] {
    [
        Field::Bytes(&kv.key),
        Field::Number(kv.create_revision.0),
        Field::Number(kv.mod_revision.0),
        Field::Number(kv.version),
        Field::Bytes(&kv.value),
        Field::Number(kv.lease.map_or(0, |lease| lease.0)),
    ]
}

fn message_length<const N: usize>(fields: [Field<'_>; N]) -> usize {
    let delimited = |length: usize| 1 + encoded_len_varint(length as u64) + length;
    let lengths = fields.map(|field| match field {
        Field::Number(0) | Field::Bytes([]) | Field::Pair(None) => 0,
        Field::Number(number) => 1 + encoded_len_varint(number.cast_unsigned()),
        Field::Bytes(bytes) => delimited(bytes.len()),
        Field::Pair(Some(kv)) => delimited(message_length(pair_fields(kv))),
    });
    lengths.iter().sum()
}

fn append_message<const N: usize>(fields: [Field<'_>; N], buffer: &mut Vec<u8>) {
    for (tag, field) in (1..).zip(fields) {
        match field {
            Field::Number(0) | Field::Bytes([]) | Field::Pair(None) => {}
            Field::Number(number) => {
                encode_key(tag, WireType::Varint, buffer);
                encode_varint(number.cast_unsigned(), buffer);
            }
            Field::Bytes(bytes) => {
                encode_key(tag, WireType::LengthDelimited, buffer);
                encode_varint(bytes.len() as u64, buffer);
                buffer.extend_from_slice(bytes);
            }
            Field::Pair(Some(kv)) => {
                encode_key(tag, WireType::LengthDelimited, buffer);
                encode_varint(message_length(pair_fields(kv)) as u64, buffer);
                append_message(pair_fields(kv), buffer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use prost::Message as _;
    use quorate_api::mvccpb;
    use quorate_core::store::Event;
    use quorate_core::{LeaseId, Revision};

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
