//! The steps that age a store. Only a neighbour's calls may fail, and writes to a full disk.

use std::io;
use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use quorate_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::{Compare, DeleteRangeRequest, RangeRequest, SnapshotRequest, WatchCreateRequest};
use quorate_cli::failure::Failure;
use quorate_core::rng::Rng;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::probes::Probes;
use super::store::{Area, CALL_TIMEOUT, Store, VALUE_BYTES_MAX};
use super::{Flags, MIB};
use crate::cluster::Cluster;
use crate::connection::{Call, Connection};
use crate::deadline::bounded;
use crate::http2;
use crate::neighbours::noise::{self, Neighbour};
use crate::requests;

const ALL: Range<u64> = 0..u64::MAX;
const HOT_KEYS: Range<u64> = 0..50;
const QUEUE_LENGTH: u64 = 100;
/// The size of the values of hot keys and queue entries.
const SMALL_BYTES: usize = 500;
/// The history is compacted after any step that leaves more than this beside the resident values, so that only
/// `FillDisk` fills the disk.
const COMPACTION_BYTES: u64 = 128 * MIB;

/// One kind of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Step {
    /// Puts values of up to 1 MB at random keys
    Mixed,
    /// Updates 50 keys many times
    HotKeys,
    /// Appends to a queue, and deletes its oldest entries
    Queue,
    /// Puts one byte in transactions that compare a large value
    Guarded,
    /// Writes many keys, and deletes them in one call
    LargeDelete,
    /// Reads a whole backup
    Backup,
    /// Overwrites and compacts values while a backup, a list and a watch are read slowly or not at all
    SlowReaders,
    /// Runs one of the clients of `quorate-load neighbours`
    Neighbour,
    /// Compacts the history, and checks the data and the cost of the probe calls
    Check,
    /// Writes until puts are refused, and recovers
    FillDisk,
}

impl Step {
    /// Whether the step can run while a member is sick. The others need all members, or overload a healthy one.
    pub(super) fn suits_ailments(self) -> bool {
        !matches!(self, Self::Neighbour | Self::Check | Self::FillDisk)
    }
}

/// Chooses and runs steps.
pub(super) struct Workload<'a> {
    endpoint: String,
    store: &'a mut Store,
    probes: Probes,
    rng: Rng,
    /// The steps that remain in this round.
    round: Vec<Step>,
    queue_end: u64,
    disk_bytes: u64,
    memory_bytes: u64,
    /// The size of the values that stay in the store throughout the test.
    resident_mib: u64,
}

impl<'a> Workload<'a> {
    /// Writes the keys that the probes read, measures the probes, and writes the resident values.
    pub(super) async fn start(cluster: &Cluster, store: &'a mut Store, flags: &Flags) -> Result<Self, Failure> {
        store.put(Area::Hot, HOT_KEYS, SMALL_BYTES).await?;
        store.put(Area::Queue, 0..QUEUE_LENGTH, SMALL_BYTES).await?;
        let probes = Probes::measure(cluster, store).await?;
        let (endpoint, rng) = (cluster.endpoints().remove(0), Rng::new(flags.seed));
        let (disk_bytes, memory_bytes, resident_mib) = (flags.disk_bytes(), flags.memory_mib * MIB, flags.store_mib);
        let mut workload = Self {
            endpoint,
            store,
            probes,
            rng,
            round: Vec::new(),
            queue_end: QUEUE_LENGTH,
            disk_bytes,
            memory_bytes,
            resident_mib,
        };
        for mib in 0..resident_mib {
            workload.write_resident(mib).await?;
        }
        Ok(workload)
    }

    /// Sends the following steps to `member`.
    pub(super) fn connect(&mut self, cluster: &Cluster, member: usize) -> Result<(), Failure> {
        self.endpoint = cluster.endpoints().remove(member);
        self.store.connect(cluster, member)
    }

    /// Fails unless every member has exactly the acknowledged data.
    pub(super) async fn verify(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        self.store.verify(cluster).await
    }

    /// Returns the next step. A round has each of `steps` once, but few rounds fill the disk, because that is slow.
    pub(super) fn choose(&mut self, steps: &[Step]) -> Step {
        while self.round.is_empty() {
            let fills_disk = self.rng.chance(1, 10);
            self.round.extend(steps.iter().filter(|&&step| fills_disk || step != Step::FillDisk));
        }
        self.round.swap_remove(self.rng.below(self.round.len() as u64) as usize)
    }

    pub(super) async fn run(&mut self, step: Step, cluster: &Cluster) -> Result<(), Failure> {
        match step {
            Step::Check => self.check(cluster).await,
            Step::FillDisk => self.fill_disk(cluster).await,
            _ => self.run_on_one_member(step).await,
        }
    }

