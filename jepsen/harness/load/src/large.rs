//! Measures a large store: put latency when it is empty, full and under maintenance, disk and memory usage, and restart time.

use std::future::Future;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use quorate_api::etcdserverpb::{CompactionRequest, DefragmentRequest, PutRequest, StatusRequest};
use quorate_cli::client::Client;
use quorate_cli::failure::Failure;
use quorate_cli::progress::Progress;
use quorate_cli::terminal;
use quorate_core::rng::Rng;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

use self::sample::Sample;
use crate::Setup;
use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::kubernetes::histogram::Histogram;
use crate::kubernetes::objects::{Kind, Values, create_from};

mod sample;

/// The number of connections that send the puts and fill the store.
const CONNECTIONS: usize = 4;
/// One in this many objects is rewritten before history is compacted, and while a member is down.
const REWRITTEN: u32 = 10;
/// How long compacting, defragmenting and catching up may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(3600);
/// Additional server flags, which disable the quota.
const SERVER_FLAGS: [(&str, &str); 1] = [("quota-backend-bytes", "-1")];

/// The flags of `quorate-load large`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Puts are sent at a constant rate while the store is empty, while it is full, and during a compaction, a snapshot download and a \
defragmentation. Then all members are killed under load and restarted. With three or more members, one member is killed once more, \
and catches up from a snapshot.

The summary shows the highest resident memory of a member in any step, the duration of the compaction, and the time until the first \
megabyte of the snapshot arrived.

Each member needs --objects times --object-bytes of disk space, and temporarily 50% more.")]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    /// The quorate binary to measure
    #[arg(long, required_unless_present = "etcd")]
    quorate: Option<PathBuf>,
    /// The etcd binary to measure
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Number of objects in the full store
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1000..))]
    objects: u32,
    /// Size of each object, in bytes
    #[arg(long, default_value_t = 2048, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    object_bytes: u32,
    /// Store copies of these objects instead of random bytes: the output of `quoratectl get --prefix / -w protobuf`
    #[arg(long, value_name = "FILE", conflicts_with = "object_bytes")]
    sample: Option<PathBuf>,
    /// Size of the full store in GB, instead of --objects
    #[arg(long, conflicts_with = "objects", value_parser = clap::value_parser!(u32).range(1..=1000))]
    gigabytes: Option<u32>,
    /// Puts per second
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Minimum duration of each measurement
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Timeout of the snapshot download and of the defragmentation, in seconds
    #[arg(long, default_value_t = STEP_TIMEOUT.as_secs())]
    seconds_max: u64,
    /// Comma-separated steps to leave out
    #[arg(long, value_enum, value_delimiter = ',')]
    skip: Vec<Step>,
}

/// A step that can be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Step {
    Compaction,
    Snapshot,
    Defragmentation,
    Follower,
}

/// The objects of the full store.
struct Contents {
    sample: Option<Sample>,
    objects: u32,
    /// The mean size of an object.
    object_bytes: usize,
}

impl Contents {
    fn new(flags: &Flags) -> Result<Self, Failure> {
        let sample = flags.sample.as_deref().map(Sample::read).transpose()?;
        let object_bytes = sample.as_ref().map_or(flags.object_bytes as usize, Sample::mean_bytes).max(1);
        let count = |gigabytes| u32::try_from(u64::from(gigabytes) * 1_000_000_000 / object_bytes as u64);
        let objects = flags.gigabytes.map_or(Ok(flags.objects), count);
        let objects = objects.map_err(|_| Failure::error("the objects are too small for this many --gigabytes"))?;
        Ok(Self { sample, objects, object_bytes })
    }

    /// Returns a function from an object's number to its key and value.
    fn source(&self) -> impl FnMut(u32) -> (Bytes, Bytes) {
        let mut values = Values::new(self.object_bytes);
        move |number| match &self.sample {
            Some(sample) => sample.object(number),
            None => (Kind::ConfigMap.key(number), values.take(self.object_bytes)),
        }
    }
}

/// Runs `quorate-load large`.
pub(crate) async fn large(flags: &Flags) -> Result<(), Failure> {
    terminal::enable();
    let contents = Contents::new(flags)?;
    for &members in &flags.setup.members {
        for (server, binary) in [("etcd", &flags.etcd), ("quorate", &flags.quorate)] {
            let Some(binary) = binary else { continue };
            let dir = flags.setup.dir.join(format!("{server}-{members}"));
            let (objects, object_bytes, rate) = (contents.objects, contents.object_bytes, flags.rate);
            println!("{server}, {members} members, {objects} objects of {object_bytes} bytes, {rate} puts/s");
            measure(flags, &contents, binary, members, &dir).await?;
            let _ = std::fs::remove_dir_all(&dir);
        }
    }
    Ok(())
}

