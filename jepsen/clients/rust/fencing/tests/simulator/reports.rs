//! A test that is wrong in itself gets a clear report.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_sim::chaos::{Chaos, FaultKind};
use tokio::time::sleep;

use crate::{Batch, SECOND, connect, quiet, short};

#[test]
fn a_panic_in_a_spawned_task_fails_the_seed_and_needs_no_fault() {
    let failure = short().seeds(7..9).try_test(|run| async move {
        run.copies(|_| tokio::spawn(async { panic!("in the background") })).await;
    });
    let failure = failure.unwrap_err();
    assert!(
        failure.seed == 7 && failure.message.contains("in the background") && failure.faults.is_empty(),
        "{failure}"
    );
}

#[test]
fn a_test_that_hangs_fails() {
    let failure = short().members(1).try_test(|_| std::future::pending()).unwrap_err();
    assert!(failure.message.starts_with("the test has not returned after 126 s"), "{failure}");
}

#[test]
fn a_test_without_copies_fails_even_if_its_timeline_cannot_be_written() {
    let failure = short().report_directory(std::env::current_exe().unwrap()).try_test(|_| async {}).unwrap_err();
    assert!(failure.message.contains("did not await Run::copies"), "{failure}");
    assert!(failure.to_string().contains("no timeline: cannot write"), "{failure}");
}

#[test]
fn state_that_outlives_a_run_is_reported() {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let failure = short().try_test(|run| async move {
        let runs = RUNS.fetch_add(1, Ordering::Relaxed);
        connect(run.channel()).await.put("runs", runs.to_string(), None).await.unwrap();
        panic!("the test fails");
    });
    assert!(failure.unwrap_err().to_string().contains("not deterministic"));
}

#[test]
#[should_panic = "1 to 7 members, not 8"]
fn too_many_members_are_refused() {
    short().members(8).test(|_| async {});
}

#[test]
#[should_panic = "contains no seed"]
fn an_empty_range_of_seeds_is_refused() {
    short().seeds(3..3).test(|_| async {});
}

/// Returns the failure of seed 7 for a copy that runs `main` after a second. The failure must have a timeline.
fn failure_of<F: Future<Output = ()> + 'static>(chaos: Chaos, main: fn() -> F) -> String {
    let failure = chaos.seeds(7..9).try_test(move |run| async move {
        run.copies(move |_| async move {
            sleep(SECOND).await;
            main().await;
            Ok::<(), String>(())
        })
        .await;
    });
    let failure = failure.unwrap_err();
    assert!(failure.to_string().ends_with("QUORATE_SIM_SEEDS=7"), "{failure}");
    assert!(std::fs::read_to_string(failure.timeline.unwrap()).unwrap().contains(&failure.message[..20]));
    failure.message
}

#[test]
fn a_copy_that_blocks_its_thread_is_reported() {
    let message = failure_of(quiet().stall_timeout(10 * SECOND), || async {
        let (_sender, receiver) = std::sync::mpsc::channel::<()>();
        receiver.recv().unwrap();
    });
    assert!(message.contains("blocked the simulation for 10s"), "{message}");
}

#[test]
fn a_loop_that_never_yields_is_reported() {
    static SPINS: AtomicBool = AtomicBool::new(true);
    let message = failure_of(quiet().stall_timeout(10 * SECOND), || async {
        while std::future::ready(SPINS.load(Ordering::Relaxed)).await {}
    });
    SPINS.store(false, Ordering::Relaxed);
    assert!(message.contains("blocked the simulation"), "{message}");
}

#[test]
fn a_loop_that_only_yields_is_reported() {
    let message = failure_of(quiet().stall_timeout(600 * SECOND), || async {
        loop {
            tokio::task::yield_now().await;
        }
    });
    assert!(message.contains("a task spins"), "{message}");
}

/// Runs `test` in a child process with the variable `CHILD` set to `role`, and returns its standard error.
fn stderr_of(test: &str, role: &str) -> String {
    let mut child = std::process::Command::new("sh");
    child.args(["-c", r#"ulimit -c 0; exec timeout 300 "$0" "$1""#]).arg(std::env::current_exe().unwrap()).arg(test);
    String::from_utf8(child.env("CHILD", role).env_remove("RUST_TEST_NOCAPTURE").output().unwrap().stderr).unwrap()
}

#[test]
fn an_abort_names_the_seed_and_the_panics() {
    if std::env::var_os("CHILD").is_some() {
        failure_of(quiet(), || async {
            let batch = Batch(false);
            assert!(std::env::var("CHILD").unwrap() == "cancels", "the first panic");
            tokio::spawn(async move { drop(batch) }).abort();
            sleep(SECOND).await;
        });
        return;
    }
    for role in ["panics", "cancels"] {
        let text = stderr_of("an_abort_names", role);
        assert!(text.contains("seed 7 failed: a destructor panicked") && text.contains("was not committed"), "{text}");
        assert_eq!(text.contains("the first panic"), role == "panics", "{text}");
    }
}

/// Runs itself in a child process, which exits as soon as the failed seed is repeated.
#[test]
fn the_summary_and_a_failed_seed_are_printed_at_once() {
    static HAS_FAILED: AtomicBool = AtomicBool::new(false);
    if std::env::var_os("CHILD").is_some() {
        short().seeds(0..1).faults(&[FaultKind::Kill]).test(|run| async move {
            run.copies(|_| std::future::pending::<Result<(), String>>()).await;
        });
        quiet().seeds(7..8).test(|_| async {
            assert!(HAS_FAILED.swap(true, Ordering::Relaxed), "the first run fails");
            std::process::exit(0);
        });
    }
    let text = stderr_of("are_printed_at_once", "exits");
    for part in ["1 seed passed", "streams hit\n  Kill", "seed 7 failed: the first run fails", "QUORATE_SIM_SEEDS=7"] {
        assert!(text.contains(part), "{text}");
    }
}
