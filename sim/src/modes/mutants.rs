//! The kill matrix: which planted mistakes the simulator notices, by which oracle or component test, and
//! after how many seeds. A seed counts only if it passes without the mutant.

use std::io::{self, Write};

use quorate_mutant_switch::{Mutant, plant};

use crate::modes::kinds::{self, Kind};
use crate::modes::report::Recording;
use crate::modes::run::cpu_seconds;
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::{Choices, Setup};

mod first_seeds;
mod ledger;

pub(crate) use first_seeds::FirstSeeds;
pub(crate) use ledger::{Ledger, Try};

/// Returns the mutant with this ID, in upper or lower case.
#[must_use]
pub(crate) fn find(id: &str) -> Option<Mutant> {
    Mutant::ALL.iter().copied().find(|mutant| mutant.id().eq_ignore_ascii_case(id))
}

/// How long to try.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effort {
    /// The first seed of the first try; each try has seeds of its own.
    pub from: u64,
    /// How often each mutant has to be killed.
    pub tries: u64,
    /// The CPU time limit for one mutant, in seconds, summed over all tries.
    pub cpu_seconds_max: f64,
}

/// Mistakes known from other projects that cannot be planted, since there is no code for them here, or none that is
/// simulated. Each names, as `path::name`, the type that prevents it or the test that would notice it.
pub(crate) const ABSENT: &[(&str, &str)] = &[
    (
        "R29",
        "no leader answers reads by a lease: in core/testdata/raft/read_rounds.txt a deposed leader answers none; R34 and R36 \
         plant such answers",
    ),
    (
        "R30",
        "as R29, for a leader without a quorum: \
         core/tests/replica.rs::without_a_quorum_writes_and_reads_time_out",
    ),
    (
        "P14",
        "a snapshot is loaded into a new generation: \
         node/tests/applier.rs::a_snapshot_can_replace_a_state_that_is_being_defragmented",
    ),
    (
        "P17",
        "a log after a snapshot begins with the next entry: core/src/format/wal.rs::Checkpoint refuses a gap, \
         node/member/src/boot/tests.rs::entries_missing_between_log_and_state_are_noticed",
    ),
    (
        "A03",
        "defragmentation is a flush and a compaction of the backend: \
         node/tests/backend_crash.rs::a_snapshot_keeps_what_it_saw",
    ),
    (
        "A07",
        "what is applied is a core/src/operation.rs::Proposal, which does not depend on a waiting client: \
         core/tests/replica_proposals.rs::a_put_that_nobody_waits_for_any_more_is_applied_all_the_same",
    ),
    (
        "A13",
        "readers hold no lock, but an immutable node/member/src/applier.rs::Published: \
         core/tests/store_model.rs::store_agrees_with_the_model, node/tests/backend_crash.rs::a_snapshot_keeps_what_it_saw",
    ),
    (
        "A16",
        "the response and the events of a txn are created separately: \
         core/tests/store_model.rs::store_agrees_with_the_model compares both",
    ),
    (
        "K05",
        "a lease expires once, and on the leader alone: core/src/replica/lease_expiry.rs::agrees_with_the_model; the expiry of \
         a lease that does not exist is ignored: core/testdata/lease/lease.txt",
    ),
    (
        "K07",
        "the TTL is limited when a lease is granted: core/testdata/lease/lease.txt, and measured as a Duration: \
         core/src/replica/lease_expiry.rs::the_longest_ttl_does_not_overflow",
    ),
    (
        "K10",
        "the only time in core is a monotonic core/src/time.rs::Instant: core is no_std and has no clock \
         (ci/lint/check.sh). The sim/src/devices/clock.rs::WallClock of each simulated machine is wrong and jumps",
    ),
    (
        "P20",
        "this is inside the real backend, which is not simulated: \
         node/storage/src/fjall/tests.rs::all_snapshots_have_the_rows_of_their_moment",
    ),
    (
        "P21",
        "as P20; what fjall's journal has after a crash is checked: \
         node/tests/backend_crash.rs::a_power_cut_leaves_a_prefix_of_the_batches_1",
    ),
];

/// The distance between the first seeds of two tries.
const STRIDE: u64 = 100_000;

/// A search alternates between this many whole runs, and the component tests and the liveness mode with the same seeds.
const ROUND_SEEDS: u64 = 8;