/// Runs all steps on one cluster.
async fn measure(flags: &Flags, contents: &Contents, binary: &Path, members: usize, dir: &Path) -> Result<(), Failure> {
    let mut cluster = Cluster::start(&flags.setup, binary, members, dir, &SERVER_FLAGS).await?;
    let everyone: Vec<usize> = (0..members).collect();
    println!("{:16} {:>9} {:>9} {:>9} {:>9} {:>9}", "", "seconds", "median", "99 %", "longest", "memory");

    let puts = Puts::open(flags, contents, &cluster.endpoints()).await?;
    let (measured, ()) = puts.during(async { Ok(()) }).await?;
    measured.print("empty", &cluster);
    puts.fill(contents.objects).await?;
    cluster.settle().await;
    let (measured, ()) = puts.during(async { Ok(()) }).await?;
    measured.print("full", &cluster);
    let logical_bytes = cluster.client(&[0], STEP_TIMEOUT)?.status(StatusRequest {}).await?.db_size_in_use;
    let [disk_mb, state_mb] = [true, false].map(|with_log| disk_bytes(dir, with_log) / members as u64 / 1_000_000);

    puts.fill(contents.objects / REWRITTEN).await?;
    cluster.settle().await;
    let client = cluster.client(&everyone, STEP_TIMEOUT)?;
    let runs = |step| !flags.skip.contains(&step);
    let (limit, mut compacted, mut download) = (Duration::from_secs(flags.seconds_max), None, Download::default());
    if runs(Step::Compaction) {
        let revision = puts.connections[0].revision().await?;
        let compaction = async {
            let begun = Instant::now();
            client.compact(CompactionRequest { revision, physical: true }).await?;
            Ok(begun.elapsed())
        };
        let (measured, time) = puts.during(compaction).await?;
        measured.print("compaction", &cluster);
        compacted = Some(time);
    }
    if runs(Step::Snapshot) {
        let (measured, ()) = puts.during(within(limit, "snapshot", download.read(&client))).await?;
        measured.print("snapshot", &cluster);
    }
    // Defragmentation comes last, because the server continues it after a timeout.
    if runs(Step::Defragmentation) {
        let defragmentation = async {
            for &member in &everyone {
                cluster.client(&[member], STEP_TIMEOUT)?.defragment(DefragmentRequest {}).await?;
            }
            Ok(())
        };
        let (measured, ()) = puts.during(within(limit, "defragmentation", defragmentation)).await?;
        measured.print("defragmentation", &cluster);
    }

    // Keep the members under load until they are killed.
    puts.during(async { Ok(()) }).await?;
    let peak_before = cluster.peak_bytes_max();
    everyone.iter().for_each(|&member| cluster.kill(member));
    everyone.iter().try_for_each(|&member| cluster.restart(member))?;
    let restart = cluster.wait_until_serving(0, STEP_TIMEOUT).await?;
    for &member in &everyone {
        cluster.wait_until_serving(member, STEP_TIMEOUT).await?;
    }
    let puts = Puts::open(flags, contents, &cluster.endpoints()).await?;
    let (measured, ()) = puts.during(async { Ok(()) }).await?;
    measured.print("restarted", &cluster);
    let (bytes, mut peak_after) = (download.bytes, cluster.peak_bytes_max());
    println!("snapshot of {} MB; served {:.1} s after SIGKILL and start", bytes / 1_000_000, restart.as_secs_f64());

    if members > 2 && runs(Step::Follower) {
        let last = members - 1;
        cluster.kill(last);
        let puts = Puts::open(flags, contents, &cluster.endpoints()[..last]).await?;
        puts.fill(contents.objects / REWRITTEN).await?;
        cluster.restart(last)?;
        let (measured, taken) = puts.during(cluster.wait_until_serving(last, STEP_TIMEOUT)).await?;
        measured.print("follower", &cluster);
        println!("a follower that got a snapshot served after {:.1} s", taken.as_secs_f64());
        peak_after = peak_after.max(cluster.peak_bytes_max());
    }
    let logical_mb = logical_bytes / 1_000_000;
    println!("full store: {logical_mb} MB in use, {disk_mb} MB of disk per member, {state_mb} MB without the log");
    if bytes > 0 {
        println!("snapshot rate: {} MB/s", u128::from(bytes) / download.time.as_micros().max(1));
    }
    println!("peak memory: {} MB before SIGKILL, {} MB after", peak_before / 1_000_000, peak_after / 1_000_000);
    for (name, time) in [("physical compaction", compacted), ("first megabyte of the snapshot", download.first)] {
        if let Some(time) = time {
            println!("{name}: {:.1} s", time.as_secs_f64());
        }
    }
    Ok(())
}

