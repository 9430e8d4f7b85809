//! The condition of an atomic change that covers the keys of its prefix that it does not write.

use bytes::Bytes;
use quorate_api::etcdserverpb::Compare;

use crate::guarded::is_unwritten_since;
use crate::key_range::prefix_range;

/// Fails a transaction if a key with a prefix has been created or changed. A comparison cannot detect a deleted key.
pub(super) struct Fence {
    pub(super) prefix: Bytes,
    /// One comparison for each gap between the exempt keys.
    pub(super) comparisons: Vec<Compare>,
}

impl Fence {
    /// Forbids writes after `revision` to all keys with `prefix`, except to the `exempt` keys, which must be ascending.
    pub(super) fn new(prefix: &[u8], revision: i64, exempt: Vec<Bytes>) -> Self {
        let (mut start, end) = prefix_range(prefix);
        let mut comparisons = Vec::new();
        for key in exempt {
            let successor = Bytes::from([&key[..], b"\0"].concat());
            if start < key {
                comparisons.push(is_unwritten_since(&start, key, revision));
            }
            start = successor;
        }
        comparisons.push(is_unwritten_since(&start, end, revision));
        Self { prefix: Bytes::copy_from_slice(prefix), comparisons }
    }
}
