//! Counts calls, bytes and server time by client and by prefix, while `quoratectl top` waits for a sample.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quorate_api::quorate::traffic::v1 as pb;

use super::record::{Kind, Op, Record, Verdict};

/// The most samples that a member takes at once.
pub(crate) const SAMPLES_MAX: usize = 8;
/// The most clients, and the most prefixes, in a reply. A table holds up to twice as many.
const NAMES_MAX: usize = 1000;
/// Longer names are cut.
pub(crate) const NAME_BYTES_MAX: usize = 256;

/// Calls, writes, errors, received bytes, sent bytes, and server time in nanoseconds.
type Counts = [u64; COLUMNS];
const COLUMNS: usize = 6;

/// The samples in progress.
#[derive(Default)]
pub(crate) struct Samples {
    /// Whether any slot is in use.
    is_counting: AtomicBool,
    slots: Mutex<[Option<Sample>; SAMPLES_MAX]>,
}

/// A sample in progress. Dropping it stops the counting.
pub(crate) struct Sampling<'a> {
    samples: &'a Samples,
    slot: usize,
    began: Instant,
}

#[derive(Default)]
struct Sample {
    prefix: Vec<u8>,
    depth: usize,
    total: Counts,
    clients: Table,
    prefixes: Table,
}

/// The counts of the busiest names. A name that was evicted starts again at zero, so a count is never too high.
#[derive(Default)]
struct Table(HashMap<Vec<u8>, Counts>);

impl Samples {
    #[inline]
    pub(crate) fn is_counting(&self) -> bool {
        self.is_counting.load(Relaxed)
    }

    /// Starts to count the traffic under `prefix`. Returns `None` if [`SAMPLES_MAX`] samples are in progress.
    pub(crate) fn start(&self, prefix: &[u8], depth: usize) -> Option<Sampling<'_>> {
        let mut slots = self.slots();
        let slot = slots.iter().position(Option::is_none)?;
        slots[slot] = Some(Sample { prefix: prefix.to_vec(), depth, ..Sample::default() });
        self.is_counting.store(true, Relaxed);
        Some(Sampling { samples: self, slot, began: Instant::now() })
    }

    /// Counts a call for the first key that it writes, or else for the first key that it reads.
    pub(super) fn count_call(&self, record: &Record) {
        if !self.is_counting() {
            return;
        }
        let (is_write, is_error) = (record.kind == Kind::Write, record.result != Verdict::Ok);
        let time = nanoseconds(record.server_time);
        let counts =
            [1, is_write.into(), is_error.into(), record.received_bytes as u64, record.sent_bytes as u64, time];
        for sample in self.slots().iter_mut().flatten() {
            let keys = record.keys.iter().filter(|key| key.op != Op::Permission && key.key.starts_with(&sample.prefix));
            let key = keys.min_by_key(|key| key.op == Op::Read);
            sample.add(&record.client, key.map_or(&[], |key| &key.key), counts);
        }
    }

    /// Counts the data that a stream sends to `client`. Each item is a key and a number of bytes.
    pub(crate) fn count_sent<'a>(&self, client: &str, items: impl IntoIterator<Item = (&'a [u8], usize)>) {
        if !self.is_counting() {
            return;
        }
        let mut slots = self.slots();
        for (key, bytes) in items {
            slots.iter_mut().flatten().for_each(|sample| sample.add(client, key, [0, 0, 0, 0, bytes as u64, 0]));
        }
    }

    /// Counts the time that a job of the thread pool has taken. The job's call may have ended without its result.
    pub(crate) fn count_job(&self, client: &str, key: &[u8], took: Duration) {
        self.slots()
            .iter_mut()
            .flatten()
            .for_each(|sample| sample.add(client, key, [0, 0, 0, 0, 0, nanoseconds(took)]));
    }

    fn slots(&self) -> MutexGuard<'_, [Option<Sample>; SAMPLES_MAX]> {
        self.slots.lock().expect("no holder panics")
    }
}

impl Sampling<'_> {
    /// Stops the counting, and returns its result.
    pub(crate) fn finish(self) -> pb::SampleResponse {
        let sample = self.samples.slots()[self.slot].replace(Sample::default()).expect("only a drop frees the slot");
        pb::SampleResponse {
            microseconds: u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX),
            total: Some(row((Vec::new(), sample.total))),
            clients: sample.clients.into_rows(),
            prefixes: sample.prefixes.into_rows(),
            holders: Vec::new(),
        }
    }
}

