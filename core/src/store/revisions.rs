//! One persistent list that holds the replaced revisions of all keys, roughly in the order in which they were replaced.
//!
//! A key stores only the position of its newest replaced revision, and each element links to the previous revision of
//! the same key. A put therefore appends one element regardless of the length of the key's history, and copying a key
//! updates no reference counts. Compaction frees the list from its start.
//!
//! In a long history, elements also have skip links whose lengths double (Myers 1983, "An applicative random-access
//! stack"), so any revision of a key is found in O(log n) steps.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::Revision;
use crate::tree::Stamp;

/// One retained change to a key, in 16 bytes. Ordered by revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))] // An `Element` then needs no padding.
pub(super) struct Rev {
    main: i64,
    sub: u32,
    /// The size of the value in bytes. The top two bits are [`TOMBSTONE`] and [`LEASED`].
    size: u32,
}

const TOMBSTONE: u32 = 1 << 31;
/// Set on a replaced revision that had a lease.
const LEASED: u32 = 1 << 30;

impl Rev {
    /// A put whose value has `bytes` bytes.
    pub(super) fn put(main: Revision, sub: u32, bytes: usize) -> Self {
        let size = u32::try_from(bytes).ok().filter(|size| *size < LEASED);
        Self { main: main.0, sub, size: size.expect("a request is far smaller than 1 GiB") }
    }

    /// A delete.
    pub(super) fn tombstone(main: Revision, sub: u32) -> Self {
        Self { main: main.0, sub, size: TOMBSTONE }
    }

    #[inline]
    pub(super) fn main(self) -> Revision {
        Revision(self.main)
    }

    pub(super) fn sub(self) -> u32 {
        self.sub
    }

    #[inline]
    pub(super) fn is_tombstone(self) -> bool {
        self.size & TOMBSTONE != 0
    }

    /// The size of the value in bytes.
    pub(super) fn value_bytes(self) -> u32 {
        self.size & !(TOMBSTONE | LEASED)
    }

    /// Returns the form in which this revision is stored after it has been replaced.
    pub(super) fn replaced(self, had_lease: bool) -> Self {
        Self { size: self.size | if had_lease { LEASED } else { 0 }, ..self }
    }

    /// Returns the main revision, the sub revision and the size. The flags are in the lowest bits, so that the last number
    /// is small.
    #[inline]
    pub(super) fn to_numbers(self) -> [u64; 3] {
        [self.main.cast_unsigned(), self.sub.into(), self.size.rotate_left(2).into()]
    }

    #[inline]
    pub(super) fn from_numbers([main, sub, size]: [u64; 3]) -> Self {
        Self { main: main.cast_signed(), sub: narrow(sub), size: narrow(size).rotate_right(2) }
    }

    /// Returns the tombstone at `stamp`.
    #[inline]
    pub(super) fn from_stamp(Stamp { main, sub }: Stamp) -> Self {
        Self::tombstone(Revision(main.cast_signed()), narrow(sub))
    }

    /// Whether this [replaced](Rev::replaced) revision had a lease.
    pub(super) fn had_lease(self) -> bool {
        self.size & LEASED != 0
    }
}

#[allow(clippy::cast_possible_truncation, reason = "the number was widened from 32 bits")]
#[inline]
fn narrow(number: u64) -> u32 {
    number as u32
}

/// The number of elements in a chunk, and of chunks in a chunk of the next level. An append copies at most one chunk
/// per level.
const CHUNK: usize = 1 << CHUNK_BITS;
const CHUNK_BITS: u32 = 5;
/// The allocation for the elements of a chunk and its reference counts. The allocator's next size is 25% larger.
const CHUNK_BYTES: usize = 1024;
const _: () = assert!(CHUNK * size_of::<Element>() + 2 * size_of::<usize>() <= CHUNK_BYTES);
/// An element gets a skip link only if its key has at least this many older revisions.
const SHORT: u32 = 16;

