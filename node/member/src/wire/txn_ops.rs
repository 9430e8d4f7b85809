//! Counts the operations of a transaction before it is decoded, because a decoded operation can need 50 times its size.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_core::blob::NESTING_MAX;
use quorate_core::error::Error;

/// A smaller request is decoded at once, and its validation counts the operations.
const COUNTED_BYTES_MIN: usize = 16 << 10;
/// The number of the field `compare` in `TxnRequest`. The two lists of operations follow it.
pub(crate) const COMPARE: u32 = 1;
/// The number of the field `request_txn` in `RequestOp`.
pub(crate) const REQUEST_TXN: u32 = 4;

/// Refuses an encoded `TxnRequest` that is large and exceeds `--max-txn-ops`. A malformed one is left to the decoder.
///
/// # Errors
/// [`Error::TooManyOps`].
pub fn check(txn: &[u8], ops_max: u32) -> Result<(), Error> {
    if txn.len() >= COUNTED_BYTES_MIN && exceeds(txn, ops_max, 0) { Err(Error::TooManyOps) } else { Ok(()) }
}

fn exceeds(txn: &[u8], ops_max: u32, depth: u32) -> bool {
    let mut lengths = [0_u32; 3];
    items(txn).for_each(|item| lengths[(item.number - COMPARE) as usize] += 1);
    let Some(left) = ops_max.checked_sub(lengths.into_iter().fold(0, u32::max)) else { return true };
    depth < NESTING_MAX && items(txn).flat_map(Field::nested).any(|txn| exceeds(txn, left, depth + 1))
}

/// A field that cannot be decoded.
#[derive(Debug)]
pub(crate) struct Malformed;

/// A length-delimited field of an encoded message.
#[derive(Clone, Copy)]
pub(crate) struct Field<'a> {
    pub(crate) number: u32,
    pub(crate) content: &'a [u8],
}

impl<'a> Field<'a> {
    /// Returns whether this field of a `TxnRequest` is a comparison or an operation.
    pub(crate) fn is_item(&self) -> bool {
        (COMPARE..COMPARE + 3).contains(&self.number)
    }

    /// Returns the transactions in this comparison or operation.
    pub(crate) fn nested(self) -> impl Iterator<Item = &'a [u8]> {
        let op: &[u8] = if self.number == COMPARE { &[] } else { self.content };
        fields(op).flatten().filter(|field| field.number == REQUEST_TXN).map(|field| field.content)
    }
}

/// Returns the comparisons and operations of an encoded `TxnRequest`, up to the first malformed field.
pub(crate) fn items(txn: &[u8]) -> impl Iterator<Item = Field<'_>> {
    fields(txn).flatten().filter(Field::is_item)
}

/// Returns the length-delimited fields of a `TxnRequest` or a `RequestOp`. A malformed field is the last one.
pub(crate) fn fields(mut rest: &[u8]) -> impl Iterator<Item = Result<Field<'_>, Malformed>> {
    std::iter::from_fn(move || next_field(&mut rest).inspect_err(|_| rest = &[]).transpose())
}

fn next_field<'a>(rest: &mut &'a [u8]) -> Result<Option<Field<'a>>, Malformed> {
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(rest).map_err(|_| Malformed)?;
        if wire_type == WireType::LengthDelimited {
            let length = decode_varint(rest).ok().and_then(|length| usize::try_from(length).ok()).ok_or(Malformed)?;
            return Ok(Some(Field { number, content: rest.split_off(..length).ok_or(Malformed)? }));
        }
        // The first three fields of both messages are messages themselves.
        if number < REQUEST_TXN {
            return Err(Malformed);
        }
        skip_field(wire_type, number, rest, DecodeContext::default()).map_err(|_| Malformed)?;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_api::etcdserverpb::request_op::Request;
    use quorate_api::etcdserverpb::{Compare, RequestOp, TxnRequest};

    use super::*;

    #[test]
    fn nested_transactions_share_the_limit() {
        let compare = vec![Compare { key: vec![0; 1000].into(), ..Compare::default() }; 100];
        let inner = TxnRequest { compare, ..TxnRequest::default() };
        let failure = vec![RequestOp { request: Some(Request::RequestTxn(inner.clone())) }; 3];
        for (txn, needed) in [(inner, 100), (TxnRequest { failure, ..TxnRequest::default() }, 103)] {
            let txn = txn.encode_to_vec();
            assert_eq!((check(&txn, needed), check(&txn, needed - 1)), (Ok(()), Err(Error::TooManyOps)));
            assert_eq!(check(&txn[..txn.len() - 1], needed), Ok(()));
        }
    }
}