    /// Runs a step that calls only the connected member.
    pub(super) async fn run_on_one_member(&mut self, step: Step) -> Result<(), Failure> {
        match step {
            Step::Mixed => self.mixed().await?,
            Step::HotKeys => self.hot_keys().await?,
            Step::Queue => self.queue().await?,
            Step::Guarded => self.guarded().await?,
            Step::LargeDelete => self.large_delete().await?,
            Step::Backup => self.backup().await?,
            Step::SlowReaders => self.slow_readers().await?,
            Step::Neighbour => self.neighbour().await?,
            Step::Check | Step::FillDisk => unreachable!("{step:?} calls all members"),
        }
        let logical_bytes = self.store.client().status(Default::default()).await?.db_size_in_use.unsigned_abs();
        if logical_bytes > self.resident_mib * MIB + COMPACTION_BYTES {
            self.store.compact(false).await?;
        }
        self.store.pace().await;
        Ok(())
    }

    fn draw(&mut self, range: Range<u64>) -> u64 {
        range.start + self.rng.below(range.end - range.start)
    }

    async fn write_resident(&mut self, mib: u64) -> Result<(), Status> {
        const BATCH: u64 = 32;
        self.store.put(Area::Resident, mib * BATCH..(mib + 1) * BATCH, (MIB / BATCH) as usize).await
    }

    async fn mixed(&mut self) -> Result<(), Status> {
        // Without these writes, no merge would touch the resident values.
        for _ in 0..self.resident_mib.min(32) {
            let mib = self.draw(0..self.resident_mib);
            self.write_resident(mib).await?;
        }
        for _ in 0..self.draw(100..600) {
            let (key, longest) = (self.draw(0..1000), VALUE_BYTES_MAX as u64 >> self.draw(0..20));
            self.store.put(Area::Mixed, key..key + 1, self.rng.below(longest) as usize).await?;
        }
        Ok(())
    }

    async fn hot_keys(&mut self) -> Result<(), Status> {
        for _ in 0..self.draw(200..2000) {
            self.store.put(Area::Hot, HOT_KEYS, SMALL_BYTES).await?;
        }
        Ok(())
    }

    async fn queue(&mut self) -> Result<(), Failure> {
        for _ in 0..self.draw(100..600) {
            let (first, count) = (self.queue_end, self.draw(1..QUEUE_LENGTH));
            self.queue_end += count;
            self.store.put(Area::Queue, first..self.queue_end, SMALL_BYTES).await?;
            self.store.delete(Area::Queue, first - QUEUE_LENGTH..self.queue_end - QUEUE_LENGTH, true).await?;
        }
        Ok(())
    }

    async fn guarded(&mut self) -> Result<(), Status> {
        const DOCUMENT_BYTES: usize = 300_000;
        self.store.put(Area::Guarded, 0..1, DOCUMENT_BYTES).await?;
        let key = Area::Guarded.key(0);
        let target_union = Some(TargetUnion::Value(self.store.value(&key)));
        let is_unchanged = Compare { key, target: CompareTarget::Value.into(), target_union, ..Default::default() };
        for _ in 0..self.draw(200..1500) {
            self.store.put_if(vec![is_unchanged.clone()], Area::Guarded, 1..2, 1).await?;
        }
        Ok(())
    }

    async fn large_delete(&mut self) -> Result<(), Failure> {
        const BATCH: u64 = 128;
        let (bytes, batches) = (self.draw(0..400), self.draw(50..400));
        for batch in 0..batches {
            self.store.put(Area::Bulk, batch * BATCH..(batch + 1) * BATCH, bytes as usize).await?;
        }
        // docs/reference/limits.md defines the size of a reply, and allows a write's reply about a tenth of the memory.
        let reply_bytes = batches * BATCH * (Area::Bulk.key(0).len() as u64 + bytes + 200);
        let prev_kv = self.rng.chance(1, 2) && reply_bytes <= self.memory_bytes / 10;
        self.store.delete(Area::Bulk, ALL, prev_kv).await
    }

    async fn backup(&self) -> Result<(), Failure> {
        let call = Call::new("Maintenance/Snapshot", SnapshotRequest {});
        let (bytes, values) = (Connection::open(&self.endpoint).await?.run(&call).await?, self.store.value_bytes());
        if bytes < values {
            return Err(Failure::error(format!("a backup has only {bytes} bytes for {values} bytes of values")));
        }
        Ok(())
    }

