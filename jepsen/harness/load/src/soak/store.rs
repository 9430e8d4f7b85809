//! A paced client that remembers every acknowledged write, and compares the members' data with that record.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::{CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use quorate_cli::client::Client;
use quorate_cli::failure::Failure;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::cluster::{Cluster, cpu_micros};
use crate::kubernetes::objects::Values;
use crate::requests::batch;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(120);
pub(super) const VALUE_BYTES_MAX: usize = 1_000_000;
/// The range that contains every [`Area`].
const FIRST_KEY: &str = "soak/";
const END_KEY: &str = "soak0";

/// A range of numbered keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum Area {
    Ballast,
    Bulk,
    Guarded,
    Hot,
    Mixed,
    Queue,
    Resident,
    Rewritten,
}

impl Area {
    pub(super) fn key(self, number: u64) -> Bytes {
        format!("{FIRST_KEY}{self:?}/{number:016x}").into()
    }

    pub(super) fn list(self) -> RangeRequest {
        RangeRequest { key: self.key(0), range_end: self.key(u64::MAX), ..Default::default() }
    }
}

/// The only writer of the areas. It makes one call at a time, so it knows their exact contents.
pub(super) struct Store {
    client: Client,
    values: Values,
    /// The value and mod revision of each key. All values are slices of one buffer.
    expected: BTreeMap<Bytes, (Bytes, i64)>,
    /// The processes whose CPU time is paced.
    pids: Vec<u32>,
    cpu_percent: u64,
    /// When the last pause ended, and the CPU time in microseconds that it accounted for.
    paced: (Instant, u64),
}

impl Store {
    pub(super) fn new(cluster: &Cluster, cpu_percent: u64) -> Result<Self, Failure> {
        let (pids, paced) = start_pacing(cluster);
        let (client, values) = (cluster.client(&[0], CALL_TIMEOUT)?, Values::new(VALUE_BYTES_MAX));
        Ok(Self { client, values, expected: BTreeMap::new(), pids, cpu_percent, paced })
    }

