//! Sorts entries whose keys have long common prefixes.
//!
//! Comparing such keys is slow, because every comparison reads both prefixes again. The sorter instead skips the prefix
//! that all keys share, and sorts by the next few bytes as a number. It repeats this for each group of keys that are
//! still tied.

use alloc::vec;
use alloc::vec::Vec;

use super::keys::common;

/// A list of entries that can be sorted by key. Entries with equal keys stay in the order in which they were added.
#[derive(Debug)]
pub(crate) struct Sorter<V> {
    keys: Vec<u8>,
    /// The offset in `keys` at which each key starts, followed by the length of `keys`.
    starts: Vec<usize>,
    items: Vec<V>,
    /// For each entry, a [`window`] of its key and its position in `items`.
    order: Vec<(u64, usize)>,
}

/// The number of a key's bytes in a [`window`].
pub(crate) const WINDOW_BYTES: usize = 7;

/// Returns a number that orders keys by their first [`WINDOW_BYTES`] bytes. Its lowest byte is the length of the key, or
/// 8 if the key is longer than the window.
#[inline]
pub(crate) fn window(key: &[u8]) -> u64 {
    if let Some(bytes) = key.first_chunk() {
        return (u64::from_be_bytes(*bytes) & !0xff) | 8;
    }
    let mut bytes = [0; 8];
    bytes[..key.len()].copy_from_slice(key);
    u64::from_be_bytes(bytes) | key.len() as u64
}

impl<V> Default for Sorter<V> {
    fn default() -> Self {
        Self { keys: Vec::new(), starts: vec![0], items: Vec::new(), order: Vec::new() }
    }
}

impl<V> Sorter<V> {
    pub(crate) fn push(&mut self, key: &[u8], item: V) {
        self.keys.extend_from_slice(key);
        self.starts.push(self.keys.len());
        self.order.push((0, self.items.len()));
        self.items.push(item);
    }

    /// Returns the items in the order in which they were added.
    pub(crate) fn items(&self) -> &[V] {
        &self.items
    }

    /// Returns the total length of the keys.
    pub(crate) fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn sort(&mut self) {
        let key = |at: usize| &self.keys[self.starts[at]..self.starts[at + 1]];
        // Each range of `order` holds keys that are equal in their first `depth` bytes.
        let mut unsorted = vec![(0..self.order.len(), 0)];
        while let Some((range, mut depth)) = unsorted.pop() {
            let (mut start, order) = (range.start, &mut self.order[range]);
            let Some((_, first)) = order.first() else { continue };
            let mut shared = &key(*first)[depth..];
            for (_, at) in &order[1..] {
                if shared.is_empty() {
                    break;
                }
                let rest = &key(*at)[depth..];
                if !rest.starts_with(shared) {
                    shared = &shared[..common(shared, rest)];
                }
            }
            depth += shared.len();
            order.iter_mut().for_each(|(number, at)| *number = window(&key(*at)[depth..]));
            order.sort_unstable_by_key(|(number, _)| *number);
            for tied in order.chunk_by_mut(|a, b| a.0 == b.0) {
                if tied.len() > 1 {
                    if tied[0].0 & 0xff > WINDOW_BYTES as u64 {
                        unsorted.push((start..start + tied.len(), depth + WINDOW_BYTES));
                    } else {
                        tied.sort_unstable_by_key(|(_, at)| *at);
                    }
                }
                start += tied.len();
            }
        }
    }

    /// Returns the entries, in key order after [`Sorter::sort`].
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.order.iter().map(|&(_, at)| (&self.keys[self.starts[at]..self.starts[at + 1]], &self.items[at]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Keys that repeat, are prefixes of each other, end in zeros, and differ within a window or far behind it.
    fn any_key() -> impl Strategy<Value = Vec<u8>> {
        const PARTS: &[&[u8]] = &[b"\0", b"\xff", b"a", b"\0\0\0", b"/registry"];
        vec(prop::sample::select(PARTS), 0..6).prop_map(|parts| parts.concat())
    }

    proptest! {
        #[test]
        fn entries_are_sorted_by_key_and_then_by_age(keys in vec(any_key(), 0..300)) {
            let mut sorter = Sorter::default();
            keys.iter().enumerate().for_each(|(at, key)| sorter.push(key, at));
            sorter.sort();
            let mut expected: Vec<(&[u8], usize)> = keys.iter().map(|key| &key[..]).zip(0..).collect();
            expected.sort_unstable();
            prop_assert_eq!(sorter.iter().map(|(key, at)| (key, *at)).collect::<Vec<_>>(), expected);
        }
    }
}
