//! Process metrics from `/proc`, under the names that Go programs use.

use std::fs;
use std::sync::LazyLock;

use procfs_core::FromRead as _;
use procfs_core::process::Stat;
use prometheus::core::Collector as _;
use prometheus::proto::{Metric, MetricFamily, MetricType};
use prometheus::{Counter, Gauge};
use quorate_system::memory::Meter;

/// The unit of times in `/proc`, which is the same on all architectures that Rust supports. `rustix::param` is not used,
/// because it panics before Linux 6.4 if the program has a file capability.
const TICKS_PER_SECOND: u64 = 100;

/// The help text of the metrics that describe Go's garbage collector.
const ABSENT: &str = "Always 0: there is no garbage collector.";

/// Converts a time from `/proc` to seconds.
fn seconds(ticks: u64) -> f64 {
    ticks as f64 / TICKS_PER_SECOND as f64
}

fn read_stat() -> Option<Stat> {
    Stat::from_file("/proc/self/stat").ok()
}

/// The metrics of one scrape.
struct Sample(Vec<MetricFamily>);

impl Sample {
    fn gauge(&mut self, name: &str, help: &str, value: f64) {
        let gauge = Gauge::new(name, help).expect("the name is well-formed");
        gauge.set(value);
        self.0.extend(gauge.collect());
    }

    fn counter(&mut self, name: &str, help: &str, value: f64) {
        let counter = Counter::new(name, help).expect("the name is well-formed");
        counter.inc_by(value);
        self.0.extend(counter.collect());
    }
}

/// Reads the current values of the process metrics.
pub(super) fn collect() -> Vec<MetricFamily> {
    let mut out = Sample(Vec::new());
    let (ticks, virtual_bytes, threads) =
        read_stat().map_or((0, 0, 0), |it| (it.utime + it.stime, it.vsize, it.num_threads));
    let meter = Meter::default();
    let [resident, heap, stack] = ["VmRSS", "RssAnon", "VmStk"].map(|field| meter.bytes(field).unwrap_or(0) as f64);
    drop(meter); // Its file must not count as an open descriptor.
    out.counter("process_cpu_seconds_total", "CPU time in user and system mode.", seconds(ticks));
    out.gauge("process_start_time_seconds", "Start time of the process, in Unix seconds.", *START);
    out.gauge("process_resident_memory_bytes", "Resident memory.", resident);
    out.gauge("process_virtual_memory_bytes", "Virtual memory.", virtual_bytes as f64);
    let limit = |resource| rustix::process::getrlimit(resource).current.unwrap_or(u64::MAX) as f64;
    let virtual_max = limit(rustix::process::Resource::As);
    out.gauge("process_virtual_memory_max_bytes", "The limit of virtual memory.", virtual_max);

    let open = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let open_max = limit(rustix::process::Resource::Nofile);
    for (used, max) in [("os_fd_used", "os_fd_limit"), ("process_open_fds", "process_max_fds")] {
        out.gauge(used, "Open file descriptors.", open as f64);
        out.gauge(max, "The limit of open file descriptors.", open_max);
    }

    let network = fs::read_to_string("/proc/self/net/netstat").unwrap_or_default();
    let [received, sent] = ip_octets(&network).map(|bytes| bytes as f64);
    out.counter("process_network_receive_bytes_total", "Bytes that this network namespace received.", received);
    out.counter("process_network_transmit_bytes_total", "Bytes that this network namespace sent.", sent);

    add_go(&mut out, threads as f64, heap, stack, resident);
    out.0
}

/// Adds the Go runtime metrics that dashboards read. Quorate has no garbage collector, so those metrics are 0.
fn add_go(out: &mut Sample, threads: f64, heap: f64, stack: f64, resident: f64) {
    out.gauge("go_threads", "Threads.", threads);
    let tasks = tokio::runtime::Handle::try_current().map_or(0, |runtime| runtime.metrics().num_alive_tasks());
    out.gauge("go_goroutines", "Tasks of the asynchronous runtime.", tasks as f64);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    out.gauge("go_sched_gomaxprocs_threads", "Processors that this process may use.", cores as f64);
    for name in ["alloc_bytes", "heap_alloc_bytes", "heap_inuse_bytes", "heap_sys_bytes"] {
        out.gauge(&format!("go_memstats_{name}"), "Anonymous resident memory, in bytes.", heap);
    }
    for name in ["stack_inuse_bytes", "stack_sys_bytes"] {
        out.gauge(&format!("go_memstats_{name}"), "Stack size of the main thread, in bytes.", stack);
    }
    out.gauge("go_memstats_sys_bytes", "Resident memory.", resident);
    for name in ["alloc_bytes_total", "frees_total", "mallocs_total"] {
        out.counter(&format!("go_memstats_{name}"), ABSENT, 0.0);
    }
    for name in [
        "buck_hash_sys_bytes",
        "gc_sys_bytes",
        "heap_idle_bytes",
        "heap_objects",
        "heap_released_bytes",
        "last_gc_time_seconds",
        "mcache_inuse_bytes",
        "mcache_sys_bytes",
        "mspan_inuse_bytes",
        "mspan_sys_bytes",
        "next_gc_bytes",
        "other_sys_bytes",
    ] {
        out.gauge(&format!("go_memstats_{name}"), ABSENT, 0.0);
    }
    out.gauge("go_gc_gogc_percent", ABSENT, 0.0);
    out.gauge("go_gc_gomemlimit_bytes", "Always the maximum, because there is no limit.", i64::MAX as f64);

    // The `prometheus` crate has no collector for summaries.
    let mut pauses = MetricFamily::default();
    pauses.set_name("go_gc_duration_seconds".to_owned());
    pauses.set_help(ABSENT.to_owned());
    pauses.set_field_type(MetricType::SUMMARY);
    pauses.set_metric(vec![Metric::default()]);
    out.0.push(pauses);
}

/// The process's start time in Unix seconds.
static START: LazyLock<f64> = LazyLock::new(|| {
    let times = sysinfo::System::boot_time().ok().zip(read_stat());
    seconds(times.map_or(0, |(boot, stat)| boot * TICKS_PER_SECOND + stat.starttime))
});

/// Bytes received and sent over IP, from /proc/net/netstat: a line of names, then one of numbers.
fn ip_octets(netstat: &str) -> [u64; 2] {
    let mut lines = netstat.lines().filter(|line| line.starts_with("IpExt:"));
    let (names, numbers) = (lines.next().unwrap_or(""), lines.next().unwrap_or(""));
    let find = |name| {
        let mut pairs = names.split_whitespace().zip(numbers.split_whitespace());
        pairs.find(|(found, _)| *found == name).and_then(|(_, number)| number.parse().ok()).unwrap_or(0)
    };
    [find("InOctets"), find("OutOctets")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_has_started_before_now_and_after_1970() {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs_f64();
        let start = *START;
        assert!((now - 86_400.0..now + 1.0).contains(&start), "{start} at {now}");
    }

    #[test]
    fn octets_are_found_by_name() {
        let netstat = "TcpExt: A B\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 70 80\n";
        assert_eq!(ip_octets(netstat), [70, 80]);
        assert_eq!(ip_octets(""), [0, 0]);
    }
}
