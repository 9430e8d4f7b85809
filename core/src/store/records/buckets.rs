//! Distributes index entries to buckets of consecutive keys, so that each bucket can be sorted on its own, within the
//! processor's cache. The boundaries between buckets come from a sample of the keys.

use alloc::borrow::ToOwned as _;
use alloc::vec;
use alloc::vec::Vec;

use super::super::index::Newest;
use super::super::rows::{leb128, take_leb128};
use crate::knob::Knob;
use crate::tree::{Finder, Numbers as _, Stamp, common};

/// The number of entries that a bucket should have.
const ENTRIES: u64 = 4096;
/// A bucket with more entries is divided again, because its entries take several times more memory while they are sorted.
pub(super) const ENTRIES_MAX: u64 = 8 * ENTRIES;
/// The number of buckets that are filled at once is limited, because the end of each should stay in the cache.
const BUCKETS_MAX: u64 = 1024;
const SAMPLES_PER_BUCKET: usize = 8;
/// A large piece consists of blocks of about this size, so that it grows without copying and is freed step by step.
const BLOCK_BYTES: usize = 15 << 10;

/// Returns the number of keys to sample for this many entries, or 0 if one bucket is enough.
pub(super) fn samples_for(entries: u64) -> usize {
    let buckets =
        usize::try_from((entries / Knob::LoadBucketEntries.or(ENTRIES)).min(BUCKETS_MAX)).expect("it is small");
    if buckets < 2 { 0 } else { buckets * SAMPLES_PER_BUCKET }
}

/// The boundaries between buckets: every key in bucket `i` < key `i` <= every key in bucket `i + 1`.
pub(super) struct Bounds {
    keys: Vec<Vec<u8>>,
    finder: Finder,
    /// For each bucket, the length of the prefix that all its keys share.
    shared: Vec<usize>,
}

/// The entries that one job has added to a bucket, with their keys without the bucket's prefix. Each consists of the number
/// of bytes taken from the previous key, the length of the rest of the key, those bytes, the entry's numbers, and
/// its stamp. The stamp's main revision is stored plus 1, and 0 means that there is no stamp.
#[derive(Clone, Default)]
pub(super) struct Piece {
    /// The full blocks.
    blocks: Vec<Vec<u8>>,
    /// The block that is being filled.
    bytes: Vec<u8>,
    /// The previous key, once a block is full. A large piece suggests that its bucket is wide and has a short prefix.
    previous: Vec<u8>,
    entries: u64,
}

/// The entries of a range of keys, in the order in which they were added.
pub(super) struct Bucket {
    /// The prefix that all keys share.
    pub(super) prefix: Vec<u8>,
    pieces: Vec<Piece>,
}

impl Bounds {
    pub(super) fn new(mut samples: Vec<Vec<u8>>) -> Self {
        samples.sort_unstable();
        let mut keys: Vec<Vec<u8>> = samples.into_iter().step_by(SAMPLES_PER_BUCKET).skip(1).collect();
        keys.dedup();
        let inner = keys.windows(2).map(|pair| common(&pair[0], &pair[1]));
        let shared = [0].into_iter().chain(inner).chain([0]).take(keys.len() + 1).collect();
        Self { finder: Finder::new(&keys), keys, shared }
    }

    /// Returns an empty piece for each bucket.
    pub(super) fn pieces(&self) -> Vec<Piece> {
        vec![Piece::default(); self.shared.len()]
    }

    /// Adds an entry to the piece of its bucket.
    pub(super) fn add(&self, pieces: &mut [Piece], key: &[u8], entry: &Newest) {
        let bucket = self.finder.count_through(key);
        let (Piece { blocks, bytes, previous, entries }, rest) = (&mut pieces[bucket], &key[self.shared[bucket]..]);
        if bytes.len() >= Knob::LoadBlockBytes.or(BLOCK_BYTES) {
            blocks.push(core::mem::take(bytes));
        }
        let taken = common(previous, rest);
        leb128(taken as u64, bytes);
        leb128((rest.len() - taken) as u64, bytes);
        bytes.extend_from_slice(&rest[taken..]);
        if !blocks.is_empty() {
            rest.clone_into(previous);
        }
        for number in entry.to_numbers() {
            leb128(number, bytes);
        }
        match entry.stamp() {
            Some(Stamp { main, sub }) => {
                leb128(main + 1, bytes);
                leb128(sub, bytes);
            }
            None => leb128(0, bytes),
        }
        *entries += 1;
    }

