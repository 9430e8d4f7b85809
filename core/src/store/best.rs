//! Selects the first keys of a sorted range, while holding no more keys than the range's limit.

use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};
use core::ops::ControlFlow;

use super::allowance::{Allowance, PAIR_BYTES};
use super::range::key_value;
use super::select::{Created, Found, Selection};
use crate::knob::Knob;
use crate::request::{KeyValue, SortOrder, SortTarget};
use crate::tree::Order;
use crate::{Blob, Revision};

/// Up to this many candidates are held even if the allowance has no room for them, so that a short attempt with a small
/// limit reports its exact need.
const FREE_CANDIDATES: usize = 256;
/// A sort by value reads the values in groups of about this many bytes.
const GROUP_BYTES: u64 = 64 << 10;

/// The `limit` lowest items seen so far.
struct Best<T> {
    heap: BinaryHeap<T>,
    limit: usize,
    /// Whether more than `limit` items were seen.
    more: bool,
}

impl<T: Ord> Best<T> {
    fn new(limit: usize) -> Self {
        Self { heap: BinaryHeap::new(), limit, more: false }
    }

    fn offer(&mut self, item: T) {
        if self.heap.len() < self.limit {
            return self.heap.push(item);
        }
        self.more = true;
        let mut worst = self.heap.peek_mut().expect("the limit is not 0");
        if item < *worst {
            *worst = item;
        }
    }

    /// Returns the items in ascending order. The heap's own sort is several times slower on a large range.
    fn into_sorted(self) -> impl Iterator<Item = T> {
        let mut items = self.heap.into_vec();
        items.sort_unstable();
        items.into_iter()
    }
}

/// A key with its rank in the sort. It is ordered by rank, and then by key.
struct Ranked<'a, R>(R, Found<'a>);

impl<R: Ord> Ord for Ranked<'_, R> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0).then_with(|| self.1.key.cmp_key(other.1.key))
    }
}

impl<R: Ord> PartialOrd for Ranked<'_, R> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<R: Ord> PartialEq for Ranked<'_, R> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<R: Ord> Eq for Ranked<'_, R> {}

/// A summary of the sizes that the candidates would have in a reply.
#[derive(Default)]
struct Sizes {
    count: u64,
    total: u64,
    smallest: u64,
    largest: u64,
}

impl Sizes {
    fn add(&mut self, bytes: u64) {
        self.smallest = if self.count == 0 { bytes } else { self.smallest.min(bytes) };
        self.largest = self.largest.max(bytes);
        self.total += bytes;
        self.count += 1;
    }

    /// Returns a lower and an upper bound for the total size of any `limit` candidates.
    fn of_any(&self, limit: u64) -> (u64, u64) {
        if limit >= self.count {
            return (self.total, self.total);
        }
        (self.smallest * limit, self.total.min(self.largest.saturating_mul(limit)))
    }
}

/// A value in the direction of a sort.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Directed {
    Ascending(Blob),
    Descending(Reverse<Blob>),
}