/// The list of the replaced revisions of all keys. Cloning is O(1), and a clone is a snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Replaced {
    /// The number of elements ever appended, modulo 2^32. Elements are addressed by their distance from this end.
    end: u32,
    /// The newest elements. There are fewer than [`CHUNK`] of them.
    tail: Arc<Vec<Element>>,
    /// The elements that are older than `tail`.
    rest: Arc<Rest>,
}

/// A handle to the retained, replaced revisions of one key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Older {
    /// The position of the newest revision: the value of [`Replaced::end`] before it was appended.
    newest: u32,
    len: u32,
}

/// A replaced revision with links to older revisions of its key. Distances are counted in elements of the whole list.
#[derive(Clone, Copy, Debug)]
struct Element {
    rev: Rev,
    /// The distance to the key's previous revision, or 0 if there is none.
    previous: u32,
    /// The skip link: the distance to the previous or an older revision of the key. It is 0 in a short history.
    far: u32,
    /// The number of revisions that `far` goes back: 1 for the previous revision.
    skipped: u32,
}

#[derive(Clone, Debug, Default)]
struct Rest {
    /// Each level holds fewer than [`CHUNK`] full chunks of `CHUNK^(level + 1)` elements. Higher levels are older.
    levels: Vec<Vec<Chunk>>,
}

#[derive(Clone, Debug)]
struct Chunk {
    /// All elements in this chunk were replaced at or before this revision.
    through: Revision,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    Elements(Arc<[Element]>),
    Chunks(Arc<[Chunk]>),
}

impl Older {
    pub(super) fn len(self) -> usize {
        self.len as usize
    }

    /// Returns two numbers, which are both 0 if there are no revisions.
    #[inline]
    pub(super) fn to_numbers(self) -> [u64; 2] {
        if self.len == 0 { [0, 0] } else { [self.newest.into(), self.len.into()] }
    }

    #[inline]
    pub(super) fn from_numbers([newest, len]: [u64; 2]) -> Self {
        Self { newest: narrow(newest), len: narrow(len) }
    }

    /// Drops the `count` oldest revisions.
    pub(super) fn cut(&mut self, count: usize) {
        let left = self.len().checked_sub(count).unwrap_or_else(|| panic!("cut {count} of {}", self.len));
        self.len = u32::try_from(left).expect("fewer than before");
    }
}

impl Replaced {
    /// Appends `rev` to a key's `older` revisions. `rev` and all elements before it must have been replaced at or
    /// before revision `by`.
    pub(super) fn push(&mut self, older: &mut Older, rev: Rev, by: Revision) {
        let previous = if older.len == 0 { 0 } else { self.end.wrapping_sub(older.newest) };
        let far = if older.len < SHORT { 0 } else { previous };
        *older = Older { newest: self.end, len: older.len + 1 };
        self.end = self.end.wrapping_add(1);
        let tail = Arc::make_mut(&mut self.tail);
        tail.reserve_exact(CHUNK - tail.len());
        tail.push(Element { rev, previous, far, skipped: u32::from(far > 0) });
        if tail.len() == CHUNK {
            (0..CHUNK).for_each(|at| link(tail, &self.rest, at));
            let content = Content::Elements(tail.as_slice().into());
            tail.clear();
            Arc::make_mut(&mut self.rest).push(Chunk { through: by, content });
            assert!(self.rest.get(u32::MAX as usize - CHUNK).is_none(), "2^32 replaced revisions are kept");
        }
    }

    /// Returns the newest revision in `older` that satisfies `is_found`, and a handle to the revisions up to and
    /// including it. `is_found` receives a revision and the length of such a handle. If it is true for a revision, it
    /// must be true for all older ones.
    fn find(&self, older: Older, is_found: impl Fn(Rev, u32) -> bool) -> Option<(Rev, Older)> {
        let (mut distance, mut count) = (self.end.wrapping_sub(older.newest) as usize, older.len);
        while count > 0 {
            let element = self.get(distance).expect("a kept revision is in the list");
            if is_found(element.rev, count) {
                let newest = self.end.wrapping_sub(narrow(distance as u64));
                return Some((element.rev, Older { newest, len: count }));
            }
            let far = distance + element.far as usize;
            let is_before_far = |far: &Element| !is_found(far.rev, count - element.skipped);
            if (2..count).contains(&element.skipped) && self.get(far).is_some_and(is_before_far) {
                (distance, count) = (far, count - element.skipped);
            } else {
                (distance, count) = (distance + element.previous as usize, count - 1);
            }
        }
        None
    }