/// Returns the space that the files below `dir` take, with or without the write-ahead logs.
fn disk_bytes(dir: &Path, with_log: bool) -> u64 {
    let entries = dir.read_dir().into_iter().flatten().flatten().filter(|it| with_log || it.file_name() != "wal");
    entries.map(|it| it.metadata().map_or(0, |file| file.blocks() * 512) + disk_bytes(&it.path(), with_log)).sum()
}

/// Abandons `step` after `limit`, and prints a note.
async fn within(limit: Duration, name: &str, step: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    timeout(limit, step).await.unwrap_or_else(|_| {
        println!("the {name} has not ended after {} s", limit.as_secs());
        Ok(())
    })
}

/// The progress of a snapshot's download.
#[derive(Default)]
struct Download {
    bytes: u64,
    /// The time from the request until the latest piece.
    time: Duration,
    /// The time from the request until a megabyte had arrived.
    first: Option<Duration>,
}

impl Download {
    /// Reads a snapshot as `quoratectl snapshot save` does.
    async fn read(&mut self, client: &Client) -> Result<(), Failure> {
        let begun = Instant::now();
        let mut stream = client.snapshot_stream().await?;
        while let Some(piece) = stream.message().await? {
            self.bytes += piece.blob.len() as u64;
            self.time = begun.elapsed();
            if self.bytes >= 1_000_000 {
                self.first.get_or_insert_with(|| begun.elapsed());
            }
        }
        Ok(())
    }
}

/// Sends puts at a constant rate, regardless of how fast the servers respond.
struct Puts<'a> {
    connections: Vec<Connection>,
    contents: &'a Contents,
    rate: u32,
    time: Duration,
}

/// The latencies of the puts during one step.
struct Measured {
    puts: Histogram,
    time: Duration,
}

impl<'a> Puts<'a> {
    async fn open(flags: &Flags, contents: &'a Contents, endpoints: &[String]) -> Result<Self, Failure> {
        let connections = Connection::open_all(endpoints, CONNECTIONS).await?;
        let time = Duration::from_secs(flags.seconds.max(1));
        Ok(Self { connections, contents, rate: flags.rate, time })
    }

    /// Writes the first `count` objects.
    async fn fill(&self, count: u32) -> Result<(), Failure> {
        let progress = Progress::counting(count.into(), "objects");
        create_from(&self.connections, 0..count, self.contents.source(), &progress).await.map(drop)
    }

    /// Puts objects until `action` is done, and for at least `--seconds`. Latency is measured from when a put was due.
    async fn during<T>(&self, action: impl Future<Output = Result<T, Failure>>) -> Result<(Measured, T), Failure> {
        let (begun, mut puts, mut running) = (Instant::now(), Histogram::default(), JoinSet::new());
        let (mut object, mut rng) = (self.contents.source(), Rng::new(1));
        let mut outcome = None;
        tokio::pin!(action);
        for number in 1.. {
            let due = begun + Duration::from_secs(1) * number / self.rate;
            loop {
                tokio::select! {
                    biased;
                    () = sleep_until(due) => break,
                    done = &mut action, if outcome.is_none() => outcome = Some(done?),
                    Some(done) = running.join_next() => puts.record(taken(done)?),
                }
            }
            if outcome.is_some() && begun.elapsed() >= self.time {
                break;
            }
            let connection = self.connections[number as usize % self.connections.len()].clone();
            let number = u32::try_from(rng.below(self.contents.objects.into())).expect("it is less than a u32");
            let (key, value) = object(number);
            running.spawn(async move {
                connection.put(PutRequest { key, value, ..Default::default() }).await.map(|()| due.elapsed())
            });
        }
        let time = begun.elapsed();
        while let Some(done) = running.join_next().await {
            puts.record(taken(done)?);
        }
        Ok((Measured { puts, time }, outcome.expect("the loop waits for it")))
    }
}

/// Returns the latency of a finished put.
fn taken(put: Result<Result<Duration, Status>, JoinError>) -> Result<Duration, Failure> {
    Ok(put.map_err(Failure::error)??)
}

impl Measured {
    fn print(&self, name: &str, cluster: &Cluster) {
        let millis = |time: Duration| format!("{:.1} ms", time.as_secs_f64() * 1e3);
        println!(
            "{name:16} {:>9.1} {:>9} {:>9} {:>9} {:>6} MB",
            self.time.as_secs_f64(),
            millis(self.puts.percentile(50)),
            millis(self.puts.percentile(99)),
            millis(self.puts.longest()),
            cluster.rss_bytes_max() / 1_000_000,
        );
    }
}
