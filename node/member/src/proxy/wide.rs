//! Handles *wide* transactions, which have more operations than members accept by default, without decoding them as a whole.
//!
//! A decoded operation can need 50 times its encoded size. The proxy does not know `--max-txn-ops`, so it leaves such a
//! transaction encoded, and a member decides about it.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::bytes::encode;
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;

use super::namespace::Namespace;
use crate::status::{Code, Status};
use crate::wire::txn_ops::{COMPARE, Field, Malformed, REQUEST_TXN, fields, items};

/// A transaction with more comparisons and operations is wide. By default, each of the three lists can have 128.
const ITEMS_MAX: usize = 3 * 128;
/// The deepest nesting of transactions that a member decodes.
const DEPTH_MAX: u32 = 50;

/// Returns whether an encoded `TxnRequest` is wide. Nested transactions count too.
#[must_use]
pub fn is_wide(txn: &[u8]) -> bool {
    /// Returns how many of `allowed` items are left after `txn`, or `None` if it has more.
    fn left(txn: &[u8], allowed: usize) -> Option<usize> {
        items(txn).try_fold(allowed, |allowed, item| {
            item.nested().try_fold(allowed.checked_sub(1)?, |allowed, txn| left(txn, allowed))
        })
    }
    left(txn, ITEMS_MAX).is_none()
}

/// Adds the prefix of `namespace` to all keys of an encoded `TxnRequest`, one operation at a time.
///
/// # Errors
/// The request is malformed, or the prefixes would add more than `growth_max` bytes.
pub fn enter(namespace: &Namespace, txn: Bytes, growth_max: usize) -> Result<Bytes, Status> {
    if namespace.is_empty() {
        return Ok(txn);
    }
    Ok(translate(namespace, &txn, txn.len().saturating_add(growth_max), 0)?.into())
}

fn translate(namespace: &Namespace, txn: &[u8], bytes_max: usize, depth: u32) -> Result<Vec<u8>, Status> {
    let mut translated = Vec::new();
    for field in fields(txn) {
        let item = field?;
        if !item.is_item() {
            continue;
        }
        let content = match item.nested().next() {
            None => translate_leaf(namespace, item).map_err(|_| Malformed)?,
            // A decoder would merge further fields with the nested transaction, or let them replace it.
            Some(_) if depth == DEPTH_MAX || fields(item.content).count() > 1 => return Err(Malformed.into()),
            Some(nested) => {
                let mut op = Vec::new();
                encode(REQUEST_TXN, &translate(namespace, nested, bytes_max - translated.len(), depth + 1)?, &mut op);
                op
            }
        };
        encode(item.number, &content, &mut translated);
        if translated.len() > bytes_max {
            return Err(Error::RequestTooLarge.into());
        }
    }
    Ok(translated)
}

/// Translates a comparison, or an operation that is not a transaction.
fn translate_leaf(namespace: &Namespace, item: Field<'_>) -> Result<Vec<u8>, prost::DecodeError> {
    if item.number == COMPARE {
        let mut compare = pb::Compare::decode(item.content)?;
        namespace.enter_range(&mut compare.key, &mut compare.range_end);
        return Ok(compare.encode_to_vec());
    }
    let mut op = pb::RequestOp::decode(item.content)?;
    namespace.enter_op(&mut op);
    Ok(op.encode_to_vec())
}

impl From<Malformed> for Status {
    fn from(_: Malformed) -> Self {
        Self::new(Code::Internal, "grpc: error unmarshalling request: the transaction is malformed")
    }
}

#[cfg(test)]
mod tests {
    use pb::request_op::Request;

    use super::*;

    fn op(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    /// Returns a transaction with `count` items in each list.
    fn flat(count: usize) -> pb::TxnRequest {
        let compare = pb::Compare { key: "c".into(), range_end: "d".into(), ..Default::default() };
        let put = pb::PutRequest { key: "p".into(), value: "v".into(), ..Default::default() };
        let delete = pb::DeleteRangeRequest { key: "d".into(), range_end: "\0".into(), ..Default::default() };
        pb::TxnRequest {
            compare: vec![compare; count],
            success: vec![op(Request::RequestPut(put)); count],
            failure: vec![op(Request::RequestDeleteRange(delete)); count],
        }
    }

    fn around(inner: pb::TxnRequest, count: usize) -> pb::TxnRequest {
        pb::TxnRequest { failure: vec![op(Request::RequestTxn(inner)); count], ..flat(1) }
    }

    #[test]
    fn the_items_of_all_levels_count() {
        for (txn, expected) in
            [(flat(128), false), (flat(129), true), (around(flat(10), 12), false), (around(flat(10), 13), true)]
        {
            assert_eq!(is_wide(&txn.encode_to_vec()), expected);
        }
    }

    #[test]
    fn the_keys_get_the_same_prefixes_as_in_a_decoded_transaction() {
        let (namespace, mut txn) = (Namespace::new("app/"), around(around(flat(100), 2), 2));
        let encoded = Bytes::from(txn.encode_to_vec());
        namespace.enter_txn(&mut txn);
        let growth = txn.encoded_len() - encoded.len();
        assert_eq!(enter(&namespace, encoded.clone(), growth).unwrap(), txn.encode_to_vec());
        assert_eq!(enter(&namespace, encoded, growth - 1), Err(Error::RequestTooLarge.into()));
    }

    #[test]
    fn no_part_of_a_malformed_transaction_passes() {
        let whole = flat(200).encode_to_vec();
        let deep = (0..=DEPTH_MAX).fold(flat(1), |inner, _| around(inner, 1)).encode_to_vec();
        let (nested, delete) = (op(Request::RequestTxn(flat(1))), flat(1).failure.remove(0));
        let mut ambiguous = Vec::new();
        encode(COMPARE + 1, &[nested.encode_to_vec(), delete.encode_to_vec()].concat(), &mut ambiguous);
        // The last one has a number in the place of a comparison.
        for txn in [whole[..whole.len() - 1].to_vec(), deep, ambiguous, vec![0x08, 0x01]] {
            assert_eq!(enter(&Namespace::new("app/"), txn.into(), usize::MAX), Err(Malformed.into()));
        }
    }
}
