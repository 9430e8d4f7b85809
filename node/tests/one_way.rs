//! Two members work together if only one of them can connect to the other. `ci/faults/network_table.py` has the faults that
//! need a firewall or a name server.

use quorate_api::etcdserverpb as pb;

use crate::authority::{Authority, flags};
use crate::process::{Node, form_cluster, free_port, joiner, start_all, wait_for};

async fn put(node: &Node) {
    let put = pb::PutRequest { key: "k".into(), value: vec![7; 100_000].into(), ..Default::default() };
    wait_for("no write succeeds", node, async || node.kv().await.put(put.clone()).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_be_dialled_gets_a_snapshot_and_completes_a_quorum() {
    let folder = tempfile::tempdir().unwrap();
    let mut more = flags("peer-", &Authority::new(folder.path(), "ca").sign("peer", |_| {}), true);
    more.extend(["--snapshot-count", "--snapshot-catchup-entries"].map(|flag| (flag, "5".to_owned())));
    let mut nodes = form_cluster((1..=3).map(|n| joiner(folder.path(), n).with_peer_tls()).collect(), &more);
    nodes[2].flag("--listen-peer-urls", &format!("https://127.0.0.1:{}", free_port()));
    start_all(&mut nodes);
    nodes.iter().for_each(Node::wait_counts);

    nodes[2].terminate();
    for _ in 0..3 {
        for _ in 0..10 {
            put(&nodes[0]).await;
        }
        for node in &nodes[..2] {
            node.flush().await;
        }
    }
    nodes[2].start();
    nodes[2].wait_log("finished receiving a snapshot");
    let has_sent = |node: &Node| node.log().contains("finished sending a snapshot");
    wait_for("the sender logs no end", &nodes[0], async || nodes.iter().any(has_sent)).await;

    nodes[0].wait_log("cannot reach a peer at its URLs");
    nodes[0].kill();
    put(&nodes[1]).await;
    put(&nodes[2]).await;
}
