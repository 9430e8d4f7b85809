//! Writes a bbolt file sequentially from sorted buckets of sorted keys. No page is rewritten.
//!
//! The caller makes two passes over the data, because the file's header contains the root's position and the total
//! size. The first pass plans the layout from sizes alone, and the second writes the data. The writer holds one page
//! per level of one tree in memory.
//!
//! The first pass can skip the keys of a large bucket if the caller knows a [`Bound`] on their total size. The pages
//! that such a bucket does not need are left free.

use super::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, FREELIST, IS_BUCKET, LEAF, MAGIC, META, META_BYTES, PAGE_HEADER_BYTES,
    VERSION, fnv1a,
};

const PAGE_BYTES: usize = 4096;
/// Two meta pages and the freelist.
const FIRST_PAGE: u64 = 3;
/// bbolt's own deletes rely on a branch having two children at least.
const BRANCH_MIN: usize = 2;
/// The leaves of a bounded bucket waste at most one byte per this many bytes of elements. A leaf that would waste more
/// continues on overflow pages until it ends closer to the end of a page.
const BYTES_PER_WASTED: u64 = 16;
/// The freelist page ID of a file that stores no freelist, as etcd's own files do. bbolt then treats every page that is
/// not in a tree as free.
const NO_FREELIST: u64 = u64::MAX;

/// An upper bound on the size of a bucket.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bound {
    /// The total size of the elements, with their keys and values.
    bytes: u64,
    key_bytes_max: usize,
}

impl Bound {
    /// Counts a key and a value of at most these sizes.
    pub(crate) fn add(&mut self, key_bytes: usize, value_bytes: usize) {
        self.bytes += (ELEMENT_BYTES + key_bytes + value_bytes) as u64;
        self.key_bytes_max = self.key_bytes_max.max(key_bytes);
    }

    /// Returns the highest number of pages that the bucket can need.
    fn pages(self) -> u64 {
        if self.bytes == 0 {
            return 0;
        }
        // A full branch passes its last child on to the next branch.
        let children = (PAGE_BYTES - PAGE_HEADER_BYTES) / (ELEMENT_BYTES + self.key_bytes_max);
        assert!(children > BRANCH_MIN, "a bounded bucket has a key of {} bytes", self.key_bytes_max);
        let leaves = (with_waste(self.bytes) + PAGE_HEADER_BYTES as u64).div_ceil(PAGE_BYTES as u64);
        let above = |nodes: &u64| (*nodes > 1).then(|| nodes.div_ceil(children as u64 - 1));
        std::iter::successors(Some(leaves), above).sum()
    }
}

/// Returns the space that the leaves of a bounded bucket may take for this many bytes of elements.
fn with_waste(bytes: u64) -> u64 {
    bytes + bytes / BYTES_PER_WASTED
}

/// The pages that are reserved for a bounded bucket, and their use so far.
#[derive(Clone, Copy, Debug)]
struct Reserved {
    /// The first page after the bucket.
    end: u64,
    /// The number of pages in the finished leaves.
    leaf_pages: u64,
    /// The total size of the elements in the finished leaves.
    element_bytes: u64,
}

impl Reserved {
    /// Counts `leaf` as finished and returns `true`, unless the leaves would then waste too much space.
    fn finish(&mut self, leaf: &Node) -> bool {
        let leaf_pages = self.leaf_pages + leaf.bytes.div_ceil(PAGE_BYTES) as u64;
        let element_bytes = self.element_bytes + (leaf.bytes - PAGE_HEADER_BYTES) as u64;
        let fits = leaf_pages * PAGE_BYTES as u64 <= with_waste(element_bytes);
        if fits {
            *self = Self { leaf_pages, element_bytes, ..*self };
        }
        fits
    }
}

/// The layout of a file, computed by the first pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    pages: u64,
    root: u64,
    /// Whether the file has a bounded bucket, and so may have free pages.
    is_bounded: bool,
}

