//! Tests of the frames and of the HTTP bodies.

use bytes::Bytes;
use prost::encoding::bytes::encode as encode_field;
use quorate_core::request::Member;
use quorate_core::{LeaseId, NodeId, Revision, Ttl};

use super::frames::{self, Decoder, ENTRIES_MAX, FrameError, KEEP_ALIVE, MESSAGE_BYTES_MAX};
use super::*;
use crate::etcd_dir::RawEntry;

fn field(tag: u32, content: Vec<u8>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_field(tag, &content, &mut bytes);
    bytes
}

fn append() -> Message {
    let entries = vec![RawEntry { kind: 0, term: 3, index: 8, data: vec![7; 300].into() }];
    Message { entries, index: 7, log_term: 2, commit: 6, ..Message::new(Kind::Append, 1, 2, 3) }
}

/// Returns what a message has too much of.
fn excess(message: Vec<u8>) -> Option<&'static str> {
    match frames::decode_message(message.into()) {
        Err(FrameError::TooLarge { what, .. }) => Some(what),
        other => other.map(|_| None).unwrap(),
    }
}

#[test]
fn a_stream_yields_its_messages_without_keep_alives_however_it_is_split() {
    let messages = [append(), Message::new(Kind::Heartbeat, 1, 2, 3)];
    let stream = [KEEP_ALIVE, frames::encode(&messages[0]), KEEP_ALIVE, frames::encode(&messages[1])].concat();
    for chunk_bytes in 1..=stream.len() {
        let (mut decoder, mut decoded) = (Decoder::default(), Vec::new());
        for chunk in stream.chunks(chunk_bytes) {
            decoder.push(chunk);
            decoded.extend(std::iter::from_fn(|| decoder.next_message().unwrap()));
        }
        assert_eq!(decoded, messages, "in chunks of {chunk_bytes} bytes");
    }
}

#[test]
fn the_fields_that_etcd_3_5_writes_although_they_are_zero_are_accepted() {
    let snapshot = field(9, field(2, [field(1, vec![40, 0]), vec![16, 0, 24, 0]].concat()));
    let bytes = [vec![8, 8, 16, 2, 24, 1, 32, 3, 40, 0, 48, 0, 64, 0], snapshot, vec![80, 0, 88, 0]].concat();
    let message = frames::decode_message(bytes.into()).unwrap();
    assert_eq!(Message { snapshot: None, ..message }, Message::new(Kind::Heartbeat, 1, 2, 3));
}

#[test]
fn a_length_is_refused_before_its_bytes_arrive_only_if_it_exceeds_the_limit() {
    let limit = MESSAGE_BYTES_MAX as u64;
    for (length, is_accepted) in [(limit, true), (limit + 1, false), (u64::MAX, false)] {
        let mut decoder = Decoder::default();
        decoder.push(&length.to_be_bytes());
        assert_eq!(decoder.next_message().ok(), is_accepted.then_some(None), "{length} bytes");
    }
}

#[test]
fn the_parts_of_a_message_that_grow_in_memory_are_limited() {
    let entries = |count| field(7, Vec::new()).repeat(count);
    assert_eq!([ENTRIES_MAX, ENTRIES_MAX + 1].map(entries).map(excess), [None, Some("entries")]);
    assert_eq!([1024, 1025].map(|bytes| excess(field(12, vec![0; bytes]))), [None, Some("bytes of context")]);

    let voters = field(9, field(2, field(1, field(1, vec![1; 40_000]))));
    assert_eq!([1, 2].map(|count| excess(voters.repeat(count))), [None, Some("bytes of snapshot metadata")]);
    assert_eq!(excess(field(9, field(1, vec![b' '; 1 << 20]))), None, "the v2 store may be large");
}

#[test]
fn a_truncated_message_is_malformed() {
    let bytes = frames::encode_message(&append());
    assert!(matches!(frames::decode_message(bytes.slice(..100)), Err(FrameError::Malformed(_))));
}

#[test]
fn the_database_follows_the_head_of_a_snapshot() {
    let snapshot = Snapshot { data: "{}".into(), metadata: Some(SnapshotMetadata::default()) };
    let message = Message { snapshot: Some(snapshot), ..Message::new(Kind::Snapshot, 1, 2, 3) };
    let (frame, mut decoder) = (frames::encode(&message), Decoder::default());
    decoder.push(&frame[..10]);
    assert_eq!(decoder.snapshot_head(), Ok(None));
    decoder.push(&[&frame[10..], b"pages"].concat());
    assert_eq!(decoder.snapshot_head(), Ok(Some((message.clone(), Bytes::from("pages")))));

    for other in [Message { snapshot: None, ..message.clone() }, Message { kind: Kind::Append.into(), ..message }] {
        decoder.push(&frames::encode(&other));
        assert_eq!(decoder.snapshot_head(), Err(FrameError::NotSnapshot));
    }
}

