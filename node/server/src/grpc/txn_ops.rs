//! Counts the operations of a transaction before it is decoded, because a decoded operation can need 50 times its size.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_core::blob::NESTING_MAX;
use quorate_core::error::Error;

/// A smaller request is decoded at once, and its validation counts the operations.
const COUNTED_BYTES_MIN: usize = 16 << 10;
/// The number of the field `compare` in `TxnRequest`. The two lists of operations follow it.
const COMPARE: u32 = 1;
/// The number of the field `request_txn` in `RequestOp`.
const REQUEST_TXN: u32 = 4;

/// Refuses an encoded `TxnRequest` that is large and exceeds `--max-txn-ops`. A malformed one is left to the decoder.
pub(super) fn check(txn: &[u8], ops_max: u32) -> Result<(), Error> {
    if txn.len() >= COUNTED_BYTES_MIN && exceeds(txn, ops_max, 0) { Err(Error::TooManyOps) } else { Ok(()) }
}

fn exceeds(txn: &[u8], ops_max: u32, depth: u32) -> bool {
    let mut lengths = [0_u32; 3];
    let items = || messages(txn).filter(|(number, _)| (COMPARE..COMPARE + 3).contains(number));
    items().for_each(|(number, _)| lengths[(number - COMPARE) as usize] += 1);
    let Some(left) = ops_max.checked_sub(lengths.into_iter().fold(0, u32::max)) else { return true };
    let requests = items().filter(|(number, _)| *number != COMPARE).flat_map(|(_, op)| messages(op));
    let mut nested = requests.filter(|(number, _)| *number == REQUEST_TXN);
    depth < NESTING_MAX && nested.any(|(_, txn)| exceeds(txn, left, depth + 1))
}

/// Returns the number and the content of each length-delimited field, up to the first malformed field.
fn messages(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                return Some((number, rest.split_off(..length)?));
            }
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        }
        None
    })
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