impl Plan {
    /// The file's length.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// Writes a file, or plans one.
#[derive(Debug)]
pub struct Writer {
    /// The layout that the file must match. It is `None` during the first pass, which renders nothing.
    plan: Option<Plan>,
    rendered: Vec<u8>,
    next_page: u64,
    /// The open bucket's name and the node under construction at each level of its tree, leaves first.
    bucket: Option<(Vec<u8>, Vec<Node>)>,
    /// The root page of each bucket that has been ended; `None` if it is empty.
    buckets: Vec<(Vec<u8>, Option<u64>)>,
    /// The pages of the current bucket, if it is bounded.
    reserved: Option<Reserved>,
    is_bounded: bool,
}

/// A page under construction.
#[derive(Debug)]
struct Node {
    kind: u16,
    first: Vec<u8>,
    last: Vec<u8>,
    elements: Vec<Element>,
    /// Keys and values; empty while planning.
    data: Vec<u8>,
    /// The rendered size in bytes.
    bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct Element {
    flags: u32,
    key_bytes: usize,
    value_bytes: usize,
    child: u64,
}

impl Writer {
    /// Creates a writer for the first pass, which only computes the layout.
    #[must_use]
    pub fn planning() -> Self {
        Self {
            plan: None,
            rendered: Vec::new(),
            next_page: FIRST_PAGE,
            bucket: None,
            buckets: Vec::new(),
            reserved: None,
            is_bounded: false,
        }
    }

    /// Creates a writer for the second pass, which must receive exactly the same data as the first.
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        let mut writer = Self { plan: Some(plan), ..Self::planning() };
        for page in 0..2 {
            writer.meta(page, plan);
        }
        page_header(&mut writer.rendered, 2, FREELIST, 0, 0);
        writer.pad();
        writer
    }

    /// Begins a bucket.
    ///
    /// # Panics
    /// If bucket names are not in ascending order.
    pub fn bucket(&mut self, name: &[u8]) {
        self.leave_free(u64::MAX);
        let last = self.buckets.last().map(|(last, _)| last);
        assert!(last.is_none_or(|last| **last < *name), "bucket {name:?} after {last:?}");
        self.bucket = Some((name.to_vec(), vec![Node::new(LEAF)]));
    }

    /// Begins a bucket whose keys and values stay within `bound`. The first pass must not add its keys.
    pub(crate) fn bounded_bucket(&mut self, name: &[u8], bound: Bound) {
        self.bucket(name);
        self.reserved = Some(Reserved { end: self.next_page + bound.pages(), leaf_pages: 0, element_bytes: 0 });
        self.is_bounded = true;
    }

    /// Ends the open bucket, and writes up to `max` of the pages that were reserved for it but not needed. Returns
    /// whether all of them have been written. Beginning a bucket or finishing the file writes the rest at once.
    pub(crate) fn leave_free(&mut self, max: u64) -> bool {
        self.end_bucket();
        let Some(Reserved { end, .. }) = self.reserved else { return true };
        let pages = end.checked_sub(self.next_page).expect("a bucket stays within its bound").min(max);
        self.next_page += pages;
        if self.plan.is_some() {
            let bytes = usize::try_from(pages).expect("pages in memory") * PAGE_BYTES;
            self.rendered.resize(self.rendered.len() + bytes, 0);
        }
        self.reserved.take_if(|_| self.next_page == end).is_some()
    }

    /// Adds a key to the open bucket.
    ///
    /// # Panics
    /// If keys are not in ascending order, or no bucket is open.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.leaf(key, value.len(), value);
    }

    /// Adds a key during the first pass, which needs only the length of the value.
    ///
    /// # Panics
    /// In the same cases as [`Writer::put`], and during the second pass.
    pub fn plan(&mut self, key: &[u8], value_bytes: usize) {
        assert!(self.plan.is_none(), "a value is missing");
        self.leaf(key, value_bytes, &[]);
    }

    fn leaf(&mut self, key: &[u8], value_bytes: usize, value: &[u8]) {
        let (_, nodes) = self.bucket.as_ref().expect("a bucket is open");
        let leaf = &nodes[0];
        assert!(leaf.elements.is_empty() || *leaf.last < *key, "key {key:?} after {:?}", leaf.last);
        self.add(0, Element { flags: 0, key_bytes: key.len(), value_bytes, child: 0 }, key, value);
    }

