//! A failing run is shrunk to a few events, and replaying their file violates the same invariant.

use std::fs;
use std::process::Command;

/// Ten mutants in all parts of a member. Each is noticed in one of the first seeds, by a few events.
const MUTANTS: [&str; 10] = ["A05", "A15", "A17", "H03", "L02", "R41", "U02", "W04", "W07", "W29"];

/// Runs the simulator with `mutant`, and returns the output of its failure.
fn fail(mutant: &str, arguments: &[&str]) -> String {
    let common = ["--duration", "20", "--mutant", mutant];
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-sim")).args(common).args(arguments).output();
    let output = output.expect("the simulator starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(1), "{mutant} {arguments:?}: {text}");
    text
}

/// Shrinks and replays the first failing run of `seeds`. Returns the number of events before and after shrinking.
fn shrink(mutant: &str, seeds: &str) -> (u64, u64) {
    let path = std::env::temp_dir().join(format!("quorate-sim-{}-{mutant}.shrunk", std::process::id()));
    let file = path.to_str().expect("UTF-8");
    let text = fail(mutant, &["--seeds", seeds]);
    let failed = text.lines().find_map(|line| line.strip_prefix("seed ")?.split_once(" FAILED: "));
    let (seed, violation) = failed.unwrap_or_else(|| panic!("{mutant} is never noticed: {text}"));
    let oracle = violation.split(':').next().expect("it has a name");

    let text = fail(mutant, &["--seed", seed, "--shrink", file, "--shrink-cpu", "40"]);
    assert!(text.contains("BROKEN") && text.contains(&format!("--mutant {mutant} --schedule {file}")), "{text}");
    let replayed = fail(mutant, &["--seed", seed, "--schedule", file]);
    assert!(replayed.contains(&format!("\n{oracle}: ")), "{replayed}");
    fs::remove_file(path).expect("just written");

    let (before, after) = text.lines().find_map(|line| line.split_once(" events came down to ")).expect("a summary");
    println!("{mutant}, seed {seed}, {oracle}: from {before} events to {after}");
    let number = |text: &str| text.split(',').next().and_then(|text| text.parse().ok()).expect("a number");
    (number(before), number(after))
}

/// Some failures depend on the timing of many events, so each mutant gets three attempts.
#[test]
fn a_failing_run_is_shrunk_to_a_few_events() {
    for mutant in MUTANTS {
        let mut attempts = ["0..200", "200..400", "400..600"].into_iter().map(|seeds| shrink(mutant, seeds));
        assert!(attempts.any(|(before, after)| before > 100 && after <= 20), "{mutant}");
    }
}
