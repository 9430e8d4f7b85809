//! A fault counts only if the application could feel it.

use std::future::pending;

use etcd_client::{Error, WatchOptions};
use quorate_sim::Fault;
use quorate_sim::chaos::{Disruption, FaultKind, Node, Run};
use tokio::time::sleep;

use crate::{SECOND, connect, quiet, short};

/// Opens a watch. After 2 s, reads the clock, writes a key, and watches from an old revision.
async fn busy(node: Node) -> Result<(), Error> {
    let mut client = connect(node.channel()).await;
    let _watch = client.watch("unused", None).await?;
    sleep(2 * SECOND).await;
    let _ = client.put("a", format!("{:?}", node.now()), None).await;
    sleep(5 * SECOND).await;
    let mut watch = client.watch("a", Some(WatchOptions::new().with_start_revision(1))).await?;
    while watch.message().await?.is_some() {}
    Ok(())
}

/// Makes one call, which ends before the fault.
async fn idle(node: Node) -> Result<(), Error> {
    connect(node.channel()).await.get("a", None).await?;
    pending().await
}

/// Injects `fault` after 1 s. Returns the numbers of felt faults, of calls hit and of streams hit.
fn hits<F: Future<Output = Result<(), Error>> + 'static>(fault: Disruption, main: fn(Node) -> F) -> [u64; 3] {
    let passed = quiet().members(1).duration(8 * SECOND).try_test(move |run| async move {
        connect(run.channel()).await.put("a", "", None).await.unwrap();
        let inject = async {
            sleep(SECOND).await;
            run.inject(fault).await;
        };
        tokio::join!(run.copies(main), inject);
    });
    let [hits] = passed.unwrap()[0].hits[..] else { panic!("one kind of fault was injected") };
    assert_eq!(hits.injected, 1);
    [hits.felt, hits.calls, hits.streams]
}

#[test]
fn each_fault_counts_the_calls_and_streams_that_it_hits() {
    let (copy, span) = (0, 2 * SECOND);
    for (fault, when_busy, felt_when_idle) in [
        (Disruption::Cluster(Fault::kill(0, span)), [1, 1, 1], 0),
        (Disruption::ClusterDown { span }, [1, 1, 1], 0),
        (Disruption::Compaction, [1, 0, 1], 0),
        (Disruption::Kill { copy, span }, [1, 0, 1], 1),
        (Disruption::Pause { copy, span }, [1, 0, 1], 1),
        (Disruption::Partition { copy, span }, [1, 1, 1], 0),
        (Disruption::LostReplies { copy, span }, [1, 1, 0], 0),
        (Disruption::ClockSkew { copy, millis: 1, span }, [1, 0, 0], 0),
    ] {
        assert_eq!([hits(fault, busy), hits(fault, idle)], [when_busy, [felt_when_idle, 0, 0]], "{fault}");
    }
}

#[test]
fn require_faults_fails_a_seed_that_never_connected() {
    let failure = short().require_faults(true).try_test(|run| async move {
        connect(run.channel()).await.put("a", "", None).await.unwrap();
        run.copies(|_| async { Err("no configuration") }).await;
    });
    let message = failure.unwrap_err().message;
    assert!(message.contains("no copy connected") && message.ends_with("no configuration"), "{message}");
}

#[test]
fn require_faults_fails_a_seed_that_felt_no_fault() {
    let chaos = short().seeds(0..1).faults(&[FaultKind::ClockSkew, FaultKind::Compaction]);
    let body = |run: Run| async move {
        run.copies(idle).await;
    };
    chaos.test(body);
    let failure = chaos.require_faults(true).try_test(body).unwrap_err();
    assert!(failure.message.contains("felt no fault") && !failure.faults.is_empty(), "{failure}");
}