    /// Sends the following calls to `member`, and paces the members' current processes.
    pub(super) fn connect(&mut self, cluster: &Cluster, member: usize) -> Result<(), Failure> {
        self.client = cluster.client(&[member], CALL_TIMEOUT)?;
        (self.pids, self.paced) = start_pacing(cluster);
        Ok(())
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the total size of the current values.
    pub(super) fn value_bytes(&self) -> usize {
        self.expected.values().map(|(value, _)| value.len()).sum()
    }

    /// Pauses until the CPU usage since the last pause has fallen to the configured share.
    pub(super) async fn pace(&mut self) {
        const BURST: Duration = Duration::from_millis(100);
        /// If the members alone exceed the share, each pause would otherwise be longer than the previous one.
        const PAUSE_MAX: Duration = Duration::from_secs(1);
        let (since, before) = self.paced;
        if since.elapsed() >= BURST {
            let used: u64 = self.pids.iter().copied().map(cpu_micros).sum();
            let end = since + Duration::from_micros(used.saturating_sub(before) * 100 / self.cpu_percent);
            sleep_until(end.min(Instant::now() + PAUSE_MAX)).await;
            self.paced = (Instant::now(), used);
        }
    }

    /// Writes a new value of `bytes` to each key, in one transaction.
    pub(super) async fn put(&mut self, area: Area, keys: Range<u64>, bytes: usize) -> Result<(), Status> {
        self.put_if(Vec::new(), area, keys, bytes).await
    }

    /// Writes like [`Store::put`], with comparisons that must be true.
    pub(super) async fn put_if(
        &mut self,
        compare: Vec<Compare>,
        area: Area,
        keys: Range<u64>,
        bytes: usize,
    ) -> Result<(), Status> {
        self.pace().await;
        let put = |number| PutRequest { key: area.key(number), value: self.values.take(bytes), ..Default::default() };
        let puts: Vec<_> = keys.map(put).collect();
        let response = self.client.txn(TxnRequest { compare, ..batch(puts.clone()) }).await?;
        if !response.succeeded {
            return Err(Status::data_loss("a comparison with acknowledged data failed"));
        }
        let revision = response.header.unwrap_or_default().revision;
        self.expected.extend(puts.into_iter().map(|put| (put.key, (put.value, revision))));
        Ok(())
    }

    /// Returns the value that was last written to `key`.
    pub(super) fn value(&self, key: &Bytes) -> Bytes {
        self.expected[key].0.clone()
    }

    /// Deletes keys in one call, and checks their number. With `prev_kv`, also checks their values.
    pub(super) async fn delete(&mut self, area: Area, keys: Range<u64>, prev_kv: bool) -> Result<(), Failure> {
        let (key, range_end) = (area.key(keys.start), area.key(keys.end));
        let keys: Vec<_> = self.expected.range(key.clone()..range_end.clone()).map(|(key, _)| key.clone()).collect();
        let removed: Vec<_> = keys.iter().filter_map(|key| self.expected.remove(key)).collect();
        let response = self.client.delete_range(DeleteRangeRequest { key, range_end, prev_kv }).await?;
        let (deleted, expected) = (response.deleted, removed.len());
        if deleted != expected as i64 {
            return Err(Failure::error(format!("a delete in {area:?} found {deleted} keys instead of {expected}")));
        }
        if prev_kv && !response.prev_kvs.into_iter().map(|kv| (kv.value, kv.mod_revision)).eq(removed) {
            return Err(Failure::error(format!("a delete in {area:?} returned wrong previous values")));
        }
        Ok(())
    }

    /// Compacts the whole history.
    pub(super) async fn compact(&self, physical: bool) -> Result<(), Status> {
        let read = self.client.range(RangeRequest { key: FIRST_KEY.into(), ..Default::default() }).await?;
        let revision = read.header.unwrap_or_default().revision;
        match self.client.compact(CompactionRequest { revision, physical }).await {
            // Nothing was written since the last compaction.
            Err(status) if status.message().ends_with("has been compacted") => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// Fails unless every member has exactly the acknowledged keys, values and revisions.
    pub(super) async fn verify(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        const PAGE_KEYS: usize = 100;
        for member in 0..cluster.endpoints().len() {
            let (client, mut from) = (cluster.client(&[member], CALL_TIMEOUT)?, Bytes::from(FIRST_KEY));
            loop {
                self.pace().await;
                let (key, range_end, limit) = (from.clone(), END_KEY.into(), PAGE_KEYS as i64);
                let page = client.range(RangeRequest { key, range_end, limit, ..Default::default() }).await?.kvs;
                let mut expected = self.expected.range(from..).map(|(key, (value, revision))| (key, value, *revision));
                let mut found = page.iter().map(|kv| (&kv.key, &kv.value, kv.mod_revision));
                if let Some(pair) = (0..PAGE_KEYS).map(|_| [found.next(), expected.next()]).find(|[a, b]| a != b) {
                    let [found, expected] = pair.map(describe);
                    let text = format!("m{member} has {found}, which differs from the acknowledged data: {expected}");
                    return Err(Failure::error(text));
                }
                let Some(last) = page.last() else { break };
                from = [&last.key[..], &[0]].concat().into();
            }
        }
        Ok(())
    }
}

fn start_pacing(cluster: &Cluster) -> (Vec<u32>, (Instant, u64)) {
    let pids: Vec<_> = cluster.pids().chain([std::process::id()]).collect();
    let used = pids.iter().copied().map(cpu_micros).sum();
    (pids, (Instant::now(), used))
}

fn describe(row: Option<(&Bytes, &Bytes, i64)>) -> String {
    let Some((key, value, revision)) = row else { return "no further key".into() };
    format!("{} with {} bytes at revision {revision}", key.escape_ascii(), value.len())
}
