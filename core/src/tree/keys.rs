//! A node's keys, packed into one allocation that copies of the node share.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::ops::Range;

use crate::Blob;

/// A sorted list of byte strings in one buffer. Their common prefix is stored once, because neighbouring keys in a
/// large store share most of their bytes. Every change rebuilds the buffer, and cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    len: u32,
    /// The length of the stored prefix. The keys may have a longer common prefix.
    shared: u32,
    /// The prefix, then the end offset of each key's suffix as an ascending 32-bit number, then the concatenated
    /// suffixes.
    packed: Arc<[u8]>,
}

/// A key in a tree, borrowed as its node's shared prefix and its own suffix.
#[derive(Clone, Copy)]
pub(crate) struct Key<'a> {
    shared: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Key<'a> {
    /// Wraps the key that consists of `shared` followed by `rest`.
    pub(crate) fn new(shared: &'a [u8], rest: &'a [u8]) -> Self {
        Self { shared, rest }
    }

    /// Wraps a contiguous key.
    pub(crate) fn whole(key: &'a [u8]) -> Self {
        Self { shared: &[], rest: key }
    }

    /// Returns the key without its first `bytes` bytes.
    pub(super) fn skip(self, bytes: usize) -> Self {
        let in_shared = bytes.min(self.shared.len());
        Self { shared: &self.shared[in_shared..], rest: &self.rest[bytes - in_shared..] }
    }

    pub(crate) fn to_vec(self) -> Vec<u8> {
        [self.shared, self.rest].concat()
    }

    pub(crate) fn to_blob(self) -> Blob {
        Blob::from(self.to_vec())
    }

    /// Replaces the contents of `buffer` with the key.
    pub(crate) fn copy_into(self, buffer: &mut Vec<u8>) {
        buffer.clear();
        self.append_to(buffer);
    }

    pub(crate) fn len(self) -> usize {
        self.shared.len() + self.rest.len()
    }

    pub(crate) fn append_to(self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(self.shared);
        buffer.extend_from_slice(self.rest);
    }

    /// Compares the key with another key of a tree.
    pub(crate) fn cmp_key(self, other: Key<'_>) -> Ordering {
        if self.shared == other.shared {
            return self.rest.cmp(other.rest);
        }
        self.shared.iter().chain(self.rest).cmp(other.shared.iter().chain(other.rest))
    }

    /// Compares the key with `other`.
    pub(crate) fn cmp(self, other: &[u8]) -> Ordering {
        match other.split_at_checked(self.shared.len()) {
            Some((start, rest)) => self.shared.cmp(start).then_with(|| self.rest.cmp(rest)),
            None => self.shared.cmp(other),
        }
    }
}

impl fmt::Debug for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_blob().fmt(f)
    }
}

const END: usize = size_of::<u32>();

/// The suffixes of some consecutive keys.
struct Run<'a> {
    ends: &'a [[u8; END]],
    /// The offset at which the first suffix starts, on the same scale as `ends`.
    start: usize,
    bytes: &'a [u8],
}

impl Keys {
    fn pack(shared: &[u8], runs: &[Run<'_>]) -> Self {
        let (len, bytes) =
            runs.iter().fold((0, 0), |(len, bytes), run| (len + run.ends.len(), bytes + run.bytes.len()));
        let (mut packed, mut before) = (Vec::with_capacity(shared.len() + len * END + bytes), 0);
        packed.extend_from_slice(shared);
        for Run { ends, start, bytes } in runs {
            let shift = offset(before).wrapping_sub(offset(*start));
            for end in *ends {
                packed.extend_from_slice(&u32::from_ne_bytes(*end).wrapping_add(shift).to_ne_bytes());
            }
            before += bytes.len();
        }
        runs.iter().for_each(|run| packed.extend_from_slice(run.bytes));
        Self { len: offset(len), shared: offset(shared.len()), packed: packed.into() }
    }

    fn run(&self, keys: Range<usize>) -> Run<'_> {
        let (ends, bytes) = self.parts();
        let (start, end) = (start(ends, keys.start), start(ends, keys.end));
        Run { ends: &ends[keys], start, bytes: &bytes[start..end] }
    }

    /// Returns the prefix that all keys share.
    fn shared(&self) -> &[u8] {
        &self.packed[..self.shared as usize]
    }

    /// Returns the end offsets of the suffixes, and their bytes.
    fn parts(&self) -> (&[[u8; END]], &[u8]) {
        let (ends, bytes) = self.packed[self.shared as usize..].split_at(self.len() * END);
        (ends.as_chunks().0, bytes)
    }

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// Returns the number of bytes that the prefix and the suffixes occupy.
    pub(super) fn bytes(&self) -> usize {
        self.packed.len() - self.len() * END
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.packed.len()
    }

