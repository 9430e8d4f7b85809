//! A test that is wrong in itself gets a clear report.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::{connect, short};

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
