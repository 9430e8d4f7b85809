//! Key ranges, as commands build them and as the output shows them.

use bytes::Bytes;

/// The range of all keys that begin with `key`.
pub(crate) fn prefix_range(key: &[u8]) -> (Bytes, Bytes) {
    if key.is_empty() {
        return (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    }
    (Bytes::copy_from_slice(key), Bytes::from(prefix_end(key)))
}

/// The range end that selects all keys with the prefix `key`. It is a zero byte if the range is unbounded.
pub(crate) fn prefix_end(key: &[u8]) -> Vec<u8> {
    let mut end = key.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}
