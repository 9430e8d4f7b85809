//! The request limits of simulated members. Clients send requests that test these limits.

/// The longest list of a txn. The lists of a nested txn may have what those around it leave. (etcd: `--max-txn-ops`)
pub(crate) const TXN_OPS_MAX: usize = 128;

/// A larger write is refused. (etcd: `--max-request-bytes`)
pub(crate) const REQUEST_BYTES_LIMIT: usize = 3 << 19;

/// A smaller request is not too large, even with the bytes that the log adds.
pub(crate) const REQUEST_BYTES_MAX: usize = REQUEST_BYTES_LIMIT - 64;