    async fn slow_readers(&mut self) -> Result<(), Failure> {
        const READ_TIMEOUT: Duration = Duration::from_millis(10);
        self.rewrite().await?;
        let readers = bounded(open_readers(&self.endpoint)).await;
        let mut readers = readers.map_err(|error| Failure::error(format!("cannot start a slow reader: {error}")))?;
        let is_stalled = self.rng.chance(1, 2);
        for _ in 0..2u32 << self.draw(0..6) {
            self.rewrite().await?;
            self.store.compact(false).await?;
            if !is_stalled {
                for reader in &mut readers {
                    // The member may end a slow reader.
                    let _ = timeout(READ_TIMEOUT, reader.receive(&mut Vec::new())).await;
                }
            }
        }
        Ok(())
    }

    /// Overwrites 20 MB, which is more than the socket of a slow reader buffers.
    async fn rewrite(&mut self) -> Result<(), Status> {
        const BATCH: u64 = 20;
        for batch in 0..20 {
            self.store.put(Area::Rewritten, batch * BATCH..(batch + 1) * BATCH, 50_000).await?;
        }
        Ok(())
    }

    async fn neighbour(&mut self) -> Result<(), Failure> {
        const DELETE_KEYS: u32 = 100_000;
        let all = Neighbour::value_variants();
        let neighbour = all[self.rng.below(all.len() as u64) as usize];
        // A whole second of large puts could fill the disk.
        let time = Duration::from_millis(if neighbour == Neighbour::LargePuts { 100 } else { 1000 });
        println!("         {}", neighbour.title(DELETE_KEYS));
        neighbour.prepare(&self.endpoint, DELETE_KEYS).await?;
        LocalSet::new().run_until(neighbour.run(&self.endpoint, time)).await?;
        let (key, range_end) = (noise::PREFIX.into(), noise::PREFIX_END.into());
        self.store.client().delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }).await?;
        Ok(())
    }

    async fn check(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        self.store.compact(true).await?;
        self.probes.check(cluster, self.store).await?;
        self.store.verify(cluster).await
    }

    async fn fill_disk(&mut self, cluster: &Cluster) -> Result<(), Failure> {
        const BATCH: u64 = 20;
        const BYTES: usize = 50_000;
        // The number of writes depends on timing, so they must not draw from the stream that chooses later steps.
        let (mut rng, mut written) = (Rng::new(self.rng.next_u64()), 0);
        loop {
            let first = rng.below(u64::MAX - BATCH);
            match self.store.put(Area::Ballast, first..first + BATCH, BYTES).await {
                Ok(()) => written += BATCH * BYTES as u64,
                Err(status) if is_no_space(&status) => break,
                Err(status) => return Err(status.into()),
            }
            if written > 2 * self.disk_bytes {
                return Err(Failure::error("no put was refused after writing twice the size of the disk"));
            }
        }
        println!("         refused after {} MiB", written / MIB);
        self.store.verify(cluster).await?;
        self.store.delete(Area::Ballast, ALL, false).await?;
        self.store.compact(true).await?;
        // Without this call, the member must free the space by itself.
        if self.rng.chance(1, 2) {
            println!("         defragmenting");
            for member in 0..cluster.endpoints().len() {
                cluster.client(&[member], CALL_TIMEOUT)?.defragment(Default::default()).await?;
            }
        }
        self.wait_for_room().await
    }

    /// Waits until writes succeed again, which needs no operator.
    async fn wait_for_room(&mut self) -> Result<(), Failure> {
        const BACKOFF: Duration = Duration::from_secs(2);
        let began = Instant::now();
        while began.elapsed() < CALL_TIMEOUT {
            sleep(BACKOFF).await;
            match self.rewrite().await {
                Err(status) if is_no_space(&status) => self.store.compact(true).await?,
                outcome => return Ok(outcome?),
            }
        }
        Err(Failure::error("puts are still refused after deleting and compacting"))
    }
}

fn is_no_space(status: &Status) -> bool {
    status.message().ends_with("database space exceeded")
}

/// Starts a backup, a watch and a list, each on its own connection.
async fn open_readers(endpoint: &str) -> io::Result<[http2::Connection; 3]> {
    let open = || http2::Connection::open(endpoint);
    let (mut backup, mut watch, mut list) = (open().await?, open().await?, open().await?);
    backup.call(0, "/etcdserverpb.Maintenance/Snapshot", &SnapshotRequest {});
    backup.receive(&mut Vec::new()).await?;
    let RangeRequest { key, range_end, .. } = Area::Rewritten.list();
    let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
    watch.open_stream(0, "/etcdserverpb.Watch/Watch", &requests::watch(create));
    watch.receive(&mut Vec::new()).await?;
    list.call(0, "/etcdserverpb.KV/Range", &Area::Rewritten.list());
    list.flush().await?;
    Ok([backup, watch, list])
}
