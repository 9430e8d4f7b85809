//! Write load tests. `check perf` checks throughput and latency, and `check datascale` measures one server's memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::{CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use tokio::signal::unix::SignalKind;
use tokio::sync::Semaphore;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::client::{Client, Config};
use crate::failure::{Failure, Result, rpc_error, status_text};
use crate::flags::Flag;
use crate::key_range::prefix_range;
use crate::line::Context;
use crate::members::one_member;
use crate::print::{write_stdout, write_styled};
use crate::progress::Progress;
use crate::shell;
use crate::signals::{end_by, interrupted};
use crate::terminal::Colour;
use crate::tool::Tool;
use crate::web;

const LOAD: Flag = Flag::string("load", "s", "workload size: s (small), m (medium), l (large) or xl (extra large)");
const COMPACT: Flag = Flag::bool("auto-compact", "compact the history after the test");
const DEFRAG: Flag = Flag::bool("auto-defrag", "defragment the endpoints after the test");

pub(super) const PERF_FLAGS: &[Flag] =
    &[COMPACT, DEFRAG, LOAD, Flag::string("prefix", "/etcdctl-check-perf/", "prefix for the test's keys")];
pub(super) const DATASCALE_FLAGS: &[Flag] =
    &[COMPACT, DEFRAG, LOAD, Flag::string("prefix", "/etcdctl-check-datascale/", "prefix for the test's keys")];

/// The timeout for each cleanup call: deleting the test's keys, compacting and defragmenting.
const CLEANUP: Duration = Duration::from_secs(30);

/// Each key of a test has at least this many zeros after the prefix, because its number is padded.
const LEADING_ZEROS: usize = 200;

/// The workload of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Load {
    clients: usize,
    key_bytes: usize,
    value_bytes: usize,
    limit: Limit,
}

/// When a test stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    /// After `seconds` seconds, at a rate of `writes` per second.
    Rate { writes: u64, seconds: u64 },
    /// After this many writes, with no rate limit.
    Count(u64),
}

/// Which of the four loads `--load` names.
fn size(context: &Context) -> Result<usize> {
    match context.args.string("load") {
        "s" | "small" => Ok(0),
        "m" | "medium" => Ok(1),
        "l" | "large" => Ok(2),
        "xl" | "xLarge" => Ok(3),
        name => Err(Failure::bad_feature(format!("unknown load option {name}"))),
    }
}

/// Writes per second in `check perf`, by size.
const RATES: [u64; 4] = [150, 1_000, 8_000, 15_000];
/// Keys in `check datascale`, by size.
const COUNTS: [u64; 4] = [10_000, 100_000, 1_000_000, 3_000_000];
const CLIENTS: [usize; 4] = [50, 200, 500, 1_000];

/// The result of a test.
#[derive(Clone, Debug, Default, PartialEq)]
struct Report {
    /// The signal that interrupted the test, if any.
    interrupted: Option<SignalKind>,
    /// Seconds each successful write took.
    latencies: Vec<f64>,
    /// How often each error occurred.
    errors: BTreeMap<String, usize>,
    seconds: f64,
}

impl Report {
    /// Exits the process if a signal interrupted the test, because the results are incomplete.
    fn whole(self) -> Result<Report> {
        match self.interrupted {
            Some(signal) => Err(end_by(signal)),
            None => Ok(self),
        }
    }
}

/// `check perf`.
pub(super) async fn perf(context: &Context) -> Result<()> {
    let size = size(context)?;
    let limit = Limit::Rate { writes: RATES[size], seconds: 60 };
    let load = Load { clients: CLIENTS[size], key_bytes: 256, value_bytes: 1024, limit };
    let client = context.client()?;
    let prefix = context.args.string("prefix");
    refuse_used(context, &client, prefix, &format!("'etcdctl del --prefix {prefix}'")).await?;
    let report = run(&client, prefix, load).await;
    clean_up(context, &client, prefix).await?;
    let report = report?.whole()?;
    let (lines, passed) = verdict(&report, RATES[size]);
    for line in lines {
        let colour = if line.starts_with("PASS") { Colour::Green } else { Colour::Red };
        write_styled(format!("{}\n", colour.on_stdout(line)).as_bytes())?;
    }
    if passed { Ok(()) } else { Err(Failure::silent(1)) }
}

