use std::sync::atomic::Ordering;

use quorate_core::{ClusterId, Incarnation};
use quorate_member::peer::link::{Handshake, Side};

use super::super::{Lane, queue_bytes_max};
use super::*;
use crate::runtime::Peers as _;
use crate::telemetry::metrics::Detail;

const OWN: Identity = Identity { cluster: ClusterId(1), member: NodeId(2), incarnation: Incarnation(3) };

fn directory() -> Arc<Directory> {
    let roster = Roster::new(OWN, vec!["http://127.0.0.1:2".into()]);
    Directory::new(roster, Connector::plain(), &Arc::new(Metrics::new(NodeId(2), &[], Detail::Basic)))
}

fn hello(from: u64, urls: &[String]) -> quorate_api::quorate::peer::v1::Hello {
    Identity { member: NodeId(from), ..OWN }.hello(OWN.member, urls)
}

#[tokio::test]
async fn frames_are_dropped_without_a_stream_and_above_the_bound() {
    let directory = directory();
    directory.connect(NodeId(5), &["http://127.0.0.1:1".parse().unwrap()]);
    let dropped = directory.state().peers[&NodeId(5)].dropped.clone();
    let mut network = directory.network();
    let mut send = |bytes: usize, bulk| {
        network.send(&mut vec![Frame { to: NodeId(5), bytes: vec![0; bytes].into(), bulk }]);
    };
    send(1, false);
    assert_eq!(dropped.get(), 1, "no stream yet");
    let urgent = Arc::<Lane>::default();
    let (mut queue, waiting_bytes) = urgent.open();
    let handshake =
        Handshake { kind: Kind::Urgent, side: Side::Dialled, is_duplex: false, has_tls: false, election_timeout: None };
    let open = directory.open_stream(NodeId(5), handshake, &urgent, &Arc::default());
    send(2, false);
    send(3, true);
    assert_eq!(dropped.get(), 2, "the other lane has no stream");
    send(queue_bytes_max(), false);
    assert_eq!(dropped.get(), 3, "too much waits");
    assert_eq!(waiting_bytes.load(Ordering::Relaxed), 2);
    assert_eq!(queue.try_recv().unwrap(), [Bytes::from_static(&[0, 0])]);
    assert!(queue.try_recv().is_err());
    waiting_bytes.store(0, Ordering::Relaxed);
    send(queue_bytes_max() + 1, false);
    assert_eq!(dropped.get(), 3, "or a long request would never reach the other members");
    drop(open);
    send(1, false);
    assert_eq!(dropped.get(), 4);
}

#[tokio::test]
async fn a_peer_is_dialled_where_the_cluster_agreed_and_then_where_it_says_itself() {
    let directory = directory();
    let member = |id, url: &str| Member {
        id: NodeId(id),
        name: String::new(),
        peer_urls: vec![url.to_owned()],
        client_urls: vec![],
        is_learner: false,
    };
    let dialled = |id| directory.state().peers[&NodeId(id)].urls.iter().map(Url::to_string).collect::<Vec<_>>();
    let (old, new, third) = ("http://127.0.0.1:1", "http://127.0.0.1:2", "http://127.0.0.1:3");
    directory.connect(NodeId(7), &[old.parse().unwrap()]);
    directory.admit(&hello(7, &[])).unwrap();
    directory.admit(&hello(7, &["nonsense".to_owned()])).unwrap();
    assert_eq!(dialled(7), [old]);
    directory.admit(&hello(7, &[new.to_owned()])).unwrap();
    assert_eq!(dialled(7), [new], "it has moved since the command line was written");
    directory.record([member(7, third), member(2, new)].iter());
    assert_eq!(dialled(7), [third, new], "the cluster has agreed on another one, before or since");
    directory.admit(&hello(7, &[old.to_owned(), third.to_owned()])).unwrap();
    assert_eq!(dialled(7), [third, old], "this member may not have heard the last of it");
    directory.record([member(7, third), member(2, new)].iter());
    assert_eq!(dialled(7), [third, old], "that is nothing new");
    directory.record([member(7, old), member(2, third)].iter());
    assert_eq!(dialled(7), [old, third]);
    assert_eq!(directory.urls(), [third, new], "of itself, too");
    directory.admit(&hello(8, &[new.to_owned()])).unwrap();
    directory.record([member(8, old)].iter());
    assert_eq!(dialled(8), [old, new], "it called before older records were read");
}

#[tokio::test]
async fn a_member_that_follows_etcd_dials_a_peer_only_once_it_runs_quorate() {
    let directory = directory();
    let is_dialled = |id| futures_util::FutureExt::now_or_never(directory.wait_until_dialled(NodeId(id))).is_some();
    directory.dial_only_quorate();
    directory.note_program(NodeId(5), false);
    directory.note_program(NodeId(6), true);
    assert_eq!([5, 6, 7].map(is_dialled), [false, true, false]);
    directory.admit(&hello(5, &[])).unwrap();
    assert_eq!([5, 6, 7].map(is_dialled), [true, true, false], "only Quorate sends a hello");
    directory.dial_all();
    assert!(is_dialled(7));
}

#[tokio::test]
async fn an_unknown_member_of_the_cluster_is_heard_and_can_be_answered() {
    let directory = directory();
    assert!(directory.admit(&hello(7, &["http://127.0.0.1:1".to_owned()])).is_ok());
    assert!(directory.state().peers.contains_key(&NodeId(7)));
    directory.remove(NodeId(7));
    assert_eq!(directory.admit(&hello(7, &[])).unwrap_err().to_string(), REMOVED);
}