    /// Returns the revisions in `older`, newest first. Each takes one step, however long the history is.
    pub(super) fn newest_first(&self, older: Older) -> impl Iterator<Item = Rev> {
        let mut distance = self.end.wrapping_sub(older.newest) as usize;
        (0..older.len).map(move |_| {
            let element = self.get(distance).expect("a kept revision is in the list");
            distance += element.previous as usize;
            element.rev
        })
    }

    /// Returns the `count` oldest revisions in `older`, oldest first.
    pub(super) fn oldest(&self, older: Older, count: usize) -> Vec<Rev> {
        let Some((_, part)) = self.find(older, |_, len| len as usize <= count) else { return Vec::new() };
        let mut revisions: Vec<Rev> = self.newest_first(part).collect();
        revisions.reverse();
        revisions
    }

    /// The revision at position `at` of `older`, counted from the oldest.
    pub(super) fn at(&self, older: Older, at: usize) -> Rev {
        let found = self.find(older, |_, count| count as usize <= at + 1).filter(|(_, part)| part.len() == at + 1);
        found.unwrap_or_else(|| panic!("revision {at} of {}", older.len)).0
    }

    /// Returns the newest revision in `older` that satisfies `is_before`, and the number of revisions up to and
    /// including it.
    pub(super) fn newest(&self, older: Older, is_before: impl Fn(Rev) -> bool) -> Option<(Rev, usize)> {
        self.find(older, |rev, _| is_before(rev)).map(|(rev, part)| (rev, part.len()))
    }

    /// Frees the chunks whose elements were all replaced before revision `by`. No key may still refer to those
    /// elements.
    pub(super) fn free(&mut self, by: Revision) {
        while let Some(level) = self.freeable(by) {
            Arc::make_mut(&mut self.rest).levels[level].remove(0);
        }
    }

    /// Returns the memory of the full chunks.
    pub(super) fn memory_bytes(&self) -> u64 {
        let chunks = self.rest.levels.iter().rev().fold(0, |above, level| above * CHUNK + level.len());
        (chunks * (size_of::<Chunk>() + CHUNK_BYTES)) as u64
    }

    /// Returns the level whose first chunk [`Replaced::free`] would free next, if any.
    pub(super) fn freeable(&self, by: Revision) -> Option<usize> {
        let level = self.rest.levels.iter().rposition(|level| !level.is_empty())?;
        (self.rest.levels[level][0].through < by).then_some(level)
    }

    fn get(&self, distance: usize) -> Option<&Element> {
        get(&self.tail, &self.rest, distance)
    }
}

/// Returns the element at `distance` (at least 1) from the end, or `None` if it was freed.
fn get<'a>(tail: &'a [Element], rest: &'a Rest, distance: usize) -> Option<&'a Element> {
    match tail.len().checked_sub(distance) {
        Some(at) => tail.get(at),
        None => rest.get(distance - tail.len()),
    }
}

/// Extends the skip link of element `at` in a full tail, if possible. Two consecutive links of equal length combine
/// into one.
fn link(tail: &mut [Element], rest: &Rest, at: usize) {
    if tail[at].far == 0 {
        return;
    }
    let distance = tail.len() - at;
    let previous = distance + tail[at].previous as usize;
    let Some(first) = get(tail, rest, previous) else { return };
    let Some(second) = get(tail, rest, previous + first.far as usize) else { return };
    let far = previous + first.far as usize + second.far as usize - distance;
    if let Ok(far) = u32::try_from(far)
        && first.skipped == second.skipped
    {
        let skipped = 2 * first.skipped + 1;
        (tail[at].far, tail[at].skipped) = (far, skipped);
    }
}

