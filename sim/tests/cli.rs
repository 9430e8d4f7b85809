//! Tests of the `quorate-sim` program: invalid input, output and exit codes.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};

pub(crate) fn simulator() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-sim"));
    command.env_remove("CLICOLOR_FORCE").env_remove("COLUMNS").env("TERM", "xterm");
    command
}

fn run(arguments: &[&str]) -> Output {
    simulator().args(arguments).output().expect("the simulator starts")
}

pub(crate) fn refused(arguments: &[&str], because: &str) {
    let output = run(arguments);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{arguments:?}: {text}");
    assert!(text.contains(because), "{arguments:?}: {text}");
}

pub(crate) fn file(name: &str, text: &str) -> PathBuf {
    let path = std::env::temp_dir().join(format!("quorate-sim-{}-{name}", std::process::id()));
    fs::write(&path, text).expect("a temporary file");
    path
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_migration_replays_its_schedule_and_writes_a_report() {
    let schedule = String::from_utf8(run(&["migration", "--seed", "0", "--print-schedule"]).stdout).unwrap();
    let paths = [file("migration", &schedule), file("migration.html", ""), file("wipe", "1s wipe member=0 down=1s")];
    let [schedule, page, wipe] = paths.each_ref().map(|path| path.to_str().unwrap());
    let replayed = run(&["migration", "--seed", "0", "--schedule", schedule, "--report", page]);
    assert!(replayed.status.success() && replayed.stderr.is_empty(), "{replayed:?}");
    let [original, replay] = [&run(&["migration", "--seed", "0"]), &replayed].map(|output| {
        let text = String::from_utf8_lossy(&output.stdout);
        String::from_iter(text.split_inclusive('\n').filter(|line| !line.contains("wall seconds")))
    });
    assert!(replay.starts_with(&original), "{original}\n{replay}");
    assert!(fs::read_to_string(page).unwrap().contains("starts etcd"));
    refused(&["migration", "--seed", "0", "--schedule", wipe], "a migration supports neither damaged members");
    paths.iter().for_each(|path| fs::remove_file(path).unwrap());
}

#[test]
fn a_failed_exploration_prints_a_scenario_that_replays() {
    // The cluster cannot recover if a deviation wipes a second disk.
    let path = file("scenario", "scenario loss voters=3\nexplore\nend, wipe 1");
    let arguments = ["explore", "--scenario", path.to_str().unwrap(), "-k", "1"];
    let found = String::from_utf8(run(&arguments).stdout).unwrap();
    let (verdict, scenario) = found.split_once("\n\n").expect(&found);
    assert!(verdict.contains("loss FAILED at k=1"), "{found}");
    file("scenario", scenario);
    let again = String::from_utf8(run(&arguments[..3]).stdout).unwrap();
    assert!(again.contains("do not serve") && found.ends_with(&again.replace("k=0", "k=1")), "{again}");
    file("scenario", "scenario loss voters=3\nput 9");
    refused(&arguments, "line 2 is not valid");
    fs::remove_file(path).unwrap();
}

#[test]
fn a_schedule_that_is_invalid_or_missing_is_refused() {
    let path = file("invalid.schedule", "set members=3\n5us fry member=1");
    refused(&["--seed", "1", "--schedule", path.to_str().expect("UTF-8")], "line 2: unknown fault \"fry\"");
    fs::remove_file(path).expect("just written");
    refused(&["--seed", "1", "--schedule", "/nowhere/at/all"], "reading /nowhere/at/all");
}

#[test]
fn an_empty_schedule_is_refused() {
    for text in ["", "\n", "\u{feff}# Kills the leader.\r\n"] {
        let path = file("empty.schedule", text);
        let name = path.to_str().expect("UTF-8");
        refused(&["--seed", "1", "--schedule", name], "is empty");
        refused(&["search", "--seeds", "0..1", "--schedule", name], "is empty");
        fs::remove_file(path).expect("just written");
    }
}

/// Runs the simulator with a terminal as its stdout, and returns what the terminal shows.
fn on_terminal(arguments: &[&str]) -> String {
    let mut screen =
        File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal"));
    unlockpt(&screen).expect("it is ours");
    let path = ptsname(&screen, Vec::new()).expect("it has a name").into_string().expect("UTF-8");
    let terminal = File::options().write(true).open(path).expect("it is unlocked");
    let mut child = simulator().args(arguments).stdout(terminal).stderr(Stdio::null()).spawn().expect("starts");
    let mut bytes = Vec::new();
    // Reading ends with an error when the process has closed the terminal.
    let _ = screen.read_to_end(&mut bytes);
    assert!(child.wait().expect("it was started").success());
    String::from_utf8(bytes).expect("text").replace('\r', "")
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_terminal_gets_a_short_verdict_and_a_pipe_gets_all_counters() {
    let has_counters = |text: &str| text.contains("\n  power cuts that lost bytes ");
    let has_verdict = |text: &str| text.ends_with("\nPASSED: no violation was found\n");
    let short = on_terminal(&["--seed=3", "--duration=10"]);
    assert!(short.lines().count() <= 4 && short.contains(" operations, ") && has_verdict(&short), "{short}");
    let piped = String::from_utf8(run(&["--seed=3", "--duration=10"]).stdout).expect("text");
    assert!(has_counters(&piped) && has_verdict(&piped), "{piped}");
    assert!(has_counters(&on_terminal(&["--seed=3", "--duration=10", "--verbose"])));
}

#[test]
fn a_range_that_is_empty_or_reversed_is_refused() {
    refused(&["--seeds", "5..5"], "is empty");
    refused(&["--seeds", "9..5"], "is empty");
    refused(&["--seeds", "9"], "write it as A..B");
}

#[test]
fn options_for_one_seed_are_refused_for_many_and_the_other_way_round() {
    let one =
        [&["--report", "page.html"][..], &["--shrink", "story"], &["--log"], &["--at", "1s"], &["--print-schedule"]];
    let many = [&["--jobs", "2"][..], &["--keep-going"], &["--strict"], &["--seeds", "0..2"], &["--merge", "a"]];
    let ranges = one.into_iter().map(|option| (["--seeds", "0..2"], option));
    let seeds = many.into_iter().map(|option| (["--seed", "1"], option));
    for (whose, option) in ranges.chain(seeds) {
        refused(&[&whose[..], option].concat(), option[0]);
        refused(&[option, &whose].concat(), "cannot be used with");
    }
}

#[test]
fn options_that_need_a_run_are_refused_with_print_schedule() {
    for option in [&["--log"][..], &["--check"], &["--shrink", "story"], &["--report", "page.html"]] {
        refused(&[&["--seed", "1", "--print-schedule"], option].concat(), "cannot be used with");
    }
}

#[test]
fn the_help_begins_with_examples_and_fits_one_screen() {
    let help = String::from_utf8(run(&["--help"]).stdout).unwrap();
    assert!(help.starts_with("Examples:\n") && help.contains("\nMaintainers' commands:\n"), "{help}");
    assert!(help.lines().count() <= 24 && help.lines().all(|line| line.len() <= 80), "{help}");
    let all = String::from_utf8(run(&["search", "--help"]).stdout).unwrap();
    for flag in help.split([' ', '[', ']', '`']).filter(|word| word.starts_with("--")) {
        assert!(all.contains(flag), "{flag}");
    }
}

#[test]
fn times_that_are_not_positive_numbers_are_refused() {
    for seconds in ["nan", "inf", "-1", "0", "1e999"] {
        let refused = |option: &str, before: &[&str]| {
            let option = format!("{option}={seconds}");
            refused(&[before, &[option.as_str()]].concat(), &format!("invalid value '{seconds}'"));
        };
        refused("--cpu", &["mutants", "A15"]);
        refused("--shrink-cpu", &["--seed", "1", "--shrink", "story"]);
    }
    refused(&["mutants", "--cpu", "soon"], "invalid value 'soon'");
    refused(&["mutants", "--from", "18446744073709551615"], "not in 0..=9223372036854775807");
    refused(&["mutants", "--tries", "0"], "not in 1..=1000");
}

#[test]
fn no_run_is_longer_than_a_day() {
    refused(&["--seed", "1", "--duration", "86401"], "10..=86400");
    refused(&["--seeds", "0..1", "--duration", "100000000000"], "10..=86400");
}

#[test]
fn a_setting_may_depend_on_a_later_one() {
    let path = file("late.schedule", "set clients-from=70000000us\nset duration=71000000us");
    let output = run(&["--seed", "1", "--print-schedule", "--schedule", path.to_str().expect("UTF-8")]);
    assert_eq!(output.status.code(), Some(0));
    fs::remove_file(path).expect("just written");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn without_a_failure_shrink_writes_no_file() {
    let path = file("story", "once");
    let arguments = ["--seed", "1", "--duration", "10", "--shrink", path.to_str().expect("UTF-8")];
    let nothing = |output: Output| {
        assert_eq!(output.status.code(), Some(0));
        assert!(String::from_utf8_lossy(&output.stdout).contains("nothing to shrink"));
    };
    nothing(run(&arguments));
    assert_eq!(fs::read_to_string(&path).expect("it is still there"), "once");
    fs::remove_file(&path).expect("it is still there");
    nothing(run(&arguments));
    assert!(!path.exists());
}

#[cfg(feature = "mutants")]
#[test]
fn a_failed_run_ends_with_the_command_that_repeats_it() {
    // Any failing seed will do.
    let failing = (0..20).map(|seed| {
        let seed = seed.to_string();
        let output = run(&["--seed", &seed, "--duration", "10", "--mutant", "W12"]);
        (seed, output)
    });
    let (seed, output) = failing.into_iter().find(|(_, output)| !output.status.success()).expect("W12 is noticed");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(1));
    let (program, arguments) = text.lines().last().and_then(|line| line.split_once(" -- ")).expect(&text);
    assert!(program.starts_with("again: cargo sim-mutants"), "{text}");
    assert_eq!(arguments, format!("--seed {seed} --duration 10 --scheduler madsim --mutant W12"));
}

#[test]
fn a_kind_that_is_unknown_or_does_not_fit_the_flags_is_refused() {
    refused(&["store,nothing"], "\"nothing\" is not a kind of run. Name main, liveness, migration,");
    refused(&["failover", "0..5"], "write `--seeds A..B`");
    refused(&["store", "--seed", "1"], "--seed runs one kind");
    refused(&["liveness", "--members", "3"], "--members 3 applies only to the kind `main`");
    refused(&["liveness", "--seed", "1", "--print-schedule"], "the kind `liveness` has no schedule");
    refused(&["--seed", "1", "log", "--log"], "the test `log` has no events");
    refused(&["migration", "--require-situations"], "need the kind `main`");
}

#[test]
fn a_file_for_the_shrunk_schedule_that_cannot_be_written_is_refused() {
    refused(&["--seed", "1", "--duration", "10", "--shrink", "/nowhere/at/all"], "writing /nowhere/at/all");
}

#[test]
fn a_page_that_cannot_be_written_is_refused_before_the_run() {
    refused(
        &["--seed", "1", "--duration", "86400", "--report", "/nowhere/at/all.html"],
        "writing /nowhere/at/all.html",
    );
}

#[test]
#[ignore = "slow: simulates a long run"]
fn a_run_without_a_violation_has_a_page() {
    let path = file("page.html", "");
    let arguments = ["--seed", "1", "--duration", "10", "--report", path.to_str().expect("UTF-8")];
    let output = run(&arguments);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(fs::read_to_string(&path).expect("written").contains(r#""violation":null"#));
    fs::remove_file(path).expect("just written");
}

#[test]
fn a_moment_needs_a_unit_and_a_kind_with_events() {
    refused(&["--seed", "1", "--at", "2.1"], "expected a time with its unit, such as 2.1s");
    refused(&["--seed", "1", "--at", "2.1s", "exercise/v2-history"], "has no events, which --at needs");
}

#[test]
#[ignore = "slow: simulates a long run"]
fn a_moment_after_the_end_shows_the_last_one() {
    let output = run(&["--seed", "1", "--members", "1", "--faults", "none", "--at", "9h"]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(text.contains("when the run ends:") && text.contains("leader in term") && text.contains("SCA t"), "{text}");
}

#[cfg(not(feature = "marks"))]
#[test]
fn a_build_that_does_not_count_marks_says_so() {
    refused(&["--seeds", "0..1", "--require-marks"], "--features marks");
}

#[cfg(not(feature = "mutants"))]
#[test]
fn a_build_without_mutants_says_so() {
    refused(&["mutants"], "--features mutants");
}

#[cfg(feature = "mutants")]
#[test]
fn an_unknown_mutant_is_refused() {
    refused(&["mutants", "R99"], "unknown mutant R99");
}

#[cfg(feature = "mutants")]
#[test]
fn the_kill_matrix_refuses_mutants_in_checkers() {
    refused(
        &["mutants", "W12", "j01"],
        "J01 is a bug in a checker, so no seed can detect it: run `cargo test -p quorate-jepsen",
    );
    refused(
        &["mutants", "O01"],
        "O01 is a bug in a checker, so no seed can detect it: run `cargo test --profile optimised -p quorate-sim",
    );
}

#[cfg(feature = "mutants")]
#[test]
fn a_matrix_continues_from_its_ledger_alone() {
    let path = file("ledger", "");
    let tries = |more: &[&str]| {
        let matrix = ["mutants", "A15", "--ledger", path.to_str().expect("UTF-8")];
        let output = run(&[&matrix[..], more].concat());
        assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
        fs::read_to_string(&path).expect("a ledger").lines().count()
    };
    assert_eq!(tries(&["--tries", "1"]), 1);
    assert_eq!(tries(&["--tries", "1"]), 1);
    assert_eq!(tries(&["--tries", "1", "--from", "1"]), 2);
    assert_eq!(tries(&["--tries", "1", "--cpu", "60"]), 3);
    assert_eq!(tries(&["--tries", "2"]), 4);
    assert_eq!(tries(&["--tries", "2"]), 4);
    fs::write(&path, "R01 0 leader 1 0 9.00\n").expect("a temporary file");
    refused(&["mutants", "A15", "--ledger", "/nowhere/at/all"], "the ledger /nowhere/at/all: ");
    refused(
        &["mutants", "A15", "--ledger", path.to_str().expect("UTF-8")],
        "\"R01 0 leader 1 0 9.00\" is no line of a ledger",
    );
    fs::remove_file(path).expect("just written");
}

#[test]
fn a_printed_schedule_gives_the_same_run_on_its_own_scheduler() {
    let output = |more: &[&str]| String::from_utf8(run(&[&["--seed=3", "--members=2"], more].concat()).stdout).unwrap();
    let hashes = [("madsim", "-v"), ("queue", "--scheduler=queue")].map(|(scheduler, flag)| {
        let path = file("printed.schedule", &output(&[flag, "--print-schedule"]));
        let [own, read] = [output(&[flag]), output(&["--schedule", path.to_str().unwrap()])].map(|text| {
            assert!(text.contains(&format!("\nscheduler: {scheduler}\n")), "{text}");
            text.lines().find(|line| line.contains("trace hash")).unwrap().to_owned()
        });
        assert_eq!(own, read);
        fs::remove_file(path).unwrap();
        own
    });
    assert_ne!(hashes[0], hashes[1]);
}

#[test]
fn invalid_choices_are_refused_before_the_run() {
    refused(&["--seed", "1", "--members", "8"], "1..=7");
    refused(&["search", "--faults", "kill,fry"], "unknown fault class \"fry\"");
    refused(&["--seed", "1", "--faults", "kill", "--schedule", "file"], "cannot be used with");
    refused(&["--seed", "1", "--duration", "86400", "--junit", "/nowhere/at/all"], "writing /nowhere/at/all");
}

#[test]
fn the_changes_of_a_schedule_file_are_printed() {
    // The simulator prints these lines in a different order.
    let lines = [
        "set clients-follow=script",
        "set clients=4",
        "7us blackout down=5us",
        "6us ask client=3 member=m2 patience=9us Put=0a016b # put k",
        "5us kill member=m2 down=5us",
        "# a comment",
        "set duration=9s",
        "set variation=7",
    ];
    let path = file("whole.schedule", &lines.join("\n"));
    let print = || {
        let output = run(&["--seed", "1", "--print-schedule", "--schedule", path.to_str().expect("UTF-8")]);
        assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    let printed = print();
    for line in lines.iter().filter(|line| !line.starts_with('#')) {
        assert!(printed.lines().any(|other| other.starts_with(line)), "{line}: {printed}");
    }
    fs::write(&path, &printed).expect("a temporary file");
    assert_eq!(print(), printed);
    fs::remove_file(path).expect("just written");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_closed_pipe_is_no_failure() {
    let arguments = ["--seed", "1", "--duration", "10", "--log"];
    let mut child = simulator().args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("starts");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!((output.status.code(), text.as_str()), (Some(0), ""));
}
