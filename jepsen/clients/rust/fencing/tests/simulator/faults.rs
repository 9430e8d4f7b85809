//! Each kind of fault breaks a wrong assumption, which holds without faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use etcd_client::{Channel, Client, ConnectOptions, Error, GetOptions, LeaseGrantOptions};
use quorate_sim::chaos::{Disruption, FaultKind, Node, Run};
use tokio::time::{sleep, timeout};

use crate::{SECOND, connect, quiet, short};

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
    quiet().test(body);
    let failure = short().seeds(0..200).faults(&[kind]).try_test(body).unwrap_err();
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

/// Takes turns as the leader, and follows the election and a key.
async fn use_all_services(node: Node, options: Option<ConnectOptions>) -> Result<(), Error> {
    let mut client = Client::from_channel(Channel::Custom(node.channel()), options).await?;
    let (mut changes, mut leaders) = (client.watch("a", None).await?, client.observe("e").await?);
    let lease = 5_000 + node.index() as i64;
    loop {
        client.lease_grant(2, Some(LeaseGrantOptions::new().with_id(lease))).await?;
        client.campaign("e", "", lease).await?;
        client.lease_keep_alive(lease).await?;
        client.put("a", "", None).await?;
        changes.message().await?;
        leaders.message().await?;
        sleep(SECOND / 2).await;
        client.lease_revoke(lease).await?;
    }
}

#[test]
fn the_oracles_accept_all_services_under_faults() {
    short().seeds(0..2).copies(2).duration(10 * SECOND).test(|run| async move {
        let options = (run.seed() % 2 == 1).then(|| ConnectOptions::new().with_user("root", "secret"));
        if options.is_some() {
            let mut client = connect(run.channel()).await;
            client.user_add("root", "secret", None).await.unwrap();
            client.user_grant_role("root", "root").await.unwrap();
            client.auth_enable().await.unwrap();
        }
        run.copies(move |node| use_all_services(node, options.clone())).await;
    });
}

#[test]
fn an_outage_can_last_as_long_as_the_longest_fault() {
    let chaos = short().faults(&[FaultKind::Outage]).duration(34 * SECOND).longest_fault(30 * SECOND);
    let failure = chaos.try_test(|run| async move {
        let copy = |node: Node| async move {
            let (mut client, mut succeeded) = (connect(node.channel()).await, Instant::now());
            while succeeded.elapsed() < 29 * SECOND {
                if let Ok(Ok(_)) = timeout(SECOND / 2, client.put("a", "", None)).await {
                    succeeded = Instant::now();
                }
                sleep(SECOND / 2).await;
            }
            panic!("the retries are used up")
        };
        run.copies::<_, Error>(copy).await;
    });
    let failure = failure.unwrap_err();
    assert!(failure.message.contains("used up") && failure.faults[0].contains("outage"), "{failure}");
}

#[test]
fn seeds_give_a_copy_two_faults_at_once() {
    let chaos = short().seeds(0..200).members(1).faults(&[FaultKind::ClockSkew, FaultKind::LostReplies]);
    let failure = chaos.try_test(|run| async move {
        let copy = |node: Node| async move {
            let (mut client, is_skewed) = (connect(node.channel()).await, || node.now() != SystemTime::now());
            while !(is_skewed() && client.put("a", "", None).await.is_err() && is_skewed()) {
                sleep(SECOND / 10).await;
            }
            panic!("two faults at once")
        };
        run.copies::<_, Error>(copy).await;
    });
    assert!(failure.unwrap_err().message.contains("two faults at once"));
}

#[test]
fn a_chosen_fault_outlasts_a_shorter_one_that_overlaps_it() {
    let faults: [fn(Duration) -> Disruption; 3] = [
        |span| Disruption::LostQuorum { span },
        |span| Disruption::Partition { copy: 0, span },
        |span| Disruption::Pause { copy: 0, span },
    ];
    for fault in faults {
        quiet().duration(20 * SECOND).test(move |run| async move {
            let began = Instant::now();
            let copies = run.copies(move |node| async move {
                sleep(SECOND / 2).await;
                connect(node.channel()).await.put("a", "", None).await?;
                assert!(began.elapsed() > 6 * SECOND);
                Ok::<(), Error>(())
            });
            assert_eq!(tokio::join!(copies, run.inject(fault(6 * SECOND)), run.inject(fault(SECOND))).0, 1);
        });
    }
}

#[test]
fn an_impossible_fault_is_refused() {
    for (fault, text) in [
        (Disruption::Kill { copy: 1, span: SECOND }, "the last copy is 0"),
        (Disruption::LostQuorum { span: SECOND }, "a single member cannot lose its quorum"),
    ] {
        let failure = quiet().members(1).try_test(move |run| async move { run.inject(fault).await }).unwrap_err();
        assert!(failure.message.contains(text), "{failure}");
    }
}
