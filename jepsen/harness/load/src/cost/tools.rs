//! Measures the gRPC proxy, `quoratectl` and the checker, each on an input and on one that is ten times as large. The
//! member is behind a slow link, so that a round trip per item shows.

mod histories;
mod proxy;

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_cli::failure::Failure;
use quorate_launcher::relay::Relay;
use quorate_launcher::{Process, free_address, programs};

use super::{Cost, Flags, Meter, excess, fixture};
use crate::cluster::Cluster;
use crate::connection::Connection;

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// A row is marked if it takes the time of more round trips than these, plus one per [`ITEMS_PER_ROUND_TRIP`].
const ROUND_TRIPS_MAX: f64 = 50.0;
const ITEMS_PER_ROUND_TRIP: f64 = 500.0;
/// A command is stopped after this long.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// The programs to measure.
#[derive(Clone, Copy)]
pub(super) struct Programs<'a> {
    pub(super) quorate: &'a Path,
    pub(super) quoratectl: &'a Path,
    pub(super) checker: &'a Path,
}

/// One row for one input.
struct Sample {
    name: String,
    /// The number of items that the work should be proportional to.
    items: u32,
    cost: Cost,
    took: Duration,
}

impl Meter {
    /// Returns the row for the work so far, unless the process has exited.
    fn sample(&self, name: &str, items: u32) -> Option<Sample> {
        Some(Sample { name: name.to_owned(), items, cost: self.cost(items.into())?, took: self.began.elapsed() })
    }
}

/// Prints the table.
pub(super) async fn print(flags: &Flags, programs: Programs<'_>) -> Result<(), Failure> {
    let mut samples = Vec::new();
    for keys in [flags.keys, 10 * flags.keys] {
        let dir = flags.setup.dir.join(format!("tools-{keys}"));
        let measured = measure_all(flags, programs, keys, &dir).await;
        let _ = fs::remove_dir_all(&dir);
        samples.push(measured?);
    }
    println!("tools: cost with N = {} and 10 N, at {ROUND_TRIP:?} from the member\n", flags.keys);
    println!("| task | CPU, N | 10 N | memory, N | 10 N | time, N | 10 N | grows too fast |");
    println!("|---|--:|--:|--:|--:|--:|--:|---|");
    for (small, large) in samples[0].iter().zip(&samples[1]).filter(|(it, _)| it.name.contains(&flags.only)) {
        let cpu = [small, large].map(|it| format!("{:.0} ms", it.cost.cpu_seconds * 1e3)).join(" | ");
        let memory = [small, large].map(|it| format!("{:.0} MB", it.cost.memory_bytes / 1e6)).join(" | ");
        let time = [small, large].map(|it| format!("{:.1} s", it.took.as_secs_f64())).join(" | ");
        let allowed = ROUND_TRIPS_MAX + f64::from(large.items) / ITEMS_PER_ROUND_TRIP;
        let mark = match excess(false, &small.cost, &large.cost) {
            "" if large.took > ROUND_TRIP.mul_f64(allowed) => "time",
            mark => mark,
        };
        println!("| {} | {cpu} | {memory} | {time} | {mark} |", small.name);
    }
    Ok(())
}

async fn measure_all(flags: &Flags, programs: Programs<'_>, keys: u32, dir: &Path) -> Result<Vec<Sample>, Failure> {
    let cluster = Cluster::start(&flags.setup, programs.quorate, 1, dir, &[]).await?;
    let (member, distant) = (cluster.endpoints().remove(0), free_address().map_err(Failure::error)?);
    let _relay = Relay::start(&distant, &member, |_| ROUND_TRIP / 2).map_err(Failure::error)?;
    let client = Connection::open(&member).await?;
    let mut samples = proxy::measure(programs.quorate, &distant, &client, keys, dir).await?;

    let first = fixture::revision_of_put(&client, "last").await?;
    fixture::put_all(&client, "k", keys, 0).await?;
    let revisions = format!("--revisions={first}..{}", fixture::revision_of_put(&client, "last").await?);
    let (endpoints, file) = (format!("--endpoints={distant}"), dir.join("export").display().to_string());
    let commands: [&[&str]; 4] = [
        &["export", "k/", "--output", &file],
        &["diff", "k/", &revisions],
        &["undo", "k/", &revisions, "--apply"],
        &["import", &file],
    ];
    for words in commands {
        let (name, words) = (format!("`{}` of N keys", words[0]), [words, &[&endpoints]].concat());
        samples.push(run(&name, keys, programs.quoratectl, &words, dir).await?);
    }

    for (object, history) in histories::all(keys) {
        let file = dir.join("history.edn");
        fs::write(&file, history).map_err(Failure::error)?;
        let name = format!("check N calls of five clients on {object}");
        samples.push(run(&name, keys, programs.checker, &["check".as_ref(), file.as_os_str()], dir).await?);
    }
    Ok(samples)
}

/// Runs a command, and returns the last sample before its exit.
async fn run(
    name: &str,
    items: u32,
    program: &Path,
    words: &[impl AsRef<OsStr>],
    dir: &Path,
) -> Result<Sample, Failure> {
    let mut process = Process::new(name, dir.join("command.log")).without_stdout();
    let pid = process.start(programs::command(program).args(words)).map_err(Failure::error)?;
    let (meter, mut last) = (Meter::start(pid)?, None);
    while process.is_running() && meter.began.elapsed() < COMMAND_TIMEOUT {
        last = meter.sample(name, items).or(last);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let has_succeeded = process.wait_timeout(Duration::ZERO).map_err(Failure::error)?.success();
    last.filter(|_| has_succeeded).ok_or_else(|| Failure::error(format!("{name}: {}", process.log_tail())))
}