impl Drop for Sampling<'_> {
    fn drop(&mut self) {
        let mut slots = self.samples.slots();
        slots[self.slot] = None;
        self.samples.is_counting.store(slots.iter().any(Option::is_some), Relaxed);
    }
}

impl Sample {
    fn add(&mut self, client: &str, key: &[u8], counts: Counts) {
        if key.starts_with(&self.prefix) {
            add(&mut self.total, counts);
            self.clients.add(cut(client.as_bytes()), counts);
            self.prefixes.add(group(cut(key), self.prefix.len(), self.depth), counts);
        }
    }
}

impl Table {
    fn add(&mut self, name: &[u8], counts: Counts) {
        if let Some(sums) = self.0.get_mut(name) {
            return add(sums, counts);
        }
        if self.0.len() >= 2 * NAMES_MAX {
            self.evict();
        }
        self.0.insert(name.to_vec(), counts);
    }

    /// Keeps [`NAMES_MAX`] names. Each column chooses an equal share, so a few large calls stay among many small ones.
    fn evict(&mut self) {
        const SHARE: usize = NAMES_MAX / COLUMNS;
        if self.0.len() <= NAMES_MAX {
            return;
        }
        let mut rows: Vec<_> = self.0.drain().collect();
        for column in 0..COLUMNS {
            rows[column * SHARE..].select_nth_unstable_by_key(SHARE, |(_, counts)| Reverse(counts[column]));
        }
        self.0.extend(rows.into_iter().take(NAMES_MAX));
    }

    fn into_rows(mut self) -> Vec<pb::Counts> {
        self.evict();
        self.0.into_iter().map(row).collect()
    }
}

fn add(sums: &mut Counts, counts: Counts) {
    sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
}

fn row((name, [calls, writes, errors, received_bytes, sent_bytes, time]): (Vec<u8>, Counts)) -> pb::Counts {
    pb::Counts {
        name: name.into(),
        calls,
        writes,
        errors,
        received_bytes,
        sent_bytes,
        server_microseconds: time / 1000,
    }
}

fn nanoseconds(time: Duration) -> u64 {
    time.as_nanos() as u64
}

/// Returns the part of a name that a sample uses.
pub(crate) fn cut(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}

/// Returns `key` up to the last of the first `depth` slashes after `start`, or all of it if it has no such slash. A slash
/// directly at `start` does not count, because it ends no name.
fn group(key: &[u8], start: usize, depth: usize) -> &[u8] {
    let slashes = (start + 1..key.len()).filter(|&at| key[at] == b'/');
    slashes.take(depth).last().map_or(key, |at| &key[..=at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_their_directories_below_the_prefix() {
        for (key, prefix, depth, expected) in [
            ("/a/b/c/d", "", 2, "/a/b/"),
            ("a/b/c/d", "", 1, "a/"),
            ("/a/b", "", 2, "/a/"),
            ("/a/b/c/d", "/a", 1, "/a/b/"),
            ("/a/b", "/a/", 1, "/a/b"),
            ("", "", 1, ""),
        ] {
            assert_eq!(group(key.as_bytes(), prefix.len(), depth), expected.as_bytes(), "{key}");
        }
    }

    #[test]
    fn frequent_and_large_names_survive_a_flood_of_other_names() {
        let mut table = Table::default();
        table.add(b"large", [1, 0, 0, 0, 1 << 20, 0]);
        for number in 0..20_000_u32 {
            table.add(&number.to_be_bytes(), [1, 1, 0, 100, 100, 0]);
            if number >= 10_000 && number % 100 == 50 {
                table.add(b"frequent", [1, 0, 0, 1, 1, 0]);
            }
            assert!(table.0.len() <= 2 * NAMES_MAX);
        }
        let rows = table.into_rows();
        let calls = |name: &str| rows.iter().find(|row| row.name == name).map(|row| row.calls);
        assert_eq!((rows.len(), calls("large"), calls("frequent")), (NAMES_MAX, Some(1), Some(100)));
    }

    #[test]
    fn samples_are_limited_and_counting_stops_with_the_last_one() {
        let samples = Samples::default();
        let mut open: Vec<_> = std::iter::from_fn(|| samples.start(b"a/", 1)).collect();
        assert_eq!(open.len(), SAMPLES_MAX);
        open.truncate(1);
        samples.count_sent("client", [(&b"a/1"[..], 3), (b"b/1", 4)]);
        assert_eq!(open.remove(0).finish().total.unwrap().sent_bytes, 3);
        assert!(!samples.is_counting());
    }
}
