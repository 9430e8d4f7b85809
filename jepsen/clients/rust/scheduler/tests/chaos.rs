//! Tests the scheduler under faults, and the simulator's support for code that calls the real tokio.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{Channel, Client, Compare, CompareOp, GetOptions, Txn, TxnOp};
use quorate_sim::chaos::{Chaos, Disruption, Failure, Node, Run, with_tokio};
use quorate_sim::madsim::time::sleep;
use scheduler::{JOBS, RESULTS, Result};

const SECOND: Duration = Duration::from_secs(1);
const JOB_COUNT: usize = 20;

async fn copy(node: Node) -> Result<()> {
    let client = Client::from_channel(Channel::Custom(node.channel()), None).await?;
    with_tokio(scheduler::serve(client)).await
}

/// Submits two jobs per second. A receipt keeps a retry from submitting its job again.
async fn submit(mut client: Client) {
    for job in 0..JOB_COUNT {
        let receipt = format!("receipts/{job}");
        let writes = [TxnOp::put(&*receipt, "", None), TxnOp::put(format!("{JOBS}{job}"), "", None)];
        let txn = Txn::new().when([Compare::version(receipt, CompareOp::Equal, 0)]).and_then(writes);
        while client.txn(txn.clone()).await.is_err() {
            sleep(SECOND / 2).await;
        }
        sleep(SECOND / 2).await;
    }
}

async fn each_job_finishes_once(run: &Run) {
    let mut client = Client::from_channel(Channel::Custom(run.channel()), None).await.unwrap();
    tokio::join!(run.copies(copy), submit(client.clone()));
    let results = client.get(RESULTS, Some(GetOptions::new().with_prefix())).await.unwrap();
    assert_eq!(results.kvs().iter().map(|kv| kv.version()).collect::<Vec<_>>(), [1; JOB_COUNT]);
}

fn chaos() -> Chaos {
    let chaos = Chaos::new().duration(15 * SECOND).recovery(25 * SECOND);
    chaos.require_faults(true).report_directory(env!("CARGO_TARGET_TMPDIR"))
}

#[test]
fn the_scheduler_survives_faults() {
    chaos().seeds(0..4).test(|run| async move { each_job_finishes_once(&run).await });
}

#[test]
fn the_scheduler_recovers_from_a_long_outage() {
    chaos().seeds(0..1).faults(&[]).duration(35 * SECOND).test(|run| async move {
        let outage = async {
            sleep(5 * SECOND).await;
            run.inject(Disruption::LostQuorum { span: 30 * SECOND }).await;
        };
        tokio::join!(each_job_finishes_once(&run), outage);
    });
}

fn failure_of<F: Future<Output = Result<()>> + 'static>(
    main: impl Fn(Node) -> F + Copy + Send + Sync + 'static,
) -> Failure {
    let body = move |run: Run| async move {
        run.copies(main).await;
    };
    chaos().faults(&[]).try_test(body).unwrap_err()
}

#[test]
fn a_panic_in_a_tokio_task_repeats_and_its_timeline_has_the_log() {
    let failure = failure_of(|node| {
        with_tokio(async move {
            let (index, began) = (node.index(), Instant::now());
            tokio::spawn(async move {
                log::warn!("hello from {index}");
                tokio::time::sleep(7 * SECOND).await;
                panic!("woke up after {:.1} s", began.elapsed().as_secs_f64());
            });
            scheduler::serve(Client::from_channel(Channel::Custom(node.channel()), None).await?).await
        })
    });
    assert!(failure.message.starts_with("woke up after 7.0 s") && failure.is_deterministic, "{failure}");
    let page = std::fs::read_to_string(failure.timeline.unwrap()).unwrap();
    assert!(page.contains("INFO scheduler: elected"));
    assert!(page.split('{').any(|line| line.contains("WARN chaos: hello from 2") && line.contains("\"copy 2\"")));
}

#[test]
fn the_first_panic_is_reported_and_trips_no_guard() {
    struct Unlock;
    impl Drop for Unlock {
        fn drop(&mut self) {
            tokio::spawn(async {});
        }
    }
    let failure = failure_of(|_| {
        with_tokio(async {
            let _guard = Unlock;
            tokio::spawn(async { tokio::spawn(async { panic!("the cause") }).await.expect("a consequence") });
            std::future::pending().await
        })
    });
    assert!(failure.message.starts_with("the cause"), "{failure}");
}

#[test]
fn a_tokio_task_that_spins_is_reported() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let spin = || async {
        while !IS_OVER.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
    };
    let result = chaos().faults(&[]).stall_timeout(10 * SECOND).try_test(move |run| async move {
        run.copies(move |_| with_tokio(async move { tokio::spawn(spin()).await })).await;
    });
    IS_OVER.store(true, Ordering::Relaxed);
    assert!(result.unwrap_err().message.starts_with("a task has blocked the simulation"));
}

#[test]
fn the_real_tokio_gets_a_hint() {
    let failure = failure_of(|_| async { Ok(tokio::spawn(async {}).await?) });
    assert!(failure.message.contains("run it inside quorate_sim::chaos::with_tokio"), "{failure}");
}

#[test]
fn a_real_connection_gets_a_hint() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    for host in ["127.0.0.1", "localhost"] {
        let connect = move |_| async move {
            Client::connect([format!("{host}:{port}")], None).await?.get("a", None).await?;
            Ok(())
        };
        for failure in [failure_of(connect), failure_of(move |node| with_tokio(connect(node)))] {
            assert!(failure.message.contains("Client::from_channel with node.channel()"), "{failure}");
        }
    }
}
