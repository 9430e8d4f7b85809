//! Tests initial members that find each other through discovery.

use crate::calls::put;
use crate::process::{joiner, run, start_all, started_alone};

/// Flags that say nothing of other members.
const OWN: [&str; 5] =
    ["--data-dir", "--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls", "--name"];

#[tokio::test]
async fn members_find_each_other_by_a_token() {
    let folder = tempfile::tempdir().unwrap();
    let mut registry = started_alone(folder.path(), &[]);
    registry.kv().await.put(put("/_etcd/registry/t/_config/size", "3")).await.unwrap();

    let endpoint = format!("127.0.0.1:{}", registry.client_port);
    let member = |n: usize| {
        let mut node = joiner(folder.path(), n);
        let (client, peer) = (format!("http://127.0.0.1:{}", node.client_port), node.peer_url());
        let data_dir = node.data_dir().display().to_string();
        let name = format!("m{n}");
        for (flag, value) in OWN.iter().zip([&data_dir, &client, &client, &peer, &name]) {
            node.flag(flag, value);
        }
        node.flag("--initial-advertise-peer-urls", &peer);
        node.flag("--discovery-endpoints", &endpoint);
        node.flag("--discovery-token", "t");
        node
    };
    let mut members: Vec<_> = (2..=4).map(member).collect();
    start_all(&mut members);
    let mut kv = members[0].kv().await;
    kv.put(put("a", "1")).await.unwrap();

    let (code, _, stderr) = run(&member(5).flags(), &[]);
    assert!(code == 1 && stderr.contains("discovery: cluster is full"), "{stderr}");
    registry.kill();
    members[1].terminate();
    members[1].start_and_wait(); // It knows its cluster by now.
}
