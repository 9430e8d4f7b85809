//! Scenarios run as they are written: roles find their members, and a run reports the faults that did not happen.

use std::fs;

use crate::cli::{file, simulator};

/// Runs the simulator, and returns its exit code and its output.
fn run(arguments: &[&str]) -> (Option<i32>, String) {
    let output = simulator().args(arguments).output().expect("the simulator starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Returns the output of one seed of the scenario `text`, with its log.
fn log(name: &str, text: &str) -> String {
    let path = file(name, text);
    let (code, output) = run(&["--seed=1", "--scheduler=queue", "--log", "--schedule", path.to_str().unwrap()]);
    fs::remove_file(path).unwrap();
    assert_eq!(code, Some(0), "{output}");
    output
}

/// Returns the member of each logged fault that is called `name`.
fn hit<'a>(log: &'a str, name: &str) -> Vec<&'a str> {
    let word = format!(" {name} member=");
    log.lines().filter_map(|line| line.split_once(&word)?.1.split(' ').next()).collect()
}

#[test]
#[ignore = "slow: simulates several runs"]
fn roles_name_the_members_that_have_them() {
    let text = "set members=5\nset admins=0\nset late-start=off\nset fault-classes=none\n\
                2s transfer member=follower\n4s partition member=leader span=4s\n\
                5s power member=follower,follower\n5.5s wall-clock member=same";
    let log = log("roles", text);
    let (leader, powered) = (hit(&log, "transfer")[0], hit(&log, "power"));
    assert_eq!(hit(&log, "partition"), [leader], "{log}");
    assert!(powered.len() == 2 && powered[0] != powered[1] && !powered.contains(&leader), "{log}");
    assert_eq!(hit(&log, "wall-clock"), powered[..1], "{log}");
    assert!(!log.contains("skipped: ") && !log.contains("did not happen"), "{log}");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_skipped_fault_is_logged_and_reported() {
    let log = log("skipped", "set members=1\nset admins=0\nset duration=9s\n1s wipe member=m1\n2s kill member=learner");
    assert!(log.contains("skipped: wipe member=m1 down=1s"), "{log}");
    assert!(log.contains("skipped: 2s kill member=learner, whose roles were not filled in time"), "{log}");
    assert_eq!(log.lines().filter(|line| line.contains("did not happen")).count(), 2, "{log}");
}

/// Returns the value in the line of a run's output that has this label.
fn figure<'a>(output: &'a str, label: &str) -> &'a str {
    let line = output.lines().find_map(|line| line.trim_start().strip_prefix(label));
    line.unwrap_or_else(|| panic!("no {label} in {output}")).trim()
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_member_is_added_promoted_and_replaced() {
    let text = "1s add-member member=m4 as=learner\n2s promote-member member=m4\n\
                7s remove-member member=m1\n8s add-member member=m1\n10s remove-member member=leader";
    let log = log("membership", text);
    assert!(!log.contains("did not happen"), "{log}");
    let changes = ["members that joined", "learners promoted", "members that left"].map(|label| figure(&log, label));
    assert_eq!(changes, ["2", "1", "2"], "{log}");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_write_takes_the_round_trips_from_its_client_to_a_quorum() {
    let latency = |near: &str| {
        let text = format!(
            "set members=3\nlink from=m3 round-trip=80ms\nset clients-near={near}\n\
                            0s prioritize member=m1\nset duration=40s"
        );
        figure(&log("latency", &text), "write-latency: ").trim_end_matches("ms").parse::<u64>().unwrap()
    };
    assert!(latency("m1") < 10);
    assert!((80..100).contains(&latency("m3")));
}

#[test]
#[ignore = "slow: simulates several runs"]
fn the_writer_begins_on_the_nearest_member() {
    let path = file("nearest", "set members=5\nlink from=m4,m5 round-trip=70ms\nset clients-near=m2");
    for seed in 0..6 {
        let (_, log) = run(&[&format!("--seed={seed}"), "--log", "--schedule", path.to_str().unwrap()]);
        let first = log.lines().find(|line| line.contains("put failover")).expect("the writer writes");
        assert!(first.contains(" to m2: "), "seed {seed}: {first}");
    }
    fs::remove_file(path).unwrap();
}

#[test]
#[ignore = "slow: simulates several runs"]
fn an_outage_loses_the_leases_that_it_outlasts() {
    let lost = |ttl: &str| {
        let log = log("leases", &format!("set lease-ttl={ttl}\n3s power member=m1,m2 down=6s"));
        figure(&log, "lost-leases: ").to_owned()
    };
    assert_eq!([lost("4s"), lost("20s")], ["3", "0"]);
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_search_shrinks_a_missed_expectation_and_merges_the_figures_of_all_seeds() {
    let text = "1s wall-clock member=m2\n2s power member=leader down=3s\n3s pause member=m1 span=1ms\n\
                expect write-pause<500ms\nexpect lost-leases=0";
    let path = file("missed", text);
    let directories = ["0", "1", "all"].map(|name| format!("{}-{name}", path.display()));
    for (shard, out) in directories[..2].iter().enumerate() {
        let (shard, schedule) = (format!("--shard={shard}/2"), format!("--schedule={}", path.display()));
        let (code, output) = run(&["search", "--seeds=0..4", "--shrink-cpu=30", &shard, &schedule, "--out", out]);
        assert!(code == Some(1) && output.contains("FAILED: 2 of 2 seeds missed an expectation"), "{output}");
        assert!(!output.contains("a client logs in"), "{output}");
    }
    let shrunk = fs::read_to_string(format!("{}/schedule.txt", directories[0])).unwrap();
    let faults = Vec::from_iter(shrunk.lines().filter(|line| line.contains(" member=")));
    assert_eq!(faults, ["2s power member=leader down=3s"], "{shrunk}");
    assert!(shrunk.contains("\nexpect write-pause<500ms\n"), "{shrunk}");

    let (code, output) = run(&["search", "--merge", &directories[0], &directories[1], "--out", &directories[2]]);
    assert!(
        code == Some(1) && output.contains("<500ms: MISSED in 4 of 4 seeds") && output.contains("=0: met"),
        "{output}"
    );
    let json: serde_json::Value =
        serde_json::from_str(&fs::read_to_string(format!("{}/results.json", directories[2])).unwrap()).unwrap();
    let pause = &json["kinds"][path.to_str().unwrap()]["figures"]["write-pause"];
    assert!(pause["missed"] == 4 && pause["min"].as_u64() >= Some(500), "{pause}");
    directories.iter().for_each(|directory| fs::remove_dir_all(directory).unwrap());
    fs::remove_file(path).unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn each_committed_scenario_passes_and_fails_with_the_mutant_of_its_bug() {
    let bugs = [
        ("former-cluster", "R46"),
        ("interrupted-restore", "N01"),
        ("lost-quorum", "R150"),
        ("outdated-flags", "R381"),
        ("regranted-lease", "K23"),
        ("renewal-before-commit", "K28"),
        ("revoked-permission", "U24"),
    ];
    for (name, mutant) in bugs {
        let path = format!("{}/scenarios/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let run_seed =
            |seed: u64, more: &[&str]| run(&[&["--seed", &seed.to_string(), "--schedule", &path], more].concat());
        let failing = (0..40).find(|seed| run_seed(*seed, &["--mutant", mutant]).0 == Some(1));
        let seed = failing.unwrap_or_else(|| panic!("{name} passes with {mutant}"));
        let (code, output) = run_seed(seed, &[]);
        assert_eq!(code, Some(0), "{name}: {output}");
    }
}

#[test]
#[cfg(feature = "mutants")]
fn a_mutant_that_repeats_snapshots_under_a_light_load_is_reported() {
    let mut text = "set members=3\nset duration=6s\nset fault-classes=none\nset thresholds=listed\nset admins=0\n\
                    set late-start=off\nset auth=off\nset quota-bytes=off\nset drills=off\nset clients=4\n\
                    set clients-follow=script\nset catchup-entries=1\nset flush-batches=1\nset restore-latency=0s\n\
                    set network-delay=10ms\nset network-jitter=0s\nset sync-latency=5ms\nset apply-latency=1ms\n\
                    2s partition member=m3 span=1s\n"
        .to_owned();
    // All puts go to m1, because the leader would keep its log for a client of m3.
    let put =
        |number: u64| format!("{}ms ask client={} member=m1 patience=1s Put=0a016b120176\n", 8 * number, number % 4);
    text.extend((125..750).map(put));
    let path = file("repeated-snapshots", &text);
    let run_seed = |seed: u64, more: &[&str]| {
        run(&[&["--scheduler=queue", "--seed", &seed.to_string(), "--schedule", path.to_str().unwrap()], more].concat())
    };
    let is_reported =
        |seed: &u64| run_seed(*seed, &["--mutant", "R290"]).1.contains("needs another snapshot after 4 in a row");
    let seed = (0..40).find(is_reported).expect("some seed repeats its snapshots");
    let (code, output) = run_seed(seed, &[]);
    assert_eq!(code, Some(0), "{output}");
    fs::remove_file(path).unwrap();
}
