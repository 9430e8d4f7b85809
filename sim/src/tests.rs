//! Tests of whole runs that need the simulator's internals. `sim/tests` has those of the program and the public API.

#[cfg(feature = "mutants")]
mod blindness;
mod crash_loop;
mod determinism;
mod discarded_log;
mod flat;
mod migration;
mod proxy;
mod schedules;
mod script;
mod seeds;
mod trials;

/// Runs `test`, which has this `name` below this module, in a process of its own. A mutant affects the whole process.
#[cfg(feature = "mutants")]
fn in_own_process(name: &str, test: impl FnOnce()) {
    const IS_CHILD: &str = "QUORATE_SIM_OWN_PROCESS";
    if std::env::var_os(IS_CHILD).is_some() {
        return test();
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--exact", &format!("tests::{name}")]).env(IS_CHILD, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains(" 1 passed;"),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[cfg(feature = "mutants")]
#[test]
fn a_mutant_is_killed_and_removed_again() {
    use quorate_mutant_switch::{Mutant, is_on};

    use crate::modes::mutants::{Effort, FirstSeeds, Ledger, matrix};

    in_own_process("a_mutant_is_killed_and_removed_again", || {
        let effort = Effort { from: 0, tries: 1, cpu_seconds_max: 60.0 };
        let (mut ledger, mut out) = (Ledger::open(crate::Scheduler::Queue, None).unwrap(), Vec::new());
        let is_killed = matrix(&[Mutant::ApplyDuplicates], &FirstSeeds::default(), effort, &mut ledger, &mut out);
        assert!(is_killed.unwrap(), "{}", String::from_utf8_lossy(&out));
        assert!(!is_on(Mutant::ApplyDuplicates));
    });
}
