//! Key ranges, as commands build them and as the output shows them.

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