impl Rest {
    fn push(&mut self, mut chunk: Chunk) {
        for level in 0.. {
            if self.levels.len() == level {
                self.levels.push(Vec::new());
            }
            let through = chunk.through;
            self.levels[level].push(chunk);
            if self.levels[level].len() < CHUNK {
                return;
            }
            chunk = Chunk { through, content: Content::Chunks(core::mem::take(&mut self.levels[level]).into()) };
        }
    }

    fn get(&self, mut distance: usize) -> Option<&Element> {
        let mut bits = CHUNK_BITS;
        for level in &self.levels {
            if let Some(at) = (level.len() << bits).checked_sub(distance) {
                return Some(level[at >> bits].get(at, bits));
            }
            distance -= level.len() << bits;
            bits += CHUNK_BITS;
        }
        None
    }
}

impl Chunk {
    /// Returns the element that the lowest `bits` of `at` address. This chunk holds 2^`bits` elements.
    fn get(&self, at: usize, bits: u32) -> &Element {
        let bits = bits - CHUNK_BITS;
        match &self.content {
            Content::Elements(elements) => &elements[at % CHUNK],
            Content::Chunks(chunks) => chunks[(at >> bits) % CHUNK].get(at, bits),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Some keys with few revisions and one with many, cut at their beginnings and freed.
    #[test]
    fn each_key_has_a_list_of_its_own() {
        const KEYS: usize = 50;
        let mut replaced = Replaced::default();
        let mut lists: Vec<(Older, Vec<Rev>)> = (0..KEYS).map(|_| Default::default()).collect();
        let mut rng = crate::rng::Rng::new(7);
        let mut below = |bound: usize| usize::try_from(rng.below(bound as u64)).unwrap();
        let mut kept = Vec::new();
        for main in 2..60_000 {
            let key = below(KEYS) * below(2);
            let rev = Rev::put(Revision(main), 0, 1);
            replaced.push(&mut lists[key].0, rev, Revision(main + 1));
            lists[key].1.push(rev);
            if main % 9973 == 0 {
                kept.push((replaced.clone(), lists.clone()));
                // What was replaced before this revision is compacted.
                let floor = Revision(main - 3000 + i64::try_from(below(2000)).unwrap());
                for (older, naive) in &mut lists {
                    let count = naive.partition_point(|rev| rev.main().next() < floor);
                    older.cut(count);
                    naive.drain(..count);
                }
                replaced.free(floor);
                kept.push((replaced.clone(), lists.clone()));
            }
        }
        for (replaced, lists) in kept {
            for (older, naive) in lists {
                assert_eq!(older.len(), naive.len());
                assert!((0..naive.len()).all(|at| replaced.at(older, at) == naive[at]));
                assert!(replaced.newest_first(older).eq(naive.iter().rev().copied()));
                for count in [0, 1, 17, naive.len(), naive.len() + 1] {
                    assert_eq!(replaced.oldest(older, count), naive[..count.min(naive.len())]);
                }
                for pivot in (0..60_000).step_by(501).map(Revision) {
                    let count = naive.partition_point(|rev| rev.main() <= pivot);
                    let expected = count.checked_sub(1).map(|at| (naive[at], count));
                    assert_eq!(replaced.newest(older, |rev| rev.main() <= pivot), expected);
                }
            }
        }
    }

    #[test]
    fn old_revisions_are_found_in_few_steps_and_freed() {
        let (mut replaced, mut older) = (Replaced::default(), Older::default());
        for main in 2..1_000_002 {
            replaced.push(&mut older, Rev::put(Revision(main), 0, 1), Revision(main + 1));
        }
        let steps = core::cell::Cell::new(0);
        for pivot in (2..1_000_002).step_by(9973) {
            steps.set(0);
            let is_before = |rev: Rev| {
                steps.set(steps.get() + 1);
                rev.main().0 <= pivot
            };
            assert_eq!(replaced.newest(older, is_before).unwrap().0.main(), Revision(pivot));
            assert!(steps.get() < 100, "{} steps to revision {pivot}", steps.get());
        }
        older.cut(1_000_000);
        replaced.free(Revision(i64::MAX));
        assert!(replaced.rest.levels.iter().all(Vec::is_empty), "all full chunks are freed");
    }
}
