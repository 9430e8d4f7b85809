//! Tests of `quorate-sim search`, and of the runs without syncs that let it fail in an ordinary build.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::cli::{refused, simulator};

/// Returns a directory whose name needs quotes in a shell.
pub(crate) fn directory(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("quorate-sim-{} {name}'s results", std::process::id()))
}

/// Searches as an installed program would. Returns the exit code and the output.
pub(crate) fn search(out: &Path, flags: &str) -> (Option<i32>, String) {
    let mut command = simulator();
    let output =
        command.env_remove("CARGO_PKG_NAME").arg("search").args(flags.split(' ')).arg("--out").arg(out).output();
    let output = output.unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

/// Runs the command that follows `label` in `text`. Returns its exit code and its output.
pub(crate) fn follow(text: &str, label: &str, more: &str) -> (Option<i32>, String) {
    let command = text.lines().find_map(|line| line.strip_prefix(label)).expect(text);
    let output = Command::new("sh").args(["-c", &format!("{command} {more}")]).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

pub(crate) fn read(out: &Path, name: &str) -> String {
    fs::read_to_string(out.join(name)).unwrap()
}

pub(crate) fn json(out: &Path) -> Value {
    serde_json::from_str(&read(out, "results.json")).unwrap()
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_power_cut_without_syncs_loses_a_write_and_the_search_explains_it() {
    let out = directory("red");
    let (code, text) = search(&out, "--unsafe-no-fsync --members 1 --faults power --seeds 0..20");
    assert_eq!(code, Some(1), "{text}");
    let failure = &text[text.find("FAILED: ").expect(&text)..];
    for part in [
        "a contradiction",
        "No acknowledged write is lost",
        "write is missing",
        ": put k",
        " power for ",
        "requests to 2",
    ] {
        assert!(failure.contains(part) && read(&out, "summary.md").contains(part), "{part}: {text}");
    }
    assert!(failure.lines().count() <= 25 && !text.contains("leader changes"), "{text}");
    assert!(read(&out, "counters.txt").contains("leader changes"));
    assert!(read(&out, "report.html").contains(r#""class":"contradiction""#));
    assert!(read(&out, "junit.xml").contains("class: contradiction"));
    for label in ["again: ", "again, shrunk: "] {
        let (code, replayed) = follow(&text, label, "");
        assert!(
            code == Some(1) && replayed.contains("write is missing") && replayed.contains("\nclass: contradiction"),
            "{replayed}"
        );
    }

    // A search of the shrunk schedule must not remove that file, although it replaces the other results.
    let (path, before) = (out.join("schedule.txt"), read(&out, "schedule.txt"));
    let seed = text.split_once("FAILED: seed ").unwrap().1.split(' ').next().unwrap().parse::<u64>().unwrap();
    let mut again = simulator();
    again.args(["search", &format!("--seeds={seed}..{}", seed + 1), "--schedule"]).arg(path).arg("--out").arg(&out);
    assert_eq!((again.output().unwrap().status.code(), read(&out, "schedule.txt")), (Some(1), before));

    // The same faults and requests lose nothing if the members sync, or if only their processes die.
    let schedule = read(&out, "schedule.txt");
    for edited in [
        schedule.replace("set fsync=off", ""),
        schedule.replace(" power member", " kill member").replace(" blackout ", " kill member=0 "),
    ] {
        fs::write(out.join("schedule.txt"), &edited).unwrap();
        assert_eq!(follow(&text, "again, shrunk: ", "").0, Some(0), "{edited}");
    }

    // A later search leaves no file that describes the former failure.
    let (code, text) = search(&out, "--unsafe-no-fsync --members 1 --faults kill --seeds 0..3");
    assert!(
        code == Some(0) && text.ends_with("PASSED: 3 seeds had no contradiction, and no suspicion that recurs\n"),
        "{text}"
    );
    assert!(!out.join("report.html").exists() && !out.join("schedule.txt").exists());
    fs::remove_dir_all(out).unwrap();
}

#[test]
fn the_seeds_are_fresh_unless_a_commit_chooses_them_and_the_printed_command_repeats_them() {
    let out = directory("seeds");
    let seeds = || {
        Vec::from_iter(
            json(&out)["seeds"].as_array().unwrap().iter().map(|it| [&it["seed"], &it["trace_hash"]].map(Value::clone)),
        )
    };
    let run = |flags: &str| {
        let (code, text) =
            search(&out, &format!("--unsafe-no-fsync --members 1 --faults none --jobs 1 --minutes 0.001{flags}"));
        assert_eq!(code, Some(0), "{text}");
        (seeds(), text)
    };
    let (fresh, text) = run("");
    assert_ne!([&run("").0[0], &run("").0[0]], [&fresh[0]; 2]);
    assert_eq!(run(" --commit 0d62be2").0[0], run(" --commit 0D62BE27aaaa").0[0]);
    assert_ne!(run(" --commit 0d62be2").0[0], run(" --commit 51eb9c9").0[0]);
    assert_eq!(follow(&text, "repeat: ", &format!("--out \"{}\"", out.display())).0, Some(0));
    assert_eq!(seeds(), fresh);
    fs::remove_dir_all(out).unwrap();
}

#[test]
fn each_seed_runs_each_named_kind_and_the_summary_says_what_was_covered() {
    let out = directory("kinds");
    let last = format!("--seeds {}..{}", u64::MAX - 1, u64::MAX);
    let (code, text) = search(&out, &format!("main budget/le --members 1 --faults none --check --jobs 2 {last}"));
    assert_eq!(code, Some(0), "{text}");
    for part in ["\ncommit: ", "main: 1 run, ", " events, ", "2 tests: 2 runs, ", "situations that never occurred"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(read(&out, "summary.md").contains("\n    wipe: a disk is lost\n"));
    fs::remove_dir_all(out).unwrap();
}

#[test]
fn each_file_of_a_directory_runs_with_each_seed() {
    let (scenarios, out) = (directory("scenarios"), directory("of scenarios"));
    fs::create_dir_all(&scenarios).unwrap();
    let run =
        || simulator().args(["--seeds=0..2", "--schedule"]).arg(&scenarios).arg("--out").arg(&out).output().unwrap();
    assert!(String::from_utf8_lossy(&run().stderr).contains("has no schedule file"));
    let text = "set members=1\nset clients=1\nset duration=2s\n1s kill member=0 down=10ms";
    for (name, text) in [("a.txt", text), ("b.txt", text), ("README.md", "prose"), (".a.txt.swp", "junk")] {
        fs::write(scenarios.join(name), text).unwrap();
    }
    let output = run();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains("a.txt: 2 runs, ") && text.contains("b.txt: 2 runs, "),
        "{output:?}"
    );
    [scenarios, out].into_iter().try_for_each(fs::remove_dir_all).unwrap();
}

#[cfg(feature = "mutants")]
#[test]
fn a_failed_side_run_has_a_command_that_repeats_it() {
    let out = directory("side");
    let (code, text) = search(&out, "--seeds 0..20 --strict --mutant Q23 --shrink-cpu 1 --keep-going");
    assert_eq!(code, Some(1), "{text}");
    let results = json(&out);
    let failures = results["seeds"].as_array().unwrap().iter().map(|it| &it["failure"]);
    let failure = failures.into_iter().find(|it| it["kind"] == "protocol/small-writes").expect(&text);
    assert_eq!(follow(failure["command"].as_str().unwrap(), "", "").0, Some(1));
    fs::remove_dir_all(out).unwrap();
}

#[test]
fn invalid_arguments_are_refused_before_the_search() {
    refused(&["search", "--minutes", "0"], "greater than 0");
    refused(&["search", "--minutes", "1e300"], "too large");
    refused(&["search", "--commit", "main"], "at least 7 hexadecimal digits");
    refused(&["search", "--commit", "0d62be2", "--seeds", "0..1"], "cannot be used with");
    refused(&["search", "--unsafe-no-fsync", "--small-disks"], "cannot be used with");
    refused(&["search", "--unsafe-no-fsync", "--faults", "kill,wipe"], "supports only the faults kill,power,");
    refused(&["search", "--seeds", "0..2", "--shard", "2/3"], "has none of the seeds");
    refused(&["search", "--shard", "1"], "write it as I/N");
    refused(&["search", "--shard", "2/2"], "I must be less than N");
    refused(&["search", "--merge", "a", "--members", "3"], "cannot be used with");
    refused(&["search", "--out", "/dev/null/results"], "creating /dev/null/results");
}

#[test]
fn a_search_replaces_no_file_that_it_has_not_written() {
    let out = directory("foreign");
    fs::create_dir_all(&out).unwrap();
    fs::write(out.join("junit.xml"), "mine").unwrap();
    refused(&["search", "--out", out.to_str().unwrap()], "junit.xml is not from an earlier search");
    assert_eq!(read(&out, "junit.xml"), "mine");
    fs::remove_dir_all(out).unwrap();
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test waits for a real process")]
fn a_search_that_is_killed_leaves_a_summary_with_its_running_seed() {
    let out = directory("killed");
    let mut command = simulator();
    command.args(["search", "--seeds", "8..9", "--duration", "3600", "--out"]).arg(&out);
    let mut child = command.stdout(Stdio::null()).spawn().unwrap();
    let names_seed = || fs::read_to_string(out.join("summary.md")).is_ok_and(|text| text.contains("--seeds 8..9"));
    for _ in (0..600).take_while(|_| !names_seed()) {
        std::thread::sleep(Duration::from_millis(100));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(names_seed() && read(&out, "summary.md").starts_with("## Simulation did not finish"));
    fs::remove_dir_all(out).unwrap();
}

/// C02 makes a client's calls fail only while a member stays cut off, which breaks nothing but a deadline.
#[cfg(feature = "mutants")]
#[test]
fn a_mutant_that_only_a_deadline_detects_fails_the_search_once_it_recurs() {
    let out = directory("recurring");
    let (code, text) = search(&out, "--mutant C02 --seeds 0..3000 --jobs 1 --shrink-cpu 2");
    assert!(code == Some(1) && text.contains("FAILED: a suspicion has recurred in 4 of "), "{text}");

    let results = json(&out);
    let first = results["seeds"].as_array().unwrap().iter().find(|it| it["suspicions"][0].is_object()).unwrap();
    let (seed, suspicion) = (first["seed"].as_u64().unwrap(), &first["suspicions"][0]);
    assert!(first["failure"].is_null() && suspicion["class"] == "suspicion", "{first}");
    let range = format!("{seed}..{}", seed + 1);
    let (code, text) = search(&out, &format!("--mutant C02 --seeds {range}"));
    assert!(code == Some(0) && text.contains(suspicion["command"].as_str().unwrap()), "{text}");
    let xml = read(&out, "junit.xml");
    assert!(xml.contains(r#"failures="0""#) && xml.contains("class: suspicion"), "{xml}");
    assert_eq!(search(&out, &format!("--mutant C02 --seeds {range} --strict --shrink-cpu 1")).0, Some(1));
    fs::remove_dir_all(out).unwrap();
}

/// R53 confirms a follower's read without a quorum. No client gets a stale answer in so short a search, so only the rules see it.
#[cfg(feature = "mutants")]
#[test]
fn a_planted_stale_read_fails_the_search_at_once() {
    let out = directory("stale");
    let (code, text) = search(&out, "--mutant R53 --seeds 1..5 --jobs 1 --shrink-cpu 1");
    assert!(code == Some(1) && text.contains("has a contradiction") && text.contains("breaks the rule that"), "{text}");
    assert!(!text.contains("NodeId("), "{text}");
    fs::remove_dir_all(out).unwrap();
}