/// `check datascale`. It measures the memory of one endpoint, which is the first one under the name etcdctl.
pub(super) async fn datascale(context: &Context) -> Result<()> {
    let size = size(context)?;
    let (count, clients) = (COUNTS[size], CLIENTS[size]);
    let load = Load { clients, key_bytes: 512, value_bytes: 512, limit: Limit::Count(count) };
    let client = context.client()?;
    let prefix = context.args.string("prefix");
    refuse_used(context, &client, prefix, &format!("etcdctl del --prefix {prefix}")).await?;
    let measured = measured_endpoint(context, &client).await?;
    let before = resident_bytes(&client, &measured, "before").await?;
    let pairs = format!("{count} key-value pairs, 1024 bytes per key-value, {clients} concurrent clients");
    write_stdout(format!("Start data scale check for work load [{pairs}].\n").as_bytes())?;
    let report = run(&client, prefix, load).await;
    let after = resident_bytes(&client, &measured, "after").await;
    clean_up(context, &client, prefix).await?;
    let report = report?.whole()?;
    let after = after?;
    if !report.errors.is_empty() {
        write_stdout((error_lines(&report).join("\n") + "\n").as_bytes())?;
        return Err(Failure::silent(1));
    }
    let used = (after - before) / f64::from(1 << 20);
    write_stdout(format!("PASS: Approximate system memory used : {used:.2} MB.\n").as_bytes())
}

async fn measured_endpoint(context: &Context, client: &Client) -> Result<String> {
    let Config { endpoints, command_timeout, .. } = client.config();
    if endpoints.len() == 1 || context.program.tool != Tool::Quoratectl {
        return Ok(endpoints[0].clone());
    }
    let chosen = tokio::time::timeout(command_timeout.unwrap_or(Duration::MAX), one_member::choose(client)).await;
    let endpoint = chosen.map_err(|_| client.timed_out())??.config().endpoints[0].clone();
    eprintln!("Measuring the memory of {endpoint}.");
    Ok(endpoint)
}

/// The memory of the process at `endpoint`, according to its metrics.
async fn resident_bytes(client: &Client, endpoint: &str, when: &str) -> Result<f64> {
    const METRIC: &str = "process_resident_memory_bytes";
    let page = web::get(client.config(), endpoint, "/metrics").await;
    let why = match page.map(|page| page.metric(METRIC)) {
        Ok(Some(bytes)) => return Ok(bytes),
        Ok(None) => format!("could not find: {METRIC}"),
        Err(error) => error.to_string(),
    };
    write_stdout(format!("fetch error: {why}\nFAIL: Could not read {METRIC} {when} the put operations.\n").as_bytes())?;
    Err(Failure::silent(1))
}

/// Fails if `prefix` already has keys, as etcdctl does.
async fn refuse_used(context: &Context, client: &Client, prefix: &str, etcds_advice: &str) -> Result<()> {
    let (key, range_end) = prefix_range(prefix.as_bytes());
    let request = RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() };
    match client.range(request).await?.kvs.is_empty() {
        true => Ok(()),
        false => {
            let deletion = match context.program.tool {
                Tool::Quoratectl => format!("\"{} del --prefix -- {}\"", context.invocation(), shell::word(prefix)),
                Tool::Etcdctl | Tool::Etcdutl => etcds_advice.to_owned(),
            };
            let text = format!("prefix {prefix:?} has keys. Delete with {deletion} first");
            Err(Failure::invalid_input(text))
        }
    }
}

/// Deletes the test's keys, and compacts and defragments as the flags say.
async fn clean_up(context: &Context, client: &Client, prefix: &str) -> Result<()> {
    let config = Config { command_timeout: Some(CLEANUP), ..client.config().clone() };
    let client = Client::create(config)?;
    // Other clients may have written keys with the prefix during the test.
    let (key, range_end) = prefix_range(format!("{prefix}{}", "0".repeat(LEADING_ZEROS)).as_bytes());
    let deleted = client.delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }).await;
    let deleted = deleted.map_err(|status| {
        let why = status_text(&status);
        Failure::error(format!("could not delete the test's keys under {prefix:?}: {why}")).because(status)
    })?;
    if context.args.bool("auto-compact") {
        let revision = deleted.header.map_or(0, |h| h.revision);
        write_stdout(format!("Compacting with revision {revision}\n").as_bytes())?;
        client.compact(CompactionRequest { revision, physical: true }).await?;
        write_stdout(format!("Compacted with revision {revision}\n").as_bytes())?;
    }
    if context.args.bool("auto-defrag") {
        for endpoint in &client.config().endpoints {
            write_stdout(format!("Defragmenting {endpoint:?}\n").as_bytes())?;
            client.at(endpoint).defragment(DefragmentRequest {}).await?;
            write_stdout(format!("Defragmented {endpoint:?}\n").as_bytes())?;
        }
    }
    Ok(())
}

