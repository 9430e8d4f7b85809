//! Tests that written files match their plan and can be read back, and that invalid files cause errors and not panics.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use quorate_core::rng::Rng;

use super::*;

type Content = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

fn plan(content: &Content) -> Plan {
    let mut writer = Writer::planning();
    for (name, keys) in content {
        writer.bucket(name);
        keys.iter().for_each(|(key, value)| writer.plan(key, value.len()));
    }
    writer.finish()
}

fn file(content: &Content) -> Bytes {
    let plan = plan(content);
    let mut writer = Writer::new(plan);
    let mut bytes = writer.take();
    for (name, keys) in content {
        writer.bucket(name);
        for (key, value) in keys {
            writer.put(key, value);
            bytes.extend(writer.take());
        }
    }
    assert_eq!(writer.finish(), plan);
    bytes.extend(writer.take());
    assert_eq!(bytes.len() as u64, plan.bytes());
    bytes.into()
}

fn read(file: &Bytes) -> Result<Content, BoltError> {
    let reader = Reader::open(file.clone())?;
    let mut content = Content::new();
    for (name, bucket) in reader.buckets()? {
        let mut keys = BTreeMap::new();
        let mut cursor = reader.walk(&bucket);
        while let Some((key, value)) = cursor.next()? {
            keys.insert(key.to_vec(), value.to_vec());
        }
        content.insert(name.to_vec(), keys);
    }
    Ok(content)
}

/// Random bytes up to `max`. They come from one seed, because a strategy for each byte takes longer than the tests.
fn long_bytes(max: u8, lengths: Range<usize>) -> impl Strategy<Value = Vec<u8>> {
    (lengths, any::<u64>().no_shrink()).prop_map(move |(length, seed)| {
        let mut rng = Rng::new(seed);
        (0..length).map(|_| rng.below(u64::from(max) + 1) as u8).collect()
    })
}

/// Small values in many pages, long keys for deep trees, values of several pages.
fn any_content() -> impl Strategy<Value = Content> {
    let key = prop_oneof![vec(any::<u8>(), 1..20), long_bytes(2, 1000..1500), long_bytes(1, 3000..5000)];
    let value = prop_oneof![vec(any::<u8>(), 0..300), long_bytes(u8::MAX, 4000..9000)];
    btree_map(vec(any::<u8>(), 1..9), btree_map(key, value, 0..80), 0..5)
}

fn numbered(count: u32) -> Content {
    let keys = (0..count).map(|n| (n.to_be_bytes().to_vec(), vec![7; 40])).collect();
    Content::from([(b"key".to_vec(), keys), (b"lease".to_vec(), BTreeMap::new())])
}

