//! Tests how real members react when an operator changes their data directory.
//!
//! A member must serve everything that it acknowledged, recover that data from the other members, or refuse to start
//! with a message that names the conflict and the remedy. A refused start must not destroy data.

pub(crate) mod files;
mod rollback;
mod runbooks;
mod slips;
mod table;

use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;

use crate::process::{Node, READY, wait_for};

/// How a start ends.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Serves,
    /// The process exited, and this is the last line of its log.
    Refuses(String),
}

/// Starts `node` and waits until it serves or exits.
fn start(node: &mut Node) -> Outcome {
    let before = node.log().len();
    node.start();
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if node.has_ended() {
            assert_eq!(node.wait_end(Duration::ZERO), Some(1), "{}", node.log());
            return Outcome::Refuses(node.log().lines().last().unwrap().to_owned());
        }
        if node.log()[before..].contains(READY) {
            return Outcome::Serves;
        }
        assert!(Instant::now() < deadline, "{} neither serves nor exits:\n{}", node.name, &node.log()[before..]);
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Starts `node` and checks that it refuses with a message that contains `text`.
fn refuses(node: &mut Node, text: &str) {
    let outcome = start(node);
    assert!(matches!(&outcome, Outcome::Refuses(line) if line.contains(text)), "{outcome:?}\n{}", node.log());
}

/// Writes `key`, and retries while the cluster has no leader.
async fn put(node: &Node, key: &str) {
    let request = pb::PutRequest { key: key.to_owned().into(), ..Default::default() };
    wait_for("nothing is written", node, async || match node.try_channel().await {
        Some(channel) => pb::kv_client::KvClient::new(channel).put(request.clone()).await.is_ok(),
        None => false,
    })
    .await;
}

/// All keys, by the first linearizable read that `node` answers.
async fn keys(node: &Node) -> Vec<String> {
    let request = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let mut found = None;
    wait_for("nothing is read", node, async || {
        if let Some(channel) = node.try_channel().await {
            found = pb::kv_client::KvClient::new(channel).range(request.clone()).await.ok();
        }
        found.is_some()
    })
    .await;
    found.unwrap().into_inner().kvs.iter().map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
}
