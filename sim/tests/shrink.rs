//! A failing run is shrunk to a few events, and replaying their file violates the same invariant.

use std::fs;
use std::process::Command;

/// Ten mutants in all parts of a member. Each is noticed in one of the first seeds, by a few events.
const MUTANTS: [&str; 10] = ["A05", "A15", "A17", "H03", "L02", "R41", "U02", "W04", "W07", "W21"];
/// A shrunk run has at most this many events.
const EVENTS_MAX: u64 = 20;
/// Its file has at most this many of the 70 and more settings.
const SETTINGS_MAX: usize = 25;
/// A search is limited by CPU time, so a slow machine has to resume it more often.
const SEARCHES_MAX: u32 = 20;

#[test]
fn a_failing_run_is_shrunk_to_a_few_events() {
    for (mutant, scheduler) in MUTANTS.into_iter().zip(["queue", "madsim"].into_iter().cycle()) {
        let (mut seed, mut events) = shrink_first_failure(mutant, scheduler, 0);
        // A run that fails early is too easy to shrink.
        while events <= 100 {
            (seed, events) = shrink_first_failure(mutant, scheduler, seed + 1);
        }
    }
}

/// Shrinks and replays the first failing run from the seed `from` on. Returns its seed, and its original number of events.
fn shrink_first_failure(mutant: &str, scheduler: &str, from: u64) -> (u64, u64) {
    let path = std::env::temp_dir().join(format!("quorate-sim-{}-{mutant}.shrunk", std::process::id()));
    let file = path.to_str().expect("UTF-8");
    let sim = |more: &[&str]| {
        let command = ["--mutant", mutant, "--scheduler", scheduler];
        let output = Command::new(env!("CARGO_BIN_EXE_quorate-sim")).args(command).args(more).output();
        let output = output.expect("the simulator starts");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let failure = |seed: u64| {
        let (_, text) = sim(&["--duration", "20", "--seed", &seed.to_string()]);
        let (oracle, _) = text.split_once("FAILED at ")?.1.lines().nth(1)?.split_once(':')?;
        Some((seed.to_string(), oracle.to_owned()))
    };
    let (seed, oracle) = (from..200).find_map(failure).unwrap_or_else(|| panic!("{mutant} is never noticed"));
    let seed = seed.as_str();
    let shrink = |start: &[&str]| {
        let (code, text) = sim(&[start, &["--seed", seed, "--shrink", file, "--shrink-cpu", "15"]].concat());
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains("BROKEN") && text.contains(&format!("--mutant {mutant} --schedule {file}")), "{text}");
        assert!(text.contains(" other seeds fail with "), "{text}");
        let summary = text.lines().find(|line| line.contains(" events came down to ")).expect("it says so");
        println!("{mutant}, seed {seed}, {oracle}: {summary}");
        let (before, after) = summary.split_once(" events came down to ").expect("it says so");
        (number(before), number(after))
    };
    let (before, mut after) = shrink(&["--duration", "20"]);
    for _ in 1..SEARCHES_MAX {
        if after <= EVENTS_MAX {
            break;
        }
        (_, after) = shrink(&["--schedule", file]);
    }
    assert!(after <= EVENTS_MAX, "{mutant}, seed {seed}: {before} events came down to only {after}");
    let (code, text) = sim(&["--seed", seed, "--schedule", file]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains(&format!("\n{oracle}: ")), "{text}");
    let settings = fs::read_to_string(&path).expect("just written").matches("\nset ").count();
    assert!(settings <= SETTINGS_MAX, "{mutant}, seed {seed}: the scenario has {settings} settings");
    fs::remove_file(path).expect("just written");
    (number(seed), before)
}

/// Parses the number with which `text` begins.
fn number(text: &str) -> u64 {
    text.split(',').next().and_then(|text| text.parse().ok()).expect("a number")
}