    pub(super) fn get(&self, at: usize) -> Key<'_> {
        Key { shared: self.shared(), rest: find(self.parts(), at) }
    }

    /// Returns `Ok` with the position of `key`, or `Err` with the position at which it would be inserted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(rest) = key.strip_prefix(self.shared()) else {
            return Err(if *key < *self.shared() { 0 } else { self.len() });
        };
        let (parts, mut low, mut high) = (self.parts(), 0, self.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match find(parts, middle).cmp(rest) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    pub(super) fn insert(&mut self, at: usize, key: &[u8]) {
        let Some(rest) = key.strip_prefix(self.shared()) else {
            let mut keys = Packer::default();
            (0..at).for_each(|at| keys.push(self.get(at)));
            keys.push(Key::whole(key));
            (at..self.len()).for_each(|at| keys.push(self.get(at)));
            *self = keys.take();
            return;
        };
        let end = offset(rest.len()).to_ne_bytes();
        let inserted = Run { ends: &[end], start: 0, bytes: rest };
        *self = Self::pack(self.shared(), &[self.run(0..at), inserted, self.run(at..self.len())]);
    }

    pub(super) fn remove(&mut self, at: usize) {
        *self = Self::pack(self.shared(), &[self.run(0..at), self.run(at + 1..self.len())]);
    }

    /// Keeps the first `at` keys and returns the others.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let pack = |range: Range<usize>| {
            let mut keys = Packer::default();
            range.for_each(|at| keys.push(self.get(at)));
            keys.take()
        };
        let (left, right) = (pack(0..at), pack(at..self.len()));
        *self = left;
        right
    }

    /// Appends the keys of `other`, which must all be greater.
    pub(super) fn append(&mut self, other: &Self) {
        let mut keys = Packer::default();
        for from in [&*self, other] {
            (0..from.len()).for_each(|at| keys.push(from.get(at)));
        }
        *self = keys.take();
    }

    /// Returns a split position that leaves about half of the bytes, and at least one key, on each side.
    pub(super) fn middle(&self) -> usize {
        let (ends, bytes) = self.parts();
        ends.partition_point(|end| u32::from_ne_bytes(*end) as usize <= bytes.len() / 2).clamp(1, self.len() - 1)
    }
}

/// Builds [`Keys`] from keys that are pushed in ascending order.
#[derive(Debug, Default)]
pub(super) struct Packer {
    bytes: Vec<u8>,
    /// Where each key ends in `bytes`.
    ends: Vec<usize>,
}

impl Packer {
    /// Returns the total length of the keys.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The last key.
    fn last(&self) -> Option<&[u8]> {
        let start = self.ends.iter().rev().nth(1).copied().unwrap_or(0);
        (!self.ends.is_empty()).then(|| &self.bytes[start..])
    }

    pub(super) fn push(&mut self, key: Key<'_>) {
        key.append_to(&mut self.bytes);
        self.ends.push(self.bytes.len());
    }

    /// Returns the keys pushed so far, and resets the packer.
    pub(super) fn take(&mut self) -> Keys {
        // The keys are sorted, so all of them share the common prefix of the first and last key.
        let first = &self.bytes[..self.ends.first().copied().unwrap_or(0)];
        let shared = common(first, self.last().unwrap_or_default());
        let len = self.ends.len();
        let mut packed = Vec::with_capacity(shared + len * END + self.bytes.len() - len * shared);
        packed.extend_from_slice(&first[..shared]);
        for (at, end) in self.ends.iter().enumerate() {
            packed.extend_from_slice(&offset(end - (at + 1) * shared).to_ne_bytes());
        }
        let mut start = 0;
        for end in self.ends.drain(..) {
            packed.extend_from_slice(&self.bytes[start + shared..end]);
            start = end;
        }
        self.bytes.clear();
        Keys { len: offset(len), shared: offset(shared), packed: packed.into() }
    }
}

/// Returns the length of the common prefix of `a` and `b`.
pub(crate) fn common(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Returns the offset at which the suffix of key `at` starts.
fn start(ends: &[[u8; END]], at: usize) -> usize {
    if at == 0 { 0 } else { u32::from_ne_bytes(ends[at - 1]) as usize }
}

fn find<'a>((ends, bytes): (&[[u8; END]], &'a [u8]), at: usize) -> &'a [u8] {
    &bytes[start(ends, at)..start(ends, at + 1)]
}

fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a node's keys are split long before 4 GiB")
}

/// Reserves room for `more` elements and a little extra, so that not every insert reallocates. It does not double the
/// capacity, because that memory would never be freed.
pub(super) fn grow<T>(vec: &mut Vec<T>, more: usize) {
    if vec.capacity() - vec.len() < more {
        vec.reserve_exact(more * 4);
    }
}