    /// Finishes the file and returns its layout.
    ///
    /// # Panics
    /// If the layout differs from the plan.
    pub fn finish(&mut self) -> Plan {
        self.leave_free(u64::MAX);
        let mut root = Node::new(LEAF);
        for (name, page) in std::mem::take(&mut self.buckets) {
            let mut value = Vec::with_capacity(BUCKET_BYTES + PAGE_HEADER_BYTES);
            value.extend_from_slice(&page.unwrap_or(0).to_le_bytes());
            value.extend_from_slice(&0_u64.to_le_bytes()); // its sequence
            if page.is_none() {
                page_header(&mut value, 0, LEAF, 0, 0);
            }
            let element = Element { flags: IS_BUCKET, key_bytes: name.len(), value_bytes: value.len(), child: 0 };
            root.push(element, &name, &value, true);
        }
        let root = self.write(&root);
        let plan = Plan { pages: self.next_page, root, is_bounded: self.is_bounded };
        assert!(self.plan.is_none_or(|planned| planned == plan), "planned {:?}, written {plan:?}", self.plan);
        plan
    }

    /// Removes and returns the bytes that have been completed since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        // The next piece is likely to have a similar size, and growing to it would copy most of it again.
        let next = Vec::with_capacity((self.rendered.len() / 8 * 9).min(2 << 20));
        std::mem::replace(&mut self.rendered, next)
    }

    /// The number of bytes that [`Writer::take`] would return.
    #[must_use]
    pub fn ready(&self) -> usize {
        self.rendered.len()
    }

    fn add(&mut self, level: usize, element: Element, key: &[u8], value: &[u8]) {
        let (_, nodes) = self.bucket.as_mut().expect("a bucket is open");
        let node = &mut nodes[level];
        let is_full = node.bytes + ELEMENT_BYTES + element.key_bytes + element.value_bytes > PAGE_BYTES;
        let mut moved = None;
        let splits = is_full
            && match node.kind {
                BRANCH => node.elements.len() > BRANCH_MIN,
                _ => !node.elements.is_empty() && self.reserved.as_mut().is_none_or(|reserved| reserved.finish(node)),
            };
        if splits {
            if node.kind == BRANCH {
                moved = Some(node.pop());
            }
            self.flush(level);
        }
        let is_rendered = self.plan.is_some();
        let (_, nodes) = self.bucket.as_mut().expect("a bucket is open");
        if let Some((element, key)) = moved {
            nodes[level].push(element, &key, &[], is_rendered);
        }
        nodes[level].push(element, key, value, is_rendered);
    }

    /// Writes the node of `level` and adds it to its parent.
    fn flush(&mut self, level: usize) {
        let (_, nodes) = self.bucket.as_mut().expect("a bucket is open");
        let kind = nodes[level].kind;
        let node = std::mem::replace(&mut nodes[level], Node::new(kind));
        if level + 1 == nodes.len() {
            nodes.push(Node::new(BRANCH));
        }
        let child = self.write(&node);
        let element = Element { flags: 0, key_bytes: node.first.len(), value_bytes: 0, child };
        self.add(level + 1, element, &node.first, &[]);
        // The next node reuses the buffers.
        let next = &mut self.bucket.as_mut().expect("a bucket is open").1[level];
        (next.elements, next.data) = (node.elements, node.data);
        next.elements.clear();
        next.data.clear();
    }

    fn end_bucket(&mut self) {
        let Some((_, nodes)) = &self.bucket else { return };
        let mut root = None;
        if !nodes[0].elements.is_empty() {
            let mut level = 0;
            // Adding to a level may begin another one above it.
            while level + 1 < self.bucket.as_ref().map_or(0, |(_, nodes)| nodes.len()) {
                self.flush(level);
                level += 1;
            }
            let top = self.bucket.as_mut().and_then(|(_, nodes)| nodes.pop()).expect("a tree has a level");
            root = Some(self.write(&top));
        }
        let (name, _) = self.bucket.take().expect("looked at above");
        self.buckets.push((name, root));
    }

    /// Assigns `node` a page and returns the page ID.
    fn write(&mut self, node: &Node) -> u64 {
        let id = self.next_page;
        let pages = node.bytes.div_ceil(PAGE_BYTES);
        self.next_page += pages as u64;
        if self.plan.is_some() {
            let start = self.rendered.len();
            node.render(id, pages - 1, &mut self.rendered);
            assert_eq!(self.rendered.len() - start, node.bytes, "bytes of page {id}");
            self.pad();
        }
        id
    }

    fn meta(&mut self, page: u64, plan: Plan) {
        let out = &mut self.rendered;
        page_header(out, page, META, 0, 0);
        let start = out.len();
        for number in [MAGIC, VERSION, small(PAGE_BYTES), 0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let freelist = if plan.is_bounded { NO_FREELIST } else { 2 };
        // Transaction n belongs in page n % 2. Both meta pages describe the same tree, so either may be lost.
        for number in [plan.root, 0, freelist, plan.pages, 2 + page] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let checksum = fnv1a(&out[start..]);
        out.extend_from_slice(&checksum.to_le_bytes());
        assert_eq!(out.len() - start, META_BYTES, "bytes of a meta page");
        self.pad();
    }

    fn pad(&mut self) {
        // What was taken is whole pages, too.
        self.rendered.resize(self.rendered.len().next_multiple_of(PAGE_BYTES), 0);
    }
}

