//! Reads an untrusted bbolt file. Every number is validated before it is used.
//!
//! A walk terminates on any input, because keys must ascend across all leaves, so that no leaf is visited twice, and
//! the depth is limited to [`DEPTH_MAX`]. A page must fit in the file. For a long page, only the requested keys and
//! values are read, because bbolt keeps several values in one page however large they are.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::{
    BRANCH, BUCKET_BYTES, BoltError, ELEMENT_BYTES, IS_BUCKET, LEAF, MAGIC, META, META_BYTES, PAGE_HEADER_BYTES,
    VERSION, damaged, fnv1a,
};

/// Random access to a file's bytes.
pub trait Source {
    /// Returns the file's length.
    fn bytes(&self) -> u64;

    /// Reads exactly `len` bytes at `offset`. The caller must stay within [`Source::bytes`].
    ///
    /// # Errors
    /// The file system failed.
    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes>;
}

impl Source for Bytes {
    fn bytes(&self) -> u64 {
        self.len() as u64
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        Ok(self.slice(offset..offset + len))
    }
}

/// Trees of real files have three or four levels.
const DEPTH_MAX: usize = 32;
/// A page of up to this many bytes, with its overflow, is read at once. The longest list of elements fits into it.
const LOADED_BYTES_MAX: u64 = 2 << 20;
/// The longest key. bbolt allows 32 KiB, and Quorate's backups have names of users and roles of up to 64 KiB.
const KEY_BYTES_MAX: usize = 64 << 10;
/// The longest value, which is twice the largest request that Quorate can be configured to accept.
const VALUE_BYTES_MAX: usize = 512 << 20;
const PAGE_BYTES_MIN: u64 = 512;
const PAGE_BYTES_MAX: u64 = 64 << 10;
/// The maximum number of cached branches. Pages with overflow are not cached.
const CACHED_MAX: usize = 2048;

/// An open file.
#[derive(Debug)]
pub struct Reader<S> {
    source: S,
    page_bytes: u64,
    /// The number of pages. Every page ID is below it.
    pages: u64,
    root: u64,
    cache: RefCell<BTreeMap<u64, Page>>,
    /// Leaves stay out of `cache`, where they would displace the branches that every lookup needs.
    last_leaf: RefCell<Option<Page>>,
}

/// A tree within a file.
#[derive(Clone, Debug)]
pub struct Bucket {
    root: Root,
}

#[derive(Clone, Debug)]
enum Root {
    At(u64),
    Inline(Page),
}

/// A branch or a leaf. Cloning shares its bytes.
#[derive(Clone, Debug)]
struct Page {
    id: u64,
    is_leaf: bool,
    count: usize,
    /// Its length, with its header and its overflow.
    span: usize,
    /// All of it, or only its header and its list of elements if it is longer than [`LOADED_BYTES_MAX`].
    bytes: Bytes,
}

/// An element of a page, with the positions of its key and value in that page.
struct Slot {
    flags: u32,
    child: u64,
    key: Range<usize>,
    value: Range<usize>,
}

/// An element of a leaf.
struct Element {
    flags: u32,
    key: Bytes,
    value: Bytes,
    /// The position of the value in its page.
    value_start: usize,
}

struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl<S: Source> Reader<S> {
    /// How much of the file has ever held data.
    pub(crate) fn bytes_used(&self) -> u64 {
        self.pages * self.page_bytes
    }

    /// Opens a file using its newest valid meta page.
    ///
    /// # Errors
    /// Neither meta page is valid, or the file is truncated.
    pub fn open(source: S) -> Result<Self, BoltError> {
        let first = meta(&source, 0)?;
        // The first meta page gives the offset of the second. If the first is invalid, try every possible page size.
        let sizes = match &first {
            Ok(meta) => vec![meta.page_bytes],
            Err(_) => (9..=16).map(|power| 1 << power).collect(),
        };
        let mut best = first;
        for size in sizes {
            let other = meta(&source, size)?;
            let is_newer = match (&best, &other) {
                (Ok(best), Ok(other)) => other.page_bytes == size && other.transaction > best.transaction,
                (Err(_), Ok(other)) => other.page_bytes == size,
                _ => false,
            };
            if is_newer {
                best = other;
            }
        }
        let Meta { page_bytes, root, pages, .. } = best.map_err(|error| BoltError::Foreign(error.to_string()))?;
        let (found, expected) = (source.bytes(), pages.saturating_mul(page_bytes));
        if found < expected {
            return Err(BoltError::Truncated { found, expected });
        }
        Ok(Self { source, page_bytes, pages, root, cache: RefCell::default(), last_leaf: RefCell::default() })
    }

    /// Returns the underlying source.
    pub fn source(&self) -> &S {
        &self.source
    }

    /// The buckets with their names, in order.
    ///
    /// # Errors
    /// The root is damaged.
    pub fn buckets(&self) -> Result<Vec<(Bytes, Bucket)>, BoltError> {
        let mut found = Vec::new();
        let mut cursor = self.walk(&Bucket { root: Root::At(self.root) });
        while let Some((page, element)) = cursor.element()? {
            if element.flags & IS_BUCKET == 0 {
                return Err(damaged(page, "the root contains a key that is not a bucket"));
            }
            found.push((element.key, Bucket::parse(page, &element.value)?));
        }
        Ok(found)
    }

    /// The bucket called `name`.
    ///
    /// # Errors
    /// The root is damaged.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, BoltError> {
        Ok(self.buckets()?.into_iter().find(|(other, _)| *other == name).map(|(_, bucket)| bucket))
    }

    /// Walks `bucket` in order of its keys.
    pub fn walk(&self, bucket: &Bucket) -> Cursor<'_, S> {
        let is_inline = matches!(bucket.root, Root::Inline(_));
        Cursor { reader: self, start: Some(bucket.root.clone()), path: Vec::new(), last: None, is_inline }
    }

    /// The value of `key` in `bucket`.
    ///
    /// # Errors
    /// A page on the way is damaged.
    pub fn get(&self, bucket: &Bucket, key: &[u8]) -> Result<Option<Bytes>, BoltError> {
        let mut page = self.root(&bucket.root)?;
        for _ in 0..DEPTH_MAX {
            let at = self.last_up_to(&page, key)?;
            let Some(at) = at.or((!page.is_leaf).then_some(0)) else { return Ok(None) };
            let slot = page.slot(at)?;
            if page.is_leaf {
                let is_found = *self.part(&page, slot.key)? == *key;
                return is_found.then(|| self.part(&page, slot.value)).transpose();
            }
            page = self.page(slot.child)?;
        }
        Err(damaged(page.id, "the tree is too deep"))
    }

    /// Returns the key at which a walk through `bucket` ends. It reads only the right edge of the tree, so it does not check
    /// that the keys ascend.
    pub(crate) fn last_key(&self, bucket: &Bucket) -> Result<Option<Bytes>, BoltError> {
        let mut page = self.root(&bucket.root)?;
        if page.count == 0 {
            return Ok(None);
        }
        for _ in 0..DEPTH_MAX {
            let last = page.count.checked_sub(1).ok_or_else(|| damaged(page.id, "an empty page in a tree"))?;
            let slot = page.slot(last)?;
            if page.is_leaf {
                return self.part(&page, slot.key).map(Some);
            }
            page = self.page(slot.child)?;
        }
        Err(damaged(page.id, "the tree is too deep"))
    }

    /// The last element of `page` whose key is at most `key`, if the elements are in order.
    fn last_up_to(&self, page: &Page, key: &[u8]) -> Result<Option<usize>, BoltError> {
        let (mut low, mut high) = (0, page.count);
        while low < high {
            let middle = usize::midpoint(low, high);
            let range = page.slot(middle)?.key;
            let is_up_to = match page.bytes.get(range.clone()) {
                Some(loaded) => loaded <= key,
                None => *self.part(page, range)? <= *key,
            };
            if is_up_to { low = middle + 1 } else { high = middle }
        }
        Ok(low.checked_sub(1))
    }

    /// The key or value at `range` of `page`.
    fn part(&self, page: &Page, range: Range<usize>) -> Result<Bytes, BoltError> {
        if range.end <= page.bytes.len() {
            return Ok(page.bytes.slice(range));
        }
        Ok(self.source.read(page.id * self.page_bytes + range.start as u64, range.len())?)
    }

    fn root(&self, root: &Root) -> Result<Page, BoltError> {
        match root {
            Root::At(id) => self.page(*id),
            Root::Inline(page) => Ok(page.clone()),
        }
    }

    fn page(&self, id: u64) -> Result<Page, BoltError> {
        if let Some(page) = self.cache.borrow().get(&id).or(self.last_leaf.borrow().as_ref().filter(|it| it.id == id)) {
            return Ok(page.clone());
        }
        if id < 2 || id >= self.pages {
            return Err(damaged(id, format!("the page ID is outside the range 2 to {}", self.pages.saturating_sub(1))));
        }
        let at = id * self.page_bytes;
        let header = self.source.read(at, usize::try_from(self.page_bytes).expect("a page is small"))?;
        let overflow = u64::from(u32_at(&header, 12));
        let span = (overflow + 1) * self.page_bytes;
        if overflow >= self.pages - id {
            return Err(damaged(id, format!("its {overflow} overflow pages extend past the last page")));
        }
        let len = usize::try_from(span).map_err(|_| damaged(id, "it is too long"))?;
        let listed = PAGE_HEADER_BYTES + usize::from(u16_at(&header, 10)) * ELEMENT_BYTES;
        let loaded = if span > LOADED_BYTES_MAX { listed } else { len };
        let page = Page::parse(id, if overflow == 0 { header.clone() } else { self.source.read(at, loaded)? }, len)?;
        if u64_at(&header, 0) != id {
            return Err(damaged(id, format!("its header has page ID {}", u64_at(&header, 0))));
        }
        if page.is_leaf {
            self.last_leaf.replace(Some(page.clone()));
        } else if overflow == 0 {
            let mut cache = self.cache.borrow_mut();
            if cache.len() >= CACHED_MAX {
                cache.clear();
            }
            cache.insert(id, page.clone());
        }
        Ok(page)
    }
}

