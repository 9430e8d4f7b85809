//! Tests of `--json` and `--junit`, with shards, time limits and interrupts.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cli::{file, refused, simulator};

/// Runs small clusters, and calls `meanwhile`. Returns the exit status, the JSON and the XML.
fn results(name: &str, flags: &[&str], meanwhile: impl FnOnce(&Child)) -> (ExitStatus, Value, String) {
    let paths = ["json", "xml"].map(|extension| file(&format!("{name}.{extension}"), ""));
    let mut command = simulator();
    command.args(flags).args(["--members=1", "--faults=none", "--json"]).arg(&paths[0]).arg("--junit").arg(&paths[1]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    meanwhile(&child);
    let status = child.wait().unwrap();
    let [json, xml] = paths.each_ref().map(|path| fs::read_to_string(path).unwrap());
    paths.into_iter().try_for_each(fs::remove_file).unwrap();
    (status, serde_json::from_str(&json).unwrap(), xml)
}

fn seeds(json: &Value) -> Vec<u64> {
    json["seeds"].as_array().unwrap().iter().map(|result| result["seed"].as_u64().unwrap()).collect()
}

#[test]
fn a_shard_reports_its_own_seeds() {
    let (status, json, xml) = results("shard", &["--seeds=2..7", "--shard=1/2"], |_| ());
    assert!(status.success() && json["passed"] == true && json["scheduler"] == "madsim", "{json}");
    assert_eq!((seeds(&json), json["seeds_left"].as_u64()), (vec![3, 5], Some(0)));
    assert!(json["counters"]["operations"].as_u64() > Some(0), "{json}");
    assert!(xml.contains(r#"tests="2" failures="0""#) && xml.contains(r#"name="scheduler" value="madsim""#), "{xml}");
    refused(&["--seeds=0..2", "--shard=2/3"], "shard 2/3 has none of the seeds 0..2");
}

#[test]
fn a_time_limit_leaves_seeds_but_runs_at_least_one() {
    let (status, json, _) = results("limit", &["--seeds=3..5000", "--minutes=0"], |_| ());
    assert_eq!((status.code(), seeds(&json), json["seeds_left"].as_u64()), (Some(0), vec![3], Some(4_996)));
}

/// Sends SIGTERM to the simulator after its first seed. Each seed has its own thread, which may be in a child process.
#[expect(clippy::disallowed_methods, reason = "it waits for a real process")]
fn interrupt(child: &Child) {
    let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let has = |path: PathBuf, text: &str| fs::read_to_string(path).is_ok_and(|contents| contents.contains(text));
    let mut threads = BTreeSet::new();
    for _ in 0..10_000 {
        // This also matches the parent's ID in a child's line `PPid`.
        let family = entries("/proc".into()).filter(|it| has(it.join("status"), &format!("Pid:\t{}\n", child.id())));
        threads.extend(family.flat_map(|it| entries(it.join("task"))).filter(|it| has(it.join("comm"), "simulation")));
        if threads.len() > 1 {
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    kill_process(Pid::from_child(child), Signal::TERM).unwrap();
}

#[test]
fn an_interrupted_command_reports_the_finished_seeds_and_fails() {
    let ledger = std::env::temp_dir().join(format!("quorate-sim-{}-interrupted", std::process::id()));
    for flags in
        [&["--seeds=3..500"][..], &["campaign", "3..500", "--jobs=1", "--code=a", "--ledger", ledger.to_str().unwrap()]]
    {
        let (status, json, xml) = results("interrupt", flags, interrupt);
        assert_eq!((status.signal(), seeds(&json).first()), (Some(15), Some(&3)));
        assert!(json["passed"] == false && json["failure"]["oracle"] == "interrupted", "{json}");
        assert!(xml.contains(r#"name="seed 3""#) && xml.contains(r#"<failure type="interrupted""#), "{xml}");
    }
    fs::remove_dir_all(ledger).unwrap();
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_campaign_reports_new_and_reused_seeds() {
    let ledger = std::env::temp_dir().join(format!("quorate-sim-{}-reported", std::process::id()));
    let campaign =
        |flag| results("campaign", &["campaign", "49..51", "--ledger", ledger.to_str().unwrap(), flag], |_| ()).1;
    assert_eq!(seeds(&campaign("--shard=1/2")), [50]);
    let limited = campaign("--minutes=0");
    assert_eq!((seeds(&limited), limited["seeds_left"].as_u64()), (vec![50], Some(1)));
    let (whole, range) = (campaign("--shard=0/1"), results("range", &["--seeds=49..51"], |_| ()).1);
    assert_eq!((seeds(&whole), &whole["counters"]["operations"]), (vec![49, 50], &range["counters"]["operations"]));
    fs::remove_dir_all(ledger).unwrap();
}
