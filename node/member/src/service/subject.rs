//! A summary of a request for log lines.

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;

/// The parts of a request that may be logged. It never contains a value, and it is cheap to create.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The key, or the first one of a txn.
    pub key: Bytes,
    /// The end of the range.
    pub range_end: Bytes,
    /// Bytes of the value that is put.
    pub value_bytes: Option<usize>,
    /// For a txn, the numbers of compares, success operations and failure operations.
    pub txn: Option<[usize; 3]>,
}

impl Subject {
    pub(super) fn of_txn(txn: &pb::TxnRequest) -> Self {
        let first_key = |ops: &[pb::RequestOp]| match ops.first()?.request.as_ref()? {
            pb::request_op::Request::RequestRange(range) => Some(range.key.clone()),
            pb::request_op::Request::RequestPut(put) => Some(put.key.clone()),
            pb::request_op::Request::RequestDeleteRange(delete) => Some(delete.key.clone()),
            pb::request_op::Request::RequestTxn(_) => None,
        };
        let compared = txn.compare.first().map(|compare| compare.key.clone());
        Self {
            key: compared.or_else(|| first_key(&txn.success)).or_else(|| first_key(&txn.failure)).unwrap_or_default(),
            txn: Some([txn.compare.len(), txn.success.len(), txn.failure.len()]),
            ..Self::default()
        }
    }
}
