//! Each kind of fault breaks a wrong assumption, which holds without faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use etcd_client::{Client, Error, GetOptions};
use quorate_sim::chaos::{FaultKind, Node, Run};
use tokio::time::{sleep, timeout};

use crate::{SECOND, connect, short};

/// Checks that `holds` keeps returning true, unless there are faults of this `kind`. The report must contain `fault`.
fn breaks<F: Future<Output = Result<bool, Error>> + 'static>(
    kind: FaultKind,
    fault: &str,
    holds: fn(Node, Client) -> F,
) {
    let body = move |run: Run| async move {
        let copy = move |node: Node| async move {
            let client = connect(node.channel()).await;
            while holds(node.clone(), client.clone()).await? {
                sleep(SECOND / 10).await;
            }
            panic!("the assumption is wrong")
        };
        run.copies::<_, Error>(copy).await;
    };
    short().seeds(0..1).faults(&[]).test(body);
    let failure = short().faults(&[kind]).try_test(body).unwrap_err();
    assert!(failure.message.contains("the assumption is wrong") && failure.faults[0].contains(fault), "{failure}");
}

#[test]
fn cluster_faults_fail_calls() {
    breaks(FaultKind::Cluster, "cluster:", |_, mut client| async move { Ok(client.get("a", None).await.is_ok()) });
}

#[test]
fn a_compaction_removes_history() {
    breaks(FaultKind::Compaction, "compact", |_, mut client| async move {
        client.put("a", "", None).await?;
        Ok(client.get("a", Some(GetOptions::new().with_revision(2))).await.is_ok())
    });
}

#[test]
fn a_pause_delays_timers() {
    breaks(FaultKind::Pause, "pause copy 0", |_, _| async {
        let began = Instant::now();
        sleep(SECOND / 2).await;
        Ok(began.elapsed() < SECOND)
    });
}

#[test]
fn a_partition_makes_calls_hang() {
    breaks(FaultKind::Partition, "cut off copy 0", |_, mut client| async move {
        Ok(timeout(SECOND, client.get("a", None)).await.is_ok())
    });
}

#[test]
fn a_write_takes_effect_although_its_reply_is_lost() {
    breaks(FaultKind::LostReplies, "lose the replies", |node, mut client| async move {
        let key = format!("{:?}", node.now());
        Ok(client.put(&*key, "", None).await.is_ok() || client.get(key, None).await?.count() == 0)
    });
}

#[test]
fn a_skewed_clock_runs_backwards() {
    breaks(FaultKind::ClockSkew, "skew the clock", |node, _| async move {
        let before = node.now();
        sleep(SECOND / 2).await;
        Ok(node.now() > before)
    });
}

#[test]
fn a_copy_restarts_after_a_kill_or_an_error() {
    for (faults, fails, finished) in [(&[FaultKind::Kill][..], false, 1), (&[], true, 1), (&[], false, 0)] {
        short().seeds(0..1).faults(faults).test(move |run| async move {
            let has_started = Arc::new(AtomicBool::new(false));
            let copies = run.copies(move |_| {
                let is_restart = has_started.swap(true, Ordering::Relaxed);
                async move {
                    match (is_restart, fails) {
                        (true, _) => Ok(()),
                        (false, true) => Err("the first start fails"),
                        (false, false) => std::future::pending().await,
                    }
                }
            });
            assert_eq!(copies.await, finished);
        });
    }
}

#[test]
fn the_cluster_serves_once_the_copies_have_ended() {
    for members in [1, 3, 5] {
        short().seeds(0..2).members(members).test(|run| async move {
            run.copies(|_| std::future::pending::<Result<(), Error>>()).await;
            connect(run.channel()).await.put("a", "", None).await.unwrap();
        });
    }
}