#[test]
fn a_version_shows_the_program() {
    let program = |body: &str| match http::answer(Question::Version, 200, body.as_bytes())? {
        Answer::Version(program) => Some(program),
        other => panic!("{other:?}"),
    };
    let (server, cluster) = (Version::new(3, 6, 18), Some(Version::new(3, 6, 0)));
    let etcd = r#"{"etcdserver":"3.6.18","etcdcluster":"3.6.0","storage":"3.6.0"}"#;
    assert_eq!(program(etcd), Some(Program::Etcd { server, cluster }));
    let undecided = r#"{"etcdserver":"3.6.18","etcdcluster":"not_decided"}"#;
    assert_eq!(program(undecided), Some(Program::Etcd { server, cluster: None }));
    assert_eq!([program("{}"), program("<html>")], [None, None]);

    let released = r#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0","quorate":"0.1.0"}"#;
    let native = http::version_without_etcd("3.7.1", "3.7.0", "0.1.0");
    assert_eq!(native, released.replace('}', r#","follows_etcd":false}"#));
    assert_eq!([program(released), program(&native)], [Some(Program::Quorate { follows_etcd: false }); 2]);

    let following = [cluster, None].map(|cluster| http::version_while_following(cluster, "0.1.0"));
    assert_eq!(following[0], r#"{"etcdserver":"3.6.0","etcdcluster":"3.6.0","quorate":"0.1.0","follows_etcd":true}"#);
    assert_eq!(following[1], r#"{"quorate":"0.1.0","follows_etcd":true}"#);
    assert_eq!(following.map(|body| program(&body)), [Some(Program::Quorate { follows_etcd: true }); 2]);
}

#[test]
fn only_etcds_own_refusal_ends_a_lease() {
    let (lease, request) = (LeaseId(7), 1);
    let (keep_alive, time_to_live) = (Question::KeepAlive { lease, request }, Question::TimeToLive { lease, request });
    assert_eq!(http::answer(keep_alive, 404, b"lease not found\n"), Some(Answer::KeepAlive(None)));
    assert_eq!(http::answer(time_to_live, 404, b"lease not found\n"), Some(Answer::TimeToLive(None)));
    for question in [keep_alive, time_to_live] {
        for (status, body) in [(404, "404 page not found\n"), (404, ""), (400, "not a primary lessor\n"), (200, "")] {
            assert_eq!(http::answer(question, status, body.as_bytes()), None, "{question:?} {status} {body:?}");
        }
    }

    assert_eq!(http::request(keep_alive).body, [8, 7][..]);
    assert_eq!(http::answer(keep_alive, 200, &[16, 7, 24, 60]), Some(Answer::KeepAlive(Some(Ttl(60)))));
    assert_eq!(http::request(time_to_live).body, field(1, vec![8, 7]));
    let found = field(1, vec![16, 7, 24, 12, 32, 60]);
    assert_eq!(http::answer(time_to_live, 200, &found), Some(Answer::TimeToLive(Some((Ttl(60), Ttl(12))))));
}

#[test]
fn a_hash_is_read_with_its_compacted_revision() {
    let question = Question::HashKv(Revision(5));
    assert_eq!(http::request(question).body, r#"{"revision":5}"#);
    let hashed = |body: &str| http::answer(question, 200, body.as_bytes());
    let expected = |compacted| Some(Answer::HashKv { hash: u32::MAX, compacted: Revision(compacted) });
    assert_eq!(hashed(r#"{"header":{"revision":9},"hash":4294967295,"compact_revision":-1}"#), expected(-1));
    assert_eq!(hashed(r#"{"header":{"revision":9},"hash":4294967295,"hash_revision":5}"#), expected(0));
    assert_eq!(hashed("{}"), None);
}

#[test]
fn members_are_listed_without_their_empty_fields() {
    let (peer_urls, client_urls) = (vec!["http://p".to_owned()], vec!["http://c".to_owned()]);
    let voter = Member { id: NodeId(u64::MAX), name: "a".into(), peer_urls, client_urls, is_learner: false };
    let learner = Member { id: NodeId(2), name: String::new(), client_urls: vec![], is_learner: true, ..voter.clone() };
    let members = vec![voter, learner];
    let body = http::members(&members);
    let expected = r#"[{"id":18446744073709551615,"peerURLs":["http://p"],"name":"a","clientURLs":["http://c"]},{"id":2,"peerURLs":["http://p"],"isLearner":true}]"#;
    assert_eq!(body.trim_end(), expected);
    assert_eq!(http::answer(Question::Members, 200, body.as_bytes()), Some(Answer::Members(members)));
}