/// Every branch page's number of children.
fn branches(file: &[u8]) -> Vec<u16> {
    let number = |page: &[u8], at| u16::from_le_bytes([page[at], page[at + 1]]);
    let mut found = Vec::new();
    let mut rest = file;
    while !rest.is_empty() {
        if number(rest, 8) == BRANCH {
            found.push(number(rest, 10));
        }
        let overflow = u32::from_le_bytes(rest[12..16].try_into().unwrap()) as usize;
        rest = &rest[(overflow + 1) * 4096..];
    }
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn what_is_written_is_read_back(content in any_content()) {
        let file = file(&content);
        prop_assert_eq!(&read(&file).unwrap(), &content);
        prop_assert!(branches(&file).iter().all(|children| *children >= 2));
        let reader = Reader::open(file).unwrap();
        for (name, keys) in &content {
            let bucket = reader.bucket(name).unwrap().unwrap();
            let last = reader.last_key(&bucket).unwrap();
            prop_assert_eq!(last.as_deref(), keys.keys().next_back().map(Vec::as_slice));
            for (key, value) in keys {
                let found = reader.get(&bucket, key).unwrap();
                prop_assert_eq!(found.as_deref(), Some(&value[..]));
                let mut other = key.clone();
                other.push(0);
                let found = reader.get(&bucket, &other).unwrap();
                prop_assert_eq!(found.as_deref(), keys.get(&other).map(|value| &value[..]));
            }
        }
    }

    /// Runs of equal sizes include the worst cases, such as values of just over half a page.
    #[test]
    fn a_bounded_bucket_fits_in_its_pages_whatever_its_values_are(
        runs in vec((prop_oneof![0_usize..100, 2000_usize..2100, 4000_usize..4200, 0_usize..20_000, Just(70_000_usize)], 0_usize..200), 0..5),
        overestimate in 0_usize..2,
    ) {
        let sizes = runs.into_iter().flat_map(|(size, count)| std::iter::repeat_n(size, count));
        let keys: BTreeMap<_, _> = (0_u128..).zip(sizes).map(|(n, size)| (n.to_be_bytes().to_vec(), vec![7; size])).collect();
        let mut bound = Bound::default();
        keys.iter().for_each(|(key, value)| bound.add(key.len(), value.len() + overestimate * 50));
        let write = |mut writer: Writer, keys: &BTreeMap<Vec<u8>, Vec<u8>>| {
            writer.bounded_bucket(b"key", bound);
            keys.iter().for_each(|(key, value)| writer.put(key, value));
            while !writer.leave_free(3) {}
            writer.bucket(b"meta");
            writer.put(b"a", b"b");
            (writer.finish(), Bytes::from(writer.take()))
        };
        let (plan, _) = write(Writer::planning(), &BTreeMap::new());
        let (_, file) = write(Writer::new(plan), &keys);
        prop_assert_eq!(file.len() as u64, plan.bytes());
        let data: usize = keys.values().map(|value| 32 + value.len() + overestimate * 50).sum();
        prop_assert!(file.len() <= data + data / 13 + 8 * 4096, "{} bytes for {}", file.len(), data);
        prop_assert!(branches(&file).iter().all(|children| *children >= 2));
        let meta = BTreeMap::from([(b"a".to_vec(), b"b".to_vec())]);
        prop_assert!(read(&file).unwrap() == Content::from([(b"key".to_vec(), keys), (b"meta".to_vec(), meta)]));
    }

    #[test]
    fn a_cut_or_altered_file_gives_an_error_or_ends(
        content in any_content(),
        cut in any::<prop::sample::Index>(),
        flips in vec((any::<prop::sample::Index>(), 0_u8..8), 1..6),
    ) {
        let whole = file(&content);
        let cut = cut.index(whole.len());
        prop_assert!(read(&whole.slice(..cut)).is_err());
        let mut altered = whole.to_vec();
        for (at, bit) in flips {
            // Mostly where the numbers are: a page's first bytes.
            let at = at.index(altered.len());
            let at = if bit % 2 == 0 { at } else { at / 4096 * 4096 + at % 64 };
            altered[at] ^= 1 << bit;
        }
        let altered = Bytes::from(altered);
        let _ = read(&altered);
        if let Ok(reader) = Reader::open(altered) {
            let bucket = reader.bucket(content.keys().next().map_or(b"", |name| name));
            if let Ok(Some(bucket)) = bucket {
                let _ = reader.get(&bucket, b"some key");
                let _ = reader.last_key(&bucket);
            }
        }
    }
}

#[test]
fn branches_never_have_one_child() {
    // 240 leaves of 4 bytes' keys fill a branch: the numbers around where a second, and a third level begins.
    for count in [1, 50, 51, 10_400, 10_401, 10_460, 10_500, 10_501, 20_900] {
        let content = numbered(count);
        let file = file(&content);
        assert!(branches(&file).iter().all(|children| *children >= 2), "{count} keys: {:?}", branches(&file));
        assert_eq!(read(&file).unwrap(), content);
    }
}

#[test]
fn either_meta_page_may_be_lost() {
    let content = numbered(100);
    for page in 0..2 {
        let mut bytes = file(&content).to_vec();
        bytes[page * 4096 + 20] ^= 1;
        assert_eq!(read(&bytes.clone().into()).unwrap(), content);
        bytes[(1 - page) * 4096 + 30] ^= 1;
        let error = read(&bytes.into()).unwrap_err().to_string();
        assert!(error.starts_with("invalid database: "), "{error}");
    }
}

/// A file that continues with zeros up to `bytes`, and counts the bytes that are read.
struct Sparse {
    start: Vec<u8>,
    bytes: u64,
    read: std::cell::Cell<usize>,
}

impl Source for Sparse {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read(&self, offset: u64, len: usize) -> std::io::Result<Bytes> {
        self.read.set(self.read.get() + len);
        let mut bytes = vec![0; len];
        let known = self.start.get(usize::try_from(offset).unwrap()..).unwrap_or_default();
        bytes[..len.min(known.len())].copy_from_slice(&known[..len.min(known.len())]);
        Ok(bytes.into())
    }
}

/// A file whose bucket is one page of 1 GiB. Its keys are `a`, `b` and `c`, and their values claim to have these sizes.
fn long_page(sizes: [u32; 3]) -> Reader<Sparse> {
    let keys = [b"a", b"b", b"c"].map(|key| (key.to_vec(), b"v".to_vec()));
    let mut start = file(&Content::from([(b"bucket".to_vec(), keys.into())])).to_vec();
    let (leaf, overflow) = (3 * 4096, 1_u32 << 18);
    start[leaf + 12..][..4].copy_from_slice(&overflow.to_le_bytes());
    for (n, size) in sizes.into_iter().enumerate() {
        start[leaf + 16 + 16 * n + 12..][..4].copy_from_slice(&size.to_le_bytes());
    }
    let pages = u64::from(overflow) + 4;
    for meta in start.chunks_mut(4096).take(2) {
        meta[56..64].copy_from_slice(&pages.to_le_bytes());
        let checksum = fnv1a(&meta[16..72]);
        meta[72..80].copy_from_slice(&checksum.to_le_bytes());
    }
    Reader::open(Sparse { start, bytes: pages * 4096, read: 0.into() }).unwrap()
}

