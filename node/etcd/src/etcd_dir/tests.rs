//! Builds etcd logs record by record, and tests the reasons to reject one.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::entry::HardState;
use quorate_core::request::{Member, MemberChange};

use super::wal_reader::{Writer, kind};
use super::*;

const METADATA: &[u8] = &[8, 7, 16, 9]; // member 7 of cluster 9

fn raw(term: u64, index: u64, data: &[u8]) -> RawEntry {
    RawEntry { kind: 0, term, index, data: Bytes::copy_from_slice(data) }
}

/// A put of API version 3, with its header.
fn put(key: &str) -> Vec<u8> {
    let put = pb::PutRequest { key: key.to_owned().into(), ..Default::default() }.encode_to_vec();
    [&[0xa2, 6, 2, 8, 1, 0x22, u8::try_from(put.len()).unwrap()][..], &put].concat()
}

fn add(id: u64, index: u64) -> RawEntry {
    let context = format!(r#"{{"id":{id},"peerURLs":["http://{id}:2380"],"name":"m{id}"}}"#);
    let mut data = vec![16, 0, 24, u8::try_from(id).unwrap(), 34, u8::try_from(context.len()).unwrap()];
    data.extend_from_slice(context.as_bytes());
    RawEntry { kind: 1, ..raw(1, index, &data) }
}

/// The beginning of a log: member 7 alone, then puts of `a` and `b`, all committed.
fn written() -> Writer {
    let mut log = Writer::default();
    log.record(kind::CHECKSUM, &[]).record(kind::METADATA, METADATA).record(kind::SNAPSHOT, &[8, 0, 16, 0]);
    log.entry(&add(7, 1)).entry(&raw(2, 2, &[])).entry(&raw(2, 3, &put("a"))).entry(&raw(2, 4, &put("b")));
    log.record(kind::STATE, &[8, 2, 16, 7, 24, 4]);
    log
}

const FIRST: &str = "0000000000000000-0000000000000000.wal";
const SECOND: &str = "0000000000000001-0000000000000005.wal";

fn read(applied: u64, files: &[(&str, &[u8])]) -> Result<WrittenLog, LogError> {
    let mut reader = LogReader::new(LogIndex(applied));
    for (n, (name, bytes)) in files.iter().enumerate() {
        reader.file(name, &Bytes::copy_from_slice(bytes), n + 1 == files.len())?;
    }
    reader.finish()
}

fn refusal(files: &[(&str, &[u8])]) -> String {
    read(0, files).unwrap_err().to_string()
}

fn indexes(log: &WrittenLog) -> Vec<(u64, u64)> {
    log.entries.iter().map(|entry| (entry.term, entry.index)).collect()
}

fn database(applied: u64, version: &str) -> DatabaseInfo {
    let (applied, storage_version) = (LogIndex(applied), version.to_owned());
    DatabaseInfo { applied, term: None, storage_version, members: Members::default() }
}

fn converted(applied: u64, log: &Writer) -> Result<Conversion, Unsupported> {
    let log = read(applied, &[(FIRST, &log.bytes)]).unwrap();
    let hash = |password: &str, _| format!("hash of {password}");
    Ok(convert(&database(applied, ""), log, Default::default(), Replay::default(), &hash)?.0)
}

#[test]
fn a_log_reads_back_as_etcd_wrote_it() {
    let mut first = written().bytes;
    let mut second = written().next_file();
    second.record(kind::METADATA, METADATA).entry(&raw(3, 5, &put("c"))).record(kind::STATE, &[8, 3, 24, 5]);
    first.resize(4096, 0);
    let log = read(3, &[(FIRST, &first), (SECOND, &second.bytes)]).unwrap();
    assert_eq!((log.cluster, log.member), (ClusterId(9), NodeId(7)));
    assert_eq!(log.hard_state, HardState { term: Term(3), vote: None, commit: LogIndex(5) });
    assert_eq!((log.applied_term, log.last, &log.torn_at), (Some(Term(2)), LogIndex(5), &None));
    assert_eq!(indexes(&log), [(1, 1), (2, 4), (3, 5)], "those after the applied one, and about the cluster");
}

#[test]
fn a_later_leaders_entries_replace_those_from_their_index_on() {
    let mut log = written();
    log.entry(&raw(3, 4, &put("c"))).entry(&raw(3, 5, &put("d"))).entry(&raw(4, 5, &[]));
    assert_eq!(indexes(&read(2, &[(FIRST, &log.bytes)]).unwrap()), [(1, 1), (2, 3), (3, 4), (4, 5)]);
}

/// A crash leaves the last write in part: whole sectors are missing, or the end of the file.
#[test]
fn a_torn_tail_is_left_out_and_damage_before_it_is_refused() {
    let whole = written();
    let mut longer = whole.clone();
    longer.entry(&raw(2, 5, &[b'x'; 3000]));
    let end = whole.bytes.len();
    for cut in [end + 4, end + 8, end + 1000, longer.bytes.len() - 1] {
        let log = read(0, &[(FIRST, &longer.bytes[..cut])]).unwrap();
        assert_eq!((log.last, log.torn_at), (LogIndex(4), Some((FIRST.to_owned(), end))), "cut at {cut}");
    }
    let mut torn = longer.bytes.clone();
    torn[1024..1536].fill(0);
    assert_eq!(read(0, &[(FIRST, &torn)]).unwrap().last, LogIndex(4));

    let mut flipped = longer.bytes.clone();
    flipped[end + 100] ^= 1;
    let text = refusal(&[(FIRST, &flipped)]);
    assert!(text.contains(&format!("damaged: {FIRST} at byte {end}: its checksum is")), "{text}");
    let mut second = whole.next_file();
    second.record(kind::METADATA, METADATA);
    let text = refusal(&[(FIRST, &longer.bytes[..end + 1000]), (SECOND, &second.bytes)]);
    assert!(text.contains("a record that is longer than the file"), "{text}");
}

/// etcd cuts its log there, and forgets what was acknowledged.
#[test]
fn a_damaged_length_with_records_behind_it_is_no_torn_tail() {
    let mut log = written();
    let at = log.bytes.len();
    log.entry(&raw(2, 5, &put("c"))).entry(&raw(2, 6, &put("d"))).entry(&raw(2, 7, &put("e")));
    log.bytes[at + 3] = 0x40;
    let text = refusal(&[(FIRST, &log.bytes)]);
    assert!(text.contains(&format!("{FIRST} at byte {at}: a record that is longer than the file")), "{text}");
}

#[test]
fn missing_parts_of_a_log_are_named() {
    let whole = written();
    let text = refusal(&[(FIRST, &whole.bytes), ("0000000000000002-0000000000000009.wal", &whole.bytes)]);
    assert!(text.ends_with("incomplete: the file before 0000000000000002-0000000000000009.wal is missing"), "{text}");
    assert!(refusal(&[]).ends_with("no file contains the member and cluster IDs"));
    let text = read(9, &[(FIRST, &whole.bytes)]).unwrap_err().to_string();
    assert!(text.ends_with("it ends at entry 4, and the database contains entries up to 9"), "{text}");
    let mut late = Writer::default();
    late.record(kind::CHECKSUM, &[]).record(kind::METADATA, METADATA).entry(&raw(2, 3, &[]));
    assert!(refusal(&[(SECOND, &late.bytes)]).ends_with("entry 1 is missing"));
    let mut gap = written();
    gap.entry(&raw(2, 6, &[]));
    assert!(refusal(&[(FIRST, &gap.bytes)]).ends_with("entry 6 follows entry 4"));
    let mut other = whole.next_file();
    other.record(kind::METADATA, &[8, 8, 16, 9]);
    assert!(refusal(&[(FIRST, &whole.bytes), (SECOND, &other.bytes)]).contains("belongs to another member"));
    let mut unknown = written();
    unknown.record(6, &[]);
    assert!(refusal(&[(FIRST, &unknown.bytes)]).contains("a record of unknown type 6"));
}

#[test]
fn entries_behind_the_database_become_the_log() {
    let Conversion { members, log } = converted(3, &written()).unwrap();
    assert_eq!((log.start_index, log.start_term), (LogIndex(3), Term(2)));
    assert_eq!(log.entries.iter().map(|entry| (entry.term, entry.index)).collect::<Vec<_>>(), [(Term(2), LogIndex(4))]);
    assert_eq!(log.config.voters.keys().collect::<Vec<_>>(), [&NodeId(7)]);
    assert_eq!(log.config.voters[&NodeId(7)], log.identity.incarnation);
    assert_eq!(members.get(NodeId(7)).unwrap().peer_urls, ["http://7:2380"]);
}

/// A change counts for consensus once it is committed, and for the records once it is applied.
#[test]
fn a_change_of_the_membership_counts_once_it_is_committed() {
    let mut log = written();
    log.entry(&add(8, 5)).entry(&add(9, 6)).record(kind::STATE, &[8, 2, 24, 5]);
    let Conversion { members, log } = converted(4, &log).unwrap();
    assert_eq!(members.iter().map(|member| member.id.0).collect::<Vec<_>>(), [7]);
    assert_eq!(log.config.voters.keys().map(|id| id.0).collect::<Vec<_>>(), [7, 8]);
    assert_eq!(log.entries.len(), 2);
}

fn command_of(entry: &RawEntry) -> Result<Command, String> {
    let decoded = request::decode(entry, Release::V3_5, Some(&|password, _| format!("hash of {password}")));
    decoded.map(|decoded| decoded.command).map_err(|error| error.in_conversion(entry.index).to_string())
}

/// Tag 1100 with a request to add user `u`: 3.4 replicates the password, later versions its hash.
#[test]
fn passwords_come_as_text_or_as_hashes() {
    for (request, expected) in [
        (pb::AuthUserAddRequest { name: "u".into(), password: "p".into(), ..Default::default() }, "hash of p"),
        (pb::AuthUserAddRequest { name: "u".into(), hashed_password: "aGFzaA==".into(), ..Default::default() }, "hash"),
        (
            pb::AuthUserAddRequest { name: "u".into(), hashed_password: "aGFz\naB==\n".into(), ..Default::default() },
            "hash",
        ),
    ] {
        let request = request.encode_to_vec();
        let data = [&[0xe2, 0x44, u8::try_from(request.len()).unwrap()][..], &request].concat();
        let command = command_of(&raw(1, 1, &data)).unwrap();
        let Command::Auth(quorate_core::auth::AuthCommand::UserAdd { password, .. }) = command else { panic!() };
        assert_eq!(password.as_deref(), Some(expected));
    }
}

/// etcd 3.4 and 3.5 tell the members' names and the cluster's version with requests of API version 2.
#[test]
fn keys_of_version_2_are_refused_and_its_other_requests_understood() {
    let v2 = |method: &str, path: &str, value: &str| {
        let mut data = vec![8, 1];
        for (tag, text) in [(18, method), (26, path), (34, value)] {
            data.extend([tag, u8::try_from(text.len()).unwrap()]);
            data.extend_from_slice(text.as_bytes());
        }
        raw(1, 5, &data)
    };
    let published = v2("PUT", "/0/members/7/attributes", r#"{"name":"n","clientURLs":["http://c"]}"#);
    let client_urls = vec!["http://c".to_owned()];
    let member = Member { id: NodeId(7), name: "n".into(), peer_urls: vec![], client_urls, is_learner: false };
    assert_eq!(command_of(&published), Ok(Command::Publish(member)));
    for harmless in [v2("PUT", "/0/version", "3.4.0"), v2("SYNC", "", ""), v2("QGET", "/1/x", "")] {
        assert_eq!(command_of(&harmless), Ok(Command::LeaseCheckpoint(vec![])));
    }
    for method in ["PUT", "POST", "DELETE"] {
        let text = command_of(&v2(method, "/1/x", "y")).unwrap_err();
        assert!(text.starts_with(&format!("entry 5 of etcd's log: {method} \"/1/x\" of API version 2")), "{text}");
    }
    let mut log = written();
    log.entry(&v2("PUT", "/0/version", "3.3.0"));
    assert!(converted(4, &log).unwrap_err().0.contains("etcd's cluster is 3.3.0, and only 3.4 to 3.7"));
}

#[test]
fn what_no_version_writes_is_refused() {
    // Field 2000, and nothing else that this version knows.
    let text = command_of(&raw(1, 5, &[0x82, 0x7d, 0])).unwrap_err();
    assert_eq!(text, "entry 5 of etcd's log: this version of Quorate does not know the request type");
    assert!(command_of(&RawEntry { kind: 2, ..raw(1, 5, &[]) }).unwrap_err().ends_with("unknown entry type 2"));
    let log = read(4, &[(FIRST, &written().bytes)]).unwrap();
    let newer =
        convert(&database(4, "3.8.0"), log, Default::default(), Replay::default(), &|_, _| String::new()).unwrap_err();
    assert_eq!(newer.0, "the version of etcd's database is 3.8.0, and only 3.4 to 3.7 are taken over");
}

#[test]
fn changes_of_the_membership_are_commands() {
    let change = command_of(&add(8, 5)).unwrap();
    let Command::Members(MemberChange::Add { member, .. }) = &change else { panic!("{change:?}") };
    assert_eq!((member.id, &*member.name, member.is_learner), (NodeId(8), "m8", false));
    let removal = RawEntry { kind: 1, ..raw(1, 5, &[16, 1, 24, 8]) };
    let removal = command_of(&removal).unwrap();
    assert_eq!(removal, Command::Members(MemberChange::Remove { id: NodeId(8), strict: false }));
}

#[test]
fn the_log_of_a_v2_backup_names_its_snapshot_after_its_entries() {
    let mut log = Writer::default();
    log.record(kind::CHECKSUM, &[]).record(kind::METADATA, METADATA).record(kind::SNAPSHOT, &[8, 0, 16, 0]);
    log.entry(&raw(2, 4, &put("a"))).entry(&raw(2, 5, &put("b"))).record(kind::STATE, &[8, 2, 24, 5]);
    let text = read(4, &[(FIRST, &log.bytes)]).unwrap_err().to_string();
    assert!(text.ends_with("entry 1 is missing"), "{text}");
    log.record(kind::SNAPSHOT, &[8, 3, 16, 2]);
    assert_eq!(indexes(&read(4, &[(FIRST, &log.bytes)]).unwrap()), [(2, 5)]);
}

#[test]
fn v2_data_in_a_missing_snapshot_file_is_not_dropped() {
    let mut log = written();
    log.entry(&raw(2, 5, b"\x08\x01\x12\x03PUT\x1a\x04/1/a")).entry(&raw(2, 6, &put("c")));
    log.record(kind::STATE, &[8, 2, 24, 6]).record(kind::SNAPSHOT, &[8, 6, 16, 2]);
    let log = read(6, &[(FIRST, &log.bytes)]).unwrap();
    let result = convert(&database(6, ""), log, Default::default(), Replay::default(), &|_, _| String::new());
    assert_eq!(result.unwrap_err(), Unsupported::missing_v2_snapshot(LogIndex(6)));
}