/// Why a page is not a valid meta page.
#[derive(Debug, thiserror::Error)]
enum MetaError {
    #[error("the file has only {0} bytes")]
    TooShort(u64),
    #[error("the file has no meta page")]
    Missing,
    #[error("the format version is {0}, expected {expected}", expected = VERSION)]
    Version(u32),
    #[error("the checksum of the meta pages is wrong")]
    Checksum,
    #[error("invalid page size {0}")]
    PageSize(u64),
}

/// Reads the meta page at `offset`. The outer error is a read failure, and the inner error is an invalid page.
fn meta<S: Source>(source: &S, offset: u64) -> Result<Result<Meta, MetaError>, BoltError> {
    let len = PAGE_HEADER_BYTES + META_BYTES;
    if source.bytes() < offset + len as u64 {
        return Ok(Err(MetaError::TooShort(source.bytes())));
    }
    let page = source.read(offset, len)?;
    let body = &page[PAGE_HEADER_BYTES..];
    if u16_at(&page, 8) & META == 0 || u32_at(body, 0) != MAGIC {
        return Ok(Err(MetaError::Missing));
    }
    if u32_at(body, 4) != VERSION {
        return Ok(Err(MetaError::Version(u32_at(body, 4))));
    }
    if fnv1a(&body[..META_BYTES - 8]) != u64_at(body, META_BYTES - 8) {
        return Ok(Err(MetaError::Checksum));
    }
    let page_bytes = u64::from(u32_at(body, 8));
    if !page_bytes.is_power_of_two() || !(PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes) {
        return Ok(Err(MetaError::PageSize(page_bytes)));
    }
    Ok(Ok(Meta { page_bytes, root: u64_at(body, 16), pages: u64_at(body, 40), transaction: u64_at(body, 48) }))
}

impl Bucket {
    fn parse(page: u64, value: &Bytes) -> Result<Self, BoltError> {
        if value.len() < BUCKET_BYTES {
            return Err(damaged(page, format!("a bucket of {} bytes", value.len())));
        }
        let root = match u64_at(value, 0) {
            0 => Root::Inline(Page::parse(page, value.slice(BUCKET_BYTES..), value.len() - BUCKET_BYTES)?),
            id => Root::At(id),
        };
        Ok(Self { root })
    }
}

impl Page {
    fn parse(id: u64, bytes: Bytes, span: usize) -> Result<Self, BoltError> {
        if bytes.len() < PAGE_HEADER_BYTES {
            return Err(damaged(id, format!("{} bytes are too short for a page", bytes.len())));
        }
        let (kind, count) = (u16_at(&bytes, 8), usize::from(u16_at(&bytes, 10)));
        let is_leaf = match kind {
            LEAF => true,
            BRANCH if count > 0 => false,
            BRANCH => return Err(damaged(id, "a branch page has no children")),
            other => return Err(damaged(id, format!("expected a branch or leaf page, found flags {other:#x}"))),
        };
        if bytes.len() < PAGE_HEADER_BYTES + count * ELEMENT_BYTES {
            return Err(damaged(id, format!("{count} elements in {} bytes", bytes.len())));
        }
        let page = Self { id, is_leaf, count, span, bytes };
        if page.bytes.len() < span {
            // Elements that overlap could make a walk read the same long value thousands of times.
            let sizes = (0..count).map(|at| page.slot(at).map(|slot| slot.key.len() + slot.value.len()));
            if sizes.sum::<Result<usize, _>>()? > span {
                return Err(damaged(id, "its elements overlap"));
            }
        }
        Ok(page)
    }

