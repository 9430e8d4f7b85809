//! Tests of the files of a search, with shards, time limits, interrupts and `--merge`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cli::{file, refused, simulator};
use crate::search::{directory, follow, json, read, search};

/// The flags of the smallest runs.
const SMALL: &str = "--unsafe-no-fsync --members 1 --faults none";

fn seeds(json: &Value) -> Vec<u64> {
    json["seeds"].as_array().unwrap().iter().map(|result| result["seed"].as_u64().unwrap()).collect()
}

#[test]
fn a_seed_and_a_shard_write_their_results_to_the_named_files() {
    let (out, paths) = (directory("named"), ["json", "xml"].map(|extension| file(&format!("named.{extension}"), "")));
    let shard = ["--seeds=2..7", "--shard=1/2", "--out", out.to_str().unwrap()];
    for (flags, expected) in [(&["--seed=4"][..], vec![4]), (&shard, vec![3, 5])] {
        let mut command = simulator();
        command.args(flags).args(SMALL.split(' ')).arg("--json").arg(&paths[0]).arg("--junit").arg(&paths[1]);
        assert!(command.output().unwrap().status.success());
        let [json, xml] = paths.each_ref().map(|path| fs::read_to_string(path).unwrap());
        let json: Value = serde_json::from_str(&json).unwrap();
        assert!(json["passed"] == true && json["scheduler"] == "madsim" && json["seeds_left"] == 0, "{json}");
        assert!(seeds(&json) == expected && json["counters"]["operations"].as_u64() > Some(0), "{json}");
        assert!(
            xml.contains(&format!(r#"tests="{}" skipped="0" errors="0" failures="0" time=""#, expected.len())),
            "{xml}"
        );
    }
    paths.into_iter().try_for_each(fs::remove_file).unwrap();
    fs::remove_dir_all(out).unwrap();
}

#[test]
fn a_time_limit_runs_at_least_one_seed_and_prints_the_command_for_the_others() {
    let out = directory("limit");
    let (code, text) = search(&out, &format!("{SMALL} --seeds 3..9 --shard 1/2 --jobs 1 --minutes 0.000001"));
    assert_eq!((code, seeds(&json(&out)), json(&out)["seeds_left"].as_u64()), (Some(0), vec![3], Some(2)));
    assert_eq!(follow(&text, "remaining seeds: ", &format!("--out \"{}\"", out.display())).0, Some(0));
    assert_eq!(seeds(&json(&out)), [5, 7]);
    fs::remove_dir_all(out).unwrap();
}

/// Sends SIGTERM to the simulator after its first seed. Each run has its own thread.
#[expect(clippy::disallowed_methods, reason = "it waits for a real process")]
fn interrupt(child: &Child) {
    let is_run = |task: &PathBuf| fs::read_to_string(task.join("comm")).is_ok_and(|name| name.contains("simulation"));
    let mut threads = BTreeSet::new();
    for _ in 0..10_000 {
        let tasks = fs::read_dir(format!("/proc/{}/task", child.id())).into_iter().flatten().flatten();
        threads.extend(tasks.map(|entry| entry.path()).filter(is_run));
        if threads.len() > 1 {
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    kill_process(Pid::from_child(child), Signal::TERM).unwrap();
}

#[test]
fn an_interrupted_search_reports_the_finished_seeds_and_the_command_for_the_others() {
    let (out, mut command) = (directory("interrupted"), simulator());
    command.args(["--seeds=3..50000", "--jobs=1", "--out"]).arg(&out).args(SMALL.split(' '));
    let child = command.stdout(Stdio::piped()).spawn().unwrap();
    interrupt(&child);
    let (output, json, xml) = (child.wait_with_output().unwrap(), json(&out), read(&out, "junit.xml"));
    assert_eq!((output.status.signal(), seeds(&json).first()), (Some(15), Some(&3)));
    assert!(json["passed"] == false && json["failure"]["oracle"] == "interrupted", "{json}");
    assert!(xml.contains(r#"name="seed 3""#) && xml.contains(r#"type="interrupted""#), "{xml}");
    let remaining = format!("search --seeds {}..50000 ", seeds(&json).last().unwrap() + 1);
    assert!(String::from_utf8_lossy(&output.stdout).contains(&remaining), "{output:?}");
    fs::remove_dir_all(out).unwrap();
}

/// Merges the directories with these names in `root`. Returns the exit code and the summary.
fn merge(root: &Path, names: &[&str]) -> (Option<i32>, String) {
    let output = simulator().current_dir(root).args(["search", "--merge"]).args(names).output().unwrap();
    (output.status.code(), read(&root.join("sim-results"), "summary.md"))
}

#[test]
fn merged_shards_pass_only_if_they_are_the_whole_of_one_search() {
    let root = directory("merge");
    for (name, flags) in [
        ("a", "--seeds 0..3 --shard 0/2"),
        ("b", "--seeds 0..3 --shard 1/2"),
        ("whole", "--seeds 0..3"),
        ("fewer", "--seeds 0..2 --shard 1/2"),
    ] {
        assert_eq!(search(&root.join(name), &format!("{SMALL} {flags}")).0, Some(0));
    }
    let (code, summary) = merge(&root, &["b", "a"]);
    assert!(code == Some(0) && summary.starts_with("## Simulation passed: 3 seeds"), "{summary}");
    let [merged, whole] = ["sim-results", "whole"].map(|name| json(&root.join(name)));
    assert_eq!((seeds(&merged), &merged["counters"]), (vec![0, 1, 2], &whole["counters"]));
    assert_eq!(merged["kinds"]["main"]["situations"], whole["kinds"]["main"]["situations"]);

    let edited = |name: &str, pointer: &str, value: Value| {
        let mut results = json(&root.join("b"));
        *results.pointer_mut(pointer).unwrap() = value;
        fs::create_dir(root.join(name)).unwrap();
        fs::write(root.join(name).join("results.json"), results.to_string()).unwrap();
    };
    edited("older", "/commit", "0d62be2".into());
    edited("killed", "/failure", serde_json::json!({ "oracle": "interrupted", "message": "killed" }));
    edited("damaged", "/seeds", 7.into());
    for (names, because) in [
        (&["a"][..], "shard 1/2 is missing"),
        (&["a", "b", "b"], "b and b are both shard 1/2"),
        (&["a", "older"], "older has commit 0d62be2, but a has commit "),
        (&["a", "fewer"], "--seeds 0..2"),
        (&["a", "whole"], "whole has one of 1 shards"),
        (&["a", "killed"], "killed has failed: killed"),
        (&["a", "damaged"], "does not have the results of this version"),
        (&["absent"], "reading absent/results.json"),
    ] {
        let (code, summary) = merge(&root, names);
        assert!(code == Some(1) && summary.contains(because), "{names:?}: {summary}");
    }
    let shard = root.join("a");
    refused(&["--merge", shard.to_str().unwrap(), "--out", shard.to_str().unwrap()], "would replace those in");
    fs::remove_dir_all(root).unwrap();
}

#[test]
fn a_merged_summary_explains_the_failure_of_a_shard() {
    let root = directory("merged failure");
    let flags = "--unsafe-no-fsync --members 1 --faults power --seeds 0..20 --shrink-cpu 1";
    let (code, text) = search(&root.join("a"), flags);
    let (merged_code, summary) = merge(&root, &["a"]);
    assert_eq!((code, merged_code), (Some(1), Some(1)), "{text}");
    assert_eq!(summary, read(&root.join("a"), "summary.md"));
    fs::remove_dir_all(root).unwrap();
}