/// The start of [`Try::oracle`] if a component test has killed the mutant. The name of the test follows.
const BY_TEST: &str = "test:";
/// [`Try::oracle`] if a run of the liveness mode has killed the mutant.
const BY_LIVENESS: &str = "liveness-mode";

/// Tries to kill each of `mutants` and writes a line for each. Returns whether all were killed. The search for a mutant
/// that is listed in `first_seeds` starts at its listed seed.
///
/// # Errors
/// The ledger cannot be written, or `out`.
pub(crate) fn matrix(
    mutants: &[Mutant],
    first_seeds: &FirstSeeds,
    effort: Effort,
    ledger: &mut Ledger,
    out: &mut impl Write,
) -> io::Result<bool> {
    writeln!(out, "{:<7}{:<14}{:>8}{:>8}{:>11}  mistake", "mutant", "killed by", "seeds", "CPU s", "seed")?;
    let (mut alive, mut all_kills) = (0, Vec::new());
    for &mutant in mutants {
        let effort = Effort { from: first_seeds.of(mutant).unwrap_or(effort.from), ..effort };
        let tries = row(mutant, effort, ledger)?;
        let mut kills: Vec<&Try> = tries.iter().filter(|made| made.oracle.is_some()).collect();
        kills.sort_by(|one, two| one.cpu_seconds.total_cmp(&two.cpu_seconds));
        let is_alive = (kills.len() as u64) < effort.tries;
        alive += usize::from(is_alive);
        let (oracle, seeds, cpu_seconds, seed) = match kills.get(effort.tries as usize / 2) {
            Some(Try { oracle, seeds, cpu_seconds, seed, .. }) => (oracle.as_deref(), *seeds, *cpu_seconds, *seed),
            // A try that the mutant survived, or that there was no time for, counts as slower than every kill.
            None => {
                let (seeds, cpu_seconds) = (tries.iter().map(|made| made.seeds).sum(), spent(&tries));
                (None, seeds, cpu_seconds, tries.last().map_or(effort.from, |made| made.seed))
            }
        };
        all_kills.extend(kills.iter().map(|made| (made.cpu_seconds, mutant.id())));
        let (oracle, test) = match oracle.and_then(|oracle| oracle.strip_prefix(BY_TEST)) {
            Some(name) => ("test", format!(" (trial {name})")),
            None => (oracle.unwrap_or("ALIVE"), String::new()),
        };
        writeln!(
            out,
            "{:<7}{oracle:<14}{seeds:>8}{cpu_seconds:>8.1}{seed:>11}  {}{test}{}",
            mutant.id(),
            mutant.text(),
            if is_alive { format!(" (killed in {} of {} tries)", kills.len(), effort.tries) } else { String::new() }
        )?;
        out.flush()?;
    }
    writeln!(out, "{} of {} killed", mutants.len() - alive, mutants.len())?;
    if mutants.len() == Mutant::ALL.iter().filter(|mutant| !mutant.is_in_checker()).count() {
        writeln!(out, "cannot be planted:")?;
        for (row, reason) in ABSENT {
            writeln!(out, "{row:<7}{reason}")?;
        }
    }
    if !all_kills.is_empty() {
        writeln!(out, "{}", required_clean_time(all_kills))?;
    }
    Ok(alive == 0)
}

/// The tries to kill `mutant`, until one fails or the time for all of them is over.
fn row(mutant: Mutant, effort: Effort, ledger: &mut Ledger) -> io::Result<Vec<Try>> {
    let mut tries = Vec::new();
    for number in 0..effort.tries {
        let left = effort.cpu_seconds_max - spent(&tries);
        let made = match ledger.find(effort, mutant, number) {
            Some(made) => made,
            None => {
                let made = attempt(ledger.scheduler, mutant, number, effort.from + number * STRIDE, left);
                ledger.add(effort, made.clone())?;
                made
            }
        };
        let was_killed = made.oracle.is_some();
        tries.push(made);
        if !was_killed || spent(&tries) >= effort.cpu_seconds_max {
            break;
        }
    }
    Ok(tries)
}

fn spent(tries: &[Try]) -> f64 {
    tries.iter().map(|made| made.cpu_seconds).sum()
}

/// How long seeds must be clean without a mistake to show something: ten times as long as the slowest kill took.
/// `kills` has at least one element: CPU seconds and mutant of each kill.
fn required_clean_time(mut kills: Vec<(f64, &str)>) -> String {
    kills.sort_by(|one, two| one.0.total_cmp(&two.0));
    let ((median, _), (slowest, name)) = (kills[kills.len() / 2], kills[kills.len() - 1]);
    let clean = 10.0 * slowest;
    format!(
        "a kill took {median:.1} CPU s (the median), the slowest, of {name}, {slowest:.1}. Without a mistake, seeds must be \
         clean for ten times that: {clean:.0} CPU s"
    )
}

