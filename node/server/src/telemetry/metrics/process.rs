//! Process metrics from `/proc`, under the names that Go programs use.

use std::fmt::Write as _;
use std::fs;
use std::sync::LazyLock;

/// The unit of times in `/proc`, which is the same on all architectures that Rust supports. `rustix::param` is not used,
/// because it panics before Linux 6.4 if the program has a file capability.
const TICKS_PER_SECOND: u64 = 100;

/// Formats a time from `/proc` in seconds.
fn seconds(ticks: u64) -> String {
    format!("{}.{:02}", ticks / TICKS_PER_SECOND, ticks % TICKS_PER_SECOND)
}

/// Fields of /proc/self/stat after the parenthesised name, as `proc(5)` numbers them.
struct Stat(Vec<u64>);

impl Stat {
    const USER_TICKS: usize = 14;
    const SYSTEM_TICKS: usize = 15;
    const THREADS: usize = 20;
    const START_TICKS: usize = 22;
    const VIRTUAL_BYTES: usize = 23;

    fn read() -> Self {
        let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
        let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
        // Fields that are negative or not numeric become 0. None of them is used.
        Self(fields.split_whitespace().map(|field| field.parse().unwrap_or(0)).collect())
    }

    fn get(&self, number: usize) -> u64 {
        self.0.get(number - 3).copied().unwrap_or(0)
    }
}

/// Returns the number after `name` in a file of name-value lines.
fn number(file: &str, name: &str) -> u64 {
    let line = file.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Renders the process metrics in Prometheus text format.
pub(crate) fn process_metrics() -> String {
    let mut text = String::new();
    let mut put = |name: &str, kind: &str, help: &str, value: &dyn std::fmt::Display| {
        let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    };
    let stat = Stat::read();
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kibibytes = |name| 1024 * number(&status, name);
    let cpu = seconds(stat.get(Stat::USER_TICKS) + stat.get(Stat::SYSTEM_TICKS));
    put("process_cpu_seconds_total", "counter", "CPU time in user and system mode.", &cpu);
    put("process_start_time_seconds", "gauge", "Start time of the process, in Unix seconds.", &*START);
    let resident = kibibytes("VmRSS:");
    put("process_resident_memory_bytes", "gauge", "Resident memory.", &resident);
    let virtual_bytes = stat.get(Stat::VIRTUAL_BYTES);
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

    put_go(&mut put, &stat, kibibytes("RssAnon:"), kibibytes("VmStk:"), resident);
    text.push_str(
        "# HELP go_gc_duration_seconds Always 0: there is no garbage collector.\n# TYPE go_gc_duration_seconds summary\n\
         go_gc_duration_seconds_sum 0\ngo_gc_duration_seconds_count 0\n",
    );
    text
}

/// Adds the Go runtime metrics that dashboards read. Quorate has no garbage collector, so those metrics are 0.
fn put_go(
    put: &mut impl FnMut(&str, &str, &str, &dyn std::fmt::Display),
    stat: &Stat,
    heap: u64,
    stack: u64,
    resident: u64,
) {
    put("go_threads", "gauge", "Threads.", &stat.get(Stat::THREADS));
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
    let system = fs::read_to_string("/proc/stat").unwrap_or_default();
    seconds(number(&system, "btime ") * TICKS_PER_SECOND + Stat::read().get(Stat::START_TICKS))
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
