//! A copy behaves like a real process.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use etcd_client::{Error, GetOptions, LockOptions};
use quorate_sim::Scheduler;
use quorate_sim::chaos::Disruption;
use quorate_sim::madsim::fs::{self, File};
use quorate_sim::madsim::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::{Batch, SECOND, connect, quiet, short};

async fn large<const BYTES: usize>() {
    let state = [1_u8; BYTES];
    sleep(SECOND).await;
    std::hint::black_box(&state);
}

#[test]
fn large_futures_do_not_overflow_the_stack() {
    quiet().test(|run| async move {
        large::<1_000_000>().await;
        let finished = run.copies(|_| async {
            large::<48_000>().await;
            large::<1_000_000>().await;
            tokio::spawn(large::<1_000_000>()).await
        });
        assert_eq!(finished.await, 1);
    });
}

#[test]
fn a_kill_does_not_trip_a_guard() {
    short().seeds(0..2).copies(3).test(|run| async move {
        run.copies(|_| async {
            for _ in 0..100 {
                let mut batch = Batch(false);
                sleep(3 * SECOND / 10).await;
                batch.0 = true;
            }
            Ok::<(), String>(())
        })
        .await;
    });
}

#[test]
fn no_frozen_task_runs_destructors_after_a_kill_an_exit_or_the_end_of_the_run() {
    static STARTS: AtomicUsize = AtomicUsize::new(0);
    let held = Arc::new(());
    let weak = Arc::downgrade(&held);
    quiet().freeze_tasks(true).test(move |run| {
        let weak = weak.clone();
        async move {
            let copies = run.copies(move |_| {
                let held = weak.upgrade();
                tokio::spawn(async move {
                    while held.is_some() {
                        sleep(SECOND / 10).await;
                    }
                });
                async { if STARTS.fetch_add(1, Ordering::Relaxed) == 0 { Err("it fails") } else { pending().await } }
            });
            let kill = async {
                sleep(3 * SECOND).await;
                run.inject(Disruption::Kill { copy: 0, span: SECOND }).await;
            };
            let pause = async {
                sleep(2 * SECOND).await;
                run.inject(Disruption::Pause { copy: 0, span: 3 * SECOND }).await;
            };
            tokio::join!(copies, kill, pause);
        }
    });
    assert_eq!((STARTS.load(Ordering::Relaxed), Arc::strong_count(&held)), (3, 4));
}

#[test]
fn a_copy_keeps_its_files_across_a_kill_on_both_schedulers() {
    let hashes = [Scheduler::Madsim, Scheduler::Queue].map(|scheduler| {
        let passed = quiet().scheduler(scheduler).try_test(|run| async move {
            let copies = run.copies(|_| async {
                if fs::read("state").await.is_err() {
                    File::create("state").await?.sync_all().await?;
                    pending::<()>().await;
                }
                Ok::<(), std::io::Error>(())
            });
            let kill = async {
                sleep(SECOND).await;
                run.inject(Disruption::Kill { copy: 0, span: SECOND }).await;
            };
            assert_eq!(tokio::join!(copies, kill).0, 1);
        });
        passed.unwrap()[0].hash
    });
    assert_ne!(hashes[0], hashes[1]);
}

#[test]
fn a_kill_cancels_open_calls() {
    quiet().test(|run| async move {
        let mut client = connect(run.channel()).await;
        client.lock("lock", None).await.unwrap();
        let lease = client.lease_grant(600, None).await.unwrap().id();
        let copies = run.copies(move |node| async move {
            connect(node.channel()).await.lock("lock", Some(LockOptions::new().with_lease(lease))).await?;
            Ok::<(), Error>(())
        });
        let mut contenders = async || {
            sleep(SECOND).await;
            client.get("lock", Some(GetOptions::new().with_prefix())).await.unwrap().count()
        };
        assert_eq!(tokio::join!(copies, contenders()), (0, 2));
        assert_eq!(contenders().await, 1);
    });
}

#[test]
fn a_copy_restarts_with_the_same_address_and_free_ports() {
    [false, true].into_iter().for_each(restart_listener);
}

fn restart_listener(freeze_tasks: bool) {
    quiet().freeze_tasks(freeze_tasks).test(|run| async move {
        let listener = TcpListener::bind("0.0.0.0:80").await.unwrap();
        let copies = run.copies(move |_| {
            async move {
                let _own = TcpListener::bind("0.0.0.0:80").await?;
                // This is the address of the test's own node in the simulated network.
                let _stream = TcpStream::connect("198.18.0.1:80").await?;
                pending::<std::io::Result<()>>().await
            }
        });
        let check = async {
            let address = SocketAddr::new(listener.accept().await.unwrap().1.ip(), 80);
            let is_open = async || {
                sleep(SECOND / 2).await;
                TcpStream::connect(address).await.is_ok()
            };
            assert!(!tokio::join!(run.inject(Disruption::Kill { copy: 0, span: SECOND }), is_open()).1);
            assert!(is_open().await);
        };
        tokio::join!(copies, check);
    });
}