/// Runs seeds from `first` on with `mutant` planted, until a run or a component test fails, or `cpu_seconds_max` are over.
fn attempt(scheduler: Scheduler, mutant: Mutant, number: u64, first: u64, cpu_seconds_max: f64) -> Try {
    let began = cpu_seconds();
    let mut made = Try { mutant: mutant.id().into(), number, oracle: None, seeds: 0, seed: first, cpu_seconds: 0.0 };
    for (seed, is_whole_run) in search_order(first) {
        made.oracle = killer(|is_planted| {
            plant(is_planted.then_some(mutant));
            if is_whole_run {
                failing_oracle(scheduler, mutant, seed)
            } else {
                failing_component_test(seed).or_else(|| failing_liveness_run(seed))
            }
        });
        (made.seeds, made.seed, made.cpu_seconds) = (made.seeds + u64::from(is_whole_run), seed, cpu_seconds() - began);
        if made.oracle.is_some() || made.cpu_seconds >= cpu_seconds_max {
            break;
        }
    }
    plant(None);
    made
}

/// Returns the check that fails if `run` plants the mutant. A seed that also fails without the mutant shows nothing.
fn killer(run: impl Fn(bool) -> Option<String>) -> Option<String> {
    run(true).filter(|_| run(false).is_none())
}

/// Returns each seed from `first` on twice: with `true` for a whole run, and later with `false` for the other kinds of runs.
fn search_order(first: u64) -> impl Iterator<Item = (u64, bool)> {
    (0_u64..).flat_map(move |round| {
        let start = first + round * ROUND_SEEDS;
        [true, false].into_iter().flat_map(move |is_whole| (start..start + ROUND_SEEDS).map(move |it| (it, is_whole)))
    })
}

/// Runs `seed` in the mode that reaches `mutant`, and returns the oracle that reports a violation.
fn failing_oracle(scheduler: Scheduler, mutant: Mutant, seed: u64) -> Option<String> {
    let is_about_migration = mutant.id().starts_with('M');
    let violation = if is_about_migration {
        kinds::named("migration").run(seed, Recording::default()).violation
    } else {
        scheduler.run(Setup::generate(seed, Choices::default()), false).violation
    };
    violation.map(|(violation, _)| violation.oracle.into())
}

/// Returns the name of the first component test that fails with `seed`, after [`BY_TEST`].
fn failing_component_test(seed: u64) -> Option<String> {
    let failed = kinds::all().find(|kind| kind.is_component_test() && fails(kind, seed))?;
    Some(format!("{BY_TEST}{}", failed.name))
}

/// Returns [`BY_LIVENESS`] if the liveness mode fails with `seed`.
fn failing_liveness_run(seed: u64) -> Option<String> {
    fails(kinds::named("liveness"), seed).then(|| BY_LIVENESS.into())
}