impl<'a> Selection<'a> {
    /// Calls `visit` for the keys that take part in the sort. With a limit and neither a sort order nor a filter, etcd
    /// takes one key more than the limit in key order, and sorts only those.
    fn each_candidate(
        &self,
        limit: usize,
        order: Order,
        created: &Created,
        allowance: &mut Allowance,
        mut visit: impl FnMut(Found<'a>, &mut Allowance),
    ) {
        let sorts_all = self.request.sort_order != SortOrder::None || self.request.is_filtered();
        let (order, mut left) =
            if sorts_all { (order, usize::MAX) } else { (Order::Ascending, limit.saturating_add(1)) };
        self.each(order, created, allowance, |found, allowance| {
            visit(found, allowance);
            left -= 1;
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }

    /// Returns the first `limit` keys by version, create revision or mod revision, and whether there are more. Ties are
    /// in key order; etcd does not specify their order.
    pub(super) fn best_by_number(&self, limit: usize, allowance: &mut Allowance) -> (Vec<Found<'a>>, bool) {
        let (target, descends) = (self.request.sort_target, self.request.sort_order == SortOrder::Descend);
        if limit > Knob::SortCandidates.or(FREE_CANDIDATES) && !self.has_room_for_candidates(limit, allowance) {
            return (Vec::new(), false);
        }
        let order = match (target, self.request.sort_order) {
            (SortTarget::Create, SortOrder::Ascend) => Order::OldestFirst,
            (SortTarget::Create, SortOrder::Descend) => Order::NewestFirst,
            _ => Order::Ascending,
        };
        let (mut best, created) = (Best::new(limit), self.created());
        self.each_candidate(limit, order, &created, allowance, |mut found, allowance| {
            let number = match target {
                SortTarget::Version => self.meta(&mut found, allowance).version,
                SortTarget::Create => self.meta(&mut found, allowance).create.0,
                _ => found.rev.main().0,
            };
            best.offer(Ranked(if descends { -number } else { number }, found));
            // Once it is known that there are more keys, a key matters only if it can displace the worst one.
            if let Some(Ranked(worst, _)) = best.heap.peek().filter(|_| best.more && order != Order::Ascending) {
                let (min, max) = created.get();
                created.set(if descends { (Revision(-worst), max) } else { (min, Revision(*worst)) });
            }
        });
        let with_values = !self.request.keys_only;
        if !allowance.take(best.heap.iter().map(|Ranked(_, found)| found.bytes(with_values)).sum()) {
            return (Vec::new(), false);
        }
        let more = best.more;
        (best.into_sorted().map(|Ranked(_, found)| found).collect(), more)
    }

    /// Whether the allowance has room for the candidates themselves. If not, takes the reply's size or a lower bound.
    fn has_room_for_candidates(&self, limit: usize, allowance: &mut Allowance) -> bool {
        if allowance.has_room(PAIR_BYTES.saturating_mul(limit as u64)) {
            return true;
        }
        let (mut keys, mut total) = (0, 0);
        self.each(Order::Ascending, &self.created(), allowance, |found, _| {
            keys += 1;
            total += found.bytes(!self.request.keys_only);
            if keys == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let bytes = PAIR_BYTES * keys as u64;
        // Below the limit, the reply has all keys. Its exact size saves a txn one attempt for each such range.
        allowance.has_room(bytes) || allowance.take(if keys < limit { total } else { bytes })
    }

    /// Returns the first `limit` pairs by value, and whether there are more. Ties are in key order.
    ///
    /// The pairs that will be held along the way are not known beforehand, so the allowance must have room for `limit`
    /// pairs of the largest size.
    pub(super) fn best_by_value(&self, limit: usize, allowance: &mut Allowance) -> (Vec<KeyValue>, bool) {
        let (mut total, mut largest, created) = (0, 0, self.created());
        let mut sizes = Sizes::default();
        self.each_candidate(limit, Order::Ascending, &created, allowance, |found, _| {
            sizes.add(found.bytes(!self.request.keys_only));
            total += found.bytes(true);
            largest = largest.max(found.bytes(true));
        });
        if !allowance.reserve(total.min(largest.saturating_mul(limit as u64))) || !allowance.block() {
            let (least, most) = sizes.of_any(limit as u64);
            allowance.take_between(least, most);
            return (Vec::new(), false);
        }
        let descends = self.request.sort_order == SortOrder::Descend;
        let mut best = Best::new(limit);
        let mut offer = |group: Vec<Found<'a>>, allowance: &mut Allowance| {
            let mut pairs = self.pairs(group.clone(), allowance);
            self.values.fill(&mut pairs, self.floor);
            for (found, (kv, _)) in group.into_iter().zip(pairs) {
                // A value that is kept must not keep the buffers of its group alive.
                let value = Blob::copy(&kv.value);
                let rank = if descends { Directed::Descending(Reverse(value)) } else { Directed::Ascending(value) };
                best.offer(Ranked(rank, found));
            }
        };
        let (mut group, mut group_bytes) = (Vec::new(), 0);
        self.each_candidate(limit, Order::Ascending, &created, allowance, |found, allowance| {
            group_bytes += found.bytes(true);
            group.push(found);
            if group_bytes >= Knob::SortGroupBytes.or(GROUP_BYTES) {
                offer(core::mem::take(&mut group), allowance);
                group_bytes = 0;
            }
        });
        offer(group, allowance);
        let pair = |Ranked(rank, mut found): Ranked<'_, Directed>| {
            let (Directed::Ascending(value) | Directed::Descending(Reverse(value))) = rank;
            let value = if self.request.keys_only { Blob::EMPTY } else { value };
            allowance.take(found.bytes(!self.request.keys_only));
            KeyValue { value, ..key_value(found.key.to_blob(), found.rev, self.meta(&mut found, allowance)) }
        };
        let more = best.more;
        (best.into_sorted().map(pair).collect(), more)
    }
}
