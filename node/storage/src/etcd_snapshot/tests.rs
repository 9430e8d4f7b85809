use std::fs;

use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Proposal, Provenance};
use quorate_core::request::{KeyRange, PutRequest, RangeRequest};
use quorate_core::rows::{MemRows, RowWrite};
use quorate_core::store::Store;
use quorate_core::{BootId, NodeId};
use quorate_etcd::bolt::Writer;
use quorate_etcd::peer::{ConfState, Kind};
use quorate_etcd::snapshot::{Export, RaftPosition};

use super::*;
use crate::conversion::peer_urls;

const CLUSTER: ClusterId = ClusterId(9);
const ID: SnapshotId = SnapshotId { member: NodeId(1), boot_id: BootId(5), number: 1 };
/// The last entry in the databases.
const INDEX: u64 = 30;

/// Returns a store with 3 MB of values, its rows, and its database in the layout of etcd 3.5.
fn source() -> (Store, MemRows, Vec<u8>) {
    let mut rows = MemRows::default();
    let mut store = Store::load(NodeId(1), &rows).unwrap();
    for index in (1..=INDEX).map(LogIndex) {
        let put = PutRequest::new(index.to_string().into_bytes(), vec![7; 100_000]);
        let proposal = Proposal::new(Provenance::Converted(index), Command::Put(put), Author::Nobody);
        let entry = Entry { term: Term(2), index, payload: Payload::Command(codec::encode(&proposal)) };
        let batch = store.execute(&[entry], &rows);
        rows.write(&batch.writes);
    }
    let position = RaftPosition { applied: LogIndex(INDEX), term: Term(2), voters: vec![NodeId(1)] };
    let mut pieces: Vec<_> = {
        let mut export = Export::new(store.view(), &rows, &position);
        std::iter::from_fn(|| export.next_piece()).collect()
    };
    pieces.pop(); // A leader sends no checksum.
    (store, rows, pieces.concat())
}

