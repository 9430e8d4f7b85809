//! The `etcd_peer` fuzz target. `node/etcd/tests/fuzz_corpus.rs` includes this file.

use bytes::Bytes;
use quorate_core::rows::MemRows;
use quorate_core::store::Store;
use quorate_core::{LeaseId, NodeId, Revision, Ttl};
use quorate_etcd::etcd_dir::{RawEntry, Rules, translate};
use quorate_etcd::peer::frames::{self, Decoder, FrameError};
use quorate_etcd::peer::{Message, Question, Version, http};

/// Treats `bytes` as each kind of body that an etcd sends, after a byte that chooses the size of the chunks and etcd's
/// version. Messages must not depend on the chunks and must survive a round trip. Their entries must be rejected, or
/// translated to entries that a store can apply.
pub fn etcd_peer(bytes: &[u8]) {
    let Some((&choice, body)) = bytes.split_first() else { return };
    let (mut messages, end) = stream(body, usize::from(choice) + 1);
    assert_eq!((messages.clone(), end), stream(body, usize::MAX));
    messages.extend(frames::decode_message(Bytes::copy_from_slice(body)));
    let mut decoder = Decoder::default();
    decoder.push(body);
    if let Ok(Some((_, database))) = decoder.snapshot_head() {
        assert!(body.ends_with(&database));
    }
    for message in &messages {
        assert_eq!(frames::decode_message(frames::encode_message(message)).as_ref(), Ok(message));
    }
    apply(messages.into_iter().flat_map(|message| message.entries), Version::new(3, 5 + u32::from(choice % 3), 0));

    let (lease, request) = (LeaseId(1), 0);
    let leases = [Question::KeepAlive { lease, request }, Question::TimeToLive { lease, request }];
    let others = [Question::Version, Question::Members, Question::Downgrade, Question::HashKv(Revision(1))];
    for question in leases.into_iter().chain(others) {
        let _ = http::answer(question, 200, body);
    }
}

/// Returns the messages of a stream that arrives in chunks of `chunk_bytes`, and the error that ends it, if any.
fn stream(body: &[u8], chunk_bytes: usize) -> (Vec<Message>, Option<FrameError>) {
    let (mut decoder, mut messages) = (Decoder::default(), Vec::new());
    for chunk in body.chunks(chunk_bytes) {
        decoder.push(chunk);
        loop {
            match decoder.next_message() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(error) => return (messages, Some(error)),
            }
        }
    }
    (messages, None)
}

/// Applies the entries that can be translated. They are renumbered, because Raft accepts only consecutive entries.
fn apply(entries: impl Iterator<Item = RawEntry>, version: Version) {
    let rules = Rules { version, learners_max: 1, ttl_min: Ttl(2) };
    let mut rows = MemRows::default();
    let mut store = Store::load(NodeId(1), &rows).expect("there are no rows");
    for raw in entries {
        let index = store.applied().0.next();
        if let Ok(entry) = translate(&RawEntry { term: 1, index: index.0, ..raw }, &rules) {
            let batch = store.execute(&[entry], &rows);
            rows.write(&batch.writes);
        }
    }
    assert_eq!(store.hash(), 0, "a member takes another hash for the switch");
    store.check_deep(&rows);
}
