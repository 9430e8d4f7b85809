//! CPU and memory profiles of this process in the format of Go's `pprof` tool.

use std::collections::HashMap;
use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use pprof::{ProfilerGuardBuilder, UnresolvedReport};
use prost::Message as _;

/// Samples per second, the same as in Go.
const FREQUENCY: i32 = 100;

/// Why a CPU profile could not be taken.
#[derive(Debug, thiserror::Error)]
pub(super) enum CpuProfileError {
    #[error("Could not enable CPU profiling: {0}")]
    Profiler(#[from] pprof::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Takes a CPU profile for `duration`, or until this future is dropped.
///
/// # Errors
/// Fails if another profile is in progress.
pub(super) async fn cpu(duration: Duration) -> Result<Vec<u8>, CpuProfileError> {
    let (_asked, given_up) = mpsc::channel::<()>();
    let profile = tokio::task::spawn_blocking(move || {
        // Skip samples in these libraries, because the interrupted code may hold a lock that the unwinder needs.
        let libraries = ["libc", "libgcc", "pthread", "vdso"];
        let profiler = ProfilerGuardBuilder::default().frequency(FREQUENCY).blocklist(&libraries).build()?;
        let started = SystemTime::now();
        let _ = given_up.recv_timeout(duration);
        profiler.report().build_unresolved().map(|report| encode_cpu(&report, started))
    });
    Ok(profile.await??)
}

fn encode_cpu(report: &UnresolvedReport, started: SystemTime) -> Vec<u8> {
    const PERIOD_NANOS: i64 = 1_000_000_000 / FREQUENCY as i64;
    let mut builder = Builder::new(&[("samples", "count"), ("cpu", "nanoseconds")], PERIOD_NANOS);
    // Cache the locations, because resolving an address is slow.
    let mut places = HashMap::new();
    for (stack, &count) in &report.data {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        let mut locations = Vec::new();
        let mut frames = stack.frames.iter();
        while let Some(frame) = frames.next() {
            match places.entry(frame.ip().addr()).or_insert_with(|| locate(&mut builder, frame)) {
                Some(location) => locations.push(*location),
                // The frames so far and the next one belong to the profiler's signal handler.
                None => {
                    locations.clear();
                    frames.next();
                }
            }
        }
        builder.sample(locations, vec![count, count.saturating_mul(PERIOD_NANOS)]);
    }
    backtrace::clear_symbol_cache(); // The cache is as large as the program's debug information.
    builder.encode(started)
}

/// Returns the location ID of a frame, or `None` for the profiler's signal handler.
fn locate(builder: &mut Builder, frame: &backtrace::Frame) -> Option<u64> {
    let mut lines = Vec::new();
    backtrace::resolve_frame(frame, |symbol| {
        let name = symbol.name().map_or_else(String::new, |name| format!("{name:#}"));
        let file = symbol.filename().map_or_else(String::new, |path| path.display().to_string());
        lines.push((name, file, i64::from(symbol.lineno().unwrap_or(0))));
    });
    if lines.iter().any(|(name, ..)| name.ends_with("perf_signal_handler")) {
        return None;
    }
    if lines.is_empty() {
        lines.push((format!("{:?}", frame.ip()), String::new(), 0)); // The program has no symbols.
    }
    Some(builder.location(lines))
}

/// Returns a profile of resident memory by mapping: files such as the executable, stacks, and allocated memory.
pub(super) fn memory() -> Vec<u8> {
    let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap_or_default();
    let mut builder = Builder::new(&[("inuse_space", "bytes")], 1);
    for (name, bytes) in resident(&mappings) {
        let location = builder.location([(name.to_owned(), String::new(), 0)]);
        builder.sample(vec![location], vec![bytes]);
    }
    builder.encode(SystemTime::now())
}

/// Parses `/proc/<pid>/smaps` into the resident bytes of each mapping.
fn resident(mappings: &str) -> Vec<(&str, i64)> {
    let mut found = Vec::new();
    let mut name = "";
    for line in mappings.lines() {
        let mut words = line.split_ascii_whitespace();
        match words.next() {
            Some("Rss:") => {
                let kilobytes: i64 = words.next().and_then(|number| number.parse().ok()).unwrap_or(0);
                if kilobytes > 0 {
                    found.push((name, kilobytes * 1024));
                }
            }
            // A mapping begins: range, permissions, offset, device, inode, and a name if it has one.
            Some(word) if !word.ends_with(':') => name = words.nth(4).unwrap_or("[allocated]"),
            _ => {}
        }
    }
    found
}

/// Builds a profile, deduplicating strings, functions and locations.
struct Builder {
    profile: Profile,
    texts: HashMap<String, i64>,
    functions: HashMap<(i64, i64), u64>,
    locations: HashMap<Vec<(u64, i64)>, u64>,
}

impl Builder {
    /// `types` gives the name and unit of each value in a sample. One sample represents `period` units of the last
    /// type.
    fn new(types: &[(&str, &str)], period: i64) -> Self {
        let (texts, functions, locations) = (HashMap::new(), HashMap::new(), HashMap::new());
        let mut builder = Self { profile: Profile::default(), texts, functions, locations };
        builder.text(""); // The format requires the empty string at index 0.
        for (name, unit) in types {
            let (name, unit) = (builder.text(name), builder.text(unit));
            builder.profile.sample_type.push(ValueType { name, unit });
        }
        builder.profile.period_type = builder.profile.sample_type.last().cloned();
        builder.profile.period = period;
        builder
    }

    fn text(&mut self, text: &str) -> i64 {
        if let Some(&known) = self.texts.get(text) {
            return known;
        }
        let number = i64::try_from(self.profile.string_table.len()).expect("a profile is small");
        self.profile.string_table.push(text.to_owned());
        self.texts.insert(text.to_owned(), number);
        number
    }

    /// Returns the ID of a code location. `lines` lists function, file and line, starting with the innermost inlined
    /// call.
    fn location(&mut self, lines: impl IntoIterator<Item = (String, String, i64)>) -> u64 {
        let mut place = Vec::new();
        for (name, file, line) in lines {
            let (name, filename) = (self.text(&name), self.text(&file));
            let functions = &mut self.profile.function;
            let function = *self.functions.entry((name, filename)).or_insert_with(|| {
                let id = functions.len() as u64 + 1;
                functions.push(Function { id, name, system_name: name, filename });
                id
            });
            place.push((function, line));
        }
        let locations = &mut self.profile.location;
        *self.locations.entry(place).or_insert_with_key(|place| {
            let id = locations.len() as u64 + 1;
            let line = place.iter().map(|&(function_id, line)| Line { function_id, line }).collect();
            locations.push(Location { id, line });
            id
        })
    }

    fn sample(&mut self, location_id: Vec<u64>, value: Vec<i64>) {
        self.profile.sample.push(Sample { location_id, value });
    }

    fn encode(mut self, started: SystemTime) -> Vec<u8> {
        let nanos = |duration: Duration| i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
        self.profile.time_nanos = nanos(started.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default());
        self.profile.duration_nanos = nanos(started.elapsed().unwrap_or_default());
        self.profile.encode_to_vec()
    }
}

// The parts of https://github.com/google/pprof/blob/main/proto/profile.proto that are used here.

#[derive(Clone, PartialEq, prost::Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    name: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "3")]
    system_name: i64,
    #[prost(int64, tag = "4")]
    filename: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_that_samples_share_are_stored_once() {
        let mut builder = Builder::new(&[("cpu", "nanoseconds")], 1);
        let inlined = || [("f", 1), ("g", 2)].map(|(name, line)| (name.to_owned(), "a.rs".to_owned(), line));
        let (first, second) = (builder.location(inlined()), builder.location(inlined()));
        builder.sample(vec![first, second], vec![5]);
        let profile = Profile::decode(&*builder.encode(SystemTime::UNIX_EPOCH)).unwrap();
        assert_eq!(profile.string_table, ["", "cpu", "nanoseconds", "f", "a.rs", "g"]);
        assert_eq!((profile.function.len(), profile.location.len()), (2, 1));
        assert_eq!(profile.sample, [Sample { location_id: vec![1, 1], value: vec![5] }]);
    }

    #[test]
    fn memory_is_told_by_mapping() {
        let mappings = "55d0-55d9 r-xp 00000000 08:01 7    /usr/bin/quorate\nSize:  900 kB\nRss:   8 kB\n\
                        7f00-7f01 rw-p 00000000 00:00 0\nRss:   4 kB\nVmFlags: rd wr\n";
        assert_eq!(resident(mappings), [("/usr/bin/quorate", 8192), ("[allocated]", 4096)]);
    }
}
