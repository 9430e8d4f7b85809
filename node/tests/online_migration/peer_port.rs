//! The peer port survives bad input in etcd's protocol, and refuses that protocol after the switch.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpStream};

use prost::Message as _;
use quorate_etcd::peer::{Kind, Message, Snapshot, SnapshotMetadata, frames};

use super::cluster::{Cluster, Program, SHORT_TIMEOUTS, get_json, retry, status, wait_equal, write};
use crate::calls::get;
use crate::process::{Node, TIMEOUT};

/// Sends requests with the headers of an etcd member.
#[derive(Clone, Copy)]
struct Sender {
    port: u16,
    cluster: u64,
    from: u64,
    to: u64,
}

impl Sender {
    async fn new(from: u64, to: &Node) -> Self {
        let header = status(to).await.header.unwrap();
        Self { port: to.peer_port, cluster: header.cluster_id, from, to: header.member_id }
    }

    /// Sends the head of a request, which announces `length` bytes, and then `body`. `line` is the method and the path.
    fn send(&self, line: &str, length: u64, body: &[u8]) -> TcpStream {
        let Self { port, cluster, from, to } = self;
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nX-Etcd-Cluster-ID: {cluster:x}\r\nX-Server-From: {from:x}\r\n\
             X-Raft-To: {to:x}\r\nX-Server-Version: 3.5.0\r\nX-Min-Cluster-Version: 3.0.0\r\n\
             Content-Length: {length}\r\n\r\n"
        );
        let mut stream = TcpStream::connect(("127.0.0.1", *port)).unwrap();
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        stream
    }

    /// Sends a whole request, and returns the status code.
    fn request(&self, line: &str, body: &[u8]) -> u16 {
        status_code(self.send(line, body.len() as u64, body))
    }

    fn message(&self, kind: Kind, term: u64) -> Message {
        Message::new(kind, self.from, self.to, term)
    }

    /// Returns the body of a snapshot request whose database is not a bbolt file.
    fn damaged_snapshot(&self, term: u64) -> Vec<u8> {
        let metadata = Some(SnapshotMetadata { configuration: None, index: 1000, term });
        let snapshot = Some(Snapshot { metadata, ..Default::default() });
        let message = Message { snapshot, ..self.message(Kind::Snapshot, term) }.encode_to_vec();
        [&(message.len() as u64).to_be_bytes()[..], &message, &[0xab; 16_384]].concat()
    }
}

fn status_code(stream: TcpStream) -> u16 {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or_else(|| panic!("no status in {line:?}"))
}

/// Checks that a member that has switched tells the etcd with the ID `from` to exit, and ignores its messages.
pub(super) async fn assert_refuses_etcd(node: &Node, from: u64) {
    let etcd = Sender::new(from, node).await;
    // Only a member with a leader tells an etcd to exit.
    let term = retry(node, "", get("any")).await.header.unwrap().raft_term + 1000;
    for stream in ["message", "msgapp"] {
        assert_eq!(etcd.request(&format!("GET /raft/stream/{stream}/{from:x}"), &[]), 410);
    }
    let heartbeat = etcd.request("POST /raft", &etcd.message(Kind::Heartbeat, term).encode_to_vec());
    let snapshot = etcd.request("POST /raft/snapshot", &etcd.damaged_snapshot(term));
    assert_eq!([heartbeat, snapshot], [404, 404]);
    assert!(retry(node, "", get("any")).await.header.unwrap().raft_term < term);
    assert_eq!(get_json(node.peer_port, "/version").unwrap()["follows_etcd"], false);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn oversized_and_malformed_requests_do_not_disturb_a_canary() {
    let program = Program::configured();
    let cluster = Cluster::start(&program, 1, &SHORT_TIMEOUTS).await;
    let (canary, _) = cluster.add_canary(&[]).await;
    let leader = status(&cluster.nodes[0]).await;
    let (etcd, term) = (Sender::new(leader.leader, &canary).await, leader.raft_term);
    let heartbeat = etcd.message(Kind::Heartbeat, term).encode_to_vec();
    assert_eq!(etcd.request("POST /raft", &heartbeat), 204, "the headers of this test must be acceptable");

    // 403 and 410 would make a real etcd exit.
    let assert_refused = |what: &str, code: u16| assert!(code >= 400 && ![403, 410].contains(&code), "{what}: {code}");
    assert_refused("not protobuf", etcd.request("POST /raft", &[0xff; 100]));
    assert_refused("a truncated field", etcd.request("POST /raft", &[0x3a, 0xff, 0xff, 0xff, 0xff, 0x07]));
    assert_refused("a message of 1 TiB", status_code(etcd.send("POST /raft", 1 << 40, &heartbeat)));
    let empty_entries = [0x3a, 0].repeat(frames::ENTRIES_MAX + 1);
    assert_refused("too many entries", etcd.request("POST /raft", &[&heartbeat[..], &empty_entries].concat()));
    let long_context = Message { context: vec![0; 1 << 20].into(), ..etcd.message(Kind::Heartbeat, term) };
    assert_refused("a context of 1 MiB", etcd.request("POST /raft", &long_context.encode_to_vec()));
    assert_refused("an empty snapshot", etcd.request("POST /raft/snapshot", &[]));
    assert_refused("a snapshot message of 16 EiB", etcd.request("POST /raft/snapshot", &[0xff; 100]));
    assert_refused("a damaged snapshot", etcd.request("POST /raft/snapshot", &etcd.damaged_snapshot(term)));
    assert_refused("a malformed ID", etcd.request("GET /raft/stream/message/xyz", &[]));
    let stranger = Sender { cluster: etcd.cluster ^ 1, ..etcd };
    assert_eq!(stranger.request("POST /raft", &stranger.message(Kind::Heartbeat, term + 1000).encode_to_vec()), 412);

    // Connections that end in the middle of a body.
    let snapshot = etcd.damaged_snapshot(term);
    for (line, body) in [("POST /raft", &heartbeat), ("POST /raft/snapshot", &snapshot)] {
        etcd.send(line, 1 << 20, body).shutdown(Shutdown::Both).unwrap();
    }
    // Messages that decode, but that no etcd would send.
    for message in [
        Message { kind: 99, ..etcd.message(Kind::Local, term) },
        Message { commit: u64::MAX, ..etcd.message(Kind::Heartbeat, term) },
        Message { index: u64::MAX, log_term: u64::MAX, ..etcd.message(Kind::Append, term) },
        etcd.message(Kind::PreVote, 0),
        etcd.message(Kind::Snapshot, term),
        etcd.message(Kind::ReadIndexReply, term),
        etcd.message(Kind::TimeoutNow, term),
    ] {
        let code = etcd.request("POST /raft", &message.encode_to_vec());
        assert!([204, 400].contains(&code), "{message:?}: {code}");
    }

    let page = wait_equal(&canary, write(&cluster.nodes[0], "", "afterwards").await).await;
    assert!(page["halted"].is_null() && page["phase"] == "following", "{page}");
    assert_eq!(status(&canary).await.raft_term, term);
}
