//! `--json` and `--junit`: the result of each seed, in files for other programs.

mod junit;

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fs, io, process, thread};

use anyhow::Context as _;
use quorate_sim::check::Violation;
use quorate_sim::report::{Report, Totals};
use quorate_sim::time::{MILLI, Nanos};
use quorate_sim::{Oracle, Scheduler};
use serde_json::{Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::arguments::ResultFiles;
use crate::output::check_writable;
use crate::replay::Replay;

/// The signals after which the results so far are written.
const INTERRUPTS: [i32; 3] = [SIGHUP, SIGINT, SIGTERM];

/// The results of a command. All threads share one value.
#[derive(Debug, Default)]
pub(crate) struct Results {
    files: ResultFiles,
    scheduler: Scheduler,
    collected: Mutex<Collected>,
}

#[derive(Debug, Default)]
struct Collected {
    seeds: BTreeMap<u64, Value>,
    /// The counters of this process's seeds.
    totals: Totals,
    /// The counters of the merged files.
    counters: BTreeMap<String, u64>,
    /// The number of seeds that the command was asked to run.
    planned: u64,
    /// A failure that belongs to no single seed.
    failure: Option<Value>,
    /// The standard input of the running child.
    child: Option<ChildStdin>,
    /// The signal that has interrupted the command.
    signal: Option<i32>,
    is_written: bool,
}

impl Results {
    /// Starts to collect the results of `planned` seeds. An unwritable file is reported now, because a run can take long.
    pub(crate) fn start(files: ResultFiles, scheduler: Scheduler, planned: u64) -> anyhow::Result<Arc<Self>> {
        files.json.iter().chain(&files.junit).try_for_each(|path| check_writable(path))?;
        let results =
            Arc::new(Self { files, scheduler, collected: Mutex::new(Collected { planned, ..Collected::default() }) });
        if results.are_wanted() {
            let (mut signals, results) =
                (Signals::new(INTERRUPTS.into_iter().filter(|it| !is_ignored(*it)))?, results.clone());
            thread::Builder::new().spawn(move || signals.forever().for_each(|signal| results.interrupt(signal)))?;
        }
        Ok(results)
    }

    fn are_wanted(&self) -> bool {
        self.files.json.is_some() || self.files.junit.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, Collected> {
        self.collected.lock().expect("no holder panics")
    }

    /// Adds the result of a run. A repetition or a variant of a seed replaces that seed's result only if it has failed.
    pub(crate) fn add(&self, replay: &Replay<'_>, report: &Report, took: Duration, is_nondeterministic: bool) {
        let differs = || (nondeterminism(), report.totals.simulated_nanos);
        let violation = report.violation.clone().or_else(|| is_nondeterministic.then(differs));
        let failure = violation.map(|(violation, at)| of_violation(&violation, at, replay.seed_command(report.seed)));
        let collected = &mut *self.lock();
        let is_new = !collected.seeds.contains_key(&report.seed);
        if !self.are_wanted() || (!is_new && failure.is_none()) {
            return;
        }
        let result = json!({
            "seed": report.seed,
            "trace_hash": format!("{:016x}", report.hash),
            "wall_seconds": took.as_secs_f64(),
            "undecided": report.totals.undecided > 0,
            "failure": failure,
            "suspicions": [],
        });
        collected.seeds.insert(report.seed, result);
        if is_new {
            collected.totals.add(&report.totals);
        }
    }

    /// Marks a seed as failed, because of one of its side runs.
    pub(crate) fn add_side_failure(&self, seed: u64, violation: &Violation, command: String) {
        if let Some(result) = self.lock().seeds.get_mut(&seed) {
            result["failure"] = of_violation(violation, 0, command);
        }
    }

    /// Moves the failure of `seed` to its list of suspicions that do not fail the command.
    pub(crate) fn tolerate(&self, seed: u64) {
        if let Some(result) = self.lock().seeds.get_mut(&seed) {
            let suspicion = result["failure"].take();
            result["suspicions"].as_array_mut().expect("each result has this list").push(suspicion);
        }
    }

    /// Adds the seeds and counters in the JSON file of another process.
    pub(crate) fn merge(&self, path: &Path) -> anyhow::Result<()> {
        if !self.are_wanted() {
            return Ok(());
        }
        let other: Value = serde_json::from_slice(&fs::read(path)?)?;
        let (seeds, counters) =
            other["seeds"].as_array().zip(other["counters"].as_object()).context("the file has no results")?;
        let collected = &mut *self.lock();
        collected.seeds.extend(seeds.iter().filter_map(|result| Some((result["seed"].as_u64()?, result.clone()))));
        for (label, count) in counters {
            *collected.counters.entry(label.clone()).or_default() += count.as_u64().unwrap_or_default();
        }
        Ok(())
    }

    /// Records a failure that belongs to no single seed.
    pub(crate) fn fail(&self, kind: &str, message: &str, command: Option<String>) {
        self.lock().failure = Some(failure(kind, message, command));
    }

    /// Writes the files, and returns `passed`.
    pub(crate) fn finish(&self, passed: bool) -> anyhow::Result<bool> {
        self.write(&mut self.lock(), passed).map(|()| passed)
    }

    /// Writes the files, unless they have been written.
    fn write(&self, collected: &mut Collected, passed: bool) -> anyhow::Result<()> {
        if std::mem::replace(&mut collected.is_written, true) {
            return Ok(());
        }
        let results = collected.json(self.scheduler, passed);
        let json = self.files.json.iter().map(|path| (path, format!("{results:#}\n")));
        let mut files = json.chain(self.files.junit.iter().map(|path| (path, junit::junit(&results))));
        files.try_for_each(|(path, text)| fs::write(path, text).with_context(|| format!("writing {}", path.display())))
    }

    /// Runs a process that calls [`Results::follow_parent`], and adds the results that it writes to `path`.
    pub(crate) fn run_child(&self, command: &mut Command, path: &Path) -> anyhow::Result<ExitStatus> {
        let mut child = command.stdin(Stdio::piped()).spawn()?;
        self.lock().child = child.stdin.take();
        let status = child.wait()?;
        let merged = self.merge(path).with_context(|| format!("reading {}", path.display()));
        self.lock().child = None;
        let signal = self.lock().signal.or(status.signal().filter(|signal| INTERRUPTS.contains(signal)));
        signal.into_iter().for_each(|signal| self.interrupt(signal));
        if status.success() { merged.map(|()| status) } else { Ok(status) }
    }

    /// Interrupts this process when its parent is interrupted or dies, which closes its standard input.
    pub(crate) fn follow_parent(self: Arc<Self>) -> io::Result<()> {
        let follow = move || {
            _ = io::copy(&mut io::stdin(), &mut io::sink());
            self.interrupt(SIGTERM);
        };
        thread::Builder::new().spawn(follow).map(drop)
    }

    /// Writes the results so far, and lets `signal` end the process. If a child runs, only interrupts that child, and leaves
    /// the rest to [`Results::run_child`].
    fn interrupt(&self, signal: i32) {
        // The lock is held until the end, so that no other thread reports success.
        let collected = &mut *self.lock();
        collected.signal = Some(signal);
        if collected.child.take().is_some() {
            return;
        }
        collected.failure = Some(failure("interrupted", &format!("signal {signal} stopped the run"), None));
        if let Err(error) = self.write(collected, false) {
            eprintln!("quorate-sim: {error:#}");
        }
        // The first process of a container survives its own signals.
        if process::id() != 1 {
            _ = signal_hook::low_level::emulate_default_handler(signal);
        }
        process::exit(128 + signal)
    }
}

impl Collected {
    fn json(&self, scheduler: Scheduler, passed: bool) -> Value {
        let is_unexplained = !passed && self.seeds.values().all(|result| result["failure"].is_null());
        let message = "the seeds tested too little: see the FAILED lines on standard output";
        let too_little = is_unexplained.then(|| failure("coverage", message, None));
        let mut counters = self.counters.clone();
        for (label, count) in self.totals.labelled() {
            *counters.entry(label.into()).or_default() += count;
        }
        json!({
            "passed": passed,
            "scheduler": scheduler.to_string(),
            "failure": self.failure.clone().or(too_little),
            "seeds": Vec::from_iter(self.seeds.values()),
            "seeds_left": self.planned.saturating_sub(self.seeds.len() as u64),
            "counters": counters,
        })
    }
}

/// Returns the violation of a seed whose runs differ.
pub(crate) fn nondeterminism() -> Violation {
    Oracle::Determinism.violation("two runs of it differ")
}

fn of_violation(violation: &Violation, at: Nanos, command: String) -> Value {
    json!({
        "oracle": violation.oracle,
        "class": violation.class().to_string(),
        "message": violation.to_string(),
        "simulated_ms": at / MILLI,
        "command": command,
    })
}

fn failure(kind: &str, message: &str, command: Option<String>) -> Value {
    json!({ "oracle": kind, "message": message, "command": command })
}

/// Whether the caller has made this process ignore `signal`, as `nohup` does. Without `/proc` that is unknown, so a
/// hangup keeps the effect that the caller has chosen.
fn is_ignored(signal: i32) -> bool {
    let Ok(status) = fs::read_to_string("/proc/self/status") else { return signal == SIGHUP };
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use quorate_sim::Violation;

    use super::*;

    /// Returns the results of a failed command with these seeds and their violations.
    fn results(seeds: &[(u64, Option<&str>)]) -> Value {
        let results = Results { files: ResultFiles { json: Some("unused".into()), junit: None }, ..Results::default() };
        for &(seed, message) in seeds {
            let violation = message.map(|text| (Violation::new("lease", text), 1_500 * MILLI));
            let (totals, leader_faults) = (Totals { operations: 1, ..Totals::default() }, Vec::new());
            let report = Report {
                seed,
                hash: 255,
                events: 1,
                totals,
                violation,
                log: None,
                client_actions: None,
                leader_faults,
                timeline: None,
            };
            results.add(&Replay { members: Some(5), ..Replay::default() }, &report, Duration::ZERO, false);
        }
        results.lock().json(Scheduler::Madsim, false)
    }

    #[test]
    fn a_failure_has_its_message_and_its_command() {
        let json = results(&[(7, None), (6, None), (7, Some("\"a\0\" < b\nmore")), (7, None)]);
        assert_eq!((&json["passed"], &json["seeds"][0]["failure"]), (&json!(false), &Value::Null));
        assert_eq!(json["counters"]["operations"], 2, "a repetition does not count");
        let failure = &json["seeds"][1]["failure"];
        assert_eq!((&failure["oracle"], &failure["simulated_ms"]), (&json!("lease"), &json!(1_500)));
        assert_eq!(failure["class"], "contradiction");
        assert!(failure["command"].as_str().unwrap().ends_with(" --seed 7 --members 5 --scheduler madsim"));

        let xml = junit::junit(&json);
        assert!(xml.contains(r#"tests="2" failures="1""#) && xml.contains("\nclass: contradiction\n"), "{xml}");
        assert!(xml.contains("<failure type=\"lease\" message=\"lease: &quot;a\u{fffd}&quot; &lt; b\">"), "{xml}");
    }

    #[test]
    fn a_range_that_tested_too_little_is_a_failed_test() {
        assert!(junit::junit(&results(&[(6, None)])).contains(r#"tests="2" failures="1""#));
    }
}