fn fails(kind: &Kind, seed: u64) -> bool {
    kind.run(seed, Recording::default()).violation.is_some()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// The matrix for tries that a ledger has already: each with its CPU seconds and whether it killed the mutant.
    fn matrix_of(cpu_seconds_max: f64, rows: &[(Mutant, &[(f64, bool)])]) -> (bool, String) {
        let effort = Effort { from: 0, tries: 3, cpu_seconds_max };
        let mut ledger = Ledger::open(Scheduler::Queue, None).expect("in memory");
        for (mutant, tries) in rows {
            for (number, (cpu_seconds, killed)) in (0..).zip(*tries) {
                let (mutant, oracle) = (mutant.id().into(), killed.then(|| "leader".into()));
                let made = Try { mutant, number, oracle, seeds: 7, seed: number, cpu_seconds: *cpu_seconds };
                ledger.add(effort, made).expect("in memory");
            }
        }
        let mutants: Vec<Mutant> = rows.iter().map(|(mutant, _)| *mutant).collect();
        let mut out = Vec::new();
        let good =
            matrix(&mutants, &FirstSeeds::default(), effort, &mut ledger, &mut out).expect("a vector takes everything");
        (good, String::from_utf8(out).expect("text"))
    }

    #[test]
    fn seeds_must_be_clean_for_ten_times_the_slowest_kill() {
        let rows: [(Mutant, &[_]); 2] = [
            (Mutant::CommitOlderTermByCount, &[(9.0, true), (3.0, true), (20.0, true)]),
            (Mutant::SendVoteBeforeDurable, &[(5.0, true), (4.0, true), (70.0, false)]),
        ];
        let (good, text) = matrix_of(600.0, &rows);
        assert!(!good, "one survived a try");
        let last = "a kill took 5.0 CPU s (the median), the slowest, of R01, 20.0. Without a mistake, seeds must be clean for \
                    ten times that: 200 CPU s";
        assert_eq!(text.lines().last(), Some(last));
        let (_, text) = matrix_of(600.0, &[(Mutant::CommitOlderTermByCount, &[(601.0, false)])]);
        assert_eq!(text.lines().last(), Some("0 of 1 killed"));
    }

    #[test]
    fn the_time_limit_of_a_mutant_covers_all_its_tries() {
        let line = |text: &str| text.lines().nth(1).expect("a row").split_whitespace().map(str::to_owned).collect();
        let row = |tries: &[(f64, bool)]| {
            let (good, text) = matrix_of(40.0, &[(Mutant::CommitOlderTermByCount, tries)]);
            let words: Vec<String> = line(&text);
            (good, words[1..5].join(" "), text.contains("(killed in "))
        };
        assert_eq!(row(&[(30.0, true), (5.0, true), (9.0, true)]), (true, "leader 7 9.0 2".into(), false));
        // No time is left for a third try; then not even for a second.
        assert_eq!(row(&[(30.0, true), (15.0, true)]), (false, "leader 7 30.0 0".into(), true));
        assert_eq!(row(&[(50.0, true)]), (false, "ALIVE 7 50.0 0".into(), true));
        assert_eq!(row(&[(30.0, true), (11.0, false)]), (false, "ALIVE 14 41.0 1".into(), true));
    }

    #[test]
    fn the_component_tests_get_each_seed_after_a_round_of_whole_runs() {
        let steps = |seeds: std::ops::Range<u64>, is_whole_run| seeds.map(move |seed| (seed, is_whole_run));
        let expected = Vec::from_iter(steps(5..13, true).chain(steps(5..13, false)).chain(steps(13..15, true)));
        assert_eq!(Vec::from_iter(search_order(5).take(expected.len())), expected);
    }

    #[test]
    fn a_seed_that_fails_anyway_kills_no_mutant() {
        assert_eq!(killer(|is_planted| is_planted.then(|| "leader".into())), Some("leader".into()));
        assert_eq!(killer(|_| Some("leader".into())), None);
    }

    #[test]
    fn a_kill_by_a_component_test_names_the_test() {
        let (effort, mutant) = (Effort { from: 0, tries: 1, cpu_seconds_max: 9.0 }, Mutant::ApplyDuplicates);
        let (mut ledger, mut out) = (Ledger::open(Scheduler::Queue, None).expect("in memory"), Vec::new());
        let oracle = Some(format!("{BY_TEST}exercise/duplicates"));
        let made = Try { mutant: mutant.id().into(), number: 0, oracle, seeds: 8, seed: 3, cpu_seconds: 2.0 };
        ledger.add(effort, made).expect("in memory");
        assert!(
            matrix(&[mutant], &FirstSeeds::default(), effort, &mut ledger, &mut out)
                .expect("a vector takes everything")
        );
        let row = String::from_utf8(out).expect("text").lines().nth(1).expect("a row").to_owned();
        assert_eq!(Vec::from_iter(row.split_whitespace().take(5)), ["A15", "test", "8", "2.0", "3"]);
        assert!(row.ends_with(" (trial exercise/duplicates)"), "{row}");
    }

    #[test]
    fn the_types_and_tests_named_by_absent_mistakes_exist() {
        assert!(ABSENT.len() <= 15, "{} rows", ABSENT.len());
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (row, reason) in ABSENT {
            let words = reason.split([' ', '(', ')', ',', ';']).map(|word| word.trim_end_matches(':'));
            for word in words.filter(|word| word.contains('/')) {
                let (path, name) = word.split_once("::").unwrap_or((word, ""));
                let text =
                    std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{row}: {path}: {error}"));
                let is_there = ["fn", "struct"].iter().any(|kind| text.contains(&format!("{kind} {name}")));
                assert!(name.is_empty() || is_there, "{row}: there is no {name} in {path}");
            }
        }
    }
}