/// Runs the workload with one connection per client. Stops early on a signal. In both cases it returns only when every
/// write has completed or failed.
async fn run(client: &Client, prefix: &str, load: Load) -> Result<Report> {
    let mut interrupted = Box::pin(interrupted()?);
    let permits = Arc::new(Semaphore::new(0));
    let begun = Arc::new(AtomicU64::new(0));
    let (results, mut received) = mpsc::channel(1024);
    let start = Instant::now();
    for _ in 0..load.clients {
        let client = Client::create(client.config().clone())?;
        let (permits, begun, results) = (permits.clone(), begun.clone(), results.clone());
        let prefix = prefix.to_owned();
        tokio::spawn(async move {
            let value = Bytes::from(vec![b'x'; load.value_bytes]);
            while let Ok(permit) = permits.acquire().await {
                permit.forget();
                let number = begun.fetch_add(1, Ordering::Relaxed) + 1;
                if load.limit == Limit::Count(number) {
                    permits.close();
                }
                let key = Bytes::from(format!("{prefix}{number:0width$}", width = load.key_bytes));
                let sent = Instant::now();
                let request = PutRequest { key, value: value.clone(), ..Default::default() };
                let outcome = client
                    .put(request)
                    .await
                    .map(|_| sent.elapsed())
                    .map_err(|s| if s.message().is_empty() { rpc_error(&s) } else { status_text(&s) });
                if results.send(outcome).await.is_err() {
                    return;
                }
            }
        });
    }
    drop(results);
    let progress = match load.limit {
        Limit::Rate { seconds, .. } => Progress::counting(seconds, "s"),
        Limit::Count(count) => Progress::counting(count, "keys"),
    };
    let mut report = Report::default();
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    let mut given = 0;
    loop {
        tokio::select! {
            signal = &mut interrupted, if !permits.is_closed() => {
                report.interrupted = Some(signal);
                permits.close();
            }
            _ = ticks.tick(), if !permits.is_closed() => match load.limit {
                Limit::Rate { seconds, .. } if start.elapsed().as_secs() >= seconds => permits.close(),
                limit => {
                    let due = match limit {
                        Limit::Rate { writes, .. } => {
                            u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX) * writes / 1000
                        }
                        Limit::Count(count) => count,
                    };
                    permits.add_permits(usize::try_from(due - given).unwrap_or(0));
                    given = due;
                }
            },
            outcome = received.recv() => match outcome {
                Some(Ok(took)) => report.latencies.push(took.as_secs_f64()),
                Some(Err(error)) => *report.errors.entry(error).or_default() += 1,
                None => break,
            },
        }
        match load.limit {
            Limit::Rate { .. } => {
                progress.set(start.elapsed().as_secs());
                progress.say(format!("{} writes", report.latencies.len()));
            }
            Limit::Count(_) => progress.set(report.latencies.len() as u64),
        }
    }
    report.seconds = start.elapsed().as_secs_f64();
    Ok(report)
}

/// Returns the result lines, and whether all checks passed.
fn verdict(report: &Report, rate: u64) -> (Vec<String>, bool) {
    let mut lines = error_lines(report);
    let mut passed = lines.is_empty();
    let mut judge = |ok: bool, good: String, bad: String| {
        lines.push(if ok { format!("PASS: {good}") } else { bad });
        passed &= ok;
    };
    let count = report.latencies.len() as f64;
    let throughput = (count / report.seconds) as u64 + 1;
    judge(
        throughput * 10 > rate * 9,
        format!("Throughput is {throughput} writes/s"),
        format!("FAIL: Throughput too low: {throughput} writes/s"),
    );
    let slowest = report.latencies.iter().copied().fold(0.0, f64::max);
    judge(
        slowest <= 0.5,
        format!("Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    let mean = report.latencies.iter().sum::<f64>() / count.max(1.0);
    let variance = report.latencies.iter().map(|l| (l - mean).powi(2)).sum::<f64>() / count.max(1.0);
    let deviation = variance.sqrt();
    judge(deviation <= 0.1, format!("Stddev is {deviation:.6}s"), format!("Stddev too high: {deviation:.6}s"));
    lines.push(if passed { "PASS" } else { "FAIL" }.to_owned());
    (lines, passed)
}

/// Returns a heading and one line per distinct error, or nothing if there were no errors.
fn error_lines(report: &Report) -> Vec<String> {
    let errors = report.errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}"));
    let heading = (!report.errors.is_empty()).then(|| "FAIL: too many errors".to_owned());
    heading.into_iter().chain(errors).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_keeps_up_passes() {
        let report = Report { latencies: vec![0.001; 9_000], seconds: 60.0, ..Report::default() };
        let (lines, passed) = verdict(&report, 150);
        assert!(passed);
        let expected = [
            "PASS: Throughput is 151 writes/s",
            "PASS: Slowest request took 0.001000s",
            "PASS: Stddev is 0.000000s",
            "PASS",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn errors_slowness_and_low_throughput_fail() {
        let errors = BTreeMap::from([("etcdserver: request timed out".to_owned(), 2)]);
        let report = Report { latencies: vec![0.0, 2.0], errors, seconds: 60.0, ..Report::default() };
        let (lines, passed) = verdict(&report, 1_000);
        assert!(!passed);
        let expected = [
            "FAIL: too many errors",
            "FAIL: ERROR(etcdserver: request timed out) -> 2",
            "FAIL: Throughput too low: 1 writes/s",
            "Slowest request took too long: 2.000000s",
            "Stddev too high: 1.000000s",
            "FAIL",
        ];
        assert_eq!(lines, expected);
    }
}