    /// Combines the pieces of all `jobs` into buckets. The added keys were preceded by `prefix`.
    pub(super) fn buckets(&self, prefix: &[u8], jobs: Vec<Vec<Piece>>) -> Vec<Bucket> {
        let bucket = |(at, shared): (usize, &usize)| {
            let shared = self.keys.get(at).map_or(&[][..], |key| &key[..*shared]);
            Bucket { prefix: [prefix, shared].concat(), pieces: Vec::new() }
        };
        let mut buckets: Vec<Bucket> = self.shared.iter().enumerate().map(bucket).collect();
        for pieces in jobs {
            buckets.iter_mut().zip(pieces).for_each(|(bucket, piece)| bucket.pieces.push(piece));
        }
        buckets
    }
}

/// Calls `visit` for each entry in the `blocks` of a [`Piece`].
fn visit_blocks(blocks: impl Iterator<Item = impl AsRef<[u8]>>, visit: &mut impl FnMut(&[u8], Newest)) {
    let number = |bytes: &mut &[u8]| take_leb128(bytes).expect("a block holds whole entries");
    let length = |bytes: &mut &[u8]| usize::try_from(number(bytes)).expect("it was a length");
    let mut key = Vec::new();
    for block in blocks {
        let mut bytes = block.as_ref();
        while !bytes.is_empty() {
            key.truncate(length(&mut bytes));
            let len = length(&mut bytes);
            key.extend_from_slice(bytes.split_off(..len).expect("a block holds whole entries"));
            let numbers = core::array::from_fn(|_| number(&mut bytes));
            let stamp = number(&mut bytes).checked_sub(1).map(|main| Stamp { main, sub: number(&mut bytes) });
            visit(&key, Newest::from_numbers(numbers, stamp));
        }
    }
}

impl Bucket {
    /// Calls `visit` for each entry, with its key without [`Bucket::prefix`]. Frees the memory as it proceeds.
    pub(super) fn drain(&mut self, mut visit: impl FnMut(&[u8], Newest)) {
        self.pieces.drain(..).for_each(|piece| visit_blocks(piece.blocks.into_iter().chain([piece.bytes]), &mut visit));
    }

    /// Divides the bucket if it is too large, using a sample of its own keys. The first sample may not be representative,
    /// for example if keys were created in ascending order.
    pub(super) fn divide(mut self) -> Vec<Self> {
        let entries: u64 = self.pieces.iter().map(|piece| piece.entries).sum();
        if entries <= Knob::LoadBucketEntries.or(ENTRIES_MAX / 2) * 2 {
            return vec![self];
        }
        let (mut samples, mut seen, step) = (Vec::new(), 0_u64, (entries / samples_for(entries) as u64).max(1));
        for piece in &self.pieces {
            visit_blocks(piece.blocks.iter().chain([&piece.bytes]), &mut |key, _| {
                if seen.is_multiple_of(step) {
                    samples.push(key.to_vec());
                }
                seen += 1;
            });
        }
        let bounds = Bounds::new(samples);
        let mut pieces = bounds.pieces();
        self.drain(|key, entry| bounds.add(&mut pieces, key, &entry));
        bounds.buckets(&self.prefix, vec![pieces])
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::Revision;
    use crate::store::index::Meta;
    use crate::store::revisions::Rev;

    #[test]
    fn buckets_stay_small_and_in_order_despite_a_poor_sample() {
        let key = |n: i64| format!("/registry/{}", n % 70_000).into_bytes();
        let bounds = Bounds::new((0..24).map(|n| key([0, 10, 9][n / 8])).collect());
        let job = |numbers: core::ops::Range<i64>| {
            let mut pieces = bounds.pieces();
            for n in numbers {
                bounds.add(&mut pieces, &key(n), &Newest::new(Rev::tombstone(Revision(n), 0), Meta::TOMBSTONE));
            }
            pieces
        };
        let mut found = Vec::new();
        for mut bucket in
            bounds.buckets(&[], vec![job(0..50_000), job(50_000..80_000)]).into_iter().flat_map(Bucket::divide)
        {
            let (start, prefix) = (found.len(), bucket.prefix.clone());
            bucket.drain(|rest, entry| found.push(([&prefix[..], rest].concat(), entry.last().main().0)));
            found[start..].sort_by(|a, b| a.0.cmp(&b.0));
            assert!((found.len() - start) as u64 <= ENTRIES_MAX);
        }
        let mut expected: Vec<_> = (0..80_000).map(|n| (key(n), n)).collect();
        expected.sort_unstable();
        assert!(found == expected);
    }
}
