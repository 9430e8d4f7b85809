//! The ways in which a leaf can store its items.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::marker::PhantomData;

use super::Item;
use super::keys::grow;
use super::stamps::{self, Stamp, Stamps};
use super::words::{MASKS, WORD, width, word};

/// The list of a leaf's items.
pub(crate) trait Items: Clone + Default {
    type Item: Item;
    /// A reference to an item, or a copy if the list does not store items in their usual form.
    type Ref<'a>: Borrow<Self::Item>
    where
        Self: 'a;

    /// Creates a list without spare capacity.
    fn of(items: &[Self::Item]) -> Self;
    fn len(&self) -> usize;
    fn memory_bytes(&self) -> usize;
    fn at(&self, at: usize) -> Self::Ref<'_>;
    fn modify<R>(&mut self, at: usize, change: impl FnOnce(&mut Self::Item) -> R) -> R;
    fn insert(&mut self, at: usize, item: Self::Item);
    fn remove(&mut self, at: usize) -> Self::Item;

    /// Returns copies of all items.
    fn unpack(&self) -> Vec<Self::Item> {
        (0..self.len()).map(|at| self.at(at).borrow().clone()).collect()
    }

    /// Keeps the first `at` items and returns the others.
    fn split_off(&mut self, at: usize) -> Self {
        let items = self.unpack();
        *self = Self::of(&items[..at]);
        Self::of(&items[at..])
    }
}

impl<V: Item> Items for Vec<V> {
    type Item = V;
    type Ref<'a>
        = &'a V
    where
        V: 'a;

    fn of(items: &[V]) -> Self {
        items.to_vec()
    }

    fn len(&self) -> usize {
        Vec::len(self)
    }

    fn memory_bytes(&self) -> usize {
        size_of_val(self.as_slice())
    }

    fn at(&self, at: usize) -> &V {
        &self[at]
    }

    fn modify<R>(&mut self, at: usize, change: impl FnOnce(&mut V) -> R) -> R {
        change(&mut self[at])
    }

    fn insert(&mut self, at: usize, item: V) {
        grow(self, 1);
        Vec::insert(self, at, item);
    }

    fn remove(&mut self, at: usize) -> V {
        Vec::remove(self, at)
    }
}

/// An item that consists of `N` numbers, most of which are usually small, and perhaps a [`Stamp`].
pub(crate) trait Numbers<const N: usize>: Item {
    fn to_numbers(&self) -> [u64; N];
    fn stamp(&self) -> Option<Stamp>;
    fn from_numbers(numbers: [u64; N], stamp: Option<Stamp>) -> Self;
}

/// A list that stores each of an item's numbers in as few bytes as the largest such number in the list needs. A number
/// that is 0 in all items takes no space.
#[derive(Clone, Debug)]
pub(crate) struct Packed<V, const N: usize> {
    /// The little-endian numbers of each item in turn. They are followed by [`WORD`] more bytes unless the list is
    /// empty, so that every number can be accessed as a whole word. The [`Stamps`] come last.
    bytes: Box<[u8]>,
    /// The size of each of an item's numbers in bytes.
    widths: [u8; N],
    /// The sum of `widths`.
    stride: u8,
    len: u8,
    has_stamps: bool,
    item: PhantomData<V>,
}

impl<V, const N: usize> Default for Packed<V, N> {
    fn default() -> Self {
        Self { bytes: Box::default(), widths: [0; N], stride: 0, len: 0, has_stamps: false, item: PhantomData }
    }
}

impl<V: Numbers<N>, const N: usize> Packed<V, N> {
    #[inline]
    fn offset(&self, at: usize) -> usize {
        at * usize::from(self.stride)
    }

    /// Returns the offset at which the stamps begin.
    #[inline]
    fn stamps_offset(&self) -> usize {
        self.offset(self.len()) + WORD
    }

