//! Chooses the range of each request of a scan.
//!
//! etcd counts all keys in a request's range, even beyond the limit. A scan would take quadratic time if each request
//! reached to its end. So a request covers only a window: the unread keys that share some leading bits. The window
//! narrows if it holds many pages, and widens when it is exhausted.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_api::etcdserverpb::RangeResponse;

use crate::key_range::prefix_end;

/// A window with more than this many pages is narrowed.
const PAGES_MAX: u64 = 8;
/// A window widens by this many bits. The step doubles while the windows are empty.
const STEP_BITS: usize = 2;
/// The `range_end` of a range without an upper bound.
const UNBOUNDED: &[u8] = b"\0";

pub(super) struct Window {
    /// The start of the unread range, or `None` once the scan is complete.
    start: Option<Bytes>,
    /// The `range_end` of the whole scan.
    end: Bytes,
    /// The number of leading bits that the keys in the window share with `start`.
    shared_bits: usize,
    step_bits: usize,
    last_key: Option<Bytes>,
    /// The offsets, in bits, of the bytes in which neighboring pages have differed. No step passes one of them, because
    /// it could take in all remaining keys.
    forks: BTreeSet<usize>,
}

impl Window {
    pub(super) fn new(start: Bytes, end: Bytes) -> Self {
        Self { start: Some(start), end, shared_bits: 0, step_bits: STEP_BITS, last_key: None, forks: BTreeSet::new() }
    }

    /// Returns the `key` and the `range_end` of the next request, if there is one.
    pub(super) fn range(&self) -> Option<(Bytes, Bytes)> {
        let start = self.start.clone()?;
        let end = end_of_bits(&start, self.shared_bits);
        Some((start, if self.is_before_end(&end) { end.into() } else { self.end.clone() }))
    }

    /// Moves past `page`, which is the response to the request for [`range`](Self::range).
    pub(super) fn advance(&mut self, page: &RangeResponse, may_narrow: bool) {
        let Some((_, end)) = self.range() else { return };
        let (Some(first), Some(last)) = (page.kvs.first(), page.kvs.last()) else {
            self.widen(2 * self.step_bits);
            self.skip_to(end);
            return;
        };
        let page_bits = common_bits(self.last_key.as_ref().unwrap_or(&first.key), &last.key);
        self.last_key = Some(Bytes::copy_from_slice(&last.key));
        self.forks.insert(page_bits - page_bits % 8);
        if page.more {
            if may_narrow && page.count.unsigned_abs() > PAGES_MAX * page.kvs.len() as u64 {
                self.shared_bits = self.shared_bits.max(page_bits.saturating_sub(STEP_BITS));
            }
            self.skip_to([&last.key[..], b"\0"].concat().into());
        } else {
            self.widen(STEP_BITS);
            self.skip_to(end);
        }
    }

    fn widen(&mut self, step_bits: usize) {
        let widest = self.shared_bits.saturating_sub(step_bits);
        let fork = self.forks.range(widest..self.shared_bits).next_back().copied();
        self.shared_bits = fork.unwrap_or(widest);
        self.step_bits = if fork.is_some() { STEP_BITS } else { step_bits };
    }

    /// Continues at `position`, which has the form of a `range_end`.
    pub(super) fn skip_to(&mut self, position: Bytes) {
        self.start = self.is_before_end(&position).then_some(position);
    }

    fn is_before_end(&self, position: &[u8]) -> bool {
        position != UNBOUNDED && (self.end == UNBOUNDED || *position < *self.end)
    }
}

/// Returns the `range_end` of the keys that share their first `bits` with `key`.
fn end_of_bits(key: &[u8], bits: usize) -> Vec<u8> {
    let mut prefix = key.to_vec();
    prefix.resize(bits / 8 + 1, 0);
    prefix[bits / 8] |= 0xff >> (bits % 8);
    prefix_end(&prefix)
}

fn common_bits(a: &[u8], b: &[u8]) -> usize {
    match a.iter().zip(b).position(|(a, b)| a != b) {
        Some(at) => 8 * at + (a[at] ^ b[at]).leading_zeros() as usize,
        None => 8 * a.len().min(b.len()),
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

    use quorate_api::mvccpb::KeyValue;

    use super::*;

    #[derive(Debug, Default)]
    struct Cost {
        requests: usize,
        counted_keys: usize,
    }

    fn hash(number: u64) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(number)
    }

    fn sorted(keys: impl Iterator<Item = Vec<u8>>) -> Vec<Bytes> {
        BTreeSet::from_iter(keys).into_iter().map(Bytes::from).collect()
    }

    fn within<'a>(keys: &'a [Bytes], start: &[u8], end: &[u8]) -> &'a [Bytes] {
        let rest = &keys[keys.partition_point(|key| **key < *start)..];
        &rest[..rest.partition_point(|key| end == UNBOUNDED || **key < *end || end.is_empty() && **key == *start)]
    }

    /// Scans a range of `keys`, and checks that it returns each of its keys once.
    fn scan(keys: &[Bytes], start: &[u8], end: &[u8], limit: usize) -> Cost {
        let mut window = Window::new(start.to_vec().into(), end.to_vec().into());
        let mut cost = Cost::default();
        let mut read = Vec::new();
        while let Some((start, end)) = window.range() {
            let found = within(keys, &start, &end);
            let kvs = found.iter().take(limit).map(|key| KeyValue { key: key.clone(), ..Default::default() }).collect();
            let page = RangeResponse { header: None, kvs, more: found.len() > limit, count: found.len() as i64 };
            window.advance(&page, true);
            read.extend(page.kvs.into_iter().map(|kv| kv.key));
            cost.requests += 1;
            cost.counted_keys += found.len();
        }
        assert!(read == within(keys, start, end), "{start:?}..{end:?} with the limit {limit}");
        cost
    }

    #[test]
    fn every_key_of_any_range_is_read_once() {
        let key = |number| {
            let [length, bytes @ ..] = hash(number).to_le_bytes().map(usize::from);
            Vec::from_iter(bytes[..=length % 5].iter().map(|byte| [0, 1, 0x7f, 0xfe, 0xff][byte % 5]))
        };
        for seed in 0..200 {
            let keys = sorted((0..300).map(|number| key(1000 * seed + number)));
            let limit = 1 + seed as usize % 4;
            scan(&keys, b"\0", UNBOUNDED, limit);
            for end in [Vec::new(), key(seed + 1), prefix_end(&key(seed))] {
                scan(&keys, &key(seed), &end, limit);
            }
        }
    }

    #[test]
    fn ten_times_the_keys_cost_at_most_twenty_times_as_much() {
        const LIMIT: usize = 20;
        let shapes: [fn(u64) -> Vec<u8>; 5] = [
            |number| format!("app/{number:08}").into(),
            |number| format!("app/{number}/state").into(),
            |number| format!("app/{:016x}", hash(number)).into(),
            |number| hash(number).to_le_bytes().into(),
            |number| format!("/registry/pods/team-{}/web-frontend-canary-{:x}", number / 70, hash(number)).into(),
        ];
        for (index, shape) in shapes.into_iter().enumerate() {
            let [few, many] =
                [10_000, 100_000].map(|count| scan(&sorted((0..count).map(shape)), b"\0", UNBOUNDED, LIMIT));
            assert!(many.counted_keys <= 20 * few.counted_keys, "shape {index}: {few:?}, {many:?}");
            assert!(many.requests <= 4 * 100_000 / LIMIT, "shape {index}: {many:?}");
        }
    }
}