impl Node {
    fn new(kind: u16) -> Self {
        let (first, last) = (Vec::new(), Vec::new());
        Self { kind, first, last, elements: Vec::new(), data: Vec::new(), bytes: PAGE_HEADER_BYTES }
    }

    fn push(&mut self, element: Element, key: &[u8], value: &[u8], is_rendered: bool) {
        if self.elements.is_empty() {
            self.first = key.to_vec();
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        if is_rendered {
            assert!(element.key_bytes == key.len() && element.value_bytes == value.len(), "{element:?} of {key:?}");
            self.data.reserve(PAGE_BYTES.saturating_sub(self.data.len()));
            self.data.extend_from_slice(key);
            self.data.extend_from_slice(value);
        }
        self.elements.push(element);
        self.bytes += ELEMENT_BYTES + element.key_bytes + element.value_bytes;
    }

    /// Takes the last element off a branch, with its key.
    fn pop(&mut self) -> (Element, Vec<u8>) {
        let element = self.elements.pop().expect("only a full branch is split");
        let key = std::mem::take(&mut self.last);
        self.data.truncate(self.data.len().saturating_sub(key.len()));
        self.bytes -= ELEMENT_BYTES + element.key_bytes;
        (element, key)
    }

    fn render(&self, id: u64, overflow: usize, out: &mut Vec<u8>) {
        let count = u16::try_from(self.elements.len()).expect("a node that has 70 kB ends before its next element");
        page_header(out, id, self.kind, count, small(overflow));
        let mut position = self.elements.len() * ELEMENT_BYTES;
        for element in &self.elements {
            let key_bytes = small(element.key_bytes);
            if self.kind == BRANCH {
                out.extend_from_slice(&small(position).to_le_bytes());
                out.extend_from_slice(&key_bytes.to_le_bytes());
                out.extend_from_slice(&element.child.to_le_bytes());
            } else {
                for number in [element.flags, small(position), key_bytes, small(element.value_bytes)] {
                    out.extend_from_slice(&number.to_le_bytes());
                }
            }
            position = position - ELEMENT_BYTES + element.key_bytes + element.value_bytes;
        }
        out.extend_from_slice(&self.data);
    }
}

fn page_header(out: &mut Vec<u8>, id: u64, kind: u16, count: u16, overflow: u32) {
    out.extend_from_slice(&id.to_le_bytes());
    out.extend_from_slice(&kind.to_le_bytes());
    out.extend_from_slice(&count.to_le_bytes());
    out.extend_from_slice(&overflow.to_le_bytes());
}

fn small(number: usize) -> u32 {
    u32::try_from(number).expect("a page is far smaller than 4 GiB")
}
