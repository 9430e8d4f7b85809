//! Finds the place of a key among fixed, sorted keys that have long common prefixes.
//!
//! A binary search would compare the prefixes again at every step. The finder is a trie instead. Each node checks the
//! prefix of its keys once, and then searches their next few bytes as numbers, which lie next to each other in memory.

use alloc::vec;
use alloc::vec::Vec;

use super::common;
use super::sorter::{WINDOW_BYTES, window};

#[derive(Debug)]
pub(crate) struct Finder {
    /// The root comes first.
    nodes: Vec<Node>,
}

/// Consecutive keys, without the bytes that the node's ancestors have examined.
#[derive(Debug)]
struct Node {
    /// The prefix that all keys share.
    shared: Vec<u8>,
    /// The distinct [`window`]s that follow the prefix, ascending.
    windows: Vec<u64>,
    /// For each window, the position of its first key, and the node of its keys if they continue after the window. A last
    /// item has the position after the node's keys.
    groups: Vec<(usize, Option<usize>)>,
}

impl Finder {
    /// `keys` must be strictly ascending.
    pub(crate) fn new(keys: &[Vec<u8>]) -> Self {
        // For each node, the positions of its keys and the number of bytes that its ancestors examine.
        let (mut nodes, mut planned) = (Vec::new(), vec![(0..keys.len(), 0)]);
        while let Some((range, depth)) = planned.get(nodes.len()).cloned() {
            let (mut start, keys) = (range.start, &keys[range]);
            let [first, last] = [keys.first(), keys.last()].map(|key| key.map_or(&[][..], |key| &key[depth..]));
            let shared = first[..common(first, last)].to_vec();
            let depth = depth + shared.len();
            let (mut windows, mut groups) = (Vec::new(), Vec::new());
            for group in keys.chunk_by(|a, b| window(&a[depth..]) == window(&b[depth..])) {
                let rest = &group[0][depth..];
                let child = (rest.len() > WINDOW_BYTES).then_some(planned.len());
                planned.extend(child.map(|_| (start..start + group.len(), depth + WINDOW_BYTES)));
                windows.push(window(rest));
                groups.push((start, child));
                start += group.len();
            }
            groups.push((start, None));
            nodes.push(Node { shared, windows, groups });
        }
        Self { nodes }
    }

    /// Returns the number of keys that are less than or equal to `key`.
    pub(crate) fn count_through(&self, mut key: &[u8]) -> usize {
        let mut node = &self.nodes[0];
        loop {
            let Node { shared, windows, groups } = node;
            let Some(rest) = key.strip_prefix(&shared[..]) else {
                return groups[if *key < **shared { 0 } else { windows.len() }].0;
            };
            match windows.binary_search(&window(rest)) {
                Err(at) => return groups[at].0,
                Ok(at) => match groups[at].1 {
                    Some(child) => (node, key) = (&self.nodes[child], &rest[WINDOW_BYTES..]),
                    None => return groups[at + 1].0,
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    /// Keys that are prefixes of each other, end in zeros, and differ within a window or far behind it.
    fn any_key() -> impl Strategy<Value = Vec<u8>> {
        const PARTS: &[&[u8]] = &[b"\0", b"\xff", b"a", b"\0\0\0", b"/window", b"/registry"];
        vec(prop::sample::select(PARTS), 0..6).prop_map(|parts| parts.concat())
    }

    proptest! {
        #[test]
        fn the_result_equals_that_of_a_binary_search(
            prefix in any_key(),
            keys in btree_set(any_key(), 0..60),
            others in vec(any_key(), 0..60),
        ) {
            let prefixed = |key: &Vec<u8>| [&prefix[..], key].concat();
            let keys: Vec<Vec<u8>> = keys.iter().map(prefixed).collect();
            let finder = Finder::new(&keys);
            for key in others.iter().map(prefixed).chain(others.clone()).chain(keys.clone()) {
                prop_assert_eq!(finder.count_through(&key), keys.partition_point(|bound| *bound <= key));
            }
        }
    }
}
