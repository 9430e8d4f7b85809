//! The replaced revisions of all keys in one persistent list, about in the order in which they were replaced.
//!
//! A key only knows where its newest replaced revision is, and each leads to the one before it of the same key. So a put
//! appends one element, however long the key's history is, and copying a key counts no references. Compaction frees the
//! list from its beginning. In long histories elements also lead further back, in steps that double (Myers 1983, "An
//! applicative random-access stack"), so any revision of a key is found in O(log n) steps.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::Revision;

/// One kept change of a key, in 16 bytes: ordered by revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rev {
    main: i64,
    sub: u32,
    /// Bytes of the value; the top bits are [`TOMBSTONE`] and [`LEASED`].
    size: u32,
}

const TOMBSTONE: u32 = 1 << 31;
/// A replaced revision had a lease.
const LEASED: u32 = 1 << 30;

impl Rev {
    /// A put of a value of `bytes`.
    pub(super) fn put(main: Revision, sub: u32, bytes: usize) -> Self {
        let size = u32::try_from(bytes).ok().filter(|size| *size < LEASED);
        Self { main: main.0, sub, size: size.expect("a request is far smaller than 1 GiB") }
    }

    /// A delete.
    pub(super) fn tombstone(main: Revision, sub: u32) -> Self {
        Self { main: main.0, sub, size: TOMBSTONE }
    }

    pub(super) fn main(self) -> Revision {
        Revision(self.main)
    }

    pub(super) fn sub(self) -> u32 {
        self.sub
    }

    pub(super) fn is_tombstone(self) -> bool {
        self.size & TOMBSTONE != 0
    }

    /// Bytes of the value.
    pub(super) fn value_bytes(self) -> u32 {
        self.size & !(TOMBSTONE | LEASED)
    }

    /// As it is kept once it is replaced.
    pub(super) fn replaced(self, had_lease: bool) -> Self {
        Self { size: self.size | if had_lease { LEASED } else { 0 }, ..self }
    }

    /// Of a [replaced](Rev::replaced) revision.
    pub(super) fn had_lease(self) -> bool {
        self.size & LEASED != 0
    }
}

/// Elements of a chunk. Chunks of one level fill a chunk of the next: an append copies at most one chunk per level.
const CHUNK: usize = 32;
/// A revision with fewer older ones of its key only leads to the previous one.
const SHORT: u32 = 16;

/// See the module's documentation. Cloning is O(1), and a clone never changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Replaced {
    /// How many were ever appended, modulo 2^32. Elements are found by how far they are from this end.
    end: u32,
    /// The newest, fewer than [`CHUNK`].
    tail: Arc<Vec<Element>>,
    /// What is older than those.
    rest: Arc<Rest>,
}

/// The replaced revisions of one key that are kept, oldest first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Older {
    /// Where the newest is: [`Replaced::end`] before it was appended.
    newest: u32,
    len: u32,
}

/// Distances count elements of the whole list.
#[derive(Clone, Copy, Debug)]
struct Element {
    rev: Rev,
    /// The distance to the revision of the same key before this one; 0 if there was none.
    previous: u32,
    /// The distance to that one or to an even older one of the same key; 0 if few are older.
    far: u32,
    /// How many revisions of the key that is back: 1 for the previous one.
    skipped: u32,
}

#[derive(Clone, Debug, Default)]
struct Rest {
    /// Full chunks of `CHUNK^(level + 1)`, fewer than [`CHUNK`] a level; higher levels are older.
    levels: Vec<Vec<Chunk>>,
}

#[derive(Clone, Debug)]
struct Chunk {
    /// All in here were replaced at this revision or earlier.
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

    /// Cuts off the `count` oldest.
    pub(super) fn cut(&mut self, count: usize) {
        let left = self.len().checked_sub(count).unwrap_or_else(|| panic!("cut {count} of {}", self.len));
        self.len = u32::try_from(left).expect("fewer than before");
    }
}

impl Replaced {
    /// Appends `rev` to a key's `older`. It, and all that were appended before, were replaced at `by` or earlier.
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

    /// The newest of `older` for which `is_found` is true, and how many there are up to it. `is_found` is asked with
    /// both, and is true for all that are older than one for which it is.
    fn find(&self, older: Older, is_found: impl Fn(Rev, u32) -> bool) -> Option<(Rev, u32)> {
        let (mut distance, mut count) = (self.end.wrapping_sub(older.newest) as usize, older.len);
        while count > 0 {
            let element = self.get(distance).expect("a kept revision is in the list");
            if is_found(element.rev, count) {
                return Some((element.rev, count));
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

    /// The revision at position `at` of `older`, counted from the oldest.
    pub(super) fn at(&self, older: Older, at: usize) -> Rev {
        let found =
            self.find(older, |_, count| count as usize <= at + 1).filter(|(_, count)| *count as usize == at + 1);
        found.unwrap_or_else(|| panic!("revision {at} of {}", older.len)).0
    }

    /// The newest of `older` before the first one for which `is_before` is false, and how many there are up to it.
    pub(super) fn newest(&self, older: Older, is_before: impl Fn(Rev) -> bool) -> Option<(Rev, usize)> {
        self.find(older, |rev, _| is_before(rev)).map(|(rev, count)| (rev, count as usize))
    }

    /// Frees what was replaced before the revision `by`, as far as whole chunks were. No key keeps any of it.
    pub(super) fn free(&mut self, by: Revision) {
        while let Some(level) = self.freeable(by) {
            Arc::make_mut(&mut self.rest).levels[level].remove(0);
        }
    }

    /// The level whose first chunk [`Replaced::free`] frees next, if there is any.
    pub(super) fn freeable(&self, by: Revision) -> Option<usize> {
        let level = self.rest.levels.iter().rposition(|level| !level.is_empty())?;
        (self.rest.levels[level][0].through < by).then_some(level)
    }

    fn get(&self, distance: usize) -> Option<&Element> {
        get(&self.tail, &self.rest, distance)
    }
}

/// The element at `distance` from the end, which is at least 1; `None` if it was freed.
fn get<'a>(tail: &'a [Element], rest: &'a Rest, distance: usize) -> Option<&'a Element> {
    match tail.len().checked_sub(distance) {
        Some(at) => tail.get(at),
        None => rest.get(distance - tail.len()),
    }
}

/// Lets element `at` of a full tail lead further back than to the previous one, if it may: two steps of the same length
/// become one.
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
        let mut size = CHUNK;
        for level in &self.levels {
            if let Some(at) = (level.len() * size).checked_sub(distance) {
                return Some(level[at / size].get(at % size, size / CHUNK));
            }
            distance -= level.len() * size;
            size *= CHUNK;
        }
        None
    }
}

impl Chunk {
    /// Element `at`; each part of this chunk holds `size` of them.
    fn get(&self, at: usize, size: usize) -> &Element {
        match &self.content {
            Content::Elements(elements) => &elements[at],
            Content::Chunks(chunks) => chunks[at / size].get(at % size, size / CHUNK),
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