/// Returns a database without keys that lists member 7. An empty `version` stands for etcd 3.5.
fn listing(version: &str) -> Vec<u8> {
    let write = |mut writer: Writer| {
        writer.bucket(b"key");
        writer.bucket(b"members");
        writer.put(b"7", br#"{"id":7,"peerURLs":["http://7"]}"#);
        writer.bucket(b"meta");
        writer.put(b"consistent_index", &INDEX.to_be_bytes());
        writer.put(b"storageVersion", version.as_bytes());
        (writer.finish(), writer.take())
    };
    write(Writer::new(write(Writer::planning()).0)).1
}

/// Returns a message whose v2 store lists members 1 and 2 as voters, and has these children of the directory of keys.
/// Member 2 is a learner in the Raft configuration.
fn message(version: &str, keys: &str) -> Message {
    let member =
        |id| format!(r#""{id}":{{"Children":{{"raftAttributes":{{"Value":"{{\"peerURLs\":[\"http://{id}\"]}}"}}}}}}"#);
    let cluster =
        format!(r#""version":{{"Value":"{version}"}},"members":{{"Children":{{{},{}}}}}"#, member(1), member(2));
    let data =
        format!(r#"{{"Root":{{"Children":{{"0":{{"Children":{{{cluster}}}}},"1":{{"Children":{{{keys}}}}}}}}}}}"#);
    let configuration = Some(ConfState { voters: vec![1], learners: vec![2] });
    let metadata = Some(SnapshotMetadata { configuration, index: INDEX, term: 2 });
    Message { snapshot: Some(Snapshot { data: data.into(), metadata }), ..Message::new(Kind::Snapshot, 1, 2, 3) }
}

/// Returns the result of a conversion whose callback accepts `chunks_max` chunks, and those chunks.
fn converted(file: &[u8], message: &Message, chunks_max: usize) -> (Result<(), ConvertError<u64>>, Vec<SnapshotChunk>) {
    let (directory, mut chunks) = (tempfile::tempdir().unwrap(), Vec::new());
    let path = directory.path().join("db");
    fs::write(&path, file).unwrap();
    let result = convert(&path, message, CLUSTER, ID, |chunk| {
        if chunks.len() == chunks_max {
            return Err(chunk.sequence);
        }
        chunks.push(chunk);
        Ok(())
    });
    (result, chunks)
}

#[test]
fn the_chunks_hold_the_state_and_the_members() {
    let (source, source_rows, file) = source();
    let (result, chunks) = converted(&file, &message("3.5.0", ""), usize::MAX);
    result.unwrap();
    assert_eq!(chunks.iter().map(|it| (it.sequence, it.last)).collect::<Vec<_>>(), [(0, false), (1, false), (2, true)]);

    let mut rows = MemRows::default();
    for chunk in chunks {
        assert_eq!(
            (chunk.snapshot, chunk.term, chunk.index, chunk.index_term),
            (ID, Term(3), LogIndex(INDEX), Term(2))
        );
        let only = |id| [(NodeId(id), incarnation(CLUSTER, NodeId(id)))].into();
        assert_eq!((chunk.config.voters, chunk.config.learners), (only(1), only(2)));
        rows.write(
            &chunk.rows.into_iter().map(|(key, value)| RowWrite { key, value: Some(value) }).collect::<Vec<_>>(),
        );
    }
    let store = Store::load(NodeId(2), &rows).unwrap();
    store.check_deep(&rows);
    assert_eq!((store.applied(), store.hash()), (source.applied(), 0));
    assert_eq!(store.members().get(NodeId(2)).unwrap().peer_urls, ["http://2"]);
    let all = RangeRequest::new(KeyRange::From("\0".into()));
    assert_eq!(store.view().range(&rows, &all), source.view().range(&source_rows, &all));
}

#[test]
fn the_database_lists_the_members_since_3_6() {
    for (version, voter) in [("", 1), ("3.6.0", 7)] {
        let (_, chunks) = converted(&listing(version), &message("3.6.0", ""), usize::MAX);
        assert_eq!(chunks[0].config.voters.keys().collect::<Vec<_>>(), [&NodeId(voter)], "{version:?}");
    }
}

#[test]
fn an_error_of_the_callback_stops_the_conversion() {
    let file = source().2;
    for accepted in [0, 2] {
        let (result, _) = converted(&file, &message("3.5.0", ""), accepted);
        assert!(matches!(result, Err(ConvertError::Stopped(refused)) if refused == accepted as u64), "{result:?}");
    }
}

#[test]
fn v2_keys_and_other_versions_are_unsupported() {
    for (storage, cluster, keys, expected) in [
        ("", "3.5.0", r#""k":{"Value":"v"}"#, "keys of API version 2"),
        ("3.8.0", "3.7.0", "", "database is 3.8.0"),
        ("3.7.0", "3.8.0", "", "cluster is 3.8.0"),
        ("", "3.4.0", "", "cluster is 3.4.0"),
    ] {
        let (result, _) = converted(&listing(storage), &message(cluster, keys), 0);
        assert!(matches!(&result, Err(ConvertError::Unsupported(it)) if it.0.contains(expected)), "{result:?}");
    }
}

#[test]
fn a_damaged_snapshot_is_an_error_and_has_no_last_chunk() {
    let (file, intact) = (source().2, message("3.5.0", ""));
    let changed = |change: fn(&mut Snapshot)| {
        let mut message = intact.clone();
        change(message.snapshot.as_mut().unwrap());
        message
    };
    let overwritten = [&file[..3 * 4096], &vec![0xff; file.len() - 3 * 4096]].concat();
    for (file, message) in [
        (&[][..], intact.clone()),
        (&file[..file.len() / 2], intact.clone()),
        (&overwritten, intact.clone()),
        (&file, changed(|it| it.data = "{".into())),
        (&file, changed(|it| it.data = "".into())),
        (&file, changed(|it| it.metadata = None)),
        (&file, changed(|it| it.metadata.as_mut().unwrap().index += 1)),
        (&file, changed(|it| it.metadata.as_mut().unwrap().term = 4)),
    ] {
        let (result, chunks) = converted(file, &message, usize::MAX);
        assert!(matches!(result, Err(ConvertError::Unreadable(_))), "{result:?}");
        assert!(chunks.iter().all(|chunk| !chunk.last));
    }
}

#[test]
fn the_peers_are_read_from_a_locked_directory_until_it_is_converted() {
    let directory = tempfile::tempdir().unwrap();
    let (path, database) = (directory.path(), directory.path().join("member/snap/db"));
    assert_eq!(peer_urls(path), []);
    fs::create_dir_all(path.join("member/snap")).unwrap();
    fs::write(&database, "damaged").unwrap();
    assert_eq!(peer_urls(path), []);

    fs::write(&database, listing("3.6.0")).unwrap();
    let _lock = DiskFile::open_alone(&database).unwrap();
    assert_eq!(peer_urls(path).into_iter().map(|it| it.peer_urls).collect::<Vec<_>>(), [["http://7"]]);
    fs::write(path.join("member/taken-over"), "").unwrap();
    assert_eq!(peer_urls(path), []);
}