#[test]
fn a_long_page_is_read_only_where_it_is_needed() {
    let get = |reader: &Reader<Sparse>, key| reader.get(&reader.bucket(b"bucket")?.unwrap(), key);
    let reader = long_page([1, 300 << 20, 130 << 20]);
    assert_eq!(get(&reader, b"a").unwrap().unwrap(), "v");
    assert!(reader.source().read.get() < 3 * 4096, "{} bytes were read", reader.source().read.get());
    assert_eq!(get(&reader, b"c").unwrap().unwrap().len(), 130 << 20);

    let refusal = |sizes| get(&long_page(sizes), b"a").unwrap_err().to_string();
    assert_eq!(refusal([1, 1, 513 << 20]), "page 3 has a value of 537919488 bytes, and the limit is 536870912");
    assert_eq!(refusal([500 << 20; 3]), "page 3 is damaged: its elements overlap");
}

#[test]
fn the_last_key_is_found_on_the_right_edge_alone() {
    let start = file(&numbered(20_900)).to_vec();
    let reader = Reader::open(Sparse { bytes: start.len() as u64, start, read: 0.into() }).unwrap();
    let bucket = reader.bucket(b"key").unwrap().unwrap();
    reader.source().read.set(0);
    assert_eq!(reader.last_key(&bucket).unwrap().unwrap(), 20_899_u32.to_be_bytes()[..]);
    assert!(reader.source().read.get() <= 3 * 4096, "{} bytes were read", reader.source().read.get());
}

#[test]
fn errors_name_the_page() {
    let error = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = file(&numbered(300)).to_vec();
        change(&mut bytes);
        read(&bytes.into()).unwrap_err().to_string()
    };
    assert_eq!(error(&|bytes| bytes[4 * 4096] = 9), "page 4 is damaged: its header has page ID 9");
    assert_eq!(
        error(&|bytes| bytes[4 * 4096 + 8] = 4),
        "page 4 is damaged: expected a branch or leaf page, found flags 0x4"
    );
    assert_eq!(
        error(&|bytes| bytes[4 * 4096 + 12] = 200),
        "page 4 is damaged: its 200 overflow pages extend past the last page"
    );
    assert_eq!(error(&|bytes| bytes[4 * 4096 + 11] = 1), "page 4 is damaged: 324 elements in 4096 bytes");
    assert_eq!(error(&|bytes| bytes[4 * 4096 + 22] = 1), "page 4 is damaged: element 0 ends at byte 66684 of 4096");
    assert!(error(&|bytes| bytes.truncate(3 * 4096)).starts_with("the file is truncated: 12288 of at least "));
    assert_eq!(error(&|bytes| bytes.truncate(40)), "invalid database: the file has only 40 bytes");
    // A branch that leads to one of its leaves twice.
    let branch = |bytes: &[u8]| (3..).find(|page| bytes[page * 4096 + 8] == 1).unwrap() * 4096;
    let twice = error(&|bytes| {
        let at = branch(bytes) + 16;
        bytes.copy_within(at + 8..at + 16, at + 24);
    });
    assert_eq!(twice, "page 3 is damaged: the keys are not in ascending order");
    // A branch that leads to itself.
    let cycle = error(&|bytes| {
        let at = branch(bytes);
        bytes.copy_within(at..at + 8, at + 24);
    });
    assert!(cycle.ends_with("a tree too deep"), "{cycle}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_copy_holds_the_same_but_for_its_edit(
        mut content in any_content(),
        (bucket, at) in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
        (key, value) in (vec(any::<u8>(), 1..3), prop::option::of(vec(any::<u8>(), 0..20))),
    ) {
        let original = file(&content);
        let mut copied = Vec::new();
        copy(&Reader::open(original.clone()).unwrap(), None, &mut copied).unwrap();
        prop_assert_eq!(&original, &copied, "a file without free pages");
        if content.is_empty() {
            return Ok(());
        }
        let bucket = bucket.get(&content.keys().cloned().collect::<Vec<_>>()).clone();
        let keys = content.get_mut(&bucket).unwrap();
        // One that is there, or another one.
        let there: Vec<Vec<u8>> = keys.keys().cloned().chain([key]).collect();
        let key = at.get(&there).clone();
        let mut copied = Vec::new();
        let edit = Edit { bucket: &bucket, key: &key, value: value.as_deref() };
        copy(&Reader::open(original).unwrap(), Some(edit), &mut copied).unwrap();
        match value {
            Some(value) => keys.insert(key, value),
            None => keys.remove(&key),
        };
        prop_assert_eq!(read(&copied.into()).unwrap(), content);
    }
}