    fn slot(&self, at: usize) -> Result<Slot, BoltError> {
        let start = PAGE_HEADER_BYTES + at * ELEMENT_BYTES;
        let numbers = &self.bytes[start..start + ELEMENT_BYTES];
        let number = |offset| u32_at(numbers, offset) as usize;
        let (flags, position, key_bytes, value_bytes, child) = match self.is_leaf {
            true => (u32_at(numbers, 0), number(4), number(8), number(12), 0),
            false => (0, number(0), number(4), 0, u64_at(numbers, 8)),
        };
        let first = start + position;
        let (middle, end) = (first + key_bytes, first + key_bytes + value_bytes);
        if end > self.span {
            return Err(damaged(self.id, format!("element {at} ends at byte {end} of {}", self.span)));
        }
        for (what, bytes, max) in [("key", key_bytes, KEY_BYTES_MAX), ("value", value_bytes, VALUE_BYTES_MAX)] {
            if bytes > max {
                let reason = format!("page {} has a {what} of {bytes} bytes, and the limit is {max}", self.id);
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason).into());
            }
        }
        Ok(Slot { flags, child, key: first..middle, value: middle..end })
    }
}

/// A walk through a bucket.
#[derive(Debug)]
pub struct Cursor<'a, S> {
    reader: &'a Reader<S>,
    start: Option<Root>,
    /// From the root down: pages, and the next element of each.
    path: Vec<(Page, usize)>,
    last: Option<Vec<u8>>,
    /// Whether the bucket is stored within a value of the root.
    is_inline: bool,
}

impl<S: Source> Cursor<'_, S> {
    /// Returns the next key and its value.
    ///
    /// # Errors
    /// The file is damaged at this position, or the bucket contains a nested bucket.
    #[allow(clippy::should_implement_trait, reason = "an iterator would go on after an error")]
    pub fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, BoltError> {
        Ok(self.next_located()?.map(|(key, value, _)| (key, value)))
    }

    /// Returns the next key, its value, and the value's offset in the file unless the bucket is inline.
    pub(crate) fn next_located(&mut self) -> Result<Option<(Bytes, Bytes, Option<u64>)>, BoltError> {
        let Some((page, Element { flags, key, value, value_start })) = self.element()? else { return Ok(None) };
        if flags & IS_BUCKET != 0 {
            return Err(damaged(page, "found a nested bucket, which etcd does not use"));
        }
        Ok(Some((key, value, (!self.is_inline).then(|| page * self.reader.page_bytes + value_start as u64))))
    }

    /// The next element and its page.
    fn element(&mut self) -> Result<Option<(u64, Element)>, BoltError> {
        if let Some(root) = self.start.take() {
            self.path.push((self.reader.root(&root)?, 0));
        }
        while let Some((page, at)) = self.path.last_mut() {
            if *at == page.count {
                self.path.pop();
                continue;
            }
            let (id, slot) = (page.id, page.slot(*at)?);
            *at += 1;
            if !page.is_leaf {
                let child = self.reader.page(slot.child)?;
                if self.path.len() == DEPTH_MAX || child.count == 0 {
                    return Err(damaged(child.id, "an empty page in a tree, or a tree too deep"));
                }
                self.path.push((child, 0));
                continue;
            }
            let value_start = slot.value.start;
            let (key, value) = (self.reader.part(page, slot.key)?, self.reader.part(page, slot.value)?);
            let element = Element { flags: slot.flags, key, value, value_start };
            if self.last.as_ref().is_some_and(|last| **last >= *element.key) {
                return Err(damaged(id, "the keys are not in ascending order"));
            }
            // A copy: the key must not keep its whole page.
            let last = self.last.get_or_insert_default();
            last.clear();
            last.extend_from_slice(&element.key);
            return Ok(Some((id, element)));
        }
        Ok(None)
    }
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