    #[inline]
    fn stamps(&self) -> Option<Stamps<'_>> {
        self.has_stamps.then(|| Stamps::new(&self.bytes[self.stamps_offset()..]))
    }

    fn set_stamp(&mut self, at: usize, stamp: Option<Stamp>) {
        let old = self.stamps();
        let encoded = stamps::encode((0..self.len()).map(|other| if other == at { stamp } else { old?.get(other) }));
        self.bytes = [&self.bytes[..self.stamps_offset()], &encoded].concat().into();
        self.has_stamps = !encoded.is_empty();
    }

    fn fits(&self, numbers: &[u64; N]) -> bool {
        numbers.iter().zip(self.widths).all(|(number, width)| *number <= MASKS[usize::from(width)])
    }

    /// Overwrites item `at` with `numbers`, which must fit.
    fn write(&mut self, at: usize, numbers: [u64; N]) {
        let (mut offset, end) = (self.offset(at), self.offset(at + 1));
        // Writing whole words overwrites the start of the next item, so that is put back afterwards.
        let next = word(&self.bytes, end);
        for (number, width) in numbers.into_iter().zip(self.widths) {
            self.bytes[offset..offset + WORD].copy_from_slice(&number.to_le_bytes());
            offset += usize::from(width);
        }
        self.bytes[end..end + WORD].copy_from_slice(&next.to_le_bytes());
    }
}

impl<V: Numbers<N>, const N: usize> Items for Packed<V, N> {
    type Item = V;
    type Ref<'a>
        = V
    where
        V: 'a;

    fn of(items: &[V]) -> Self {
        let mut bits = [0; N];
        for item in items {
            bits.iter_mut().zip(item.to_numbers()).for_each(|(bits, number)| *bits |= number);
        }
        let widths = bits.map(width);
        let (stride, len) = (widths.iter().sum(), u8::try_from(items.len()).expect("a leaf has few items"));
        let stamps = stamps::encode(items.iter().map(V::stamp));
        let stamps_offset = items.len() * usize::from(stride) + WORD;
        let mut bytes = alloc::vec![0; stamps_offset + stamps.len()].into_boxed_slice();
        bytes[stamps_offset..].copy_from_slice(&stamps);
        let mut packed = Self { bytes, widths, stride, len, has_stamps: !stamps.is_empty(), item: PhantomData };
        items.iter().enumerate().for_each(|(at, item)| packed.write(at, item.to_numbers()));
        packed
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.len()
    }

    fn len(&self) -> usize {
        usize::from(self.len)
    }

    #[inline]
    fn at(&self, at: usize) -> V {
        assert!(at < self.len(), "item {at} of {}", self.len);
        let (mut numbers, mut offset) = ([0; N], self.offset(at));
        for (number, width) in numbers.iter_mut().zip(self.widths) {
            *number = word(&self.bytes, offset) & MASKS[usize::from(width)];
            offset += usize::from(width);
        }
        V::from_numbers(numbers, self.stamps().and_then(|stamps| stamps.get(at)))
    }

    fn modify<R>(&mut self, at: usize, change: impl FnOnce(&mut V) -> R) -> R {
        let mut item = self.at(at);
        let old_stamp = item.stamp();
        let result = change(&mut item);
        let numbers = item.to_numbers();
        if self.fits(&numbers) {
            self.write(at, numbers);
            if item.stamp() != old_stamp {
                self.set_stamp(at, item.stamp());
            }
        } else {
            let mut items = self.unpack();
            items[at] = item;
            *self = Self::of(&items);
        }
        result
    }

    fn insert(&mut self, at: usize, item: V) {
        let numbers = item.to_numbers();
        if self.len > 0 && self.fits(&numbers) {
            let (before, after) = self.bytes.split_at(self.offset(at));
            self.bytes = [before, &[0; 256][..usize::from(self.stride)], after].concat().into();
            self.len += 1;
            self.write(at, numbers);
            if self.has_stamps {
                stamps::insert_position(&mut self.bytes, at);
            }
            if item.stamp().is_some() {
                self.set_stamp(at, item.stamp());
            }
        } else {
            let mut items = self.unpack();
            items.insert(at, item);
            *self = Self::of(&items);
        }
    }

    fn remove(&mut self, at: usize) -> V {
        let item = self.at(at);
        let others = (0..self.len()).filter(|other| *other != at);
        let stamps = self.stamps().map_or_else(Vec::new, |old| stamps::encode(others.map(|other| old.get(other))));
        let after = &self.bytes[self.offset(at + 1)..self.stamps_offset()];
        self.bytes = [&self.bytes[..self.offset(at)], after, &stamps].concat().into();
        self.has_stamps = !stamps.is_empty();
        self.len -= 1;
        item
    }
}
