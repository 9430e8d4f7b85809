//! Process metrics from `/proc`, under the names that Go programs use.

use std::fmt::Write as _;
use std::fs;
use std::sync::LazyLock;

use procfs_core::FromRead as _;
use procfs_core::process::Stat;
use quorate_system::memory::Meter;

/// The unit of times in `/proc`, which is the same on all architectures that Rust supports. `rustix::param` is not used,
/// because it panics before Linux 6.4 if the program has a file capability.
const TICKS_PER_SECOND: u64 = 100;

/// Formats a time from `/proc` in seconds.
fn seconds(ticks: u64) -> String {
    format!("{}.{:02}", ticks / TICKS_PER_SECOND, ticks % TICKS_PER_SECOND)
}

fn read_stat() -> Option<Stat> {
    Stat::from_file("/proc/self/stat").ok()
}

/// Renders the process metrics in Prometheus text format.
pub(crate) fn process_metrics() -> String {
    let mut text = String::new();
    let mut put = |name: &str, kind: &str, help: &str, value: &dyn std::fmt::Display| {
        let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    };
    let (ticks, virtual_bytes, threads) =
        read_stat().map_or((0, 0, 0), |it| (it.utime + it.stime, it.vsize, it.num_threads));
    let meter = Meter::default();
    let [resident, heap, stack] = ["VmRSS", "RssAnon", "VmStk"].map(|field| meter.bytes(field).unwrap_or(0));
    drop(meter); // Its file must not count as an open descriptor.
    put("process_cpu_seconds_total", "counter", "CPU time in user and system mode.", &seconds(ticks));
    put("process_start_time_seconds", "gauge", "Start time of the process, in Unix seconds.", &*START);
    put("process_resident_memory_bytes", "gauge", "Resident memory.", &resident);
    put("process_virtual_memory_bytes", "gauge", "Virtual memory.", &virtual_bytes);
    let limit = |resource| rustix::process::getrlimit(resource).current.unwrap_or(u64::MAX);
    let virtual_max = limit(rustix::process::Resource::As);
    put("process_virtual_memory_max_bytes", "gauge", "The limit of virtual memory.", &virtual_max);

    let open = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let open_max = limit(rustix::process::Resource::Nofile);
    for (used, max) in [("os_fd_used", "os_fd_limit"), ("process_open_fds", "process_max_fds")] {
        put(used, "gauge", "Open file descriptors.", &open);
        put(max, "gauge", "The limit of open file descriptors.", &open_max);
    }

    let network = fs::read_to_string("/proc/self/net/netstat").unwrap_or_default();
    let [received, sent] = ip_octets(&network);
    put("process_network_receive_bytes_total", "counter", "Bytes that this network namespace received.", &received);
    put("process_network_transmit_bytes_total", "counter", "Bytes that this network namespace sent.", &sent);

    put_go(&mut put, threads, heap, stack, resident);
    text.push_str(
        "# HELP go_gc_duration_seconds Always 0: there is no garbage collector.\n# TYPE go_gc_duration_seconds summary\n\
         go_gc_duration_seconds_sum 0\ngo_gc_duration_seconds_count 0\n",
    );
    text
}

/// Adds the Go runtime metrics that dashboards read. Quorate has no garbage collector, so those metrics are 0.
fn put_go(
    put: &mut impl FnMut(&str, &str, &str, &dyn std::fmt::Display),
    threads: i64,
    heap: u64,
    stack: u64,
    resident: u64,
) {
    put("go_threads", "gauge", "Threads.", &threads);
    let tasks = tokio::runtime::Handle::try_current().map_or(0, |runtime| runtime.metrics().num_alive_tasks());
    put("go_goroutines", "gauge", "Tasks of the asynchronous runtime.", &tasks);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    put("go_sched_gomaxprocs_threads", "gauge", "Processors that this process may use.", &cores);
    for name in ["alloc_bytes", "heap_alloc_bytes", "heap_inuse_bytes", "heap_sys_bytes"] {
        put(&format!("go_memstats_{name}"), "gauge", "Anonymous resident memory, in bytes.", &heap);
    }
    for name in ["stack_inuse_bytes", "stack_sys_bytes"] {
        put(&format!("go_memstats_{name}"), "gauge", "Stack size of the main thread, in bytes.", &stack);
    }
    put("go_memstats_sys_bytes", "gauge", "Resident memory.", &resident);
    const ABSENT: &str = "Always 0: there is no garbage collector.";
    for name in ["alloc_bytes_total", "frees_total", "mallocs_total"] {
        put(&format!("go_memstats_{name}"), "counter", ABSENT, &0);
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
        put(&format!("go_memstats_{name}"), "gauge", ABSENT, &0);
    }
    put("go_gc_gogc_percent", "gauge", ABSENT, &0);
    put("go_gc_gomemlimit_bytes", "gauge", "Always the maximum, because there is no limit.", &i64::MAX);
}

/// The process's start time in Unix seconds, with two decimal places.
static START: LazyLock<String> = LazyLock::new(|| {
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
        let start: f64 = START.parse().unwrap();
        assert!((now - 86_400.0..now + 1.0).contains(&start), "{start} at {now}");
    }

    #[test]
    fn octets_are_found_by_name() {
        let netstat = "TcpExt: A B\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 70 80\n";
        assert_eq!(ip_octets(netstat), [70, 80]);
        assert_eq!(ip_octets(""), [0, 0]);
    }
}
