//! An etcd that has missed entries is elected with the vote of a Quorate member, or the stalemate is reported.

use super::cluster::{Cluster, Program, hash, migration, replace, retry, wait_quoratectl, wait_switched, write};
use crate::calls::{get, put};

/// The etcd lacks entries from before the conversion, which only the replaced etcd's log has, and entries from after
/// it, which fill more than one file of the archive.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn entries_are_passed_on_from_disk_after_a_conversion_and_a_crash() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let [quorate, follower, leader] = &mut cluster.nodes[..] else { unreachable!() };
    retry(follower, "", get("any")).await;
    follower.stop_etcd();
    write(quorate, "", "before the conversion").await;
    quorate.add_flags(&[&format!("--wal-dir={}", quorate.data_dir().with_extension("wal").display())]);
    replace(quorate);
    for _ in 0..10 {
        retry(leader, "", put("large", &"x".repeat(1 << 20))).await;
    }
    let revision = write(quorate, "", "last").await;
    let expected = hash(leader, "", revision).await;

    quorate.kill();
    leader.kill();
    quorate.start();
    follower.start_etcd(&program.path);
    write(quorate, "", "afterwards").await;
    assert_eq!(hash(follower, "", revision).await, expected);
    assert_eq!(migration(quorate)["phase"], "following");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and a built quoratectl"]
async fn a_stalemate_is_reported_with_a_way_out_that_works() {
    let program = Program::configured();
    let mut cluster = Cluster::start(&program, 3, &[]).await;
    let [quorate, follower, leader] = &mut cluster.nodes[..] else { unreachable!() };
    replace(quorate);
    follower.stop_etcd();
    write(quorate, "", "missed").await;
    quorate.kill();
    leader.kill();
    let archive = quorate.data_dir().join("member/etcd-log");
    std::fs::remove_dir_all(&archive).unwrap();
    quorate.start();
    follower.start_etcd(&program.path);

    quorate.wait_log("stalemate: no leader can be elected; start the etcd that led last");
    for words in [&["doctor"][..], &["migrate", "status"]] {
        let output = wait_quoratectl(quorate, words, "is in a stalemate").await;
        assert!(output.contains("run quorate on a majority of the voters"), "{output}");
    }

    follower.kill();
    follower.start_and_wait();
    wait_switched(quorate).await;
    assert_eq!(retry(follower, "", get("missed")).await.count, 1);
    assert!(migration(quorate)["stalemate"].is_null());
    crate::process::wait_for("the archive outlasts the switch", quorate, async || !archive.exists()).await;
}
