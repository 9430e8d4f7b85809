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
